"""Periodic checks of the neighbours' ports and clocks.

A failure detector uses one port. If a firewall closes another, all members look alive while gossip, consensus or
requests fail. The members of a pool form a ring by id. Each node probes its predecessor and its successor, one port per
round. A neighbour with a silent port is reported as unreachable there. Responses carry the wall time, and a node that
differs from most of its neighbours reports its own clock as wrong.

A pool with a broker transport uses no ports, so only the clocks are compared there.
"""

from collections.abc import Iterator
from typing import NamedTuple

from msgspec import Struct

from mpreg_core import NS_PER_MS, NS_PER_S, PLANES, Endpoint, Member, NodeId, Plane
from mpreg_core.frames.numbers import Natural
from mpreg_core.units import MS_PER_S
from mpreg_node.features.operations.findings import Finding
from mpreg_node.features.shared.notices import is_present
from mpreg_node.kernel.feature import Channel, Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round
from mpreg_node.wire.channels import CHECKUP_CHANNEL

CHECKUPS = Channel(CHECKUP_CHANNEL, PLANES)

ROUND_NS = 10 * NS_PER_S
"""Interval between rounds. A silent port is probed in every round."""

SILENT_NS = 15 * NS_PER_S
"""A port that is silent for longer has missed two probes, and counts as unreachable."""

APART_MS = 1_000
"""Clocks that differ by less are as good as equal."""


class CheckupRequest(Struct, frozen=True, array_like=True, tag=1):
    """Probe of the port of `plane`. The response repeats `token`."""

    token: Natural
    plane: Plane


class CheckupResponse(Struct, frozen=True, array_like=True, tag=2):
    """Response with the node's wall clock."""

    token: Natural
    wall_ms: Natural


class PendingCheckup(NamedTuple):
    """A probe without a response yet."""

    node: NodeId
    plane: Plane
    at_ns: int


class Checkups(Feature):
    """`_silent`: since when a port gives no answer. `_ahead_ms`: by how much the clock of a neighbour is ahead."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._rng = state.stream("checkups")
        self._turn = 0
        self._asked: dict[int, PendingCheckup] = {}
        self._silent: dict[tuple[NodeId, Plane], int] = {}
        self._ahead_ms: dict[NodeId, int] = {}
        self.timed = (Round(state, lambda: round(ROUND_NS * self._rng.uniform(0.9, 1.1)), self._run_round),)
        self.frames = {
            CHECKUPS: {
                CheckupRequest: lambda _, asker, request: self._on_request(asker, request),
                CheckupResponse: lambda source, _, answer: self._on_response(source, answer),
            }
        }

    def _run_round(self) -> None:
        for asked in self._asked.values():
            self._silent.setdefault((asked.node, asked.plane), asked.at_ns)
            self._state.paths.doubt(asked.node, asked.plane)
        self._asked.clear()
        near: dict[NodeId, Member] = {}
        for stack in self._state.lowest_first():
            near |= _neighbours(stack, self._state.id)
        self._silent = {port: since_ns for port, since_ns in self._silent.items() if port[0] in near}
        self._ahead_ms = {node: ahead_ms for node, ahead_ms in self._ahead_ms.items() if node in near}
        self._turn += 1
        for plane in PLANES:
            for member in near.values():
                if plane == PLANES[self._turn % len(PLANES)] or (member.id, plane) in self._silent:
                    self._send(member, plane)

    def _send(self, member: Member, plane: Plane) -> None:
        if member.address.port(plane):
            token = self._rng.getrandbits(63)
            self._asked[token] = PendingCheckup(member.id, plane, self._state.now_ns)
            self._state.send((member.address,), CHECKUP_CHANNEL, plane, CheckupRequest(token, plane))

    def _on_request(self, asker: Endpoint, request: CheckupRequest) -> None:
        """Answer on the connection that asked."""
        self._state.send((asker,), CHECKUP_CHANNEL, request.plane, CheckupResponse(request.token, self._state.wall_ms))

    def _on_response(self, source: NodeId, answer: CheckupResponse) -> None:
        asked = self._asked.pop(answer.token, None)
        if asked is None or asked.node != source:
            return
        self._silent.pop((asked.node, asked.plane), None)
        round_trip_ms = (self._state.now_ns - asked.at_ns) // NS_PER_MS
        ahead_ms = answer.wall_ms - self._state.wall_ms  # if it took no time to come
        self._ahead_ms[source] = ahead_ms if ahead_ms > 0 else min(ahead_ms + round_trip_ms, 0)

    # what is wrong

    def found(self) -> Iterator[Finding]:
        """Ports that this node cannot reach, and its own clock."""
        yield from self._unreachable()
        yield from self._wrong_clock()

    def _unreachable(self) -> Iterator[Finding]:
        """A neighbour that never answered may be of an older version."""
        state, ports = self._state, dict[NodeId, list[Plane]]()
        for (node, plane), since_ns in self._silent.items():
            if node in self._ahead_ms and state.now_ns - since_ns > SILENT_NS and self._uses_ports(node):
                ports.setdefault(node, []).append(plane)
        for node, planes in sorted(ports.items()):
            address = state.address_of(node)
            if address is not None:
                named = ", ".join(f"{Endpoint(address.host, address.port(plane))} ({plane})" for plane in planes)
                since_ns = min(self._silent[node, plane] for plane in planes)
                what = f"{state.id} cannot reach node {node} at {named}"
                yield Finding("closed_port", node, what, (since_ns + state.wall_offset_ns) // NS_PER_MS)

    def _uses_ports(self, node: NodeId) -> bool:
        """Whether this node shares a pool with another one that needs no broker."""
        relays = self._state.settings.relays
        return any(is_present(stack, node) for stack in self._state.lowest_first() if stack.tier not in relays)

    def right_clock(self) -> tuple[NodeId, int]:
        """If this node's clock is wrong: a neighbour, and by how many ms its clock is ahead. Else nobody, and 0.

        If only some of the neighbours differ, the clocks of those are wrong, and they say so.
        """
        apart = {node: ahead_ms for node, ahead_ms in self._ahead_ms.items() if abs(ahead_ms) > APART_MS}
        return min(apart.items(), key=lambda each: abs(each[1])) if 2 * len(apart) > len(self._ahead_ms) else ("", 0)

    def _wrong_clock(self) -> Iterator[Finding]:
        node, ahead_ms = self.right_clock()
        if node:
            how = "behind" if ahead_ms > 0 else "ahead of"
            what = f"the clock of {self._state.id} is {abs(ahead_ms) / MS_PER_S:.0f} s {how} that of {node}"
            yield Finding("wrong_clock", self._state.id, what, self._state.wall_ms)


def _neighbours(stack: PoolStack, me: NodeId) -> dict[NodeId, Member]:
    """The members before and after this node, of those that are alive."""
    ring = {member.id: member for member in stack.table.present() if member.status == "alive"}
    ids = list(ring)
    at = ids.index(me) if me in ring else 0
    near = {ids[at - 1], ids[(at + 1) % len(ids)]} - {me} if me in ring else set[NodeId]()
    return {node: ring[node] for node in sorted(near)}
