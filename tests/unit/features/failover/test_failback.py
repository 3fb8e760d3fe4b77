"""The way home: when a node that another hub has taken in goes back to the hub that it is configured for."""

import pytest
from fleets import formed
from msgspec.structs import replace

from mpreg_core.contracts.events import ParentChanged
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.features.failover import failback as homing
from mpreg_node.kernel.events import HomeLost, HubRecovered
from mpreg_node.wire.hub_summary import bare_member

HOME, OTHER = "l-us-1", "l-us-2"


def away(federation):
    """A federation whose home hub has died, and whose children are at the other hub."""
    fed = formed(federation, settle_s=2, regions=("us",))
    assert {node.core.failback.due_ns for node in fed.world.nodes.values()} == {NEVER_NS}, "all are at home"
    fed.world.crash(HOME)
    fed.world.run_until(lambda: not at(fed, HOME), 30)
    fed.world.run(6)
    return fed


def at(fed, hub):
    """The cluster nodes that a hub serves."""
    return [name for name in fed.ids if name.startswith("c-") and fed.world.nodes[name].core.uplink.hub == hub]


def arrivals(fed, hub):
    """When nodes came to a hub, in seconds."""
    told = [occurrence for name in fed.ids for occurrence in fed.world.nodes[name].events]
    return sorted(o.at_ns / 1e9 for o in told if isinstance(o.event, ParentChanged) and o.event.parent == hub)


@pytest.mark.slow
@pytest.mark.parametrize("later_s", range(6))
def test_a_node_goes_home_as_soon_as_its_home_hub_takes_it_in(federation, later_s):
    """Whenever it has asked last."""
    fed = away(federation)
    fed.world.run(later_s)
    fed.world.start(HOME)
    assert fed.world.run_until(lambda: at(fed, HOME), 30) < 2


@pytest.mark.slow
def test_a_home_hub_that_comes_and_goes_does_not_pull_its_nodes_along(federation):
    fed = away(federation)
    for _ in range(20):
        fed.world.start(HOME)
        fed.world.run(8)
        fed.world.crash(HOME)
        fed.world.run(8)
    assert 1 <= len(arrivals(fed, HOME)) - 1 <= 5
    fed.world.start(HOME)
    assert fed.world.run_until(lambda: at(fed, HOME), 300) < 130


@pytest.mark.slow
def test_a_home_hub_that_drains_before_it_restarts_has_its_nodes_back_at_once_however_often(federation):
    fed = formed(federation, settle_s=2, regions=("us",))
    for _ in range(3):
        fed.world.command(HOME, lambda core: core.drain(fed.world.now_ns))
        fed.world.run_until(lambda: not at(fed, HOME), 10)
        fed.world.leave(HOME)
        fed.world.run(2)
        fed.world.start(HOME)
        assert fed.world.run_until(lambda: at(fed, HOME), 60) < 3


@pytest.mark.slow
def test_a_home_hub_that_was_steady_for_long_is_as_good_as_a_new_one(federation, monkeypatch):
    monkeypatch.setattr(homing, "CALM_NS", 20 * NS_PER_S)
    fed = away(federation)
    for steady_s in (2, 30, 30):
        fed.world.start(HOME)
        took_s = fed.world.run_until(lambda: at(fed, HOME), 60)
        fed.world.run(steady_s)
        fed.world.crash(HOME)
        fed.world.run(6)
    assert took_s < 2


@pytest.mark.slow
def test_only_the_return_of_the_home_hub_brings_the_question_forward(federation):
    fed = away(federation)
    core = fed.world.nodes["c-us-1-1"].core
    stack, due_ns = core.state.own_pool(), core.failback.due_ns
    for hub, is_soon in ((OTHER, False), ("g", False), (HOME, True)):
        known = bare_member(fed.world.nodes[hub].core.state.own_record("local"))
        is_back = True
        for status in ("failed", "alive", "alive"):
            stack.table._entries.pop(hub, None)
            core.step(fed.world.now_ns)
            stack.hold_hub(replace(known, status=status))
            facts = [event for _, event in core.state.events]
            assert [type(fact) for fact in facts] == [HubRecovered] * (status == "alive" and not is_back)
            is_back = status == "alive"
            core.finish()
        assert (core.failback.due_ns != due_ns) is is_soon


@pytest.mark.slow
def test_however_often_the_home_hub_fails_its_nodes_wait_for_two_minutes_at_most(federation):
    core = away(federation).world.nodes["c-us-1-1"].core
    for _ in range(10):
        core.failback.events[HomeLost](None, HomeLost(0))
    assert core.failback.due_ns - core.state.now_ns == 120 * NS_PER_S


def test_only_the_time_at_the_home_hub_counts_as_steady(federation):
    """And not the life of the node before that."""
    core = federation().add("c", "cluster", "us", HOME).core
    stayed_s = []
    for at_s, hub in ((600, HOME), (605, OTHER), (900, HOME), (907, OTHER)):
        core.step(at_s * NS_PER_S)
        core.uplink.move(hub, "")
        stayed_s += [event.stayed_ns / NS_PER_S for _, event in core.state.events if isinstance(event, HomeLost)]
        core.state.events.clear()
    assert stayed_s == [5, 7]
