"""Clients of this node: programs that ask, serve, publish and subscribe over a connection, without being a member.

A client is its connection: it begins with a hello, and ends with the connection, when nothing was heard of it for
long, or when its token expires. What it serves this node serves.
"""

from collections.abc import Callable
from typing import Any

from msgspec import Struct

from mpreg_client.wire.frames import (
    FROM_CLIENT,
    TO_CLIENT,
    Answer,
    Ask,
    Call,
    ClientHello,
    ClientWelcome,
    Done,
    Forget,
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
from mpreg_core.names import INTERNAL, Endpoint, is_id
from mpreg_core.units import MS_PER_S, NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.features.clients.access import admit, check_request, expired, is_revoked, require, revoked
from mpreg_node.features.clients.messages import ClientMessages
from mpreg_node.features.clients.services import ClientServices
from mpreg_node.features.clients.session import Session, tell
from mpreg_node.features.messages.messages import Messages
from mpreg_node.features.registry.registry import NodeRegistry
from mpreg_node.features.requests.frames import ReplyFrame
from mpreg_node.features.requests.pending import Outcome
from mpreg_node.features.requests.replies import no_room
from mpreg_node.features.requests.requests import Requests
from mpreg_node.kernel.feature import Channel, Feature
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round

CLIENTS = Channel(CLIENT_CHANNEL, ("routing",), for_clients=True)

SILENT_NS = 60 * NS_PER_S
"""A client that said nothing for so long is gone; clients ping several times in that time."""

RENEW_MS = 5 * MS_PER_S
"""How long before its token expires a client is asked to connect anew."""

LOOK_NS = NS_PER_S
"""How often a node looks which of its clients are silent, and whose tokens expire."""

_sent = MessageDecoder(TO_CLIENT)


class Clients(Feature):
    """The sessions by where their connections come from."""

    def __init__(
        self, state: NodeState, requests: Requests, registry: NodeRegistry, services: ClientServices, messages: Messages
    ) -> None:
        self._state = state
        self._requests = requests
        self._registry = registry
        self._services = services
        self._sessions: dict[Endpoint, Session] = {}
        self.subscriptions = ClientMessages(state, messages, self._sessions)
        self._round = Round(state, lambda: LOOK_NS, self._look)
        self.timed = (self._round,)
        self._hears: dict[type[Struct], Callable[[Session, Any], None]] = {
            Ask: self._ask,
            Handled: self._handled,
            Offer: self._offer,
            Publish: self.subscriptions.on_publish,
            Subscribe: self.subscriptions.on_subscribe,
            Took: self.subscriptions.on_took,
            Ping: lambda session, _: tell(state, session.source, Pong()),
            Forget: lambda session, forget: requests.cancel(session.asked.pop(forget.number, "")),
        }
        self.frames = {CLIENTS: dict.fromkeys(FROM_CLIENT, self.on_message)}
        self.events = {
            Published: lambda _, event: self.subscriptions.on_published(event),
            NodeStateChanged: lambda _, event: self.dismiss() if event.state == "draining" else None,
        }

    def __len__(self) -> int:
        return len(self._sessions)

    # what a client says

    def on_message(self, name: str, source: Endpoint, message: Struct) -> None:
        """A frame came in on the client channel; `name` is how the client signs it."""
        session = self._sessions.get(source)
        if isinstance(message, ClientHello):
            self._welcome(source, name if is_id(name) else str(source), message)
        elif session is None:
            self._state.count("mpreg_client_strangers_total")
            tell(self._state, source, Pong(False))
        else:
            session.heard_ns = self._state.now_ns
            try:
                require(session.identity, message, self._state)
                self._hears[type(message)](session, message)
            except MpregError as error:
                self._refuse(session, message, error)

    def _refuse(self, session: Session, message: Struct, error: MpregError) -> None:
        """Only what has a number can be refused."""
        if isinstance(error, ForbiddenError | UnauthenticatedError):
            self._state.count("mpreg_clients_forbidden_total")
        number: int = message.number  # type: ignore[attr-defined]
        refusal: Struct = Done(number, error.code, error.message)
        if isinstance(message, Ask):
            me, retry_after_ms = self._state.id, round(error.retry_after_s * MS_PER_S)
            refusal = Answer(number, error.code, b"", me, (me,), error.message, retry_after_ms=retry_after_ms)
        tell(self._state, session.source, refusal)

    def _welcome(self, source: Endpoint, name: str, hello: ClientHello) -> None:
        state = self._state
        try:
            if name == state.id:
                raise InvalidInputError("expected another name for the client, got the id of this node")
            identity = admit(state, source, hello, state.shown, len(self._sessions))
        except MpregError as error:
            state.count("mpreg_clients_refused_total", code=error.code)
            tell(state, source, ClientWelcome(state.id, error.code, error.message))
            return
        self.on_closed(source)  # an earlier one from there is gone
        to_renew = identity.expires_ms - state.wall_ms <= RENEW_MS
        self._sessions[source] = Session(source, name, identity, state.now_ns, to_renew)
        self._round.hurry(state.now_ns + LOOK_NS)
        self._look_by(identity.expires_ms)
        tell(state, source, ClientWelcome(state.id, default_scope=state.default_scope))

    def _ask(self, session: Session, ask: Ask) -> None:
        def answered(outcome: Outcome) -> None:
            if self._sessions.get(session.source) is session:
                session.asked.pop(ask.number, None)
                tell(self._state, session.source, answer_of(ask.number, outcome.reply))

        check_request(self._state, ask)
        node, cluster = self._registry.split_target(ask.target, ask.service)
        if ask.target is None and ask.service.startswith(INTERNAL):
            node = self._state.id  # what it says is the answer: no other node is to be asked as well
        request_id = self._requests.ask(
            answered,
            ask.service,
            ask.payload,
            ask.budget_ms * NS_PER_MS,
            idempotent=ask.idempotent,
            hedge_ns=max(0, ask.hedge_ms) * NS_PER_MS,
            node=node,
            cluster=cluster,
            client=session.name,
            host=session.source.host,
            trace=ask.trace,
        )
        if self._requests.is_open(request_id):
            session.asked[ask.number] = request_id

    def _handled(self, session: Session, outcome: Handled) -> None:
        """A client says how a call ended; only the one that was called is believed."""
        if outcome.call not in session.calls:
            return
        if outcome.delivered:
            self._requests.on_handled(outcome.call, outcome.code, outcome.payload, outcome.message)
        else:  # it is full, or the call met the withdrawal of its service
            self._refused(outcome.call, session.source, outcome.code, outcome.message)

    def _refused(self, call: str, by: Endpoint, code: str, why: str) -> None:
        self._requests.on_handled(call, code, b"", why, delivered=False, client=str(by))

    def _offer(self, session: Session, offer: Offer) -> None:
        if offer.until_further_notice:
            self._services.offer(session, offer.service)
        else:
            self._services.withdraw(session, offer.service)
        tell(self._state, session.source, Done(offer.number))

    # what happens

    def dismiss(self) -> None:
        """This node is about to stop: the clients are to go to another, in their time."""
        if self._sessions:
            tell(self._state, tuple(self._sessions), MoveOn())

    def on_unsent(self, to: Endpoint, envelope: Envelope, why: str) -> None:
        """A call goes to another client. A client that waits for an answer hears at once that it is lost."""
        message = _sent.decode(envelope.body) if envelope.channel == CLIENT_CHANNEL else None
        if isinstance(message, Call):
            self._refused(message.call, to, FULL.code, why or "too many bytes wait for the client that serves it")
        elif isinstance(message, Answer) and message.payload and not why:
            tell(self._state, to, answer_of(message.number, no_room("", self._state.id)))

    def _look(self) -> None:
        """Forget who said nothing for long, part with those whose token has expired."""
        now_ns, wall_ms = self._state.now_ns, self._state.wall_ms
        for source, session in tuple(self._sessions.items()):
            expires_ms = session.identity.expires_ms
            if now_ns - session.heard_ns >= SILENT_NS:
                self.on_closed(source)
            elif is_revoked(self._state, session.identity):
                self._part(source, revoked())
            elif expires_ms and wall_ms >= expires_ms:
                self._expire(session)
            elif expires_ms and wall_ms >= expires_ms - RENEW_MS and not session.to_renew:
                session.to_renew = True
                tell(self._state, source, MoveOn())  # it can come with another token meanwhile
            self._look_by(expires_ms)
        if not self._sessions:
            self._round.due_ns = NEVER_NS

    def _look_by(self, expires_ms: int) -> None:
        """Look when a token expires, at the latest: from then on its client gets nothing new."""
        left_ms = expires_ms - self._state.wall_ms
        if left_ms > 0:
            self._round.hurry(self._state.now_ns + left_ms * NS_PER_MS)

    def _expire(self, session: Session) -> None:
        """The token of a client has expired: it may begin nothing, and is parted with when all it began has ended."""
        self.subscriptions.retire(session)
        self._services.retire(session, "its token has expired")
        if session.publishing == 0 and not session.calls and not session.asked:
            self._part(session.source, expired())

    def _part(self, source: Endpoint, why: MpregError) -> None:
        tell(self._state, source, ClientWelcome(self._state.id, why.code, why.message))
        self.on_closed(source)

    def on_closed(self, source: Endpoint) -> None:
        """A client is gone, and its handlers with it."""
        session = self._sessions.pop(source, None)
        if session is None:
            return
        self.subscriptions.retire(session)
        for request_id in tuple(session.asked.values()):
            self._requests.cancel(request_id)
        self._services.retire(session, f"its connection to {self._state.id} has ended")
        for call in tuple(session.calls):
            lost = PROGRAM_LOST
            self._requests.on_handled(call, lost.code, b"", lost.when, delivered=lost.delivered, client=str(source))


def answer_of(number: int, reply: ReplyFrame) -> Answer:
    """What a client is told of the reply to its request: all of it, under the client's own number."""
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
