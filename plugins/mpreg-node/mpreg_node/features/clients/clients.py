"""Client sessions: programs that send requests, serve, publish and subscribe over a connection.

A session begins with a hello. It ends with its connection, after an idle time-out, or when its token expires. The node
serves whatever its clients serve.
"""

from collections.abc import Callable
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
    Done,
    FindShortcut,
    Handled,
    MoveOn,
    Offer,
    Ping,
    Pong,
    Publish,
    Subscribe,
    Took,
)
from mpreg_client.wire.outcomes import FULL, PROGRAM_LOST
from mpreg_core.contracts.events import NodeStateChanged, Published
from mpreg_core.errors import ForbiddenError, InvalidInputError, MpregError, UnauthenticatedError
from mpreg_core.frames.codec import CLIENT_CHANNEL, Envelope, MessageDecoder
from mpreg_core.limits import HOPS_MAX
from mpreg_core.names import INTERNAL, Endpoint, is_id
from mpreg_core.units import MS_PER_S, NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.features.clients.access import (
    admit,
    check_request,
    expired,
    is_revoked,
    may_ask_until_ns,
    require,
    revoked,
)
from mpreg_node.features.clients.messages import ClientMessages
from mpreg_node.features.clients.offers import ShortcutOffers
from mpreg_node.features.clients.services import ClientServices
from mpreg_node.features.clients.session import ClientSession, send_to_client
from mpreg_node.features.messages.messages import Messages
from mpreg_node.features.registry.registry import NodeRegistry
from mpreg_node.features.requests.frames import ReplyFrame, RequestFrame
from mpreg_node.features.requests.replies import no_room
from mpreg_node.features.requests.request_state import Outcome
from mpreg_node.features.requests.requests import Requests
from mpreg_node.kernel.feature import Channel, Feature
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round

CLIENTS = Channel(CLIENT_CHANNEL, ("routing",), for_clients=True)

SILENT_NS = 60 * NS_PER_S
"""Idle time-out of a session. Clients ping several times within it."""

RENEW_MS = 5 * MS_PER_S
"""Time before its token expires at which a client is asked to reconnect."""

CHECK_NS = NS_PER_S
"""Interval between checks for idle sessions and expired or revoked tokens."""

_sent = MessageDecoder(TO_CLIENT)


class Clients(Feature):
    """Client sessions by remote endpoint."""

    def __init__(
        self, state: NodeState, requests: Requests, registry: NodeRegistry, services: ClientServices, messages: Messages
    ) -> None:
        self._state = state
        self._requests = requests
        self._registry = registry
        self._services = services
        self.sessions: dict[Endpoint, ClientSession] = {}
        self.subscriptions = ClientMessages(state, messages, self.sessions)
        self.offers = ShortcutOffers(state, requests.shortcuts)
        self._round = Round(state, lambda: CHECK_NS, self._check_sessions)
        self.timed = (self._round,)
        self._handlers: dict[type[Struct], Callable[[ClientSession, Any], None]] = {
            ClientRequest: self._on_request,
            Handled: self._on_handled,
            Offer: self._on_offer,
            Publish: self.subscriptions.on_publish,
            Subscribe: self.subscriptions.on_subscribe,
            Took: self.subscriptions.on_took,
            FindShortcut: self.offers.on_find,
            Ping: lambda session, _: send_to_client(state, session.source, Pong()),
            CancelRequest: self._on_cancel,
        }
        self.frames = {CLIENTS: dict.fromkeys(FROM_CLIENT, self.on_message)}
        self.events = {
            Published: lambda _, event: self.subscriptions.on_published(event),
            NodeStateChanged: lambda _, event: self.dismiss() if event.state == "draining" else None,
        }

    def __len__(self) -> int:
        return len(self.sessions)

    # messages from clients

    def on_message(self, name: str, source: Endpoint, message: Struct) -> None:
        """Handle a frame on the client channel. `name` is the sender's name in it."""
        session = self.sessions.get(source)
        if isinstance(message, ClientHello):
            self._on_hello(source, name if is_id(name) else str(source), message)
        elif session is None and isinstance(message, Ping) and message.is_probe:
            send_to_client(self._state, source, Pong(False, self._state.id, message.padding))
        elif session is None:
            self._state.count("mpreg_client_strangers_total")
            send_to_client(self._state, source, Pong(False))
        else:
            session.heard_ns = self._state.now_ns
            try:
                require(session.identity, message, self._state)
                self._handlers[type(message)](session, message)
            except MpregError as error:
                self._refuse(session, message, error)

    def _refuse(self, session: ClientSession, message: Struct, error: MpregError) -> None:
        """Send an error response. Only messages with a `number` can fail."""
        if isinstance(error, ForbiddenError | UnauthenticatedError):
            self._state.count("mpreg_clients_forbidden_total")
        number: int = message.number  # type: ignore[attr-defined]
        refusal: Struct = Done(number, error.code, error.message)
        if isinstance(message, ClientRequest):
            me, retry_after_ms = self._state.id, round(error.retry_after_s * MS_PER_S)
            refusal = Answer(number, error.code, b"", me, (me,), error.message, retry_after_ms=retry_after_ms)
        send_to_client(self._state, session.source, refusal)

    def _on_hello(self, source: Endpoint, name: str, hello: ClientHello) -> None:
        state = self._state
        try:
            if name == state.id:
                raise InvalidInputError("expected another name for the client, got the id of this node")
            identity = admit(state, source, hello, state.shown, len(self.sessions))
        except MpregError as error:
            if not hello.is_shortcut or isinstance(error, UnauthenticatedError):  # a bad token always counts
                state.count("mpreg_clients_refused_total", code=error.code)
            send_to_client(state, source, ClientWelcome(state.id, error.code, error.message))
            return
        self.on_closed(source)  # an earlier one from there is gone
        to_renew = identity.expires_ms - state.wall_ms <= RENEW_MS
        self.sessions[source] = ClientSession(
            source, name, identity, state.now_ns, to_renew, may_ask_until_ns(identity)
        )
        self._round.hurry(state.now_ns + CHECK_NS)
        self._check_by(identity.expires_ms)
        welcome = ClientWelcome(state.id, default_scope=state.default_scope, has_shortcuts=True, wall_ms=state.wall_ms)
        send_to_client(state, source, welcome)

    def _on_request(self, session: ClientSession, ask: ClientRequest) -> None:
        check_request(self._state, ask)
        frame = self.frame_of(self._requests.new_id(), ask, session.name)
        self._requests.begin(frame, self.answering(session, ask), ask.budget_ms * NS_PER_MS, session.source.host)
        if self._requests.is_open(frame.id):
            session.asked[ask.number] = frame.id

    def frame_of(self, request_id: str, ask: ClientRequest, client: str) -> RequestFrame:
        """Return a client's request as it begins at this node."""
        me, scope = self._state.id, ask.scope
        node, cluster = self._registry.split_target(ask.target, ask.service)
        if ask.target is None and ask.service.startswith(INTERNAL):
            node = me  # this node is authoritative, so the request is not retried elsewhere
        frame = RequestFrame(
            id=request_id, service=ask.service, payload=ask.payload, path=(me,), hops_left=HOPS_MAX,
            budget_ms=ask.budget_ms, idempotent=ask.idempotent, node=node, cluster=cluster,
            hedge_ms=max(0, ask.hedge_ms), client=client, trace=ask.trace,
        )  # fmt: skip
        if scope is None or scope.hub != me or node is not None or cluster is not None:
            return frame
        return structs.replace(
            frame, node=me if scope.is_here else None, hub=me, served_in=scope.region, zone=scope.zone
        )

    def answering(self, session: ClientSession, ask: ClientRequest) -> Callable[[Outcome], None]:
        """Return the callback for the outcome of a client's request."""
        number = ask.number

        def answered(outcome: Outcome) -> None:
            if self.sessions.get(session.source) is session:
                session.asked.pop(number, None)
                send_to_client(self._state, session.source, answer_of(number, outcome.reply))

        return answered

    def _on_cancel(self, session: ClientSession, cancel: CancelRequest) -> None:
        if cancel.number not in session.asked:
            self._requests.promote()
        self._requests.cancel(session.asked.pop(cancel.number, ""))

    def _on_handled(self, session: ClientSession, outcome: Handled) -> None:
        """Handle the result of a call. It counts only from the client that was called."""
        if outcome.call not in session.calls:
            return
        if outcome.delivered:
            self._requests.on_handled(outcome.call, outcome.code, outcome.payload, outcome.message)
        else:  # it is full, or the call met the withdrawal of its service
            self._refused(outcome.call, session.source, outcome.code, outcome.message)

    def _refused(self, call: str, by: Endpoint, code: str, why: str) -> None:
        self._requests.on_handled(call, code, b"", why, delivered=False, client=str(by))

    def _on_offer(self, session: ClientSession, offer: Offer) -> None:
        if offer.until_further_notice:
            self._services.offer(session, offer.service)
        else:
            self._services.withdraw(session, offer.service)
        send_to_client(self._state, session.source, Done(offer.number))

    # session lifecycle

    def dismiss(self) -> None:
        """Ask all clients to move to another node, because this one is draining."""
        if self.sessions:
            send_to_client(self._state, tuple(self.sessions), MoveOn())

    def on_unsent(self, to: Endpoint, envelope: Envelope, why: str) -> None:
        """Handle a frame that was not sent: retry a call elsewhere, or replace a response by a short error."""
        self._requests.promote()
        message = _sent.decode(envelope.body) if envelope.channel == CLIENT_CHANNEL else None
        if isinstance(message, Call):
            self._refused(message.call, to, FULL.code, why or "the send buffer of the client that serves it is full")
        elif isinstance(message, Answer) and message.payload and not why:
            send_to_client(self._state, to, answer_of(message.number, no_room("", self._state.id)))

    def _check_sessions(self) -> None:
        """Close idle sessions and those with an expired or revoked token, and ask for renewals."""
        now_ns, wall_ms = self._state.now_ns, self._state.wall_ms
        for source, session in tuple(self.sessions.items()):
            expires_ms = session.identity.expires_ms
            if now_ns - session.heard_ns >= SILENT_NS:
                self.on_closed(source)
            elif is_revoked(self._state, session.identity):
                self._disconnect(source, revoked())
            elif expires_ms and wall_ms >= expires_ms:
                self._expire(session)
            elif expires_ms and wall_ms >= expires_ms - RENEW_MS and not session.to_renew:
                session.to_renew = True
                send_to_client(self._state, source, MoveOn())  # it can come with another token meanwhile
            self._check_by(expires_ms)
        if not self.sessions:
            self._round.due_ns = NEVER_NS

    def _check_by(self, expires_ms: int) -> None:
        """Schedule a check no later than a token's expiry."""
        left_ms = expires_ms - self._state.wall_ms
        if left_ms > 0:
            self._round.hurry(self._state.now_ns + left_ms * NS_PER_MS)

    def _expire(self, session: ClientSession) -> None:
        """Drain a session whose token has expired: it starts nothing new, and closes when its work has ended."""
        self._requests.promote()
        self.subscriptions.retire(session)
        self._services.retire(session, "its token has expired")
        if session.publishing == 0 and not session.calls and not session.asked:
            self._disconnect(session.source, expired())

    def _disconnect(self, source: Endpoint, why: MpregError) -> None:
        send_to_client(self._state, source, ClientWelcome(self._state.id, why.code, why.message))
        self.on_closed(source)

    def on_closed(self, source: Endpoint) -> None:
        """End a session: cancel its requests, deregister its services and fail its calls."""
        session = self.sessions.pop(source, None)
        if session is None:
            return
        self._requests.promote()
        self.subscriptions.retire(session)
        for request_id in tuple(session.asked.values()):
            self._requests.cancel(request_id)
        self._services.retire(session, f"its connection to {self._state.id} has closed")
        for call in tuple(session.calls):
            lost = PROGRAM_LOST
            self._requests.on_handled(call, lost.code, b"", lost.when, delivered=lost.delivered, client=str(source))


def answer_of(number: int, reply: ReplyFrame) -> Answer:
    """Convert a reply to the response for a client's request `number`."""
    return Answer(
        number,
        reply.code,
        reply.payload,
        reply.where,
        reply.path,
        reply.message,
        reply.delivered,
        reply.retry_after_ms,
        reply.instance,
    )
