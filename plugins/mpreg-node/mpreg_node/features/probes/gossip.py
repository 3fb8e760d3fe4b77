"""Gossip probe: a member acknowledges, by stream, that gossip has delivered an item of this node.

The item is one that the node has published anyway. A pool at rest gets a small message for the purpose.
"""

from dataclasses import dataclass

from mpreg_core.contracts.gossip import URGENT, Item
from mpreg_core.contracts.members import Member
from mpreg_core.ids import NodeId
from mpreg_core.units import NS_PER_S, seconds
from mpreg_node.features.probes.messages import ItemAck, ItemProbe
from mpreg_node.kernel.item_store import make_item
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.channels import PROBE_CHANNEL

TOPIC = "probe"

BUSY_NS = 3 * NS_PER_S
"""Between two probes while the node publishes."""

REST_NS = 120 * NS_PER_S
"""A pool at rest has one message in this time, whatever its size: the members take turns."""

LACKS, LATE_NS = 3, 6 * NS_PER_S
"""Gossip fails if a member has reported the item missing `LACKS` times, and for `LATE_NS`."""

SILENT_NS = 10 * NS_PER_S
"""After this time without an answer, the probe ends: the member or the path has failed, which others report."""

NEW_NS = 10 * NS_PER_S
"""Grace period of a new member, which may still be fetching the pool's items."""

PROBED_BYTES_MAX = 16 * 1024


@dataclass(slots=True)
class PendingProbe:
    """A probe in progress. `lacks` counts the negative responses."""

    token: int
    member: Member
    item: Item
    begun_ns: int
    answered_ns: int
    lacks: int = 0
    is_waiting: bool = False


class GossipProbe:
    """Probe of one pool's gossip."""

    def __init__(self, state: NodeState, stack: PoolStack) -> None:
        self._state = state
        self._stack = stack
        self._rng = state.stream("gossip probe", stack.pool)
        self._pending: PendingProbe | None = None
        self._next_ns = 0
        self._rest_ns = state.now_ns
        self._turn = self._rng.uniform(0.5, 1.5)

    def look(self) -> None:
        """Choose an item in one round, and query a member for it in the following rounds."""
        pending, stack, now_ns = self._pending, self._stack, self._state.now_ns
        if pending is None:
            if self._next_ns <= now_ns:
                self._choose()
            return
        member = stack.table.member(pending.member.id)
        is_gone = member is None or member.status != "alive" or member.started_ms != pending.member.started_ms
        is_void = pending.item.kept and stack.items.get(pending.item.key) is None
        if is_gone or is_void or now_ns - pending.answered_ns > SILENT_NS or not self._can_probe(pending.member):
            self._pending = None
            return
        if pending.is_waiting:
            self._state.paths.doubt(pending.member.id, "gossip")
        self._send_probe(pending, is_whole=bool(pending.lacks) or not pending.item.kept)

    def _send_probe(self, pending: PendingProbe, *, is_whole: bool) -> None:
        pending.is_waiting, item = True, pending.item
        probe = ItemProbe(pending.token, self._stack.pool, item.key, item.stamp, item if is_whole else None)
        self._state.send((pending.member.address,), PROBE_CHANNEL, "gossip", probe)

    def _choose(self) -> None:
        stack, now_ns = self._stack, self._state.now_ns
        item, stack.published = stack.published, None
        if item is not None and len(item.payload) > PROBED_BYTES_MAX:
            item = None
        if item is None and now_ns - self._rest_ns < self._turn * REST_NS * len(stack.table):
            return
        self._next_ns, self._rest_ns = now_ns + BUSY_NS, now_ns
        settled = [entry.member for entry in stack.table if now_ns - entry.since_ns >= NEW_NS]
        others = [each for each in settled if each.id != self._state.id and each.status == "alive"]
        if not others or stack.gossip.stopped:
            return
        member = self._rng.choice(others)
        if self._can_probe(member):
            self._pending = PendingProbe(self._rng.getrandbits(31), member, item or self._message(), now_ns, now_ns)

    def _can_probe(self, member: Member) -> bool:
        return (member.id, "gossip") not in self._stack.refused

    def _message(self) -> Item:
        state = self._state
        item = make_item(TOPIC, self._rng.randbytes(8), state.id, state.wall_ms, URGENT, kept=False)
        self._stack.publish(item)
        return item

    def on_ack(self, source: NodeId, ack: ItemAck) -> None:
        """Handle a member's response."""
        pending = self._pending
        if pending is None or (pending.member.id, pending.token) != (source, ack.token):
            return
        if ack.has_item is None:
            self._send_probe(pending, is_whole=True)
            return
        if ack.has_item:
            self._pending = None
            return
        pending.lacks, pending.answered_ns, pending.is_waiting = pending.lacks + 1, self._state.now_ns, False
        self._state.paths.doubt(source, "gossip", "datagram")
        self._state.paths.doubt(source, "gossip")
        if not pending.item.kept:  # gossip does not repair a lost message for long
            pending.item = self._message()

    def lagging(self) -> NodeId | None:
        """Return the member that the `failure` is about."""
        return self._pending.member.id if self._pending is not None and self.failure() else None

    def failure(self) -> str:
        """Describe a gossip failure, or return an empty string if none is known."""
        pending = self._pending
        if pending is None or pending.lacks < LACKS or pending.answered_ns - pending.begun_ns < LATE_NS:
            return ""
        late_s = seconds(pending.answered_ns - pending.begun_ns)
        return (
            f"{pending.member.id} responds to probes, but has not acknowledged gossip of this node for {late_s:.0f} s"
        )
