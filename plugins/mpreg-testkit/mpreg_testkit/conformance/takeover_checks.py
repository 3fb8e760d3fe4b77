"""Detectors, gossip and routers that hand over to another strategy while the pool serves, and take over from it."""

from functools import partial

from mpreg_core import MemberChanged, Published
from mpreg_node.features.node_core import NodeCore
from mpreg_node.kernel.bindings import StrategyBinding
from mpreg_node.kernel.migration import StrategyMigration
from mpreg_testkit.conformance.report import NotConformingError
from mpreg_testkit.conformance.router_checks import path_taken
from mpreg_testkit.conformance.stand_ins import NoOptions
from mpreg_testkit.conformance.subject import POOL, STAND_INS, Pool, Subject, part_of

NODES = 5
BESIDE_S, LINGER_S = 3.0, 5.0
"""Time for which both strategies run before the switch, and again after it."""


def a_strategy_hands_over(subject: Subject) -> None:
    """The pool swaps to another strategy and back under load. No member is declared failed, and nothing is lost."""
    other = part_of(STAND_INS[subject.family], NoOptions())
    own = next(part for part in subject.parts() if part.family == subject.family)
    for seed in subject.seeds:
        pool = subject.pool(NODES, seed)
        pool.listen()
        pool.world.run(3)
        for turn, part in enumerate((other, own)):
            for step, wait_s in ((_begin, BESIDE_S), (_lead, LINGER_S), (_end, 1.0)):
                for node in pool.ids:
                    pool.world.command(node, partial(step, part))
                    pool.world.run(0.1)
                    pool.publish(node, f"{turn}.{step.__name__}.{node}", b"1")
                if path_taken(pool, "n01", "n03") is None:
                    raise NotConformingError("a request to arrive meanwhile", "no reply", seed)
                pool.world.run(wait_s)
        _look(pool)


def _begin(part: StrategyBinding, core: NodeCore) -> None:
    StrategyMigration(core.state, core.pools).begin(core.state.stacks[POOL], part, lambda event: None)


def _lead(part: StrategyBinding, core: NodeCore) -> None:
    StrategyMigration(core.state, core.pools).lead(core.state.stacks[POOL], part.family)


def _end(part: StrategyBinding, core: NodeCore) -> None:
    StrategyMigration(core.state, core.pools).end(core.state.stacks[POOL], part.family)


def _look(pool: Pool) -> None:
    """Nobody was called dead, and each member got each message once."""
    for node, event in pool.events(MemberChanged):
        if event.change == "failed":
            raise NotConformingError("no member declared failed", f"{event.member.id} by {node}", pool.seed)
    got = [(node, event.topic) for node, event in pool.events(Published)]
    topics = {topic for _, topic in got}
    for node in pool.ids:
        count = sum(at == node for at, _ in got)
        if count != len(topics) or len(topics) != 6 * NODES:
            raise NotConformingError(f"each of {6 * NODES} messages once at {node}", f"{count}", pool.seed)
