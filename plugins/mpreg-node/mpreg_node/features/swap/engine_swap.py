"""Swaps the consensus engine of this node's pools, as they have decided.

Two engines never decide at once, so this differs from the swap of other families:

1. The old engine decides that the swap begins. It cannot be rolled back after that.
2. Each member closes its old engine when it learns this. The engine emits `Closed` when no further decision is possible
   and this member knows all decisions. Only then is the new engine activated here.
3. The new engine decides that the swap is done. That record names the engine, for members that were offline.

A member that was offline until no peer can help it close the old engine abandons that engine, and gets the state from
the others.
"""

from collections.abc import Callable

from msgspec import msgpack

from mpreg_core import NS_PER_S, Closed, PoolId, PoolTier, StrategyFailed
from mpreg_node.crdt.keys import full_key
from mpreg_node.features.spec import FeatureContext
from mpreg_node.features.swap.record import KEY, Engine, Pick, Strategies
from mpreg_node.kernel.bindings import StrategyBinding
from mpreg_node.kernel.journal import decode_last
from mpreg_node.kernel.pool_stack import PoolStack

LINGER_NS = 10 * NS_PER_S
"""Time that the old engine is kept after the last present member has the new one."""

AGAIN_NS = NS_PER_S
"""Interval at which `on_close` is repeated until the engine has closed."""

CLOSE_TIMEOUT_NS = 5 * NS_PER_S
"""Time for which a member that missed a swap tries to close its old engine."""

COORDINATOR_NS = 2 * NS_PER_S
"""After this time, any member takes step 3. The coordinator may have missed the close, and needs that record itself."""

_engines = msgpack.Decoder(Engine)


class EngineSwap:
    """`at` has the engine of each pool, if it was ever swapped.

    `part(tier, pick)` finds a strategy. `log` gets a message when a new engine is activated.
    """

    def __init__(
        self, context: FeatureContext, part: Callable[[PoolTier, Pick], StrategyBinding], log: Callable[[str], object]
    ) -> None:
        self._state = context.state
        self._beside = context.beside
        self._part = part
        self._log = log
        self.at: dict[PoolId, Engine] = {}
        self._closing: dict[PoolId, tuple[Engine, int]] = {}  # what comes next, and since when
        self._close_sent_ns: dict[PoolId, int] = {}  # when `on_close` was last called
        self._since_ns: dict[PoolId, int] = {}

    def begin_with(self, tier: PoolTier, pool: PoolId) -> None:
        """Before the node enters a pool: have it run the engine that it ran when it stopped.

        Raises `UnreadableRecordError`.
        """
        journal = self._state.journal(f"{pool}/engine")
        without_it = (
            "the node then has none of its pool's linearizable keys, locks and jobs, so do that only if other voters "
            "have them"
        )
        if (engine := decode_last(journal.name, journal.records(), _engines, without_it)) is None:
            return
        try:
            closed = Closed(engine.number, engine.voters, forgot=True)  # if it has records, it knows what it did
            self._state.engines[pool] = self._part(tier, engine.pick), closed
            self.at[pool] = engine
            for old in self._state.journals(f"{pool}/consensus"):
                if int(old.name.removeprefix(f"{pool}/consensus")[1:] or 0) < engine.number:
                    old.end()  # the node stopped before it could do this
        except Exception as error:
            self._state.core_errors.add(f"creating the engine of {pool}", error)

    def is_busy(self) -> bool:
        """True while a pool changes its engine."""
        return bool(self._closing)

    def number(self, pool: PoolId) -> int:
        """That of the engine that leads; 0 for the first one."""
        return self.at[pool].number if pool in self.at else 0

    def has(self, pool: PoolId, change: str) -> bool:
        """True if a swap is done here."""
        return pool in self.at and self.at[pool].change == change

    def is_overdue(self, pool: PoolId) -> bool:
        """True if the new engine has run here for `COORDINATOR_NS`, or since before a restart."""
        return pool not in self._since_ns or self._state.now_ns - self._since_ns[pool] >= COORDINATOR_NS

    def follow(self, stack: PoolStack, strategies: Strategies) -> None:
        """Take the next step towards the pool's decision."""
        pool, now_ns, swap, engine = stack.pool, self._state.now_ns, strategies.swap, strategies.engine
        if engine is not None and engine.number > self.number(pool):
            self._close(stack, engine)
            if pool in self._closing and now_ns - self._closing[pool][1] >= self._close_timeout_ns(stack, engine):
                self._lead(stack, engine, Closed(engine.number, engine.voters, forgot=True), knows_all=False)
        elif swap is not None and swap.family == "consensus" and swap.closes == self.number(pool):
            self._close(stack, Engine(swap.id, swap.to))
        elif stack.consensus.beside is not None and swap is None:
            if not all(self._runs_ours(stack, member.id) for member in stack.table.present()):
                self._since_ns[pool] = now_ns
            elif now_ns - self._since_ns.get(pool, now_ns) >= LINGER_NS:
                self._beside.end(stack, "consensus")

    def _close_timeout_ns(self, stack: PoolStack, following: Engine) -> int:
        """One attempt is enough if most voters, or all other members, have ended the old engine.

        A member that has never been part of it has nothing to hand over.
        """
        if not stack.counted():
            return 0
        if 2 * sum(not self._runs_ours(stack, each) for each in following.voters) > len(following.voters):
            return AGAIN_NS
        others = (member.id for member in stack.table.present() if member.id != self._state.id)
        return CLOSE_TIMEOUT_NS if any(self._runs_ours(stack, each) for each in others) else AGAIN_NS

    def _runs_ours(self, stack: PoolStack, node: str) -> bool:
        member, protocol = stack.table.member(node), stack.consensus.part.protocol
        return member is None or any((each.family, each.strategy) == ("consensus", protocol) for each in member.speaks)

    def _close(self, stack: PoolStack, following: Engine) -> None:
        pool, now_ns = stack.pool, self._state.now_ns
        _, since_ns = self._closing.get(pool, (following, now_ns))
        self._closing[pool] = following, since_ns
        if now_ns - self._close_sent_ns.get(pool, -AGAIN_NS) >= AGAIN_NS:
            self._close_sent_ns[pool] = now_ns
            stack.consensus.call("on_close")

    def on_closed(self, stack: PoolStack, closed: Closed) -> None:
        """The old engine has ended here.

        It must have decided this swap itself. A member that lost its memory may have founded an engine of its own,
        before it met the others. It will give that one up.
        """
        if stack.pool not in self._closing or closed.number <= self.number(stack.pool):
            return
        engine, path = self._closing[stack.pool][0], full_key("pool", stack.pool, KEY).path
        if engine.number in (0, closed.number):
            last = [each for each in stack.consensus.machine.decided() if each.key == path]
            if not any(engine.change.encode() in each.value for each in last):
                return
            self._lead(stack, engine, closed, knows_all=True)
        else:  # the pool has changed its engine once more since then
            self._lead(stack, engine, Closed(engine.number, engine.voters, forgot=True), knows_all=False)

    def _lead(self, stack: PoolStack, engine: Engine, closed: Closed, *, knows_all: bool) -> None:
        pool = stack.pool
        del self._closing[pool]
        made = Engine(engine.change, engine.pick, closed.number, closed.voters)
        self.at[pool], self._since_ns[pool] = made, self._state.now_ns
        try:
            decided = stack.consensus.machine.decided() if knows_all else None
            self._beside.succeed(stack, self._part(stack.tier, engine.pick), closed, decided)
        except Exception as error:
            self._state.emit(stack, StrategyFailed("consensus", engine.pick.use, f"{error}", True))
            return
        self._log(f"{pool} runs {engine.pick} as its consensus from now on")
        journal = self._state.journal(f"{pool}/engine")  # written once the new engine has persisted its initial state
        stack.consensus.journal.when_durable(lambda: journal.append(msgpack.encode(made), checkpoint=True))


def why_not(stack: PoolStack) -> str:
    """Why the engine of a pool cannot hand over to another one here; empty if it can."""
    engine = stack.consensus
    if engine.stopped:
        return f"its engine {engine.part.strategy} has failed: restart it"
    can = hasattr(engine.machine, "on_close")
    return "" if can else f"its engine {engine.part.strategy} cannot hand over: it has no `on_close`"
