"""Two strategies of one family at work in a pool, while the pool changes from one to the other.

One of them leads: its word counts. Both hear of members, items and round trips, and each takes the messages of its own
protocol. What both gossip strategies deliver counts, because the replica knows what is news. Nobody else but the
`muted` function hears what a detector or router says that does not lead.

Pools decide themselves when they change. The feature `swap` does it.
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
"""A strict read that an engine did not answer may take so long in the next one. Whoever asked may give up before."""

BOTH_COUNT: tuple[Family, ...] = ("gossip", "consensus")


class StrategyMigration:
    """The node tells its pools at once which protocols it speaks, whenever that changes."""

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
        self._tell(stack, part.family)
        made.introduce()

    def lead(self, stack: PoolStack, family: Family) -> None:
        """The second strategy leads from now on, and the first one goes on beside it."""
        old = stack.leading(family)
        new = old.beside
        assert new is not None
        old.beside, new.beside = None, old
        old.muted, new.muted = new.muted, None
        stack.host([{old: new, new: old}.get(hosted, hosted) for hosted in stack.hosted])
        self._tell(stack, family)

    def succeed(
        self, stack: PoolStack, part: StrategyBinding, closed: Closed, decided: Sequence[Decided] | None
    ) -> None:
        """Have another consensus engine lead, which begins where the last one ended. That one helps others to close.

        What the last one has not decided or answered is asked again. Raises what the new engine raises.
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
        self._tell(stack, "consensus")
        new.introduce()
        new.call("on_voters", stack.voters)
        for proposal in waiting if decided is not None else ():
            if proposal.proposer == me:
                new.call("on_proposal", proposal)
        for read in closed.reads:
            new.call("on_read", read, READ_NS)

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
        self._tell(stack, family)

    def replace(self, stack: PoolStack, part: StrategyBinding) -> None:
        """Go on with other options, or with another strategy of the same protocol."""
        stack.leading(part.family).change(part)
        self._tell(stack, part.family)

    def _tell(self, stack: PoolStack, family: Family) -> None:
        parts = tuple(hosted.part for hosted in stack.hosted if hosted.part.family == family)
        before = self._state.own_record(stack.tier)
        self._state.swapped[stack.tier, family] = parts
        if self._state.own_record(stack.tier) != before:
            stack.review_protocols()
            self._state.announce()
