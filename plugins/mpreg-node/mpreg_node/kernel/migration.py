"""Live migration of a pool from one strategy to another of the same family.

Both run side by side, and one is active (it leads). Both get members, items and round trips, and each gets the messages
of its own protocol. The deliveries of both gossip strategies count, because the replica drops duplicates. The events of
a detector or router in shadow go only to its `muted` function.

The feature `swap` decides when a pool migrates.
"""

from collections.abc import Callable, Sequence

from mpreg_core.contracts.events import Closed, Decided, Event
from mpreg_core.ids import Family
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.bindings import StrategyBinding
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.pools import Pools
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.strategy_runner import StrategyRunner

READ_NS = 5 * NS_PER_S
"""Timeout of a linearizable read that is retried in the next engine. The caller may give up before."""

BOTH_COUNT: tuple[Family, ...] = ("gossip", "consensus")


class StrategyMigration:
    """The steps of a migration. After each one, the node announces its protocols if they have changed."""

    def __init__(self, state: NodeState, pools: Pools) -> None:
        self._state = state
        self._pools = pools

    def begin(self, stack: PoolStack, part: StrategyBinding, muted: Callable[[Event], object]) -> None:
        """Run a second strategy of a family. Its protocol must be another one. Raises what the strategy raises."""
        leading = stack.leading(part.family)
        assert leading.beside is None
        made = StrategyRunner(stack, part)
        made.muted = None if part.family in BOTH_COUNT else muted
        leading.beside = made
        self._pools.channels[made.channel] = stack, made
        stack.host((*stack.hosted, made))
        self._announce_protocols(stack, part.family)
        made.introduce()

    def lead(self, stack: PoolStack, family: Family) -> None:
        """Make the second strategy the active one. The first one keeps running in shadow."""
        old = stack.leading(family)
        new = old.beside
        assert new is not None
        old.beside, new.beside = None, old
        old.muted, new.muted = new.muted, None
        stack.host([{old: new, new: old}.get(hosted, hosted) for hosted in stack.hosted])
        self._announce_protocols(stack, family)

    def succeed(
        self, stack: PoolStack, part: StrategyBinding, closed: Closed, decided: Sequence[Decided] | None
    ) -> None:
        """Activate a consensus engine that begins where the last one closed. The old one runs on to help others close.

        Pending proposals and reads are retried in the new engine. Without `decided`, a proposal may have been committed
        already, so it times out at once. Raises what the new engine raises.
        """
        old, me = stack.consensus, self._state.id
        waiting = [] if old.stopped else [view.proposal for view in old.machine.proposals() if view.status == "pending"]
        new = StrategyRunner(stack, part, closed, decided)
        if old.beside is not None:
            self.end(stack, "consensus")
        if old.part.companion is not None:
            old.stop()
        new.beside = old
        self._pools.channels[new.channel] = stack, new
        stack.host([*(new if hosted is old else hosted for hosted in stack.hosted), old])
        self._state.engines[stack.pool] = part, closed
        self._announce_protocols(stack, "consensus")
        new.introduce()
        new.call("on_voters", stack.voters)
        for it in (proposal for proposal in waiting if proposal.proposer == me):
            if decided is not None:
                new.call("on_proposal", it)
            else:
                self._state.emit(stack, Decided(it.id, it.key, it.value, me, "timeout", {}))
        for read in old.reads | dict.fromkeys(closed.reads):
            new.read(read, READ_NS)

    def end(self, stack: PoolStack, family: Family) -> None:
        """Stop the strategy that does not lead."""
        leading = stack.leading(family)
        old, leading.beside = leading.beside, None
        assert old is not None
        if not old.stopped:
            old.call("on_leave")
            old.stop()
        if family == "consensus":  # its journal ends once it is written down that another engine leads
            leads = self._state.journal(f"{stack.pool}/engine")
            leading.journal.when_durable(lambda: leads.when_durable(old.journal.end))
        del self._pools.channels[old.channel]
        stack.host([hosted for hosted in stack.hosted if hosted is not old])
        self._announce_protocols(stack, family)

    def replace(self, stack: PoolStack, part: StrategyBinding) -> None:
        """Replace a strategy in place: with other options, or by another one of the same protocol."""
        stack.leading(part.family).change(part)
        self._announce_protocols(stack, part.family)

    def _announce_protocols(self, stack: PoolStack, family: Family) -> None:
        parts = tuple(hosted.part for hosted in stack.hosted if hosted.part.family == family)
        before = self._state.own_record(stack.tier)
        self._state.swapped[stack.tier, family] = parts
        if self._state.own_record(stack.tier) != before:
            stack.review_protocols()
            self._state.announce()
