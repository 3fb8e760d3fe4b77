"""Probes of members that answer late or not at all, and that the failure detector has not declared dead.

A detector may be configured to wait for half a minute, and an overloaded member refutes each suspicion. Operations fail
meanwhile. A member is watched from the first probe that it leaves unanswered until it answers one in time.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from mpreg_core.contracts.members import Member
from mpreg_core.ids import NodeId
from mpreg_core.limits import PATH_TESTS_MAX
from mpreg_core.units import NS_PER_MS, NS_PER_S, seconds
from mpreg_node.features.probes.messages import Probe
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.channels import PROBE_CHANNEL

SLOW_NS = 800 * NS_PER_MS
"""A longer round trip is late: a geostationary satellite takes less."""

REPORT_NS = 3 * NS_PER_S
"""A member is reported if it has answered no probe in time for this time."""

FAILED_NS = 30 * NS_PER_S
"""Time that a failed member stays watched."""

OPEN_MAX = 8
"""Probes of one member whose answer would still be measured."""


@dataclass(slots=True)
class WatchedMember:
    """`sent` is when each open probe left, by token. `round_trip_ns` is that of the last answer, if there was one."""

    since_ns: int
    started_ms: int
    sent: dict[int, int] = field(default_factory=dict)
    round_trip_ns: int = 0


class LatencyProbe:
    """Measures the round trips of unresponsive members. `member_of` returns a present member that supports probes."""

    def __init__(self, state: NodeState, member_of: Callable[[NodeId], Member | None]) -> None:
        self._state = state
        self._member_of = member_of
        self._rng = state.stream("latency")
        self._watched: dict[NodeId, WatchedMember] = {}

    def watch(self, member: Member, since_ns: int) -> bool:
        """Watch a member with a probe unanswered since `since_ns`. Return True if this starts a watch."""
        if member.id in self._watched or len(self._watched) >= PATH_TESTS_MAX:
            return False
        self._watched[member.id] = WatchedMember(since_ns, member.started_ms)
        self._probe(member)
        return True

    def look(self) -> None:
        """Probe each watched member again."""
        for node in list(self._watched):
            self.on_member(node)

    def on_member(self, node: NodeId) -> None:
        """Probe a member if it is watched. A late one fails and recovers in turn, so a failure does not end that."""
        watched = self._watched.get(node)
        if watched is None:
            return
        known = self._state.member(node)
        is_same = known is not None and known.status != "left" and known.started_ms == watched.started_ms
        if is_same and (member := self._member_of(node)) is not None:
            self._probe(member)
        elif not is_same or self._state.now_ns - max(watched.sent.values(), default=0) > FAILED_NS:
            del self._watched[node]

    def _probe(self, member: Member) -> None:
        token, sent = self._rng.getrandbits(31), self._watched[member.id].sent
        sent[token] = self._state.now_ns
        if len(sent) > OPEN_MAX:
            del sent[next(iter(sent))]
        self._state.send((member.address,), PROBE_CHANNEL, "membership", Probe(token, "membership"))

    def on_ack(self, source: NodeId, token: int) -> None:
        """A member has answered a probe, perhaps one of these."""
        watched = self._watched.get(source)
        if watched is not None and token in watched.sent:
            watched.round_trip_ns = self._state.now_ns - watched.sent.pop(token)
            if watched.round_trip_ns < SLOW_NS:
                del self._watched[source]

    def late(self) -> Iterator[tuple[NodeId, str, int]]:
        """Yield each late member, a description and the start time. A pause of this process does not count."""
        state = self._state
        for node, watched in self._watched.items():
            since_ns = max(watched.since_ns, state.woke_ns)
            if state.now_ns - since_ns >= REPORT_NS and self._member_of(node) is not None:
                what = f"node {node} has not answered {state.id} for {seconds(state.now_ns - since_ns):.0f} s"
                if watched.round_trip_ns:
                    what = f"node {node} responds to {state.id} only after {seconds(watched.round_trip_ns):.1f} s"
                yield node, what, since_ns
