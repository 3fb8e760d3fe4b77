"""Engines that hand over to another one while the pool serves."""

from collections.abc import Callable
from functools import partial
from random import Random

from mpreg_core import NodeId, ns
from mpreg_node.kernel.bindings import StrategyBinding
from mpreg_testkit.conformance.engine_change import CHANGE, DecisionHistory, core_that_changes
from mpreg_testkit.conformance.report import NotApplicableError, NotConformingError
from mpreg_testkit.conformance.subject import POOL, Pool, Subject, pool_of
from mpreg_testkit.conformance.traffic import KEYS, Traffic
from mpreg_testkit.sim.network import Faults
from mpreg_testkit.sim.outsides import OUTSIDE
from mpreg_testkit.sim.world import World

NODES = 5
LOOK_S = 0.05
CHANGED_S = 60.0
AGAIN_NS = ns(1.0)
"""Interval at which `on_close` is repeated until the engine has closed."""


def an_engine_hands_over(subject: Subject) -> None:
    """A pool changes to another engine while members write. Nothing is lost, and the old one commits nothing more."""
    for seed in range(1, 31) if subject.deep else (*subject.seeds, 3, 4):
        change(subject, subject.parts().consensus, seed)


class EngineChangeRun:
    """Closes the engine at the members in `called`, and again if they have restarted."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._due_ns: dict[NodeId, int] = {}
        self.called: set[NodeId] = set()
        self._look()

    def _look(self) -> None:
        world = self._pool.world
        for node in sorted(self.called):
            at = world.nodes[node]
            stack = at.core.state.stacks.get(POOL)
            if stack is None or stack.consensus.follows is not None:
                continue
            if at.alive and not at.paused and self._due_ns.get(node, 0) <= world.now_ns:
                self._due_ns[node] = world.now_ns + AGAIN_NS
                world.command(node, lambda core: core.change.begin(core.state.stacks[POOL]))  # type: ignore[attr-defined]
        world.later(LOOK_S, self._look)

    def is_done(self) -> bool:
        """True if all members have the next engine."""
        nodes = [self._pool.world.nodes[node] for node in self._pool.ids]
        stacks = [node.core.state.stacks.get(POOL) for node in nodes if node.alive]
        return len(stacks) == NODES and all(stack is not None and stack.consensus.follows for stack in stacks)


def trouble(pool: Pool, rng: Random) -> None:
    """Inject a random fault into one or two members, at any moment of the change."""
    world = pool.world
    for _ in range(rng.choice((0, 1, 1, 2))):
        victim, begin_s, for_s = rng.choice(pool.ids), rng.uniform(0, 1.5), rng.uniform(0.05, 3)

        def back(victim: NodeId = victim) -> None:
            world.start(victim)

        def crash(victim: NodeId = victim, for_s: float = for_s, back: Callable[[], None] = back) -> None:
            if world.nodes[victim].alive:
                world.crash(victim)
                world.later(for_s, back)

        def cut(victim: NodeId = victim, for_s: float = for_s) -> None:
            few = {victim, rng.choice(pool.ids)}
            world.network.partition([OUTSIDE, *(node for node in pool.ids if node not in few)])
            world.later(for_s, world.network.heal)

        world.later(begin_s, rng.choice((crash, crash, cut)))


def change(old: Subject, following: StrategyBinding, seed: int) -> Pool:
    """A pool changes its engine while members write and read, and things go wrong. Raises `NotConformingError`."""
    told, rng = DecisionHistory(), Random(f"handover/{seed}")
    then = DecisionHistory(told)
    parts = old.parts()
    parts = parts._replace(consensus=told.part(parts.consensus))
    pool = pool_of(
        parts, NODES, World(seed, Faults(loss=rng.choice((0, 0.02))), core_that_changes(then.part(following)))
    )
    world = pool.world
    world.run(3)
    if getattr(world.nodes[pool.ids[0]].core.state.stacks[POOL].consensus.machine, "on_close", None) is None:
        raise NotApplicableError("it has no `on_close`: a pool cannot change from it to another engine")
    first = pool.propose(pool.ids[0], CHANGE, "now")
    pool.expect(lambda: pool.outcome(pool.ids[0], first) is not None, 10, "a decision of the old engine")
    traffic, changing = Traffic(pool), EngineChangeRun(pool)
    world.run(0.5)
    late = rng.choice((*pool.ids, "", "", ""))
    for node in pool.ids:
        span = (2, 5) if node == late else (0, rng.choice((0.01, 1)))
        world.later(rng.uniform(*span), partial(changing.called.add, node))
    trouble(pool, rng)
    world.run(6)
    pool.expect(changing.is_done, CHANGED_S, "the next engine at every member")
    world.run(1)
    traffic.is_on = False
    for node in pool.ids:
        token = pool.propose(node, f"last-{node}", node)
        pool.expect(lambda n=node, t=token: pool.outcome(n, t) is not None, 10, "an answer of the next engine")  # type: ignore[misc]
    world.run(1)
    for node in pool.ids:
        world.command(node, lambda core: core.change.begin(core.state.stacks[POOL]))  # type: ignore[attr-defined]
    pool.expect(lambda: len(then.closed) == NODES, 10, "the end of the next engine, too")
    for complaint in (*told.complaints, *then.complaints)[:1]:
        raise NotConformingError("nothing to be decided that a closed member did not receive", complaint, seed)
    if fault := traffic.fault():
        raise NotConformingError("a linearizable history over both engines", fault, seed)
    for key in (CHANGE, *KEYS, *(f"last-{node}" for node in pool.ids)):
        values = pool.values(key)
        if len(set(map(str, values.values()))) != 1 or (key.startswith("last") and set(values.values()) != {key[5:]}):
            raise NotConformingError(f"one value of {key} at every member", f"{values}", seed)
    return pool
