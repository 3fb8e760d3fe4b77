"""Periodic comparison of this node's clock and security settings with those of its neighbours.

The members of a pool form a ring by id. Each node asks its predecessor and its successor for their wall time. A node
that differs from most of its neighbours reports its own clock as wrong. If any two nodes differ in their keys, roles or
revocations, then so do two neighbours.

Each round uses another port, so that idle ports have traffic. As with any traffic, a missing answer only puts the path
in doubt: `features/probes/reachability.py` probes and judges it.
"""

from collections.abc import Iterator
from typing import NamedTuple

from msgspec import Struct

from mpreg_core import NS_PER_MS, NS_PER_S, PLANES, Endpoint, Member, NodeId, Plane
from mpreg_core.frames.numbers import Natural
from mpreg_core.units import MS_PER_S
from mpreg_node.features.operations.finding import Finding, Subject
from mpreg_node.features.operations.kinds import finding_of
from mpreg_node.kernel.feature import Channel, Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round
from mpreg_node.wire.channels import CHECKUP_CHANNEL

CHECKUPS = Channel(CHECKUP_CHANNEL, PLANES)

ROUND_NS = 10 * NS_PER_S
"""Interval between rounds."""

APART_MS = 1_000
"""Clocks that differ by less are as good as equal."""


class CheckupRequest(Struct, frozen=True, array_like=True, tag=1):
    """Asks for the time, at the port of `plane`. The response repeats `token`."""

    token: Natural
    plane: Plane


class CheckupResponse(Struct, frozen=True, array_like=True, omit_defaults=True, tag=2):
    """Response with the node's wall clock, and a hash of each part of its security settings."""

    token: Natural
    wall_ms: Natural
    security: dict[str, Natural] = {}


class PendingCheckup(NamedTuple):
    """A request without a response yet."""

    node: NodeId
    plane: Plane
    at_ns: int


class Checkups(Feature):
    """`_ahead_ms`: by how much the clock of a neighbour is ahead.

    `_differs`: the parts of `security` that differed in a neighbour's last response, and in the last two.
    """

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._rng = state.stream("checkups")
        self._turn = 0
        self._asked: dict[int, PendingCheckup] = {}
        self._ahead_ms: dict[NodeId, int] = {}
        self.security: dict[str, int] = {}
        self._differs: dict[NodeId, tuple[set[str], set[str]]] = {}
        self.timed = (Round(state, lambda: round(ROUND_NS * self._rng.uniform(0.9, 1.1)), self._run_round),)
        self.frames = {
            CHECKUPS: {
                CheckupRequest: lambda _, asker, request: self._on_request(asker, request),
                CheckupResponse: lambda source, _, answer: self._on_response(source, answer),
            }
        }

    def _run_round(self) -> None:
        for asked in self._asked.values():
            self._state.paths.doubt(asked.node, asked.plane)
        self._asked.clear()
        near: dict[NodeId, Member] = {}
        for stack in self._state.lowest_first():
            near |= _neighbours(stack, self._state.id)
        self._ahead_ms = {node: ahead_ms for node, ahead_ms in self._ahead_ms.items() if node in near}
        self._differs = {node: parts for node, parts in self._differs.items() if node in near}
        self._turn += 1
        for member in near.values():
            self._send(member, PLANES[self._turn % len(PLANES)])

    def _send(self, member: Member, plane: Plane) -> None:
        if member.address.port(plane):
            token = self._rng.getrandbits(63)
            self._asked[token] = PendingCheckup(member.id, plane, self._state.now_ns)
            self._state.send((member.address,), CHECKUP_CHANNEL, plane, CheckupRequest(token, plane))

    def _on_request(self, asker: Endpoint, request: CheckupRequest) -> None:
        """Answer on the connection that asked."""
        response = CheckupResponse(request.token, self._state.wall_ms, self.security)
        self._state.send((asker,), CHECKUP_CHANNEL, request.plane, response)

    def _on_response(self, source: NodeId, answer: CheckupResponse) -> None:
        asked = self._asked.pop(answer.token, None)
        if asked is None or asked.node != source:
            return
        round_trip_ms = (self._state.now_ns - asked.at_ns) // NS_PER_MS
        ahead_ms = answer.wall_ms - self._state.wall_ms  # if it took no time to come
        self._ahead_ms[source] = ahead_ms if ahead_ms > 0 else min(ahead_ms + round_trip_ms, 0)
        parts = {part for part, own in self.security.items() if answer.security.get(part, own) != own}
        self._differs[source] = parts, parts & self._differs[source][0] if source in self._differs else set()

    def right_clock(self) -> tuple[NodeId, int]:
        """If this node's clock is wrong: a neighbour, and by how many ms its clock is ahead. Else nobody, and 0.

        If only some of the neighbours differ, the clocks of those are wrong, and they say so.
        """
        apart = {node: ahead_ms for node, ahead_ms in self._ahead_ms.items() if abs(ahead_ms) > APART_MS}
        return min(apart.items(), key=lambda each: abs(each[1])) if 2 * len(apart) > len(self._ahead_ms) else ("", 0)

    def found(self) -> Iterator[Finding]:
        """Yield a finding if this node's clock is wrong, and one for each neighbour after it that differs."""
        me, now_ms = self._state.id, self._state.wall_ms
        for other, (_, parts) in sorted(self._differs.items()):
            if parts and me < other:
                also = [Subject("node", other)]
                yield finding_of("security_differs", me, now_ms, also, other=other, parts=", ".join(sorted(parts)))
        node, ahead_ms = self.right_clock()
        if node:
            how = "behind" if ahead_ms > 0 else "ahead of"
            seconds = abs(ahead_ms) / MS_PER_S
            yield finding_of("wrong_clock", self._state.id, self._state.wall_ms, seconds=seconds, how=how, other=node)


def _neighbours(stack: PoolStack, me: NodeId) -> dict[NodeId, Member]:
    """The members before and after this node, of those that are alive."""
    ring = {member.id: member for member in stack.table.present() if member.status == "alive"}
    ids = list(ring)
    at = ids.index(me) if me in ring else 0
    near = {ids[at - 1], ids[(at + 1) % len(ids)]} - {me} if me in ring else set[NodeId]()
    return {node: ring[node] for node in sorted(near)}
