"""Client sessions: programs that send requests, serve, publish and subscribe over a connection.

A session begins with a hello. It ends with its connection, after an idle time-out, or when its token expires. The node
serves whatever its clients serve.
"""

from collections.abc import Callable
from functools import lru_cache
from operator import itemgetter
from typing import Any

from msgspec import Struct, structs

from mpreg_client.wire.frames import (
    FROM_CLIENT,
    TO_CLIENT,
    Answer,
    Call,
    CancelRequest,
    ClientHello,
    ClientRequest,
    ClientWelcome,
    Delivery,
    Done,
    FindShortcut,
    Handled,
    InstanceScope,
    MoveOn,
    Offer,
    Part,
    Ping,
    Pong,
    Publish,
    ShortcutOffer,
    Subscribe,
    Took,
)
from mpreg_client.wire.outcomes import FULL, INSTANCE_LOST, Ending
from mpreg_core.api.identity import Identity
from mpreg_core.contracts.access import ANYBODY
from mpreg_core.contracts.events import (
    AccessRefused,
    Actor,
    NodeStateChanged,
    Published,
    ServingChanged,
    SubscriberStalled,
)
from mpreg_core.errors import (
    ForbiddenError,
    InvalidInputError,
    MpregError,
    RequestTimeoutError,
    UnauthenticatedError,
    UnavailableError,
)
from mpreg_core.frames.codec import CLIENT_CHANNEL, Envelope, MessageDecoder
from mpreg_core.limits import FLOWS_MAX, PROTOCOL_VERSION, REQUEST_BYTES_MAX, REQUEST_TIMEOUT_S_MAX
from mpreg_core.names import INTERNAL, Endpoint, is_id
from mpreg_core.units import MS_PER_S, NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.access.authorization import Action, Authorization
from mpreg_node.access.enforcement import Access
from mpreg_node.access.pending import VerificationPendingError
from mpreg_node.features.clients.access import (
    admit,
    apply_roles,
    credential_of,
    expired,
    granted_priority,
    is_revoked,
    require,
    revocations_digest,
    revoked,
)
from mpreg_node.features.clients.messages import ClientMessages
from mpreg_node.features.clients.offers import ShortcutOffers
from mpreg_node.features.clients.protocol_10 import with_consistency
from mpreg_node.features.clients.services import ClientServices
from mpreg_node.features.clients.session import ClientSession, send_to_client
from mpreg_node.features.messages.messages import Messages
from mpreg_node.features.registry.registry import NodeRegistry
from mpreg_node.features.requests.lifecycle.frames import FlowKey
from mpreg_node.features.requests.lifecycle.replies import no_room
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.lifecycle.requests import BUDGET_MS_MAX, Requests
from mpreg_node.features.requests.routing.subsets import Selection
from mpreg_node.features.state.replication import Replication
from mpreg_node.kernel.feature import Channel, Feature
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round, TimerQueue

CLIENTS = Channel(CLIENT_CHANNEL, ("routing",), for_clients=True)

SILENT_NS = 60 * NS_PER_S
"""Idle time-out of a session. Clients ping several times within it."""

RENEW_MS = 5 * MS_PER_S
"""Time before its token expires at which a client is asked to reconnect."""

REAUTHENTICATE_MS = 3 * MS_PER_S
"""Time that a client has to reconnect after the node's authentication has changed."""

ARRIVALS_MAX = 256
"""The latest credentials of each kind that are remembered, so that a program of a few seconds gets its warning too.

A kind is whether they are overdue, and their secret. Those alone decide on a warning, so other callers displace none.
"""

CHECK_NS = NS_PER_S
"""Interval between checks for new revocations, and between those of a session that drains."""

VERIFY_NS = 20 * NS_PER_MS
"""Interval at which a hello looks for the result of a plugin's authentication method."""

_OUT_OF_BOUNDS = f"expected a timeout of 1 ms to {REQUEST_TIMEOUT_S_MAX} s, up to {REQUEST_BYTES_MAX} bytes of payload"
_sent = MessageDecoder(TO_CLIENT)


class Clients(Feature):
    """Client sessions by remote endpoint.

    Each session has a timer for its idle time-out and its token. All sessions are checked at once only if the
    revocations or the wall clock have changed, so idle clients delay no request.
    """

    def __init__(
        self,
        state: NodeState,
        requests: Requests,
        registry: NodeRegistry,
        services: ClientServices,
        messages: Messages,
        replication: Replication,
    ) -> None:
        self._state = state
        self._requests = requests
        self._registry = registry
        self._services = services
        self._replication = replication
        self.sessions: dict[Endpoint, ClientSession] = {}
        self._arrivals: dict[tuple[bool, str], dict[tuple[str, bool], tuple[int, Identity]]] = {}  # by kind and caller
        self.subscriptions = ClientMessages(state, messages, self.sessions)
        self.offers = ShortcutOffers(state, requests.shortcuts)
        self._round = Round(state, lambda: CHECK_NS, self._check_changes)
        self._checks: TimerQueue[Endpoint] = TimerQueue(self._check_due)
        self._hellos: dict[Endpoint, tuple[str, ClientHello, str]] = {}  # name, hello and ticket, while a plugin works
        self._checked_digest: str | None = None  # of the revocations that all sessions have passed
        self._checked_offset_ns = state.wall_offset_ns
        self.timed = (self._checks, self._round, self.subscriptions)
        self._handlers: dict[type[Struct], Callable[[ClientSession, Any], None]] = {
            Offer: self._on_offer,
            Publish: self.subscriptions.on_publish,
            Subscribe: self.subscriptions.on_subscribe,
            Took: self.subscriptions.on_took,
            FindShortcut: self.offers.on_find,
            Ping: self._on_ping,
            CancelRequest: self._on_cancel,
            Part: self._on_part,
        }
        self.frames = {
            CLIENTS: {
                **dict.fromkeys(FROM_CLIENT, self.on_message),
                ClientRequest: self._on_request,
                Handled: self._on_handled,
            }
        }
        self.events = {
            Published: lambda _, event: self.subscriptions.on_published(event),
            SubscriberStalled: lambda _, event: self.subscriptions.on_stalled(event),
            NodeStateChanged: lambda _, event: self.dismiss() if event.state == "draining" else None,
        }

    def __len__(self) -> int:
        return len(self.sessions)

    def authorization(self) -> Authorization:
        """Return the roles that are in force."""
        return self._state.settings.authorization

    def audit(self, event: AccessRefused | ServingChanged) -> None:
        """Pass an event to the node's log and the audit log, and count a refusal."""
        if isinstance(event, AccessRefused):
            enforced = "true" if event.is_enforced else "false"
            self._state.count("mpreg_access_refused_total", door=event.actor.door, enforced=enforced)
        self._state.notify("", event)

    # messages from clients

    def on_message(self, name: str, source: Endpoint, message: Struct) -> None:
        """Handle a frame on the client channel. `name` is the sender's name in it."""
        session = self.sessions.get(source)
        if isinstance(message, ClientHello):
            self._on_hello(source, name if is_id(name) else str(source), message)
        elif session is None and isinstance(message, Ping) and message.is_probe:
            send_to_client(self._state, source, Pong(False, self._state.id, message.padding))
        elif session is None:
            self._on_stranger(source)
        else:
            session.heard_ns = self._state.now_ns
            try:
                require(session, message, self._state)
                self._handlers[type(message)](session, message)
            except MpregError as error:
                self._refuse(session, message, error)

    def _on_stranger(self, source: Endpoint) -> None:
        self._state.count("mpreg_client_strangers_total")
        send_to_client(self._state, source, Pong(known=False))

    def _refuse(self, session: ClientSession, message: Struct, error: MpregError) -> None:
        """Send an error response. Only messages with a `number` can fail."""
        if isinstance(error, ForbiddenError | UnauthenticatedError):
            self._state.count("mpreg_clients_forbidden_total")
        number: int = message.number  # type: ignore[attr-defined]
        refusal: Struct = Done(number, error.code, error.message)
        if isinstance(message, ClientRequest):
            me, retry_after_ms = self._state.id, round(error.retry_after_s * MS_PER_S)
            refusal = Answer(
                number,
                error.code,
                payload=b"",
                where=me,
                path=(me,),
                message=error.message,
                retry_after_ms=retry_after_ms,
            )
        elif isinstance(message, FindShortcut) and not number:  # an empty offer ends the shortcut that it has
            refusal = ShortcutOffer(message.service, reason=f"its hub refuses the client: {error.code}")
        send_to_client(self._state, session.source, refusal)

    def _note_arrival(self, identity: Identity) -> None:
        latest = self._arrivals.setdefault((0 < identity.overdue_ms <= self._state.wall_ms, identity.secret_id), {})
        latest.pop(caller := (identity.subject, identity.is_token), None)
        latest[caller] = self._state.now_ns, identity
        if len(latest) > ARRIVALS_MAX:
            del latest[next(iter(latest))]

    def callers_since(self, since_ns: int) -> list[Identity]:
        """Return those who have come since then with a credential that expires, and all that are connected."""
        came = [it for latest in self._arrivals.values() for it in latest.values() if it[0] >= since_ns]
        return [it for _, it in sorted(came, key=itemgetter(0))] + [it.identity for it in self.sessions.values()]

    def _on_hello(self, source: Endpoint, name: str, hello: ClientHello, ticket: str = "") -> None:
        state = self._state
        self._forget_hello(source)
        try:
            if name == state.id:
                raise InvalidInputError("expected another name for the client, got the id of this node")
            identity = admit(state, source, hello, state.shown, len(self.sessions), ticket)
            access = Access(identity, "client", str(source), self.authorization, self.audit)
            access.require_any_role()
        except VerificationPendingError as pending:
            self.on_closed(source)  # so the timer of this endpoint is free
            self._hellos[source] = name, structs.replace(hello, token=""), pending.ticket  # recordings hold this state
            self._checks.set(source, state.now_ns + VERIFY_NS)
            return
        except MpregError as error:
            if not hello.is_shortcut or isinstance(error, UnauthenticatedError):  # a bad token always counts
                state.count("mpreg_clients_refused_total", code=error.code)
                if isinstance(error, ForbiddenError | UnauthenticatedError):
                    who = state.shown.subject if state.shown is not None and not (hello.token or ticket) else ""
                    needed = f"other credentials: {error.message!r}"
                    self.audit(AccessRefused(Actor(who, (), "", "client", str(source)), "connecting", needed))
            send_to_client(state, source, ClientWelcome(state.id, error.code, error.message))
            return
        self.on_closed(source)  # an earlier one from there is gone
        to_renew = identity.expires_ms - state.wall_ms <= RENEW_MS
        session = self.sessions[source] = ClientSession(source, name, identity, state.now_ns, to_renew, access=access)
        if identity.expires_ms:
            self._note_arrival(identity)
        session.caller, session.protocol = (hello.home, name), hello.protocol
        apply_roles(session)
        self._round.hurry(state.now_ns + CHECK_NS)
        self._schedule_check(session)
        if revocations_digest(state) != self._checked_digest:
            self._checked_digest = None  # the list that admitted it may be replaced by the earlier one
        welcome = ClientWelcome(
            state.id,
            default_scope=state.default_scope,
            has_shortcuts=True,
            wall_ms=state.wall_ms,
            now_ns=state.now_ns,
            has_metadata=True,
            has_balancers=True,
            region=state.settings.region,
        )
        send_to_client(state, source, welcome)

    def _forget_hello(self, source: Endpoint) -> None:
        if self._hellos.pop(source, None) is not None:
            self._checks.cancel(source)

    def _on_request(self, name: str, source: Endpoint, request: ClientRequest) -> None:
        state, session = self._state, self.sessions.get(source)
        if session is None:
            self._on_stranger(source)
            return
        now_ns = session.heard_ns = state.now_ns
        try:
            wall_ns = now_ns + state.wall_offset_ns
            if wall_ns >= session.may_ask_until_ns and wall_ns >= session.granted.get(request.service, 0):
                require(session, request, state)
            if state.phase != "ready" and state.refuses(request.service):
                raise state.refusal()
            if not 0 < request.budget_ms <= BUDGET_MS_MAX or len(request.payload) > REQUEST_BYTES_MAX:
                raise InvalidInputError(_OUT_OF_BOUNDS)
            deadline_ns = now_ns + request.budget_ms * NS_PER_MS
            if 0 < request.deadline_ns < deadline_ns:
                deadline_ns = request.deadline_ns
                if deadline_ns <= now_ns:
                    raise RequestTimeoutError("the request's deadline expired before the hub read it")
            if request.priority:
                priority = granted_priority(session, request, self._requests.admission.pending)
                request = structs.replace(request, priority=priority)
        except MpregError as error:
            self._refuse(session, request, error)
            return
        if session.protocol < PROTOCOL_VERSION:
            request = with_consistency(request, self._replication)
        if request.target is None:
            flow = _open_flow(state.id, request.service, request.scope)
            if request.selector is not None:
                flow = structs.replace(flow, selection=Selection.of(request.selector))
        else:
            flow = FlowKey(request.service, *self._registry.split_target(request.target, request.service))
        request_id = session.requests[request.number] = self._requests.new_id()
        envelope = request.envelope(session.name, session.principal)
        hedge_ms = request.hedge_ms if request.hedge_ms > 0 else 0
        pending = PendingRequest(
            request_id, flow, envelope, (state.id,), now_ns, deadline_ns, request.idempotent, hedge_ms, source.host,
            session, request.number, request.wait_for_ready,
        )  # fmt: skip
        if request.scope is not None:
            pending.may_spill = True
        if request.is_retry:
            pending.is_retry, pending.failed_at = True, request.failed_at
        self._requests.admit(pending)

    def _on_ping(self, session: ClientSession, ping: Ping) -> None:
        pong = Pong(sent_ns=ping.sent_ns, now_ns=self._state.now_ns) if ping.sent_ns else Pong()
        send_to_client(self._state, session.source, pong)

    def _on_cancel(self, session: ClientSession, cancel: CancelRequest) -> None:
        self._requests.cancel(session.requests.pop(cancel.number, ""))

    def _on_part(self, session: ClientSession, part: Part) -> None:
        """Relay a part. It counts only from the client that has made the call, or that serves it."""
        if isinstance(part.call, int):
            self._requests.parts.from_caller(session.requests.get(part.call, ""), part.payload, part.has_items)
        elif part.call in session.calls:
            self._requests.parts.from_instance(part.call, part.payload, part.has_items)

    def _on_handled(self, name: str, source: Endpoint, result: Handled) -> None:
        """Handle the result of a call. It counts only from the client that was called."""
        session = self.sessions.get(source)
        if session is None:
            self._on_stranger(source)
            return
        session.heard_ns = self._state.now_ns
        if result.call not in session.calls:
            return
        if result.delivered:
            self._requests.on_handled(result.call, result.code, result.payload, result.message, headers=result.headers)
        else:  # the client is full, or has just withdrawn the service
            self._refused(result.call, source, result.code, result.message, result.payload)

    def _refused(self, call: str, by: Endpoint, code: str, why: str, details: bytes = b"") -> None:
        self._requests.on_handled(call, code, details, why, delivered=False, client=str(by))

    def _on_offer(self, session: ClientSession, offer: Offer) -> None:
        if offer.until_further_notice:
            self._services.offer(session, offer)
        else:
            self._requests.flush(offer.service, str(session.source))
            self._services.withdraw(session, offer.service)
        send_to_client(self._state, session.source, Done(offer.number))

    # session lifecycle

    def reauthorize(self) -> None:
        """Apply the roles that are now in force to all sessions."""
        for source, session in tuple(self.sessions.items()):
            try:
                session.access.require_any_role()
            except ForbiddenError as error:
                self._disconnect(source, error)
                continue
            was_operator = session.may_ask_until_ns
            apply_roles(session)
            if not (was_operator and session.may_ask_until_ns):
                self._services.reauthorize(session)
                self.subscriptions.reauthorize(session)
                self._end_ungranted_streams(session)

    def _end_ungranted_streams(self, session: ClientSession) -> None:
        """End the streams that have lost their grant. Any other call ends by its deadline."""
        calls: dict[Action, list[str]] = {"call": [*session.requests.values()], "serve": [*session.calls]}
        for action, ids in calls.items():
            for pending in filter(None, map(self._requests.admission.pending.get, ids)):
                try:
                    if pending.envelope.credit:
                        session.access.require(action, pending.flow.service)
                except ForbiddenError as error:
                    refused = Ending(error.code, True, error.message)
                    self._requests.abort(pending, refused if action == "call" else INSTANCE_LOST)

    def reauthenticate(self, secret_ids: tuple[str, ...] = ()) -> None:
        """Let the sessions without a certificate expire soon. A client with a valid token reconnects in time.

        With `secret_ids`, only those expire whose token one of these secrets has verified.
        """
        for source in () if secret_ids else tuple(self._hellos):
            self._disconnect(source, UnavailableError("the authentication of this node has changed; retry"))
        end_ms = self._state.wall_ms + REAUTHENTICATE_MS
        for source, session in self.sessions.items():
            identity = session.identity
            if secret_ids and identity.secret_id not in secret_ids:
                continue
            if identity.secret_id:  # else it would count as revoked before it has reconnected
                identity = session.identity = structs.replace(identity, secret_id="")
            if (identity.is_token or identity == ANYBODY) and not 0 < identity.expires_ms <= end_ms:
                session.identity, session.to_renew = structs.replace(identity, expires_ms=end_ms), True
                apply_roles(session)
                send_to_client(self._state, source, MoveOn())
                self._schedule_check(session)

    def dismiss(self) -> None:
        """Ask all clients to move to another node, because this one is draining."""
        if self.sessions:
            send_to_client(self._state, tuple(self.sessions), MoveOn())

    def on_unsent(self, to: Endpoint, envelope: Envelope, why: str) -> None:
        """Handle a frame that was not sent: retry a call elsewhere, or replace a response by a short error."""
        message = _sent.decode(envelope.body) if envelope.channel == CLIENT_CHANNEL else None
        if isinstance(message, Call):
            self._refused(message.call, to, FULL.code, why or "the send buffer of the client that serves it is full")
        elif isinstance(message, Answer) and message.payload and not why:
            send_to_client(self._state, to, no_room("", self._state.id).answer(message.number))
        elif isinstance(message, Delivery) and not why:
            self.subscriptions.on_unsent(to, message)

    def _check_changes(self) -> None:
        """Check all sessions if the revocations or the wall clock have changed."""
        state = self._state
        digest = revocations_digest(state)
        if digest is None or digest != self._checked_digest:
            for source, session in tuple(self.sessions.items()):
                if is_revoked(state, session.identity):
                    self._disconnect(source, revoked())
            self._checked_digest = digest
        if state.wall_offset_ns != self._checked_offset_ns:
            self._checked_offset_ns = state.wall_offset_ns
            for session in tuple(self.sessions.values()):
                self._check(session)
        if not self.sessions:
            self._round.due_ns = NEVER_NS

    def _check_due(self) -> None:
        for source in self._checks.pop_due(self._state.now_ns):
            if source in self._hellos:
                self._on_hello(source, *self._hellos[source])
            else:
                self._check(self.sessions[source])

    def _check(self, session: ClientSession) -> None:
        """Close a session that is idle or whose token has expired, or ask for a renewal."""
        state, expires_ms = self._state, session.identity.expires_ms
        if state.now_ns - session.heard_ns >= SILENT_NS:
            self.on_closed(session.source)
            return
        must_renew = bool(expires_ms) and state.wall_ms >= expires_ms - RENEW_MS and not session.to_renew
        session.to_renew |= must_renew
        self._schedule_check(session)
        if expires_ms and state.wall_ms >= expires_ms:
            self._expire(session)
        elif must_renew:
            send_to_client(state, session.source, MoveOn())  # it can come with another token meanwhile

    def _schedule_check(self, session: ClientSession) -> None:
        """Set a session's timer to its idle time-out, or to the renewal or expiry of its token if that is earlier."""
        state, due_ns = self._state, session.heard_ns + SILENT_NS
        if expires_ms := session.identity.expires_ms:
            left_ms = expires_ms - state.wall_ms - (0 if session.to_renew else RENEW_MS)
            due_ns = min(due_ns, state.now_ns + (left_ms * NS_PER_MS if left_ms > 0 else CHECK_NS))
        self._checks.set(session.source, due_ns)

    def _expire(self, session: ClientSession) -> None:
        """Drain a session whose token has expired: it starts nothing new, and closes when its work has ended."""
        self.subscriptions.retire(session)
        self._services.retire(session, f"its {credential_of(session.identity)} has expired")
        for request_id in (*session.requests.values(), *session.calls):  # a stream would never end
            self._requests.parts.interrupt(request_id, self._state.id if request_id in session.calls else "")
        if session.publishing == 0 and not session.calls and not session.requests:
            self._disconnect(session.source, expired(session.identity))

    def _disconnect(self, source: Endpoint, why: MpregError) -> None:
        send_to_client(self._state, source, ClientWelcome(self._state.id, why.code, why.message))
        self.on_closed(source)

    def on_closed(self, source: Endpoint) -> None:
        """End a session: cancel its requests, deregister its services and fail its calls."""
        self._forget_hello(source)
        session = self.sessions.pop(source, None)
        if session is None:
            return
        session.is_closed = True
        self._checks.cancel(source)
        self.subscriptions.retire(session)
        for pending in filter(None, map(self._requests.admission.pending.get, tuple(session.requests.values()))):
            self._requests.cancel(pending.id)
        self._services.retire(session, f"its connection to {self._state.id} has closed")
        for call in tuple(session.calls):
            lost = INSTANCE_LOST
            self._requests.on_handled(call, lost.code, b"", lost.when, delivered=lost.delivered, client=str(source))


@lru_cache(FLOWS_MAX)
def _open_flow(me: str, service: str, scope: InstanceScope | None) -> FlowKey:
    """Return the key of a request without a target, at the node `me`."""
    if service.startswith(INTERNAL):
        return FlowKey(service, node=me)  # this node is authoritative, so the request is not retried elsewhere
    if scope is None or scope.hub != me:
        return FlowKey(service)
    return FlowKey(service, node=me if scope.is_here else None, hub=me, served_in=scope.region, zone=scope.zone)
