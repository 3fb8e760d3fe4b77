"""A hub that stands by for another: when it leads, when it does not, and when it steps down.

The first voter decides here. `tests/sim/test_standby.py` has the same with the engines that operators run.
"""

import pytest

from mpreg_core.contracts.events import SuccessionChanged
from mpreg_core.units import NS_PER_S
from mpreg_node.features.failover.succession import FAILOVER_DELAY_NS, FORMING_NS, LEAD_KEY, RETURNED_NS
from mpreg_testkit.sim.world import address_of

POOL = "regional:us"
LOCAL = ("a-1", "a-2", "a-3")
FAILOVER_DELAY_S, RETURNED_S, FORMING_S = FAILOVER_DELAY_NS / NS_PER_S, RETURNED_NS / NS_PER_S, FORMING_NS / NS_PER_S


def stand_by(fed, name, primary="r", tier="regional", **more):
    more = {"stands_by_for": primary, "primary_address": address_of(primary), **more}
    return fed.add(name, tier, "us", "g" if tier == "regional" else None, **more)


@pytest.fixture
def fed(federation):
    """`r` leads three local hubs, and `s-1` and `s-2` stand by for it."""
    made = federation()
    made.add("g", "global", "us", None)
    made.add("r", "regional", "us", "g")
    for name in LOCAL:
        made.add(name, "local", "us", "r")
    for name in ("s-1", "s-2"):
        stand_by(made, name)
    assert made.world.run_until(made.complete, 10) < 5
    made.world.run(1)
    return made


def leading(fed):
    return [name for name in fed.ids if name.startswith("s") and not fed.world.nodes[name].core.state.stands_by]


def lose(fed, name="r"):
    """The hub dies, and its pool knows it."""
    fed.world.crash(name)
    table = fed.world.nodes["s-1"].core.state.stacks[POOL].table
    assert fed.world.run_until(lambda: table.member(name).status == "failed", 10) < 5


def told(fed, name):
    found = (each.event for each in fed.world.nodes[name].events if isinstance(each.event, SuccessionChanged))
    return [(event.leads, event.reason) for event in found]


@pytest.mark.slow
def test_the_first_that_stands_by_leads_after_its_patience_until_the_hub_has_been_back_for_a_while(fed):
    assert fed.world.nodes["s-1"].core.state.own_pool().hub == "r"
    lose(fed)
    took_s = fed.world.run_until(lambda: leading(fed) == ["s-1"], 5)
    assert FAILOVER_DELAY_S - 0.1 <= took_s < 2 * FAILOVER_DELAY_S, "the second one has not asked"
    core = fed.world.nodes["s-1"].core
    assert core.replication.get(LEAD_KEY, "region").value == {"hub": "s-1", "instead_of": "r"}
    fed.world.run(3)
    assert {fed.world.nodes[name].core.state.parent for name in LOCAL} == {"s-1"}
    assert sorted(core.state.stacks) == ["global", POOL]
    assert core.uplink.hub == "g"
    assert leading(fed) == ["s-1"]

    fed.world.start("r")
    record = core.state.stacks[POOL].table.member
    fed.world.run_until(lambda: record("r").status == "alive", 10)
    assert RETURNED_S - 0.1 <= fed.world.run_until(lambda: not leading(fed), 10) < RETURNED_S + 1
    fed.world.run(2)
    assert fed.complete()
    assert {fed.world.nodes[name].core.state.parent for name in (*LOCAL, "s-1", "s-2")} == {"r"}
    assert sorted(core.state.stacks) == [POOL]
    assert told(fed, "s-1") == [(True, "r is gone"), (False, "r is back")]
    assert told(fed, "s-2") == []


@pytest.mark.slow
def test_if_the_next_hub_is_lost_as_well_the_second_leads(fed):
    lose(fed)
    fed.world.run_until(lambda: leading(fed) == ["s-1"], 5)
    fed.world.run(1)
    fed.world.crash("s-1")
    assert fed.world.run_until(lambda: "s-2" in leading(fed), 20) < 10


@pytest.mark.slow
def test_a_hub_that_returns_for_moments_only_does_not_take_the_pool_to_and_fro(fed):
    lose(fed)
    fed.world.run_until(lambda: leading(fed) == ["s-1"], 5)
    table = fed.world.nodes["s-1"].core.state.stacks[POOL].table
    for _ in range(3):
        fed.world.start("r")
        fed.world.run_until(lambda: table.member("r").status == "alive", 10)
        fed.world.run(RETURNED_S * 2 / 3)
        fed.world.crash("r")
        fed.world.run_until(lambda: table.member("r").status == "failed", 10)
        fed.world.run(0.5)
    assert told(fed, "s-1") == [(True, "r is gone")]


@pytest.mark.slow
def test_it_asks_for_its_hub_where_that_one_was_configured_though_nobody_else_would_tell_it(fed):
    """The hub left for good, so no detector asks for it. It comes back without its disk, and begins its pool anew."""
    fed.world.leave("r")
    assert fed.world.run_until(lambda: leading(fed) == ["s-1"], 10) < 3 * FAILOVER_DELAY_S
    fed.world.run(2)
    for name in (*LOCAL, "s-2"):
        fed.world.crash(name)
    fed.world.run(5)
    fed.world.replace("r")
    assert fed.world.run_until(lambda: not leading(fed), 30) < 20


@pytest.mark.slow
def test_it_leads_while_its_hub_drains(fed):
    hub = fed.world.nodes["r"]
    fed.world._do(hub, hub.core.drain(fed.world.now_ns))
    assert fed.world.run_until(lambda: leading(fed) == ["s-1"], 5) < 3 * FAILOVER_DELAY_S


@pytest.mark.slow
def test_one_that_drains_itself_does_not_take_over(fed):
    node = fed.world.nodes["s-1"]
    fed.world._do(node, node.core.drain(fed.world.now_ns))
    lose(fed)
    assert fed.world.run_until(lambda: leading(fed), 5) < 4 * FAILOVER_DELAY_S
    assert leading(fed) == ["s-2"]


@pytest.mark.slow
def test_one_that_leaves_does_not_take_over_either(fed):
    """It may stay for a while, because its pool's engine needs its vote."""
    fed.world.nodes["s-1"].core.state.stacks[POOL].consensus.machine.may_leave = lambda: False
    lose(fed)
    fed.world.leave("s-1")
    fed.world.run(4)
    assert leading(fed) == ["s-2"]


@pytest.mark.slow
def test_each_time_it_waits_for_as_long(fed):
    hub = fed.world.nodes["r"]
    for _ in range(3):
        fed.world._do(hub, hub.core.drain(fed.world.now_ns))
        fed.world.run(FAILOVER_DELAY_S * 0.8)
        fed.world._do(hub, hub.core.resume(fed.world.now_ns))
        fed.world.run(1)
    assert told(fed, "s-1") == []


@pytest.mark.slow
def test_half_of_a_pool_gets_no_new_hub(fed):
    """It has the voter who decides here, so only the number of its members holds it back."""
    fed.world.network.partition(["a-1", "a-2", "s-1"])
    fed.world.run(20)
    assert leading(fed) == []
    fed.world.network.heal()
    fed.world.run(10)
    assert leading(fed) == []


@pytest.mark.slow
def test_of_two_that_ask_at_once_the_one_that_loses_leads_nothing(fed):
    lose(fed)
    for name in ("s-1", "s-2"):
        fed.world.command(name, lambda core: core.succession._campaign())
    fed.world.run(3)
    assert len(leading(fed)) == 1


@pytest.mark.slow
def test_while_its_question_is_open_it_asks_no_second_time_and_afterwards_it_does(fed):
    """The voter who decides is away for a while."""
    asked = []
    decisions = fed.world.nodes["s-1"].core.decisions
    propose = decisions.propose
    decisions.propose = lambda *args, **more: asked.append(args) or propose(*args, **more)
    fed.world.pause("a-1")
    lose(fed)
    fed.world.run(FAILOVER_DELAY_S * 4)
    assert len(asked) == 1
    fed.world.run(8)
    assert len(asked) == 2
    fed.world.resume("a-1")
    assert fed.world.run_until(lambda: leading(fed), 20) < 10
    fed.world.run(2)
    assert len(leading(fed)) == 1


@pytest.mark.slow
def test_it_tries_again_if_its_engine_takes_no_proposal(fed):
    core = fed.world.nodes["s-1"].core
    fed.world.crash("s-2")
    consensus = core.state.stacks[POOL].consensus
    consensus.stopped = True
    lose(fed)
    fed.world.run(3)
    assert leading(fed) == []
    consensus.stopped = False
    assert fed.world.run_until(lambda: leading(fed) == ["s-1"], 5) < 2 * FAILOVER_DELAY_S


def test_a_young_pool_waits_for_a_hub_that_was_never_seen(federation):
    """`r-0` leads the region for the moment, and dies before the `r` that the others wait for was ever there."""
    fed = federation()
    fed.add("g", "global", "us", None)
    stand_by(fed, "s-1", seeds=(address_of("r-0"),))
    fed.world.run(1)
    fed.add("r-0", "regional", "us", "g")
    for name in LOCAL:
        fed.add(name, "local", "us", "r-0")
    assert fed.world.run_until(lambda: POOL in fed.world.nodes["s-1"].core.state.stacks, 5) < 3
    fed.world.run(1)
    fed.world.crash("r-0")
    fed.world.run(FORMING_S - 5)
    assert leading(fed) == []
    assert fed.world.run_until(lambda: leading(fed) == ["s-1"], 10) < 5 + FAILOVER_DELAY_S
    fed.world.run(1)
    assert {fed.world.nodes[name].core.state.parent for name in LOCAL} == {"s-1"}


@pytest.mark.slow
def test_one_that_stands_by_for_a_global_hub_leads_the_federation(federation):
    fed = federation()
    fed.add("z", "global", "us", None)
    for region in ("us", "eu", "ap"):
        fed.add(f"r-{region}", "regional", region, "z")
    stand_by(fed, "s", "z", "global")
    fed.world.run_until(fed.complete, 10)
    fed.world.run(1)
    fed.world.crash("z")
    assert fed.world.run_until(lambda: leading(fed) == ["s"], 10) < 6

    def is_followed():
        return {fed.world.nodes[f"r-{region}"].core.state.parent for region in ("us", "eu", "ap")} == {"s"}

    assert fed.world.run_until(is_followed, 10) < 2
    state = fed.world.nodes["s"].core
    assert state.replication.get(LEAD_KEY, "federation").value == {"hub": "s", "instead_of": "z"}
    assert state.state.phase == "ready"
    fed.world.start("z")
    assert fed.world.run_until(lambda: not leading(fed), 20) < 10
    fed.world.run(1)
    assert fed.complete()
    assert {fed.world.nodes[f"r-{region}"].core.state.parent for region in ("us", "eu", "ap")} == {"z"}
