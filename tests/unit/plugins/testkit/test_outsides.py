"""Engines that ask something outside: the simulator has one model for each pool, behind its network."""

import pytest
from notary import NOTARY, Bring

from mpreg_core import Ask
from mpreg_node.api.vitals import _quorum
from mpreg_node.features.operations.findings import _votes
from mpreg_node.features.probes.health import Quorum
from mpreg_node.kernel.actions import AskOutside
from mpreg_testkit.conformance.stand_ins import DICTATOR, NoOptions
from mpreg_testkit.conformance.subject import HUB, POOL, Subject
from mpreg_testkit.sim.outsides import OUTSIDE


@pytest.fixture
def pool():
    made = Subject(NOTARY, NoOptions()).pool(3, 1)
    made.world.run(2)
    return made


@pytest.mark.slow
def test_members_decide_by_what_is_outside(pool):
    tokens = {node: pool.propose(node, "k", node) for node in pool.ids}
    pool.world.run(1)
    ends = [pool.outcome(node, token) for node, token in tokens.items()]
    assert {end.status for end in ends} == {"committed"}
    assert max(end.index for end in ends) == pool.world.outsides.by_pool[POOL].index


@pytest.mark.slow
def test_a_member_that_is_cut_off_from_it_decides_nothing(pool):
    pool.world.network.partition(("n01", OUTSIDE))
    tokens = {node: pool.propose(node, "k", node, 1) for node in pool.ids}
    pool.world.run(3)
    ends = {node: getattr(pool.outcome(node, token), "status", "none") for node, token in tokens.items()}
    assert ends == {"hub": "none", "n01": "committed", "n02": "none"}


def test_an_answer_waits_for_a_paused_process_and_misses_a_dead_one(pool):
    token = pool.propose("n01", "k", 1)
    pool.world.pause("n01")
    pool.propose("n02", "k", 2)
    pool.world.crash("n02")
    pool.world.run(1)
    assert pool.outcome("n01", token) is None
    pool.world.resume("n01")
    assert pool.outcome("n01", token).status == "committed"


@pytest.mark.slow
def test_the_digest_covers_what_was_asked():
    digests = set()
    for value in (1, 1, 2):
        made = Subject(NOTARY, NoOptions()).pool(1, 1)
        made.propose(HUB, "k", value)
        made.world.run(0.01)
        digests.add(made.world.digest())
    assert len(digests) == 2


@pytest.mark.slow
def test_nobody_counts_voters_if_something_outside_decides(pool):
    for node in ("n01", "n02"):
        pool.world.crash(node)
    pool.world.run(30)
    core = pool.world.nodes[HUB].core
    stack = core.state.stacks[POOL]
    assert (stack.trouble(), _quorum(core, stack)) == ("", Quorum(needed=0, reachable=1))
    found = [*_votes(core.state, stack, {})]
    assert found == []


@pytest.mark.slow
def test_a_companion_ends_if_the_node_leaves_the_pool_or_the_engine_breaks(pool):
    core = pool.world.nodes["n01"].core
    core.state.stacks[POOL].consensus.call("on_nothing_known")
    assert AskOutside(POOL, None) in core.finish()
    core = pool.world.nodes["n02"].core
    core.pools.leave(core.state.stacks[POOL], "moved")
    assert AskOutside(POOL, None) in core.finish()


@pytest.mark.slow
def test_an_engine_without_a_companion_may_not_ask():
    core = Subject(DICTATOR, NoOptions()).pool(1, 1).world.nodes[HUB].core
    core.state.stacks[POOL].consensus.apply([Ask(Bring(None))])
    assert core.state.stacks[POOL].consensus.stopped
