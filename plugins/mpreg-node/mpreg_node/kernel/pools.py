"""The set of a node's pools: entering, leaving, and reaping the members that are long gone.

A node remembers the failed members of a pool, also while it is in another pool, and across a restart. When it is back,
it gossips those that the pool no longer knows. It also remembers the other voters, and so misses one that does not
return after the whole pool was down.
"""

from collections.abc import Callable, Iterator

from msgspec import structs

from mpreg_core.contracts.events import PoolJoined, PoolLeft
from mpreg_core.contracts.members import Member
from mpreg_core.ids import NodeId, PoolId, PoolTier, is_pool_id
from mpreg_core.limits import FAILED_REMEMBERED_MAX, POOLS_MAX, REAP_AFTER_NS
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.bindings import ExpectedHub, FailedMember
from mpreg_node.kernel.journal import Journal
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.strategy_runner import StrategyRunner
from mpreg_node.kernel.topics import Topics
from mpreg_node.wire.seal import KEY_BYTES

VOTERS_REMEMBERED = 16
"""In a pool of up to this size, the desired voters are remembered too: they may vote before the next record."""


class Pools:
    """Lifecycle of pools.

    `channels` is channel number -> pool and runner. `_failed` are the failed members of pools that this node may return
    to. `entered` is called for each new pool. `drain` dispatches the queued events at once: a pool's last events must
    be handled before the node leaves it.
    """

    def __init__(
        self, state: NodeState, topics: Topics, entered: Callable[[PoolStack], None], drain: Callable[[], None]
    ) -> None:
        self._state = state
        self._topics = topics
        self._entered = entered
        self._drain = drain
        self.channels: dict[int, tuple[PoolStack, StrategyRunner]] = {}
        self._unsynced: dict[PoolId, Journal] = {}
        self._failed = list(state.remembered.failed)
        self._voters = dict(state.remembered.voters)
        self._rosters = dict(state.remembered.rosters)

    def enter(self, pool: PoolId, tier: PoolTier, via: NodeId = "", keys: tuple[bytes, ...] = ()) -> PoolStack:
        """Enter a pool. `keys` authenticate its datagrams; a pool that this node creates gets a new key."""
        state = self._state
        assert len(state.stacks) < POOLS_MAX
        new_key = state.stream("key", pool, str(state.settings.started_ms)).randbytes(KEY_BYTES)
        keys = keys or state.remembered.keys.get(pool) or (new_key,)
        stack = PoolStack(state, pool, tier, keys, self._topics.is_news)
        state.set_stacks((*state.stacks.values(), stack))
        self.channels.update((hosted.channel, (stack, hosted)) for hosted in stack.hosted)
        stack.absent = {member.id: member for member in self._voters.pop(pool, ())}
        stack.roster.restore(self._rosters.get(pool, ()))
        self._rosters = {other: hubs for other, hubs in self._rosters.items() if not is_pool_id(other, tier)}
        stack.introduce()
        self._entered(stack)
        state.emit(stack, PoolJoined(via, len(stack.table)))
        return stack

    def leave(self, stack: PoolStack, reason: str) -> None:
        """Announce the departure from a pool, and leave it."""
        stack.say_goodbye()
        self._drain()
        self.withdraw(stack, reason)

    def move_out(self, stack: PoolStack, reason: str) -> None:
        """Leave a pool for another one. If the region's hub is gone, keep the engine, so that the region decides."""
        state, engine = self._state, stack.consensus
        is_orphan = stack.tier == "regional" and not any(it.leads("regional") for it in stack.table.present())
        can_decide = stack.has_majority() and not (engine.stopped or engine.beside or engine.part.companion)
        if is_orphan and can_decide and state.settings.goes_home and state.id in stack.voters.ids:
            self._drain()
            state.retained = stack
            self.withdraw(stack, reason)
        else:
            self.leave(stack, reason)

    def release(self, pool: PoolId) -> Journal | None:
        """Stop a pool's engine if it is retained. Return its journal until that is durable: the next one reads it."""
        if (stack := self._state.retained) is not None and stack.pool == pool:
            self._state.retained, stack.is_left = None, True
            self._stop(stack.consensus)
            self._state.set_stacks(self._state.lowest_first())
            self._unsynced[pool] = stack.consensus.journal
            stack.consensus.journal.when_durable(lambda: self._unsynced.pop(pool))
        return self._unsynced.get(pool)

    def _stop(self, hosted: StrategyRunner) -> None:
        del self.channels[hosted.channel]
        hosted.stop()

    def withdraw(self, stack: PoolStack, reason: str) -> None:
        """Leave a pool without a good-bye: another node may be in it under this node's id."""
        self._failed += self._failed_in(stack)
        stack.is_left = stack is not self._state.retained
        for hosted in stack.hosted:
            if stack.is_left or hosted is not stack.consensus:
                self._stop(hosted)
        left = ("pool", stack.pool)  # a process may enter many pools
        self._state.counters = {key: count for key, count in self._state.counters.items() if left not in key[1]}
        self._state.former = {entry.member.id: entry.member.address for entry in stack.table}
        self._state.set_stacks([other for other in self._state.stacks.values() if other is not stack])
        self._state.emit(stack, PoolLeft(reason))

    def failed(self) -> tuple[FailedMember, ...]:
        """The members that failed in the pools of this node and in those that it was in before, the latest first."""
        found = [each for each in self._failed if self._age_ns(each) < REAP_AFTER_NS]
        for stack in self._state.lowest_first():
            found += self._failed_in(stack)
        return tuple(sorted(found, key=lambda each: (-each.since_s, each.pool, each.member.id))[:FAILED_REMEMBERED_MAX])

    def voters(self) -> dict[PoolId, tuple[Member, ...]]:
        """The other voters of each pool in which this node votes, as failed records that any real one supersedes."""
        found, me = dict(self._voters), self._state.id
        for stack in self._state.lowest_first():
            ids = {*stack.counted(), *(stack.voters.ids if len(stack.table) <= VOTERS_REMEMBERED else ())}
            if me in ids:
                members = (stack.table.member(node) or stack.absent.get(node) for node in sorted(ids - {me}))
                found[stack.pool] = tuple(
                    structs.replace(member, status="failed", incarnation=0, load=0.0, network=None, proof=b"")
                    for member in members
                    if member is not None and (member.status != "left" or stack.keeps_vote(member))
                )
        return found

    def rosters(self) -> dict[PoolId, tuple[ExpectedHub, ...]]:
        """The hubs that each pool expects, also if this node has not entered it since its restart."""
        stacks = self._state.lowest_first()
        return self._rosters | {it.pool: tuple(it.roster.hubs.values()) for it in stacks if it.roster.hubs}

    def _failed_in(self, stack: PoolStack) -> Iterator[FailedMember]:
        offset_ns = self._state.wall_offset_ns
        for entry in stack.table:
            if entry.member.status == "failed":
                yield FailedMember(stack.pool, (entry.since_ns + offset_ns) // NS_PER_S, entry.member)

    def _age_ns(self, failed: FailedMember) -> int:
        return self._state.now_ns + self._state.wall_offset_ns - failed.since_s * NS_PER_S

    def recall(self, stack: PoolStack) -> None:
        """Add the remembered failed members that a pool does not know, after entering it."""
        here = [each for each in self._failed if each.pool == stack.pool]
        self._failed = [each for each in self._failed if each.pool != stack.pool]
        for each in here:
            if stack.table.get(each.member.id) is None:
                stack.take(each.member, "remembered", age_ns=self._age_ns(each))

    def reap(self) -> None:
        """Remove the members that failed or left long ago. They no longer vote.

        Without a majority, no voter is removed: the others may be alive behind a partition, and decide.
        """
        self._failed = [each for each in self._failed if self._age_ns(each) < REAP_AFTER_NS]
        for stack in self._state.lowest_first():
            kept = () if stack.has_majority() else {*stack.counted(), *stack.voters.ids}
            members = {entry.member.id: entry.member for entry in stack.table}
            old = stack.table.reap(self._state.now_ns, kept)
            for node in old:
                stack.dismiss(members[node])
            if old:
                stack.set_voters()
