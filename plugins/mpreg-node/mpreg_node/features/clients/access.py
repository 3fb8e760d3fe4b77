"""Authentication and authorization of clients, by token and role as over HTTP."""

from ipaddress import ip_address

from msgspec import Struct

from mpreg_client.wire.frames import ClientHello, ClientRequest, FindShortcut, Offer, Publish, Subscribe
from mpreg_client.wire.services import READS
from mpreg_core.api.identity import Identity, Role
from mpreg_core.contracts.access import ANYBODY
from mpreg_core.errors import (
    ForbiddenError,
    OverloadedError,
    UnauthenticatedError,
    WrongFederationError,
    WrongVersionError,
)
from mpreg_core.limits import CLIENTS_MAX, WIRE_VERSION
from mpreg_core.names import Endpoint
from mpreg_core.units import NEVER_NS, NS_PER_MS
from mpreg_node.kernel.state import NodeState

_REQUIRED_ROLES: dict[type[Struct], tuple[Role, str]] = {
    ClientRequest: ("operator", "calling a service"),
    FindShortcut: ("operator", "calling a service"),
    Offer: ("operator", "serving"),
    Publish: ("operator", "publishing"),
    Subscribe: ("viewer", "subscribing"),
}
"""Required role and description of each message. Other messages only continue what these began."""


def admit(state: NodeState, source: Endpoint, hello: ClientHello, shown: Identity | None, connected: int) -> Identity:
    """Authenticate a hello and return the identity. `shown` is the identity in the client's certificate.

    `connected` counts the existing sessions. Raises the `MpregError` to refuse the client with.
    """
    federation = state.settings.federation
    if hello.wire != WIRE_VERSION:
        raise WrongVersionError(f"expected wire version {WIRE_VERSION}, got {hello.wire}")
    if hello.federation not in ("", federation):
        raise WrongFederationError(f"this node is of federation {federation}, not {hello.federation}")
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


def _identify(state: NodeState, source: Endpoint, token: str) -> Identity:
    settings = state.settings
    if settings.authenticator is not None:
        return settings.authenticator.identify(token, state.wall_ms)
    if not settings.open_to_all and not _is_loopback(source.host):
        raise ForbiddenError("this node accepts remote clients only if its security.authentication is configured")
    return ANYBODY


def require(identity: Identity, message: Struct, state: NodeState) -> None:
    """Raise `ForbiddenError` unless a client may say `message`, `UnauthenticatedError` if its token has expired."""
    required = _REQUIRED_ROLES.get(type(message))
    if required is None:
        return
    if isinstance(message, ClientRequest) and message.service in READS:
        required = ("viewer", "reading")
    elif isinstance(message, Subscribe) and message.queue:
        required = ("operator", "subscribing with a queue")  # it takes work from the others
    if identity.expires_ms and identity.expires_ms <= state.wall_ms:
        raise expired()
    identity.require(*required)


def may_ask_until_ns(identity: Identity) -> int:
    """Return the wall-clock time until which `require` lets a client call services."""
    if identity.role not in ("operator", "admin"):
        return 0
    return identity.expires_ms * NS_PER_MS or NEVER_NS


def expired() -> UnauthenticatedError:
    """Return the error for an expired token."""
    return UnauthenticatedError("the token of this connection has expired; connect with another one")


def is_revoked(state: NodeState, identity: Identity) -> bool:
    """True if the operator has ended the token of a client, or all that the client has."""
    authenticator = state.settings.authenticator
    return authenticator is not None and authenticator.is_revoked(identity, state.wall_ms)


def revoked() -> UnauthenticatedError:
    """Return the error for a revoked client."""
    return UnauthenticatedError("the access of this client was revoked; ask the operator of this node")


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host.partition("%")[0]).is_loopback
    except ValueError:  # the simulator's hosts have names
        return False
