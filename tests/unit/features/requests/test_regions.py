"""A request stays in its region while the region serves, whatever hubs are lost; every answer about it says so."""

from collections import Counter

import pytest

from mpreg_core.errors import NoRouteError
from mpreg_node.api.views import NodeViews
from tests.support.services import discovered


@pytest.fixture
def fed(federation):
    """`pay` is served below one local hub of each region. No node has coordinates, so names would decide for `a`."""
    made = federation()
    made.add("g", "global", "b", None)
    for region in ("a", "b"):
        made.add(f"r-{region}", "regional", region, "g")
        for hub in (1, 2):
            made.add(f"l-{region}-{hub}", "local", region, f"r-{region}")
            made.add(f"c-{region}-{hub}", "cluster", region, f"l-{region}-{hub}")
    made.world.run_until(made.complete, 10)
    for node in ("c-a-2", "c-b-2"):
        made.world.nodes[node].handlers["pay"] = lambda invoke: ("", b"1")
        made.world.command(node, lambda core: core.registry.serve("pay"))
    made.world.run(3)
    return made


def served_by(fed, at, count=3):
    return Counter(fed.request(at, "pay", idempotent=True).reply.where for _ in range(count))


REGION_B = ("g", "r-b", "l-b-1", "c-b-1")


@pytest.mark.slow
def test_the_own_region_serves_also_after_the_loss_of_its_hub(fed):
    for at in REGION_B:
        assert served_by(fed, at) == {"c-b-2": 3}, at
    fed.world.crash("r-b")
    fed.world.run(15)
    assert fed.world.nodes["l-b-1"].core.state.parent == "r-a"
    for at in ("g", "l-b-1", "c-b-1"):
        assert served_by(fed, at) == {"c-b-2": 3}, at
    assert served_by(fed, "r-a") == {"c-a-2": 3}
    fed.world.crash("c-b-2")
    fed.world.run(10)
    for at in ("g", "l-b-1", "c-b-1"):
        assert served_by(fed, at) == {"c-a-2": 3}, at


def test_discover_lists_first_who_serves_the_next_request(fed):
    def listed(at):
        return {each.cluster: each for each in discovered(fed.world.nodes[at].core, "pay")}

    hubs = ("g", "r-a", "r-b")  # these know an instance of each region without asking
    for at in hubs:
        assert served_by(fed, at, 1) == {next(iter(listed(at))): 1}, at
    policy = {"groups": [{"a": 1}]}
    fed.world.command("g", lambda core: core.replication.put("mpreg.failover/pay", policy, "federation", None, None))
    fed.world.run(3)
    for at in hubs:
        found = listed(at)
        assert list(found) == ["c-a-2", "c-b-2"], at
        assert "in no region of its failover policy" not in found["c-a-2"].why
        assert "in no region of its failover policy" in found["c-b-2"].why
    for at in set(fed.ids) - {"c-b-2"}:  # it serves its own callers
        assert served_by(fed, at, 1) == {"c-a-2": 1}, at


@pytest.mark.slow
def test_a_node_without_a_hub_says_so_and_still_reaches_its_own_pool(fed):
    fed.add("c-b-3", "cluster", "b", "l-b-2")
    fed.world.run(3)
    for hub in fed.ids:
        if hub.startswith("l-"):
            fed.world.crash(hub)
    fed.world.run(15)
    assert served_by(fed, "c-b-3") == {"c-b-2": 3}
    refusal = fed.request("c-b-1", "pay").reply.message
    assert refusal.startswith("no route to an instance of 'pay': "), refusal
    with pytest.raises(NoRouteError, match="no member of the local pool has a route there"):
        NodeViews(fed.world.nodes["c-b-1"].core, "tcp").route("pay", "optimal")


@pytest.mark.slow
def test_a_policy_reaches_each_of_many_regions(federation):
    made, regions = federation(), [f"region-{number}" for number in range(10, 22)]
    made.add("g", "global", "here", None)
    for region in regions:
        made.add(region, "regional", region, "g")
        made.world.nodes[region].handlers["pay"] = lambda invoke: ("", b"1")
        made.world.command(region, lambda core: core.registry.serve("pay"))
    made.world.run_until(made.complete, 10)
    made.world.run(3)
    assert made.world.nodes["g"].core.requests.locator.regions("pay") == regions
    policy = {"groups": [{regions[-1]: 1}]}
    made.world.command("g", lambda core: core.replication.put("mpreg.failover/pay", policy, "federation", None, None))
    made.world.run(1)
    assert served_by(made, "g") == {regions[-1]: 3}
