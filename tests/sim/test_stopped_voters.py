"""One of three voters keeps its vote through a restart, so that the pool outlives another failure meanwhile."""

import pytest
from voting_pools import ENGINES, VotingPool

from mpreg_core import seconds
from mpreg_node.features.operations.advice import advise
from mpreg_node.features.operations.force_leave import force_leave
from mpreg_node.kernel.pool_stack import RESTART_NS

each_engine = pytest.mark.parametrize("engine", ENGINES)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("dead", "ab")
@each_engine
def test_a_hub_that_returns_stands_in_for_one_that_died_meanwhile(engine, dead):
    pool = VotingPool(engine)
    pool.shut_down("c")
    pool.world.run(130)
    assert pool.writes("a", "key", 1)
    pool.world.crash(dead)
    pool.world.start("c")
    pool.world.run(1)
    assert pool.reads("c", "key") == 1
    assert pool.writes("c", "key", 2)


@pytest.mark.slow
@each_engine
def test_the_others_remember_it_through_a_power_cut(engine):
    pool = VotingPool(engine)
    pool.shut_down("c")
    for act in (pool.world.crash, pool.world.start):
        for name in "ab":
            act(name)
    pool.world.run(100)
    pool.world.crash("a")
    pool.world.start("c")
    pool.world.run(1)
    assert pool.writes("c", "key", 1)


@pytest.mark.slow
def test_doctor_says_that_it_was_shut_down():
    pool = VotingPool("quorum")
    pool.shut_down("c")
    pool.world.run(10)
    missing, found = pool.world.nodes["a"].core.plugin_features["operations"].findings.known()
    assert (missing.kind, missing.where) == ("missing_hub", "c")
    assert found.what == "pool global: 2 of 3 voters can vote, and the quorum is 2; shut down: c"
    assert "mpreg force-leave" in advise(found).do


@pytest.mark.slow
@each_engine
def test_a_hub_that_stays_away_loses_its_vote_and_gets_it_back(engine):
    pool = VotingPool(engine)
    pool.shut_down("c")
    pool.world.run(seconds(RESTART_NS) - 5)
    assert pool.voters("a") == "abc"
    assert pool.settles("ab")
    pool.world.start("c")
    assert pool.settles("abc")


@pytest.mark.slow
@each_engine
def test_a_new_hub_takes_its_place_at_once(engine):
    pool = VotingPool(engine)
    pool.shut_down("c")
    pool.add("d")
    assert pool.settles("abd")


@pytest.mark.slow
@pytest.mark.parametrize("at", "ab")
@each_engine
def test_an_operator_takes_its_vote_at_once(engine, at):
    pool = VotingPool(engine)
    pool.shut_down("c")
    pool.world.command(at, lambda core: force_leave(core.state, "c"))
    assert pool.settles("ab", 3)
    pool.world.start("c")
    assert pool.settles("abc")


@pytest.mark.slow
@pytest.mark.parametrize("apart_s", [None, 0, 0.3, 20])
@each_engine
def test_a_pool_still_shrinks_to_one_hub(engine, apart_s):
    pool = VotingPool(engine)
    if apart_s is None:
        pool.shut_down("a", "b")
    else:
        pool.shut_down("a")
        pool.world.run(apart_s)
        pool.shut_down("b")
    assert pool.settles("c")
    assert pool.writes("c", "key", 1)


@pytest.mark.slow
@pytest.mark.parametrize(("names", "options"), [("abcd", {}), ("abc", {"threshold": 0.75})])
def test_a_vote_that_would_raise_the_quorum_is_given_up(names, options):
    pool = VotingPool("quorum", names, **options)
    pool.shut_down(names[-1])
    assert pool.settles(names[:-1], 3)
    assert pool.writes("a", "key", 1)
