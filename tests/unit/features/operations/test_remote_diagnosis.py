"""Who died is remembered if a hub restarts, and forgotten if the node turns up elsewhere."""

from dataclasses import replace
from functools import partial

import pytest

from mpreg_node.features.operations.findings import FindingsNotice
from mpreg_node.features.operations.moved_nodes import Sighting
from mpreg_testkit.sim.world import address_of

pytestmark = pytest.mark.slow


def all_known(core):
    return core.plugin_features["operations"].findings.known()


@pytest.fixture
def fed(federation):
    fed = federation()
    fed.grow(regions=("us",), clusters=0)
    fed.add("r-eu", "regional", "eu", "g")
    fed.add("l-eu-1", "local", "eu", "r-eu")
    for node in ("c-us-1-1", "c-us-1-2"):
        fed.add(node, "cluster", "us", "l-us-1")
    fed.world.run_until(fed.complete, 10)
    fed.world.run(5)
    return fed


def dead(fed):
    """What each running node says of dead nodes: (which, since when)."""
    return {
        name: [(each.where, each.since_ms // 1000) for each in all_known(node.core) if "dead" in each.kind]
        for name, node in fed.world.nodes.items()
        if node.alive
    }


def named(fed):
    """The same without the time. One item, if all say the same."""
    return {tuple(node for node, _ in found) for found in dead(fed).values()}


def test_a_hub_that_restarts_knows_who_died_before_and_when(fed):
    """Nobody else in its pool knows it: the others restart, too."""
    fed.world.crash("c-us-1-1")
    fed.world.run(10)
    before = dead(fed)["l-us-1"]
    assert [node for node, _ in before] == ["c-us-1-1"]
    for node in ("l-us-1", "c-us-1-2"):
        fed.world.crash(node)
    fed.world.run(30)
    fed.world.start("l-us-1")
    fed.world.replace("c-us-1-2")
    fed.world.run(10)
    assert named(fed) == {("c-us-1-1",)}
    assert dead(fed)["l-us-1"] == before


def test_a_hub_without_a_disk_hears_from_its_nodes_who_died_though_they_were_elsewhere(fed):
    fed.world.crash("c-us-1-1")
    fed.world.run(10)
    fed.world.crash("l-us-1")
    fed.world.run(30)
    assert fed.world.nodes["c-us-1-2"].core.uplink.hub == "l-us-2"
    fed.world.replace("l-us-1")
    fed.world.run(20)
    assert named(fed) == {("c-us-1-1",)}


def start_under(fed, node, hub, region):
    sim = fed.world.nodes[node]
    sim.settings = replace(sim.settings, region=region, home_hub=hub, home_address=address_of(hub))
    fed.world.replace(node)


@pytest.mark.parametrize(
    ("hub", "region", "leaves", "restarts"),
    [
        ("l-us-2", "us", False, True),
        ("l-us-2", "us", True, False),
        ("l-eu-1", "eu", False, False),
        ("l-eu-1", "eu", True, True),
    ],
)
def test_a_dead_node_that_starts_below_another_hub_is_not_dead(fed, hub, region, leaves, restarts):
    fed.world.crash("c-us-1-1")
    fed.world.run(10)
    if restarts:
        fed.world.crash("l-us-1")
        fed.world.run(10)
    start_under(fed, "c-us-1-1", hub, region)
    fed.world.run(10)
    if leaves:
        fed.world.leave("c-us-1-1")
        fed.world.run(10)
    if restarts:
        fed.world.start("l-us-1")
        fed.world.run(10)
    assert named(fed) == {()}
    assert fed.status("l-us-1", "local:l-us-1", "c-us-1-1") == "left"


def test_a_node_that_dies_where_it_has_moved_to_is_dead(fed):
    fed.world.crash("c-us-1-1")
    fed.world.run(10)
    start_under(fed, "c-us-1-1", "l-eu-1", "eu")
    fed.world.run(10)
    fed.world.crash("c-us-1-1")
    fed.world.run(10)
    assert named(fed) == {("c-us-1-1",)}


def test_a_hub_that_is_cut_off_from_its_pool_stays_dead_there_although_it_leads_those_below(fed):
    fed.world.network.partition(["l-us-1", "c-us-1-1", "c-us-1-2"])
    for _ in range(2):
        fed.world.run(20)
        assert [node for node, _ in dead(fed)["g"]] == ["l-us-1"]


def test_a_member_can_hide_a_dead_node_but_take_nothing_from_a_living_one(fed):
    """Until the dead node is back: then it is a member as before."""
    fed.world.crash("c-us-1-1")
    fed.world.run(10)

    def lie(core):
        claims = tuple(Sighting(node, (2**62, 1)) for node in ("c-us-1-1", "c-us-1-2"))
        for stack in core.state.lowest_first():
            core.plugin_features["operations"].findings._notices.tell(stack, partial(FindingsNotice, seen=claims))

    fed.world.command("l-us-2", lie)
    fed.world.run(10)
    assert named(fed) == {()}
    assert fed.status("l-us-1", "local:l-us-1", "c-us-1-2") == "alive"
    fed.world.start("c-us-1-1")
    fed.world.run(10)
    assert fed.status("l-us-1", "local:l-us-1", "c-us-1-1") == "alive"
