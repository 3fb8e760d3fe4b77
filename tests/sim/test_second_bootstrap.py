"""A hub that joins a pool just as its voters go does not bootstrap a second one, whose writes would be discarded."""

from dataclasses import replace

import pytest
from voting_pools import ENGINES, VotingPool

from mpreg_core import ConflictError
from mpreg_node.features.operations.force_leave import force_leave
from mpreg_testkit.sim.world import address_of

pytestmark = pytest.mark.slow

each_engine = pytest.mark.parametrize("engine", ENGINES)


def left_alone(engine, how, **settings):
    """Hub `d` learns of the members `abc`. They go before its engine has heard from theirs."""
    pool = VotingPool(engine)
    first = pool.world.nodes["a"]
    assert pool.writes("a", "key", "old")
    for name in "abc":
        pool.stack(name).consensus.stop()
    pool.world.add(replace(first.settings, id="d", address=address_of("d"), **settings), first.parts_of)
    pool.world.run(0.1)
    assert len(pool.stack("d").table) == 4
    for name in "abc":
        getattr(pool.world, how)(name)
    pool.world.run(30)
    return pool


@pytest.mark.parametrize(("how", "expected"), [("crash", 0), ("crash", 3), ("leave", 3)])
@each_engine
def test_it_waits_for_their_return(engine, how, expected):
    pool = left_alone(engine, how, bootstrap_expect=expected)
    assert not pool.writes("d", "key", "new")
    assert pool.voters("d") == ""
    for name in "abc":
        pool.world.start(name)
    pool.world.run(30)
    assert pool.reads("d", "key") == "old"


@each_engine
def test_an_operator_ends_the_wait(engine):
    pool = left_alone(engine, "crash")
    with pytest.raises(ConflictError, match=r"start a, b, c again, or .*`mpreg force-leave`"):
        pool.world.nodes["d"].core.plugin_features["backup"].recover("global")
    for name in "abc":
        pool.world.command("d", lambda core, name=name: force_leave(core.state, name))
    assert pool.writes("d", "key", "new")
