"""Authentication and authorization of clients, by token and role as over HTTP."""

from collections.abc import Callable, Mapping
from typing import Any

from msgspec import Struct

from mpreg_client.wire.arguments import check_pattern, check_priority
from mpreg_client.wire.frames import (
    CancelRequest,
    ClientHello,
    ClientRequest,
    Done,
    FindShortcut,
    Handled,
    Offer,
    Part,
    Ping,
    Publish,
    Subscribe,
    Took,
)
from mpreg_client.wire.services import BY_GRANTS, READS
from mpreg_core.api.identity import Identity
from mpreg_core.contracts.access import ANYBODY
from mpreg_core.errors import (
    ForbiddenError,
    OverloadedError,
    UnauthenticatedError,
    UnavailableError,
    WrongFederationError,
    WrongVersionError,
)
from mpreg_core.ids import NodeId
from mpreg_core.limits import CLIENTS_MAX, PROTOCOL_VERSION_MIN, WIRE_VERSION
from mpreg_core.names import Endpoint, is_loopback
from mpreg_core.units import NEVER_NS, NS_PER_MS
from mpreg_node.access.authorization import Action
from mpreg_node.access.plaintext import plaintext_refusal
from mpreg_node.features.clients.session import ClientSession, send_to_client
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.kernel.state import NodeState

GRANTED_MAX = 4_096
"""Size of a session's cache of the services that it may call. It is cleared when full."""


def admit(
    state: NodeState, source: Endpoint, hello: ClientHello, shown: Identity | None, connected: int, ticket: str = ""
) -> Identity:
    """Authenticate a hello and return the identity. `shown` is the identity in the client's certificate.

    `connected` counts the existing sessions. Raises the `MpregError` to refuse the client with. After a
    `VerificationPendingError`, its `ticket` takes the place of the token.
    """
    federation = state.settings.federation
    if hello.wire != WIRE_VERSION:
        raise WrongVersionError(f"expected wire version {WIRE_VERSION}, got {hello.wire}")
    if hello.protocol < PROTOCOL_VERSION_MIN and not hello.is_shortcut:  # the client's own hub has checked it
        raise WrongVersionError("expected a client of mpreg 0.5.0 or later; upgrade the program through 0.5.0")
    if hello.federation not in ("", federation):
        raise WrongFederationError(f"this node is of federation {federation}, not {hello.federation}")
    if state.settings.lacks_revocations and (hello.token or ticket or shown is not None):
        raise unknown_revocations(state.id)
    if ticket:
        identity = _identify_pending(state, ticket)
    else:
        identity = shown if shown is not None and not hello.token else _identify(state, source, hello.token)
    if is_revoked(state, identity):
        raise revoked()
    if state.draining:
        raise state.refusal()
    if hello.is_shortcut and connected >= CLIENTS_MAX // 2:
        raise OverloadedError("this hub keeps its remaining connections for its own clients")
    if connected >= CLIENTS_MAX:
        raise OverloadedError(f"this hub is at its limit of {CLIENTS_MAX} clients; use another hub")
    return identity


def unknown_revocations(node: NodeId) -> UnavailableError:
    """Return the error for all callers with credentials, while a node `lacks_revocations`."""
    return UnavailableError(
        f"{node} has no stored revocations, so it takes no token or certificate until it has fetched them from another "
        "node; retry, and see its log and /health if it does not join"
    )


def _identify(state: NodeState, source: Endpoint, token: str) -> Identity:
    settings = state.settings
    if settings.authenticator is not None:
        if token and not (settings.has_certificates or settings.network_is_encrypted or is_loopback(source.host)):
            raise ForbiddenError(plaintext_refusal(has_tls=False))
        return settings.authenticator.identify(token, state.wall_ms)
    if not settings.open_to_all and not is_loopback(source.host):
        raise ForbiddenError("this node accepts remote clients only if its security.authentication is configured")
    return ANYBODY


def _identify_pending(state: NodeState, ticket: str) -> Identity:
    authenticator: Any = state.settings.authenticator  # the one that gave the ticket, or its successor
    identity: Identity = authenticator.identify_pending(ticket, state.wall_ms)
    return identity


def require(session: ClientSession, message: Struct, state: NodeState) -> None:
    """Raise `ForbiddenError` unless a client may say `message`, `UnauthenticatedError` if its token has expired."""
    rule = RULES[type(message)]
    if rule is not None:
        if 0 < session.identity.expires_ms <= state.wall_ms:
            raise expired(session.identity)
        rule(session, message, state.id)


def _request(session: ClientSession, request: ClientRequest, me: NodeId) -> None:
    access, service = session.access, request.service
    if service in READS and access.has_role("viewer"):
        return
    if service in BY_GRANTS and request.target in (None, me) and access.roles != ("viewer",):
        return  # `service_access.py` decides
    if access.decide("call", service).is_allowed:
        if len(session.granted) >= GRANTED_MAX:
            session.granted.clear()
        session.granted[service] = _expiry_ns(session.identity)
    else:
        access.require("call", service)


def _offer(session: ClientSession, offer: Offer, me: NodeId) -> None:
    if offer.until_further_notice and offer.number:  # without a number, `ClientServices` suspends it
        session.access.require("serve", offer.service)


def _subscribe(session: ClientSession, subscribe: Subscribe, me: NodeId) -> None:
    if subscribe.until_further_notice:
        check_pattern(subscribe.pattern)
        if subscribe.number:  # without one, `ClientMessages` suspends it
            session.access.require("join" if subscribe.queue else "subscribe", subscribe.pattern)


RULES: dict[type[Struct], Callable[[ClientSession, Any, NodeId], None] | None] = {
    ClientRequest: _request,
    FindShortcut: lambda session, find, _: session.access.require("call", find.service),
    Offer: _offer,
    Publish: lambda session, publish, _: session.access.require("publish", publish.topic),
    Subscribe: _subscribe,
    **dict.fromkeys((CancelRequest, Handled, Part, Ping, Took)),
}
"""The rule of each message after the hello. Those without one only continue what the session itself began."""


def granted_priority(session: ClientSession, request: ClientRequest, in_flight: Mapping[str, PendingRequest]) -> int:
    """Return the priority that a request gets. Raises `ForbiddenError` or `InvalidInputError`.

    Without the grant, a client may go as high as a call that it serves now.
    """
    wanted, served = check_priority(request.priority), 0
    if wanted <= 0 or session.may_ask_until_ns or session.access.decide("prioritize", request.service).is_allowed:
        return wanted
    for call in filter(None, map(in_flight.get, reversed(session.calls))):
        served = max(served, call.envelope.priority)
        if served >= wanted:
            return wanted
    if request.is_inherited:
        return served
    session.access.require("prioritize", request.service)
    return wanted


def is_granted(state: NodeState, session: ClientSession, action: Action, name: str) -> bool:
    """Check a service or a subscription that no call waits for. If it is refused, tell the client."""
    try:
        session.access.require(action, name)
    except ForbiddenError as error:
        send_to_client(state, session.source, Done(0, error.code, error.message))
        return False
    return True


def apply_roles(session: ClientSession) -> None:
    """Update what a session caches of its roles."""
    session.principal = session.access.principal
    session.may_ask_until_ns = _expiry_ns(session.identity) if session.access.has_role("operator") else 0
    session.granted.clear()


def _expiry_ns(identity: Identity) -> int:
    return identity.expires_ms * NS_PER_MS or NEVER_NS


def credential_of(identity: Identity) -> str:
    """Name what a client has shown. One from before authentication was turned on needs a token."""
    return "token" if identity.is_token or identity.subject == ANYBODY.subject else "certificate"


def expired(identity: Identity) -> UnauthenticatedError:
    """Return the error for an expired token or certificate."""
    shown = credential_of(identity)
    return UnauthenticatedError(f"the {shown} of this connection has expired; connect with another one")


def is_revoked(state: NodeState, identity: Identity) -> bool:
    """True if the operator has ended the token of a client, or all that the client has."""
    authenticator = state.settings.authenticator
    return authenticator is not None and authenticator.is_revoked(identity, state.wall_ms)


def revocations_digest(state: NodeState) -> str | None:
    """Return a value that changes with the revocations. None if the authenticator has none, so any may be new."""
    authenticator = state.settings.authenticator
    if authenticator is None:
        return ""
    digest: Callable[[int], str | None] | None = getattr(authenticator, "revocations_digest", None)
    return digest(state.wall_ms) if digest is not None else None


def revoked() -> UnauthenticatedError:
    """Return the error for a revoked client."""
    return UnauthenticatedError("the access of this client was revoked; ask the operator of this node")
