"""A hub that stays away is reported until it returns or is removed, and stale seeds keep no node out."""

from dataclasses import replace
from functools import partial

import pytest
from voting_pools import VotingPool

from mpreg_core import NS_PER_S
from mpreg_node.kernel import member_table, pool_stack, pools
from mpreg_node.kernel.bindings import NodeSettings
from mpreg_testkit import Fleet, installed_parts
from mpreg_testkit.sim.world import address_of

pytestmark = pytest.mark.slow

DAY_S = 40
HUBS = {"g1": ("global", "us-east", None), "g2": ("global", "eu-west", None), "g3": ("global", "eu-west", None)}
HUBS |= {"r-us": ("regional", "us-east", "g1"), "r-eu": ("regional", "eu-west", "g2")}
HUBS |= {"l1": ("local", "us-east", "r-us"), "l2": ("local", "us-east", "r-us")}


@pytest.fixture(autouse=True)
def short_day(monkeypatch):
    for module in (pool_stack, pools, member_table):
        monkeypatch.setattr(module, "REAP_AFTER_NS", DAY_S * NS_PER_S)
    monkeypatch.setattr(pool_stack, "RESTART_NS", 10 * NS_PER_S)
    monkeypatch.setattr(f"{Fleet.__module__}.NodeSettings", partial(NodeSettings, cleanup_ns=5 * NS_PER_S))


@pytest.fixture
def fleet():
    made = Fleet(installed_parts(), 1)
    for name, (tier, region, parent) in HUBS.items():
        made.add(name, tier, region, parent, seed_hub="g1" if name in ("g2", "g3") else None)
    made.world.run(15)
    return made


def operations(fleet, at):
    return fleet.world.nodes[at].core.plugin_features["operations"]


def all_report(fleet, *hubs):
    def missing(at):
        gauges = operations(fleet, at).gauges().items()
        return tuple(dict(labels)["hub"] for (name, labels), value in gauges if name == "mpreg_hub_missing" and value)

    for _ in range(40):
        fleet.world.run(1)
        if {*map(missing, fleet.alive())} == {hubs}:
            break
    assert {at: missing(at) for at in fleet.alive()} == dict.fromkeys(fleet.alive(), hubs)


def shut_down(fleet, hub):
    node = fleet.world.nodes[hub]
    fleet.world._do(node, node.core.drain(fleet.world.now_ns))
    fleet.world.run(0.01)
    fleet.world.leave(hub)
    fleet.world.run_until(lambda: not node.alive, 15)


def kill(fleet, hub):
    fleet.world.crash(hub)


def restart_all(fleet, stop=kill):
    running = list(fleet.alive())
    for name in running:
        stop(fleet, name)
    for name in running:
        fleet.world.start(name)
    fleet.world.run(20)


def remove(fleet, hub, at):
    fleet.world.command(at, lambda core: operations(fleet, at).force_leave(hub))


@pytest.mark.parametrize("stop", [shut_down, kill])
@pytest.mark.parametrize("hub", ["g3", "r-eu", "l2"])
def test_a_hub_is_missed_after_a_day_and_a_restart_of_all_until_it_is_removed(fleet, hub, stop):
    stop(fleet, hub)
    all_report(fleet, hub)
    fleet.world.run(DAY_S + 15)
    assert operations(fleet, "r-us").state.member(hub) is None
    all_report(fleet, hub)
    restart_all(fleet, stop)
    all_report(fleet, hub)
    remove(fleet, hub, "g2")
    all_report(fleet)
    fleet.world.run(11)
    restart_all(fleet)
    all_report(fleet)


@pytest.mark.parametrize("end", ["start", "replace", "move", "r-us", "g2"])
def test_a_return_a_replacement_or_a_removal_ends_the_report(fleet, end):
    shut_down(fleet, "l2")
    all_report(fleet, "l2")
    if end == "move":
        node = fleet.world.nodes["l2"]
        node.settings = replace(node.settings, region="eu-west", home_hub="r-eu", home_address=address_of("r-eu"))
    if end in HUBS:
        remove(fleet, "l2", end)
    else:
        (fleet.world.replace if end == "replace" else fleet.world.start)("l2")
    all_report(fleet)


def test_a_standby_that_died_while_it_led_is_not_missed_once_it_stands_by_again(fleet):
    fleet.add("spare", "regional", "us-east", "g1", stands_by_for="r-us")
    fleet.world.run(15)
    kill(fleet, "r-us")
    fleet.world.run(15)
    assert not operations(fleet, "spare").state.stands_by
    kill(fleet, "spare")
    fleet.world.start("r-us")
    all_report(fleet, "spare")
    fleet.world.start("spare")
    all_report(fleet)


def test_a_hub_that_does_not_return_from_a_power_cut_is_missed(fleet):
    kill(fleet, "l2")
    restart_all(fleet)
    all_report(fleet, "l2")


def test_doctor_says_that_nothing_more_may_fail_after_the_hub_has_lost_its_vote():
    pool = VotingPool("quorum")
    pool.shut_down("c")
    assert pool.settles("ab", 30)
    found = {(it.kind, it.where) for it in operations(pool.fleet, "a").views()}
    assert found == {("missing_hub", "c"), ("quorum_at_risk", "global")}
    remove(pool.fleet, "c", "b")
    all_report(pool.fleet)
    assert operations(pool.fleet, "a").views() == []


@pytest.mark.parametrize("hub", ["g3", "r-eu", "l2"])
def test_a_hub_whose_seeds_are_all_stale_rejoins(fleet, hub):
    shut_down(fleet, hub)
    fleet.world.run(DAY_S + 15)
    node, stale = fleet.world.nodes[hub], address_of("nowhere")
    node.settings = replace(node.settings, seeds=(stale,), home_address=node.settings.home_address and stale)
    fleet.world.start(hub)
    all_report(fleet)
    assert operations(fleet, "r-us").state.member(hub).status == "alive"
