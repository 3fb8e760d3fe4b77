"""A zone is a named part of a region: what is in the caller's own is preferred while it is well and has room."""

import pytest

from tests.support.services import discovered


@pytest.fixture
def fed(federation):
    """Two local hubs in zones a and b of one region; `pay` is served in both, nearer in a."""
    made = federation()
    made.add("g", "global", "us", None)
    made.add("r", "regional", "us", "g")
    for zone in ("a", "b", "c"):
        made.add(f"l-{zone}", "local", "us", "r", tags={"zone": zone})
        made.add(f"c-{zone}", "cluster", "us", f"l-{zone}", tags={"zone": zone})
    made.world.run_until(made.complete, 10)
    for node in ("c-a", "c-b"):
        made.world.nodes[node].handlers["pay"] = lambda invoke: ("", b"1")
        made.world.command(node, lambda core: core.registry.serve("pay"))
    made.world.run(3)
    return made


@pytest.mark.slow
def test_a_request_stays_in_its_zone_and_leaves_it_when_nobody_is_left_there(fed):
    assert fed.request("l-a", "pay").reply.where == "c-a"
    assert fed.request("l-b", "pay").reply.where == "c-b"
    fed.world.crash("c-b")
    fed.world.run(10)
    assert fed.request("l-b", "pay").reply.where == "c-a"


@pytest.mark.slow
def test_hubs_of_the_own_zone_come_first_among_those_of_the_region(fed):
    fed.add("l-b2", "local", "us", "r", tags={"zone": "b"})
    fed.add("c-b2", "cluster", "us", "l-b2", tags={"zone": "b"})
    fed.world.run(5)
    assert fed.request("c-b2", "pay").reply.where == "c-b"
    fed.world.crash("l-b")
    fed.world.run_until(lambda: fed.world.nodes["c-b"].core.state.parent == "l-b2", 10)
    assert fed.world.nodes["c-b"].core.state.parent == "l-b2", "rather than l-a, which comes first by its name"


@pytest.mark.slow
def test_discover_says_which_are_in_this_zone(fed):
    found = discovered(fed.world.nodes["l-b"].core, "pay")
    assert [(each.cluster, "not in this zone" in each.why) for each in found] == [("c-b", False), ("c-a", True)]
    found = discovered(fed.world.nodes["r"].core, "pay")
    assert all("zone" not in each.why for each in found), "r is in none"


def test_discover_says_how_long_ago_this_node_heard_whoever_vouches_for_a_cluster(fed):
    def ages(at):
        return {each.cluster: each.age_seconds for each in discovered(fed.world.nodes[at].core, "pay")}

    assert ages("c-b")["c-b"] == 0
    assert max(ages("l-b").values()) < 3
    fed.world.network.block("c-b", "l-b")
    fed.world.network.block("l-b", "c-b")
    fed.world.run(4)
    assert ages("l-b")["c-b"] >= 3 > ages("l-b")["c-a"]
