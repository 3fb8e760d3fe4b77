"""The probe of a pool's gossip: a member acknowledges, by stream, that gossip has brought it an item of this node.

The item is one that the node has published anyway. A pool at rest gets a small message for the purpose.
"""

from dataclasses import dataclass

from mpreg_core.contracts.gossip import URGENT, Item
from mpreg_core.contracts.members import Member
from mpreg_core.ids import NodeId
from mpreg_core.units import NS_PER_S, seconds
from mpreg_node.features.probes.messages import ItemAck, ItemProbe, answers_probes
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
"""Gossip fails if a member has said so often, and for so long, that it lacks the item."""

SILENT_NS = 10 * NS_PER_S
"""After this time without an answer, the probe ends: the member or the path has failed, which others report."""

NEW_NS = 10 * NS_PER_S
"""A member is not asked for so long after it came: it may still fetch the pool's items."""

PROBED_BYTES_MAX = 16 * 1024


@dataclass(slots=True)
class Asked:
    """A probe under way. `lacks` counts the answers that said no."""

    token: int
    member: Member
    item: Item
    begun_ns: int
    answered_ns: int
    lacks: int = 0
    is_waiting: bool = False


class GossipProbe:
    """For one pool."""

    def __init__(self, state: NodeState, stack: PoolStack) -> None:
        self._state = state
        self._stack = stack
        self._rng = state.stream("gossip probe", stack.pool)
        self._asked: Asked | None = None
        self._next_ns = 0
        self._rest_ns = state.now_ns
        self._turn = self._rng.uniform(0.5, 1.5)

    def look(self) -> None:
        """Choose an item in one look, and ask for it in the next ones."""
        asked, stack, now_ns = self._asked, self._stack, self._state.now_ns
        if asked is None:
            if self._next_ns <= now_ns:
                self._choose()
            return
        member = stack.table.member(asked.member.id)
        is_gone = member is None or member.status != "alive" or member.started_ms != asked.member.started_ms
        is_void = asked.item.kept and stack.items.get(asked.item.key) is None
        if is_gone or is_void or now_ns - asked.answered_ns > SILENT_NS or not self._speaks(asked.member):
            self._asked = None
            return
        if asked.is_waiting:
            self._state.paths.doubt(asked.member.id, "gossip")
        self._ask(asked, is_whole=bool(asked.lacks) or not asked.item.kept)

    def _ask(self, asked: Asked, *, is_whole: bool) -> None:
        asked.is_waiting, item = True, asked.item
        probe = ItemProbe(asked.token, self._stack.pool, item.key, item.stamp, item if is_whole else None)
        self._state.send((asked.member.address,), PROBE_CHANNEL, "gossip", probe)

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
        if self._speaks(member) and (item is not None or all(map(answers_probes, stack.table.present()))):
            self._asked = Asked(self._rng.getrandbits(31), member, item or self._message(), now_ns, now_ns)

    def _speaks(self, member: Member) -> bool:
        return answers_probes(member) and (member.id, "gossip") not in self._stack.refused

    def _message(self) -> Item:
        state = self._state
        item = make_item(TOPIC, self._rng.randbytes(8), state.id, state.wall_ms, URGENT, kept=False)
        self._stack.publish(item)
        return item

    def on_ack(self, source: NodeId, ack: ItemAck) -> None:
        """A member answers."""
        asked = self._asked
        if asked is None or (asked.member.id, asked.token) != (source, ack.token):
            return
        if ack.has_item is None:
            self._ask(asked, is_whole=True)
            return
        if ack.has_item:
            self._asked = None
            return
        asked.lacks, asked.answered_ns, asked.is_waiting = asked.lacks + 1, self._state.now_ns, False
        self._state.paths.doubt(source, "gossip", "datagram")
        self._state.paths.doubt(source, "gossip")
        if not asked.item.kept:  # gossip does not repair a lost message for long
            asked.item = self._message()

    def failure(self) -> str:
        """For people: that gossip does not arrive. Empty if it does, or if that is not known."""
        asked = self._asked
        if asked is None or asked.lacks < LACKS or asked.answered_ns - asked.begun_ns < LATE_NS:
            return ""
        late_s = seconds(asked.answered_ns - asked.begun_ns)
        return f"{asked.member.id} answers, but has not taken gossip of this node for {late_s:.0f} s"
