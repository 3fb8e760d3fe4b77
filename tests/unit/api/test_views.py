"""What a node tells of itself, its pools and the ways through the federation."""

import msgspec
import pytest
from fleets import formed

from mpreg_core.contracts.consensus import Proposal, ProposalView
from mpreg_core.errors import NoRouteError
from mpreg_core.units import NS_PER_S
from mpreg_node import registry_status, topology
from mpreg_node.api.catalog.discovery import named
from mpreg_node.api.views import NodeViews


@pytest.fixture
def fed(federation):
    """Two regions with one hub of each tier; `pay` is served in the first one."""
    made = formed(federation, regions=("us", "eu"), hubs=1, clusters=1)
    made.world.command("c-us-1-1", lambda core: core.registry.serve("pay"))
    made.world.run(3)
    return made


def reads(fed, at):
    return NodeViews(fed.world.nodes[at].core, "tcp")


STRATEGIES = {
    "failure_detector": "heartbeats",
    "gossip": "flood",
    "consensus": "dictator",
    "routing": "straight",
    "transport": "tcp",
}


@pytest.mark.slow
def test_a_hub_tells_of_itself_and_of_both_its_pools(fed):
    told = msgspec.to_builtins(reads(fed, "r-us").status())
    node, pools = told.pop("node"), told.pop("pools")
    assert told == {"parent_hub": "g", "children": ["l-us-1"], "hub_trouble": []}
    expected = {"id": "r-us", "region": "us", "hub_tier": "regional", "state": "ready", "federation": "test"}
    assert {key: node[key] for key in expected} == expected
    assert (node["routing"], node["stands_by_for"]) == ("r-us:4", None)
    assert 0 <= node["uptime_seconds"] < 60
    counts = {"suspect": 0, "failed": 0, "left": 0, "strategies": STRATEGIES}
    assert pools == [
        {"id": "regional:us", "tier": "regional", "members": 2, "alive": 2, "hub": None, **counts},
        {"id": "global", "tier": "global", "members": 3, "alive": 3, "hub": "g", **counts},
    ]
    tree = topology(reads(fed, "r-us"))
    assert tree["pools"] == pools
    assert tree["edges"] == [
        {"from": "r-us", "to": to, "pool": pool, "rtt_ms": pytest.approx(rtt_ms, rel=0.2)}
        for to, pool, rtt_ms in (("l-us-1", "regional:us", 0.5), ("g", "global", 0.5), ("r-eu", "global", 60))
    ]
    assert [(each["pool"], each["strategy"]) for each in reads(fed, "r-us").gossip_stats()["pools"]] == [
        ("regional:us", "flood"),
        ("global", "flood"),
    ]


def test_a_hub_tells_of_the_services_and_clusters_that_it_knows(fed):
    eu = {"tier": "regional", "region": "eu", "status": "alive", "draining": False, "children": 1, "clusters": 0}
    us = eu | {"region": "us", "clusters": 1}
    known = {"clusters": 0, "services": ["pay"], "regions": {}}
    assert registry_status(reads(fed, "g")) == {"hub": "g", **known, "hubs": {"r-eu": eu, "r-us": us}}
    below = registry_status(reads(fed, "l-us-1"))
    assert below == {"hub": "r-us", "clusters": 1, "services": ["pay"], "regions": {"us": 1}, "hubs": {"r-eu": eu}}


@pytest.mark.slow
def test_a_proposal_of_another_kind_is_listed_without_a_value(fed, monkeypatch):
    core = fed.world.nodes["g"].core
    strange = ProposalView(
        Proposal("p", "federation/k", b"\xff", "r-us", 7_000, NS_PER_S), "pending", {}, needed=2, voters=3
    )
    monkeypatch.setattr(core.decisions, "views", lambda stack: [strange])
    (told,) = reads(fed, "g").proposals()
    assert (told.id, told.key, told.value, told.proposer, told.created) == ("p", "k", None, "r-us", 7.0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("at", "children"),
    [
        ("g", {"g": 2, "r-us": 1, "r-eu": 1}),
        ("r-us", {"g": None, "r-us": 1, "r-eu": 1, "l-us-1": 1}),
        ("l-us-1", {"g": None, "r-us": None, "r-eu": 1, "l-us-1": 1, "c-us-1-1": None}),
    ],
)
def test_the_topology_says_how_many_children_a_node_has_or_that_nobody_told(fed, at, children):
    assert {node["id"]: node["children"] for node in topology(reads(fed, at))["nodes"]} == children


@pytest.mark.slow
@pytest.mark.parametrize(
    ("at", "to", "next_hop", "pool", "is_known"),
    [
        ("g", "us", "r-us", "global", True),  # a region
        ("g", "pay", "r-us", "global", True),  # a service
        ("g", "c-eu-1-1", "r-eu", "global", True),
        ("r-us", "pay", "l-us-1", "regional:us", True),
        ("r-us", "l-eu-1", "r-eu", "global", True),
        ("r-us", "r-us", None, "regional:us", True),
        ("l-us-1", "eu", "r-us", "regional:us", True),
        ("l-us-1", "c-eu-1-1", "r-us", "regional:us", False),  # somebody above may know
        ("c-us-1-1", "pay", None, "local:l-us-1", True),
        ("c-us-1-1", "l-us-1", "l-us-1", "local:l-us-1", True),
    ],
)
def test_a_way_leads_to_a_node_a_region_or_a_service(fed, at, to, next_hop, pool, is_known):
    route = reads(fed, at).route(to)
    assert (route.to, route.next_hop, route.pool, route.is_known) == (to, next_hop, pool, is_known)
    assert route.cost_ms == (0 if next_hop is None else 1)


@pytest.mark.slow
def test_the_way_to_a_node_that_left_or_that_nobody_knows_says_so(fed):
    with pytest.raises(NoRouteError, match="no route to 'nobody'"):
        reads(fed, "g").route("nobody")
    fed.world.leave("c-us-1-1")
    fed.world.run(3)
    assert reads(fed, "l-us-1").route("c-us-1-1").reason.startswith("c-us-1-1 left; ")
    assert reads(fed, "l-us-1").status().pools[0].left == 1
    assert "c-us-1-1" not in {node["id"] for node in topology(reads(fed, "l-us-1"))["nodes"]}


@pytest.mark.slow
def test_of_two_global_hubs_each_has_the_children_that_name_it_as_parent(federation):
    fed = federation()
    fed.add("g1", "global", "us", None)
    fed.add("g2", "global", "us", None, seeds=(fed.world.nodes["g1"].settings.address,))
    fed.add("r1", "regional", "us", "g1")
    fed.add("r2", "regional", "eu", "g2")
    fed.world.run(5)
    assert [reads(fed, hub).status().children for hub in ("g1", "g2")] == [["r1"], ["r2"]]
    fed.world.crash("g2")
    assert fed.world.run_until(lambda: reads(fed, "g1").status().children == ["r1", "r2"], 30) < 30


@pytest.mark.slow
def test_a_hub_that_stands_by_has_no_children(fed):
    fed.add("r-us-2", "regional", "us", "g", stands_by_for="r-us")
    fed.world.run(5)
    status = reads(fed, "r-us-2").status()
    assert (status.node.stands_by_for, status.children) == ("r-us", [])
    assert reads(fed, "r-us").status().node.stands_by_for is None


@pytest.mark.slow
def test_a_pool_tells_of_its_machines_also_if_one_has_stopped(fed):
    fed.propose("g", "k", 1, "federation")
    pool = fed.world.nodes["g"].core.state.own_pool()
    for stopped in (False, True):
        pool.consensus.stopped = pool.gossip.stopped = stopped
        (consensus,), (gossip,) = reads(fed, "g").consensus_status()["pools"], reads(fed, "g").gossip_stats()["pools"]
        assert (consensus["pool"], consensus["strategy"], consensus["stopped"]) == ("global", "dictator", stopped)
        assert (consensus["wanted"], bool(consensus["voters"])) == (["g", "r-eu", "r-us"], not stopped)
        assert (consensus["open"], consensus["stats"] is None, gossip["stats"] is None) == (0, stopped, stopped)


def test_the_parts_of_bodies_are_no_services_for_people():
    assert named(["pay", "body.pay", "body-parts.7", "body.weight"]) == ("pay", "body.weight")
