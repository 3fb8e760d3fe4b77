"""The feature that runs a node's probes: of ports, gossip, engines and the disk. Health reports what they find."""

from mpreg_core.contracts.events import Decided, MemberChanged, PoolLeft, ReadDone, RoundTrip
from mpreg_core.contracts.gossip import Item
from mpreg_core.ids import PLANES, NodeId
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.probes.disk import DiskProbe
from mpreg_node.features.probes.engine import EngineProbe
from mpreg_node.features.probes.gossip import TOPIC, GossipProbe
from mpreg_node.features.probes.messages import PROBES, ItemAck, ItemProbe, PathDoubted, Probe, ProbeAck
from mpreg_node.features.probes.reachability import Reachability
from mpreg_node.features.state.decisions import Decisions
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer
from mpreg_node.kernel.topics import Topic
from mpreg_node.wire.channels import PROBE_CHANNEL

ROUND_NS_MIN, ROUND_NS_MAX = 1_500 * NS_PER_MS, 2_200 * NS_PER_MS
"""Interval between probe rounds. A round starts early if the detector wakes the node in this span anyway."""


def _on_message(stack: PoolStack, item: Item) -> None:
    stack.items.mark_seen(item.stamp)


class Probes(Feature, Timer):
    """Runs all probes in rounds. `gossip` and `_engines` have one probe for each pool."""

    def __init__(self, state: NodeState, decisions: Decisions) -> None:
        self._state = state
        self._decisions = decisions
        self.reachability = Reachability(state)
        self.disk = DiskProbe(state)
        self.gossip: dict[PoolStack, GossipProbe] = {}
        self._engines: dict[PoolStack, EngineProbe] = {}
        self._looked_ns = self.due_ns = 0
        self.timed = (self, self.reachability)
        self.datagrams = (Probe, ProbeAck)
        self.items = {TOPIC: Topic(_on_message)}
        self.frames = {
            PROBES: {
                Probe: self.reachability.on_probe,
                ProbeAck: self.reachability.on_ack,
                PathDoubted: self.reachability.on_doubted,
                ItemProbe: self._on_item_probe,
                ItemAck: self._on_item_ack,
            }
        }
        self.events = {
            RoundTrip: self._on_round_trip,
            ReadDone: self._on_read,
            Decided: self._on_decided,
            MemberChanged: lambda _, event: self.reachability.latency.on_member(event.member.id),
            PoolLeft: self._on_left,
        }

    def on_pool(self, stack: PoolStack) -> None:
        self.gossip[stack] = GossipProbe(self._state, stack)
        self._engines[stack] = EngineProbe(self._state, stack, self._decisions)

    def _on_left(self, stack: PoolStack, _: PoolLeft) -> None:
        self.gossip.pop(stack, None)
        self._engines.pop(stack, None)

    def _on_round_trip(self, stack: PoolStack, _: RoundTrip) -> None:
        if self._state.now_ns - self._looked_ns >= ROUND_NS_MIN:
            self.on_deadline()

    def on_deadline(self) -> None:
        """Run one round of all probes."""
        state = self._state
        self._looked_ns, self.due_ns = state.now_ns, state.now_ns + ROUND_NS_MAX
        if state.phase != "stopped":
            for gossip in self.gossip.values():
                gossip.look()
            for engine in self._engines.values():
                engine.look()
            self.disk.look()
            self.reachability.look()
            state.paths.faulty = frozenset(report.peer for report in self.reachability.links.reports())

    def on_unreachable(self, endpoint: Endpoint) -> None:
        for _, member in self._state.members_at(endpoint):
            for plane in PLANES:
                if member.address.port(plane) == endpoint.port:
                    self._state.paths.doubt(member.id, plane)

    def _on_read(self, stack: PoolStack, event: ReadDone) -> None:
        if (probe := self._engines.get(stack)) is not None:
            probe.on_read(event)

    def _on_decided(self, stack: PoolStack, event: Decided) -> None:
        if (probe := self._engines.get(stack)) is not None:
            probe.on_decided(event)

    def _on_item_probe(self, source: NodeId, sender: Endpoint, probe: ItemProbe) -> None:
        stack = self._state.stacks.get(probe.pool)
        if stack is not None and stack.table.get(source) is not None:
            held = stack.items.get(probe.key)
            is_same = True if held is not None and held.stamp == probe.stamp else None
            ack = ItemAck(probe.token, is_same if probe.item is None else not stack.items.is_news(probe.item))
            self._state.send((sender,), PROBE_CHANNEL, "gossip", ack)

    def _on_item_ack(self, source: NodeId, _: Endpoint, ack: ItemAck) -> None:
        for probe in self.gossip.values():
            probe.on_ack(source, ack)
