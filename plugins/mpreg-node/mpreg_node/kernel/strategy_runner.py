"""Runs a strategy's machine: calls it, executes its effects, and rebuilds it if it breaks its contract."""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Protocol

from msgspec import Raw, Struct

from mpreg_core.contracts.effects import Ask, Effect, Effects, Emit, Persist, Send
from mpreg_core.contracts.events import Closed, Decided, Event, ReadDone, StrategyFailed
from mpreg_core.contracts.members import Member
from mpreg_core.contracts.strategy import ConsensusContext, GossipContext, StrategyContext
from mpreg_core.errors import StorageError, in_words, place_of
from mpreg_core.frames.codec import FrameEncoder, FrameError, MessageDecoder, encode_body
from mpreg_core.ids import PLANE_OF, Family, NodeId, PoolId, PoolTier
from mpreg_core.limits import DATAGRAM_BYTES_MAX, SEAL_BYTES_MAX
from mpreg_core.names import Endpoint
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.kernel.actions import AskOutside, Transmit
from mpreg_node.kernel.bindings import StrategyBinding
from mpreg_node.kernel.context import NodeContext
from mpreg_node.kernel.events import PositionChanged
from mpreg_node.kernel.item_store import ItemStore
from mpreg_node.kernel.journal import UnreadableRecordError
from mpreg_node.kernel.member_table import MemberTable
from mpreg_node.wire.channels import channel_id
from mpreg_node.wire.seal import Sealer

REBUILDS_MAX = 3
REBUILD_WINDOW_NS = 60 * NS_PER_S

HELD_MAX = 64
"""Messages that wait for the check of an engine's journal. Older ones are dropped and counted; their senders retry."""

POSITION_MAX = 1 << 62

SHARED = frozenset(("on_members", "on_voters", "on_publish", "on_round_trip", "on_evidence", "on_view", "on_outcome"))
"""Calls that also go to the machine in shadow."""


class PoolContext(Protocol):
    """A pool as its strategy runners see it. `PoolStack` holds the runners, and documents the members."""

    state: NodeContext
    pool: PoolId
    tier: PoolTier
    keys: tuple[bytes, ...]
    items: ItemStore
    table: MemberTable
    refused: dict[tuple[NodeId, Family], tuple[str, str]]
    capture: Callable[[], bytes]
    is_expected: Callable[[str], bool]
    is_left: bool

    def invalidate_view(self) -> None: ...

    def as_told_to(self, family: Family, members: Sequence[Member]) -> Sequence[Member]: ...


def _due_ns(machine: Any) -> int:
    due_ns: int | None = machine.next_deadline()
    return NEVER_NS if due_ns is None else due_ns


class StrategyRunner:
    """The machine of one family in a pool, with its codecs and its deadline.

    If a machine raises, its state is unknown, so it is rebuilt. A consensus engine is stopped instead, and so is a
    machine that breaks more than `REBUILDS_MAX` times a minute.

    - `sealer`, `streamed`: the frame encoders for datagrams and for streams.
    - `due_ns`: the machine's next deadline. `NEVER_NS` once it is `stopped`.
    - `heard_ns`: when its last message came.
    - `follows`: how the previous engine closed. Each engine has its own channel and journal, because some members may
      still be closing the previous one.
    - `beside`: the second runner of the family during a migration (`kernel/migration.py`).
    - `muted`: if set, it gets this machine's events instead of the node.
    - `reads`: the open reads of an engine. The next engine gets them, also if this one is abandoned before it closes.

    For an engine that `is_numbered` (`kernel/witness.py`):

    - `position`: the token of its last durable record.
    - `shown_from`: the position from which its frames carry `position`. 0 while they do not.
    - `seen`, `first_seen`: the highest position of each peer, and the first one that this run knew.
    - `has_news`: one of these has changed, and `PositionChanged` was emitted.
    - `held`: the messages that wait until its journal is checked. None if none has to.
    """

    __slots__ = (
        "_breaks", "_state", "beside", "channel", "decoder", "due_ns", "first_seen", "follows", "has_news",
        "heard_ns", "held", "is_numbered", "journal", "machine", "muted", "part", "plane", "position", "reads",
        "sealer", "seen", "sent_bytes", "shown_from", "stack", "stopped", "streamed",
    )  # fmt: skip

    def __init__(
        self,
        stack: PoolContext,
        part: StrategyBinding,
        follows: Closed | None = None,
        decided: Sequence[Decided] | None = None,
    ) -> None:
        state, place = stack.state, "" if follows is None else f"/{follows.number}"
        self.stack = stack
        self._state = state
        self.part = part
        self.plane = PLANE_OF[part.family]
        self.follows = follows
        self.channel = channel_id(state.settings.federation, stack.pool, part.family, part.protocol + place)
        self.journal = state.journal(f"{stack.pool}/consensus{place}")
        self.decoder = MessageDecoder(part.messages)
        self.sealer = Sealer(self.channel, state.id, stack.keys)
        self.streamed = FrameEncoder(self.channel, state.id)
        self.stopped = False
        self.heard_ns = self.sent_bytes = 0
        self.beside: StrategyRunner | None = None
        self.muted: Callable[[Event], object] | None = None
        self.reads: dict[str, None] = {}
        self._breaks: list[int] = []
        self.build(decided)
        self.is_numbered = part.family == "consensus" and hasattr(self.machine, "on_loss")
        self.position: int = self.machine.position() if self.is_numbered else 0
        self.seen: dict[NodeId, int] = {}
        self.first_seen: dict[NodeId, int] = {}
        self.shown_from = 0
        self.has_news = False
        is_unchecked = self.is_numbered and state.settings.durable and self.journal.records()
        self.held: deque[tuple[NodeId, Struct]] | None = deque(maxlen=HELD_MAX) if is_unchecked else None
        if self.is_numbered:
            self._on_position()
        elif part.family == "consensus" and self.journal.name in state.losses:
            self.stop()

    def build(self, decided: Sequence[Decided] | None = None) -> None:
        """Create a new machine."""
        stack, state, part = self.stack, self._state, self.part
        me = stack.table.member(state.id)
        assert me is not None
        rng = state.stream(stack.pool, part.family, part.strategy)
        place, federation = (me, stack.pool, stack.tier, rng, state.now_ns), state.settings.federation
        context: StrategyContext | GossipContext | ConsensusContext
        if part.family == "gossip":
            context = GossipContext(
                *place, stack.items, federation=federation, is_expected=lambda key: stack.is_expected(key)
            )
        elif part.family == "consensus":
            given = self.journal.records(), lambda: stack.capture(), self.follows, decided
            context = ConsensusContext(*place, *given, federation=federation)
        else:
            context = StrategyContext(*place, federation=federation)
        try:
            self.machine: Any = part.create(context)
        except StorageError as error:
            raise UnreadableRecordError(error.message, self.journal.name, error.where) from error
        self.due_ns = _due_ns(self.machine)

    def stop(self) -> None:
        """Never call the machine again."""
        self.stopped, self.due_ns = True, NEVER_NS
        if self.part.companion is not None:
            self._state.actions.append(AskOutside(self.stack.pool, None))

    # calls

    def call(self, name: str, *arguments: object) -> None:
        """Call the machine with `now_ns` first, and carry out its effects."""
        if self.beside is not None and name in SHARED:
            self.beside.call(name, *arguments)
        if self.stopped:
            return
        machine = self.machine
        try:
            effects = getattr(machine, name)(self._state.now_ns, *arguments)
            self.due_ns = _due_ns(machine)
        except Exception as error:
            self.raised(name, error)
            return
        if effects:
            self.apply(effects)

    def read(self, read: str, timeout_ns: int) -> None:
        """Begin a linearizable read in an engine."""
        self.reads[read] = None
        self.call("on_read", read, timeout_ns)

    def receive(self, source: NodeId, body: Raw) -> None:
        """Decode a frame's body, and pass it to the machine. Raises `FrameError` if it does not decode."""
        if (source, self.part.family) in self.stack.refused:
            raise FrameError("channel_refused", f"{source} uses another wire version of {self.part.family}")
        message = self.decoder.decode(body)
        self.heard_ns = self._state.now_ns
        if self.held is None:
            self.call("on_message", source, message)
            return
        if len(self.held) == HELD_MAX:
            self._state.count("mpreg_frames_dropped_total", plane=self.plane, reason="journal_unchecked")
        self.held.append((source, message))

    def release(self) -> None:
        """Pass the held messages to the engine, and hold no more."""
        held, self.held = self.held or (), None
        for source, message in held:
            self.call("on_message", source, message)

    def witness(self, source: NodeId, position: int) -> None:
        """Note the position of a member's journal."""
        if self.is_numbered and self.seen.get(source, 0) < position <= POSITION_MAX and self.stack.table.get(source):
            if source not in self.seen:
                self.first_seen[source] = position
            self.seen[source] = position
            self._on_position()

    def show_position_if_voter(self) -> None:
        """Begin to show the position as soon as the engine may vote, so that each vote has a witness."""
        if self.shown_from or self.held is not None or self.stopped or not self._state.settings.durable:
            return
        if self._state.id in self.machine.voters():
            self.shown_from = self.position

    def _on_position(self) -> None:
        if not self.has_news:
            self.has_news = True
            self._state.emit(self.stack, PositionChanged())

    def on_deadline(self) -> None:
        """Call the machine if its deadline is due."""
        now_ns = self._state.now_ns
        if self.due_ns <= now_ns:
            self.call("on_deadline")
            if self.due_ns <= now_ns:
                self._broke(f"next_deadline is not later than now after on_deadline ({self.due_ns})")

    # effects

    def apply(self, effects: Effects) -> None:
        """Execute effects in order. Those after a `Persist` wait until its record is durable."""
        for index, effect in enumerate(effects):
            kind = type(effect)
            if kind is Send:
                self._send(effect)  # type: ignore[arg-type]
            elif kind is Emit:
                if self.reads and type(effect.event) is ReadDone:  # type: ignore[union-attr]
                    self.reads.pop(effect.event.read, None)  # type: ignore[union-attr]
                if self.muted is None:
                    self._state.events.append((self.stack, effect.event))  # type: ignore[union-attr]
                else:
                    self.muted(effect.event)  # type: ignore[union-attr]
            elif isinstance(effect, Persist) and self.part.family == "consensus":
                on_durable = partial(self._on_durable, effect, effects[index + 1 :])
                self.journal.append(effect.record, on_durable, checkpoint=effect.checkpoint)
                return
            elif isinstance(effect, Ask) and self.part.companion is not None:
                self._state.actions.append(AskOutside(self.stack.pool, effect.question))
            else:
                self._broke(f"expected Send, Emit or (consensus only) Persist, got {effect!r:.80}")
                return

    def _on_durable(self, persist: Persist, rest: Sequence[Effect]) -> None:
        """Execute the effects that waited for a durable record, and notify the engine."""
        if not self.stack.is_left:
            if self.is_numbered:
                self.position = persist.token
                self.show_position_if_voter()
                self._on_position()
            self.apply(rest)
            self.call("on_persisted", persist.token)

    def _send(self, send: Send) -> None:
        endpoints = self._reachable(send.to)
        if not endpoints:
            return
        try:
            body = encode_body(send.message)
            lane = send.lane if self._state.settings.sends_datagrams else "stream"
            if lane != "datagram" or len(frame := self.sealer.frame(body)) > DATAGRAM_BYTES_MAX - SEAL_BYTES_MAX:
                lane, streamed = "stream", self.streamed
                frame = streamed.positioned(body, self.position) if self.shown_from else streamed.frame(body)
            self.sent_bytes += len(frame) * len(endpoints)
            if lane == "datagram":
                endpoints = self._by_datagram(send.to, endpoints, body)
            if endpoints:
                self._state.actions.append(Transmit(endpoints, self.plane, lane, frame))
        except (FrameError, TypeError, ValueError, OverflowError) as error:
            self._broke(f"message cannot be sent: {error}")

    def _by_datagram(self, to: Iterable[NodeId], endpoints: tuple[Endpoint, ...], body: bytes) -> tuple[Endpoint, ...]:
        """Return the endpoints that UDP reaches, and send the message to the others by stream."""
        state, paths = self._state, self._state.paths
        for node in to:
            paths.sent.setdefault((node, self.plane), state.now_ns)
        if paths.by_stream.isdisjoint(endpoints):
            return endpoints
        blocked = tuple(each for each in endpoints if each in paths.by_stream)
        state.actions.append(Transmit(blocked, self.plane, "stream", self.streamed.frame(body)))
        return tuple(each for each in endpoints if each not in paths.by_stream)

    def _reachable(self, to: Iterable[NodeId]) -> tuple[Endpoint, ...]:
        stack, family, plane = self.stack, self.part.family, self.plane
        found: list[Endpoint] = []
        for node in to:
            entry = stack.table.get(node)
            is_gone = entry is None or (entry.member.status == "left" and family != "consensus")  # it may still vote
            if entry is None or is_gone or node == self._state.id:
                self._state.count("mpreg_sends_skipped_total", pool=stack.pool, plane=plane)
            elif not stack.refused or (node, family) not in stack.refused:
                address = entry.member.address
                found.append(Endpoint(address.host, address.port(plane)))
        return tuple(found)

    # contract violations

    def raised(self, name: str, error: Exception) -> None:
        """The machine raised in a call."""
        self._broke(f"{type(error).__name__} in {name}: {error} ({place_of(error)})")

    def _broke(self, error: str) -> None:
        """Report a contract violation, and rebuild or stop the machine."""
        now_ns, part, stack = self._state.now_ns, self.part, self.stack
        self._breaks = [at for at in self._breaks if now_ns - at < REBUILD_WINDOW_NS][-REBUILDS_MAX:]
        self._breaks.append(now_ns)
        if part.family == "consensus" or len(self._breaks) > REBUILDS_MAX:
            self.stop()
        self._state.count("mpreg_plugin_errors_total", pool=stack.pool, plugin=part.strategy)
        self._state.emit(stack, StrategyFailed(part.family, part.strategy, error, self.stopped))
        if not self.stopped:
            self.renew()

    def change(self, part: StrategyBinding) -> None:
        """Rebuild with other options, or another strategy of the same protocol. Not for engines: they made promises."""
        assert part.family != "consensus", "an engine keeps its options until the node restarts"
        self.part = part
        if not self.stopped:
            self.renew()

    def renew(self) -> None:
        """Rebuild the machine, and give it the members of the pool."""
        stack, part = self.stack, self.part
        try:
            self.build()
        except Exception as error:  # it cannot even be built: stop it rather than the node
            self.stop()
            text = f"cannot be rebuilt: {in_words(error)} ({place_of(error)})"
            self._state.emit(stack, StrategyFailed(part.family, part.strategy, text, True))
            return
        self.introduce()

    def introduce(self) -> None:
        """Give a new machine the members of the pool."""
        stack, family = self.stack, self.part.family
        if family == "routing":
            stack.invalidate_view()
        else:
            self.call("on_members", stack.as_told_to(family, [entry.member for entry in stack.table]))
