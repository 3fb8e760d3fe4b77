"""Test messages, which measure how fast gossip spreads."""

from collections import OrderedDict

from msgspec import Struct, msgpack

from mpreg_core import BULK, Item, NodeId, SpreadMeasured
from mpreg_core.names import Name
from mpreg_node.kernel.feature import CONTROL, Feature
from mpreg_node.kernel.item_store import make_item
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.topics import Topic
from mpreg_node.wire.channels import CONTROL_CHANNEL

PROBES_MAX = 64


PROBE = "t"
"""The gossip topic of test messages."""


class ProbeRecord(Struct, frozen=True, array_like=True):
    """A test message. Each receiver acknowledges it to the origin."""

    id: Name
    origin: Name


class Received(Struct, frozen=True, array_like=True, tag=4):
    """Acknowledges a test message, directly to its origin."""

    probe: Name
    member: Name


_records = msgpack.Decoder(ProbeRecord)


def probe_item(record: ProbeRecord, born_ms: int) -> Item:
    """A test message as an item: delivered once, not kept."""
    return make_item(f"{PROBE}/{record.id}", msgpack.encode(record), record.origin, born_ms, BULK, kept=False)


class PendingTest(Struct):
    """A test in progress: the members that must receive it, and those that have acknowledged."""

    started_ns: int
    members: set[NodeId]
    reached: set[NodeId]


class GossipTest(Feature):
    """Counts the answers to test messages; the newest `PROBES_MAX` are remembered."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._probes: OrderedDict[str, PendingTest] = OrderedDict()
        self.datagrams = (Received,)
        self.items = {PROBE: Topic(self._on_probe)}
        self.frames = {
            CONTROL: {Received: lambda source, _, received: self.on_received(source, received)},
        }

    def measure(self) -> tuple[str, int]:
        """Spread a test message in the pools of this node: its id, and how many members should get it."""
        state = self._state
        record = ProbeRecord(state.new_id(), state.id)
        members = {member.id for stack in state.stacks.values() for member in stack.table.present()} - {state.id}
        self._probes[record.id] = PendingTest(state.now_ns, members, set())
        if len(self._probes) > PROBES_MAX:
            self._probes.popitem(last=False)
        item = probe_item(record, state.wall_ms)
        for stack in state.lowest_first():
            stack.publish(item)
        return record.id, len(members)

    def on_received(self, source: NodeId, received: Received) -> None:
        probe = self._probes.get(received.probe)
        if probe is None or source not in probe.members or source in probe.reached:
            return
        probe.reached.add(source)
        duration_ns = self._state.now_ns - probe.started_ns
        self._state.emit(None, SpreadMeasured(received.probe, len(probe.reached), len(probe.members), duration_ns))

    def _on_probe(self, stack: PoolStack, item: Item) -> None:
        """Acknowledge a received test message."""
        record = _records.decode(item.payload)
        stack.items.mark_seen(item.stamp)
        origin = stack.table.member(record.origin)
        if origin is not None and origin.id != self._state.id:
            answer = Received(record.id, self._state.id)
            self._state.send((origin.address,), CONTROL_CHANNEL, "membership", answer, "datagram")
