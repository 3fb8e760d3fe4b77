"""Anti-entropy for members that missed a swap. It uses direct messages, because gossip itself may have changed."""

from mpreg_core import NS_PER_S, Delivered, NodeId, PoolId
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.registers import Decision
from mpreg_node.features.spec import FeatureContext
from mpreg_node.features.state.replication import item_key
from mpreg_node.features.swap.messages import DecisionItem, KnownIndex
from mpreg_node.features.swap.record import KEY
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.wire.channels import SWAP_CHANNEL

ANSWER_NS = NS_PER_S
"""Rate limit of responses to one member. The request may be forged, so this bounds amplification."""

ANSWERS_MAX = 16
"""Most members that get a response between two rounds of `seek`."""


class StragglerRepair:
    """Two members exchange the index of their newest decision, and the one that is ahead sends it."""

    def __init__(self, context: FeatureContext) -> None:
        self._state = context.state
        self._store = context.replication.store
        self._answered_ns: dict[NodeId, int] = {}

    def seek(self) -> None:
        """Contact one member that failed or has another protocol. It may have been partitioned."""
        self._answered_ns.clear()
        for stack in self._state.lowest_first():
            mismatched = {node for node, _ in stack.refused}
            away = sorted(
                entry.member.id for entry in stack.table
                if entry.member.status == "failed" or (entry.member.id in mismatched and entry.member.status != "left")
            )  # fmt: skip
            if away:
                self.send_index(stack, self._state.rng.choice(away))

    def _newest(self, pool: PoolId) -> int:
        held = self._store.state(full_key("pool", pool, KEY))
        return held.newest if isinstance(held, Decision) else 0

    def send_index(self, stack: PoolStack, to: NodeId) -> None:
        member = stack.table.member(to)
        if member is not None:
            known = KnownIndex(stack.pool, self._newest(stack.pool))
            self._state.send((member.address,), SWAP_CHANNEL, "membership", known, "datagram")

    def on_known(self, source: NodeId, known: KnownIndex) -> None:
        """Compare a member's index with this node's. The node that is ahead sends its decision.

        If they are equal, send this node's record: a member with a stale list of its protocols rejects its gossip.
        """
        stack, now_ns = self._state.stacks.get(known.pool), self._state.now_ns
        member = stack.table.member(source) if stack is not None else None
        if stack is None or member is None or now_ns - self._answered_ns.get(source, -ANSWER_NS) < ANSWER_NS:
            return
        if len(self._answered_ns) >= ANSWERS_MAX:
            return
        self._answered_ns[source] = now_ns
        newest = self._newest(stack.pool)
        item = stack.items.get(item_key(full_key("pool", stack.pool, KEY)))
        if newest == known.index:
            stack.tell_of_itself(member, member.address)
        elif newest < known.index:
            self.send_index(stack, source)
        elif item is not None:
            self._state.send((member.address,), SWAP_CHANNEL, "membership", DecisionItem(stack.pool, item))

    def on_decision(self, source: NodeId, decreed: DecisionItem) -> None:
        """Apply the decision as if it had arrived by gossip."""
        stack, item = self._state.stacks.get(decreed.pool), decreed.item
        if stack is None or stack.table.get(source) is None:
            return
        if item.key == item_key(full_key("pool", stack.pool, KEY)) and item.kept:
            came = Delivered(item.key, item.stamp, item.payload, item.origin, item.born_ms, 1, True, item.priority)
            self._state.emit(stack, came)
