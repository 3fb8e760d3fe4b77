"""The node's time: its system clock, unless other nodes show that this clock is wrong.

`state.wall_ms` stamps writes, dates leases and is the floor of consensus indexes. It follows the system clock through
small adjustments. If the system clock steps, `wall_ms` goes on by the monotonic clock, and the node asks its peers:

- A node below the global pool takes the time of its hub, as an NTP client takes that of a lower stratum.
- Other nodes take the time that most system clocks show: those of the top pool, else those of all their pools.
- Without a majority, a time that a majority once confirmed wins. Otherwise the time of the older process does.

The node never sets the system clock.
"""

from collections.abc import Callable, Mapping, Sequence
from enum import IntEnum
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct

from mpreg_core.contracts.events import MemberChanged
from mpreg_core.contracts.members import Member
from mpreg_core.frames.numbers import Natural
from mpreg_core.ids import NodeId
from mpreg_core.names import Endpoint
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.kernel.feature import CONTROL, Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Scheduled

TOLERANCE_NS = NS_PER_S
"""Clocks that differ by less count as equal."""

PEERS_MAX = 4
"""Maximum number of members polled in each pool."""

ANSWER_NS = 2 * NS_PER_S
POLL_GAP_NS = NS_PER_S
POLL_NS = 120 * NS_PER_S
"""Interval of the polls that detect drift. A clock step causes a poll at once."""

POLL_IN_DOUBT_NS = 10 * NS_PER_S

HOLD_ALONE_NS = 10 * NS_PER_S
HOLD_CUT_OFF_NS = 3600 * NS_PER_S
"""Time after which a node accepts an unconfirmed clock step: without peers, and with peers that do not answer."""

Time = Annotated[int, Meta(ge=0, le=1 << 43)]
"""Milliseconds since 1970, up to the year 2248."""


class Basis(IntEnum):
    """Evidence for a node's time: one clock, an earlier majority, or a majority at the last poll."""

    ONE_CLOCK = 0
    EARLIER_MAJORITY = 1
    MAJORITY = 2


class TimeQuery(Struct, frozen=True, array_like=True, tag=40):
    """Asks for a node's clocks. If `wall_ms` is not the receiver's time, the receiver polls, too."""

    token: Natural
    wall_ms: Time


class TimeAnswer(Struct, frozen=True, array_like=True, tag=41):
    """A node's system clock, and the time that it uses."""

    token: Natural
    system_ms: Time
    wall_ms: Time
    basis: Basis
    uptime_ms: Natural


class Sample(NamedTuple):
    """A node's clocks as offsets to this node's monotonic clock, each within `error_ns`."""

    node: NodeId
    system_ns: int
    wall_ns: int
    error_ns: int
    basis: Basis
    started_ns: int


def majority(samples: Sequence[Sample]) -> Sample | None:
    """The first sample whose system clock agrees with more than half of all, and with at least one other."""
    for one in samples:
        agreeing = sum(abs(one.system_ns - it.system_ns) <= TOLERANCE_NS + one.error_ns + it.error_ns for it in samples)
        if agreeing > max(1, len(samples) // 2):
            return one
    return None


class ClockSync(Feature, Scheduled):
    """Sets `state.wall_offset_ns` from `state.system_offset_ns` and from polls.

    `reference` is the node whose time this one took, empty while it uses its own. `corrections_ms` are the latest
    changes of the node's time by more than the tolerance. `on_corrected` is called after each of them, and `on_polled`
    after each poll that had an answer.
    """

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._rng = state.stream("clock")
        self.reference: NodeId = ""
        self.corrections_ms: list[int] = []
        self.on_corrected: Callable[[], None] = lambda: None
        self.on_polled: Callable[[], None] = lambda: None
        self._basis = Basis.ONE_CLOCK
        self._system_ns = self._started_ns = 0
        self._judged_ns = 0  # when the system clock stepped, or peers last answered
        self._poll_ns = NEVER_NS
        self._asked_ns = -POLL_GAP_NS
        self._asked: dict[int, NodeId] = {}
        self._samples: dict[NodeId, Sample] = {}
        self._asks_all = False
        self._is_outdated = False  # something happened during the poll
        self.timed = (self,)
        state.on_system_clock = self.reschedule
        self.frames = {CONTROL: {TimeQuery: self._on_query, TimeAnswer: self._on_answer}}
        self.events = {MemberChanged: self._on_member}

    def start(self) -> None:
        self._system_ns, self._started_ns = self._state.system_offset_ns, self._state.now_ns

    @property
    def error_ms(self) -> int:
        """The lead of the system clock over the node's time; 0 if the node uses the system clock."""
        return (self._system_ns - self._state.wall_offset_ns) // NS_PER_MS

    @property
    def due_ns(self) -> int:
        return self._poll_ns if self._state.system_offset_ns == self._system_ns else self._state.now_ns

    def on_deadline(self) -> None:
        self._read_system_clock()
        if self._poll_ns <= self._state.now_ns:
            if self._asked:
                self._conclude()
            else:
                self._poll()

    def _read_system_clock(self) -> None:
        state = self._state
        step_ns, self._system_ns = state.system_offset_ns - self._system_ns, state.system_offset_ns
        if step_ns and abs(self._system_ns - state.wall_offset_ns) <= TOLERANCE_NS:
            state.wall_offset_ns, self.reference = self._system_ns, ""
        elif abs(step_ns) > TOLERANCE_NS // 2:
            self._judged_ns = state.now_ns
            self._poll_soon()

    def _poll_soon(self) -> None:
        if self._asked:
            self._is_outdated = True
        else:
            self._poll_ns = min(self._poll_ns, max(self._state.now_ns, self._asked_ns + POLL_GAP_NS))
            self.reschedule()

    def on_hub(self, stack: PoolStack) -> None:
        self._poll_soon()

    def _on_member(self, _: PoolStack, event: MemberChanged) -> None:
        if event.member.status == "alive" and self._basis < Basis.MAJORITY:
            self._poll_soon()

    # polling

    def _poll(self) -> None:
        state = self._state
        peers = self._peers()
        if not peers:
            self._without_answer()
            return
        self._asked_ns, self._poll_ns, self._is_outdated = state.now_ns, state.now_ns + ANSWER_NS, False
        for member in peers:
            token = self._rng.getrandbits(63)
            self._asked[token] = member.id
            state.tell((member.address,), TimeQuery(token, state.wall_ms))

    def _peers(self) -> list[Member]:
        """The hub, or some members of the top pool; some of each pool if those did not settle it."""
        stacks, hub = self._state.lowest_first(), self._state.member(self._hub())
        found = [hub] if hub is not None and _can_answer(hub) else []
        for stack in reversed(stacks):
            if self._asks_all or not found:
                ring = [
                    member for member in stack.table.present() if _can_answer(member) and member.id != self._state.id
                ]
                found += sorted(ring, key=lambda member: (member.id < self._state.id, member.id))[:PEERS_MAX]
        return list({member.id: member for member in found}.values())

    def _hub(self) -> NodeId:
        """The hub whose time this node takes. Members of the global pool have none."""
        return "" if "global" in self._state.stacks else self._state.parent or ""

    def _on_query(self, _: NodeId, asker: Endpoint, query: TimeQuery) -> None:
        state = self._state
        self._read_system_clock()
        system_ms = (state.now_ns + self._system_ns) // NS_PER_MS
        uptime_ms = (state.now_ns - self._started_ns) // NS_PER_MS
        state.tell((asker,), TimeAnswer(query.token, max(0, system_ms), state.wall_ms, self._basis, uptime_ms))
        if abs(query.wall_ms - state.wall_ms) * NS_PER_MS > 2 * TOLERANCE_NS:
            self._poll_soon()

    def _on_answer(self, source: NodeId, _: Endpoint, answer: TimeAnswer) -> None:
        took_ns = self._state.now_ns - self._asked_ns
        if self._asked.get(answer.token) != source or took_ns > ANSWER_NS:
            return
        del self._asked[answer.token]
        at_ns = self._asked_ns + took_ns // 2
        system_ns, wall_ns = answer.system_ms * NS_PER_MS - at_ns, answer.wall_ms * NS_PER_MS - at_ns
        started_ns = at_ns - answer.uptime_ms * NS_PER_MS
        self._samples[source] = Sample(source, system_ns, wall_ns, took_ns // 2 + NS_PER_MS, answer.basis, started_ns)
        if not self._asked:
            self._conclude()

    # clock selection

    def _conclude(self) -> None:
        state, samples, self._samples = self._state, self._samples, {}
        self._asked.clear()
        self.reschedule()
        self._read_system_clock()
        asked_all = self._asks_all
        if not self._choose(samples) and not asked_all:
            self._asks_all, self._poll_ns = True, state.now_ns
            return
        self._asks_all = False
        if not samples:
            self._without_answer()
            return
        self._judged_ns = state.now_ns
        period_ns = POLL_IN_DOUBT_NS if self.error_ms or self._basis < Basis.MAJORITY else POLL_NS
        self._poll_ns = state.now_ns + round(period_ns * self._rng.uniform(0.9, 1.1))
        if self._is_outdated:
            self._poll_soon()
        self.on_polled()

    def _choose(self, samples: Mapping[NodeId, Sample]) -> bool:
        """Take the time that the samples give. False if more nodes should be asked."""
        state = self._state
        hub = samples.get(self._hub())
        if hub is not None and hub.basis > Basis.ONE_CLOCK:
            self._take(hub, hub.wall_ns, hub.basis)
            return True
        own = Sample(state.id, self._system_ns, state.wall_offset_ns, 0, self._basis, self._started_ns)
        everyone = [own, *samples.values()]
        if winner := majority(everyone):
            self._take(winner, winner.system_ns, Basis.MAJORITY)
            return True
        if self._asks_all and samples:
            everyone[0] = own._replace(basis=min(own.basis, Basis.EARLIER_MAJORITY))
            best = max(everyone, key=lambda it: (it.basis, -it.started_ns))
            self._take(best, best.wall_ns, min(best.basis, Basis.EARLIER_MAJORITY))
        return False

    def _without_answer(self) -> None:
        """Nobody judges the system clock."""
        state = self._state
        is_alone = state.is_standalone()
        follow_ns = self._judged_ns + (HOLD_ALONE_NS if is_alone else HOLD_CUT_OFF_NS)
        self._basis = min(self._basis, Basis.EARLIER_MAJORITY)
        self._poll_ns = NEVER_NS if is_alone else state.now_ns + POLL_IN_DOUBT_NS
        if self.error_ms and state.now_ns >= follow_ns:
            self._set_basis(Basis.ONE_CLOCK)
            self.reference = ""
            self._set(self._system_ns)
        elif self.error_ms:
            self._poll_ns = min(self._poll_ns, follow_ns)

    def _take(self, source: Sample, offset_ns: int, basis: Basis) -> None:
        """Use another node's time, by way of the own system clock if that shows it, too."""
        self._set_basis(basis)
        if abs(offset_ns - self._system_ns) <= TOLERANCE_NS + source.error_ns:
            self.reference = ""
            self._set(self._system_ns)
        elif source.node != self._state.id:
            self.reference = source.node
            if abs(offset_ns - self._state.wall_offset_ns) > source.error_ns:
                self._set(offset_ns)

    def _set_basis(self, basis: Basis) -> None:
        self._basis, self._state.has_majority_time = basis, basis > Basis.ONE_CLOCK

    def _set(self, offset_ns: int) -> None:
        """If the time changes by much, those who follow this node or vote with it poll at once."""
        state = self._state
        change_ns, state.wall_offset_ns = offset_ns - state.wall_offset_ns, offset_ns
        if abs(change_ns) > TOLERANCE_NS:
            self.corrections_ms = [*self.corrections_ms[-7:], change_ns // NS_PER_MS]
            self.on_corrected()
            members = [member for stack in state.lowest_first() for member in stack.table.present()]
            notified = [
                *self._peers(),
                *(member for member in members if member.parent == state.id and _can_answer(member)),
            ]
            state.tell({member.id: member.address for member in notified}.values(), TimeQuery(0, state.wall_ms))


def _can_answer(member: Member) -> bool:
    return member.status == "alive"
