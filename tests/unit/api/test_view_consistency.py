"""What a node says of hubs, clusters and services agrees with what it says of members."""

import pytest

from mpreg_core.errors import NoRouteError
from mpreg_core.units import NS_PER_S
from mpreg_node import registry_status, topology
from mpreg_node.api.views import NodeViews
from mpreg_node.kernel import member_table, pool_stack
from mpreg_testkit import Fleet, installed_parts
from tests.support.services import discovered

pytestmark = pytest.mark.slow

LOST = {"us-east-1": "us-east-1-c1", "us-east": "us-east-2-c1"}
"""A hub, and a cluster below it that is lost with it."""


@pytest.fixture
def fleet():
    return formed(1, 2, 2)


def formed(*shape):
    made = Fleet.of_shape(installed_parts(), *shape)
    made.world.run_until(made.is_whole, 30)
    for node in LOST.values():
        made.world.command(node, lambda core: core.registry.serve("orders"))
    made.world.run(3)
    return made


def reads(fleet, at):
    return NodeViews(fleet.world.nodes[at].core, "tcp")


def said(fleet, at):
    """What a node says of the status of each hub: in the registry, and in the topology."""
    registry = {name: hub["status"] for name, hub in registry_status(reads(fleet, at))["hubs"].items()}
    nodes = topology(reads(fleet, at))["nodes"]
    return registry, {node["id"]: node["status"] for node in nodes if node["tier"] != "cluster"}


def way_to(fleet, at, node):
    """Why a request for a node would go where it goes from here."""
    try:
        return reads(fleet, at).route(node, "optimal").reason
    except NoRouteError as error:
        return error.message


def members(fleet, at):
    return {view.member.id: view.member.status for view in reads(fleet, at).members()}


def usable(fleet, at):
    """A node asks the hub above it too, as `discover` does."""
    core = fleet.world.nodes[at].core
    above = usable(fleet, core.uplink.hub) if core.uplink.hub in fleet.alive() else set()
    return above | {each.cluster for each in discovered(core, "orders") if each.status != "unhealthy"}


def roots(nodes):
    """The nodes that hang from the top of the picture."""
    return {name for name, node in nodes.items() if node["parent"] not in nodes}


def test_every_node_draws_one_tree_before_and_after_a_move(fleet):
    for lost in (None, "us-east"):
        if lost:
            fleet.world.crash(lost)
            fleet.world.run(40)
        for at in fleet.alive():
            nodes = {node["id"]: node for node in topology(reads(fleet, at))["nodes"]}
            assert {nodes[name]["tier"] for name in roots(nodes)} == {"global"}, (at, roots(nodes))
            assert len(roots(nodes)) == 1, (at, roots(nodes))
            assert not nodes.get(lost, {}).get("children"), at
            if at == "global-1":
                assert nodes["eu-west"]["children"] == (4 if lost else 2)


def test_a_node_says_while_its_regions_pool_is_out_of_reach(fleet):
    def cut_off():
        scopes = {at: fleet.world.nodes[at].core.replication.scopes for at in fleet.alive()}
        found = {(at, scope) for at in scopes for scope in ("pool", "federation") if scopes[at].cut_off(scope)}
        return found | {(at, "region") for at in scopes if at != "global-1" and scopes[at].cut_off("region")}

    assert cut_off() == set()
    fleet.world.crash("us-east")
    fleet.world.run(20)
    assert cut_off() == {(f"us-east-{each}", "region") for each in ("1", "2", "1-c1", "2-c1")}
    fleet.world.start("us-east")
    fleet.world.run(60)
    assert cut_off() == set()


@pytest.mark.parametrize("lost", LOST)
@pytest.mark.parametrize(("way", "status"), [("crash", "failed"), ("leave", "left")])
def test_a_hub_that_is_gone_is_gone_in_every_answer(fleet, lost, way, status):
    assert all(usable(fleet, at) for at in fleet.alive())
    gone = (lost, LOST[lost])
    for node in gone:
        getattr(fleet.world, way)(node)
    fleet.world.run(40)
    for at in fleet.alive():
        known = members(fleet, at)
        for answer in said(fleet, at):
            assert answer.get(lost, status) == status, at
            assert all(answer[hub] == known[hub] for hub in answer.keys() & known.keys()), at
        assert LOST[lost] not in usable(fleet, at), at
        assert lost not in known or f"{lost} {status}; " in way_to(fleet, at, lost), at
    for node in gone:
        fleet.world.start(node)
    fleet.world.run_until(fleet.is_whole, 60)
    fleet.world.run(5)
    for at in fleet.alive():
        assert all(answer.get(lost, "alive") == "alive" for answer in said(fleet, at)), at


def test_a_node_that_moved_is_alive_in_every_answer(fleet):
    """While a regional hub is away, those below it are in another pool. They leave that pool when the hub is back."""
    for lost in ("us-east", "us-east-1"):
        fleet.world.crash(lost)
        fleet.world.run(40)
        fleet.world.start(lost)
        fleet.world.run(60)
    everyone = fleet.alive()
    for at in everyone:
        nodes = topology(reads(fleet, at))["nodes"]
        assert {node["id"] for node in nodes if node["status"] != "alive"} == set(), at


def test_a_hub_that_moved_does_not_go_on_telling_of_those_it_no_longer_sees():
    """Two hubs of a region flee to different ones, and then one of them dies: no pool tells the other."""
    fleet = formed(1, 3, 2)
    for hub in ("eu-west", "eu-west-1", "eu-west-2"):
        fleet.world.network.block("us-east-2", hub)
    fleet.world.crash("us-east")
    fleet.world.run(10)
    assert [fleet.world.nodes[node].core.uplink.hub for node in ("us-east-1", "us-east-2")] == ["eu-west", "ap-south"]
    fleet.world.crash("us-east-2")
    fleet.world.crash("us-east-2-c1")
    fleet.world.run(60)
    for at in ("us-east-1", "us-east-1-c1"):
        assert not any("us-east-2" in answer for answer in said(fleet, at)), at
        assert usable(fleet, at) == {"us-east-1-c1"}, at
    fleet.world.start("us-east")
    fleet.world.start("us-east-2")
    fleet.world.run(60)
    assert [answer["us-east-2"] for answer in said(fleet, "us-east-1")] == ["alive", "alive"]
    assert said(fleet, "us-east-1-c1")[1]["us-east-2"] == "alive"


def test_a_hub_that_nobody_remembers_is_unknown_to_those_who_join_later(fleet, monkeypatch):
    for module in (pool_stack, member_table):
        monkeypatch.setattr(module, "REAP_AFTER_NS", 30 * NS_PER_S)
    fleet.world.crash("us-east-1")
    fleet.world.crash("us-east-1-c1")
    fleet.world.run(340)  # nodes forget every five minutes
    fleet.add("us-east-3", "local", "us-east", "us-east")
    fleet.add("us-east-3-c1", "cluster", "us-east", "us-east-3")
    fleet.world.run(30)
    for at in fleet.alive():
        assert not any("us-east-1" in answer for answer in said(fleet, at)), at
        assert usable(fleet, at) == {"us-east-2-c1"}, at
