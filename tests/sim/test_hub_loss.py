"""After the loss of any one hub every service that still has a live cluster answers everybody again."""

from dataclasses import replace

import pytest

from mpreg_core.contracts.events import MemberChanged, ParentChanged
from mpreg_core.units import NS_PER_S
from mpreg_node.api.views import NodeViews
from mpreg_node.features.failover import failback as homing
from mpreg_node.features.probes.health import Observed, assess
from mpreg_testkit import Fleet, installed_parts
from mpreg_testkit.sim.world import address_of

AGAIN_S = 5.0
ASK_S = 0.5


@pytest.fixture
def fleet():
    made = Fleet.of_shape(installed_parts(), 1, 2, 2, 2)
    made.world.run_until(made.is_whole, 30)
    for node in clusters(made):
        made.world.command(node, lambda core, node=node: core.registry.serve(f"of-{node}"))
        made.world.nodes[node].handlers[f"of-{node}"] = lambda invoke: ("", b"1")
    made.world.run(3)
    return made


def clusters(fleet):
    return [node for node in fleet.alive() if "-c" in node]


def unanswered(fleet, pairs):
    """Ask for each pair (who asks, whose service) and wait: those that got no answer."""
    tokens = {}
    for at, served in pairs:

        def ask(core, answer, served=served):
            core.requests.ask(answer, f"of-{served}", b"1", round(ASK_S * 1e9), idempotent=True)

        tokens[at, served] = fleet.world.ask(at, ask)
    fleet.world.run(ASK_S + 0.05)
    results = {pair: fleet.world.nodes[pair[0]].results.get(token) for pair, token in tokens.items()}
    return {pair for pair, outcome in results.items() if outcome is None or outcome.reply.code}


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["global-1", "us-east", "eu-west", "us-east-1", "eu-west-2"])
def test_every_service_answers_again_soon_after_a_hub_is_lost(fleet, lost):
    world = fleet.world
    pairs = {(at, served) for at in clusters(fleet) for served in clusters(fleet)}
    assert not unanswered(fleet, pairs)
    world.crash(lost)
    begun_ns = world.now_ns
    while pairs:
        pairs = unanswered(fleet, pairs)
        took_s = (world.now_ns - begun_ns) / 1e9
        assert took_s < AGAIN_S, f"{len(pairs)} still without an answer: {sorted(pairs)[:3]}"


def hub_of(fleet, node):
    return fleet.world.nodes[node].core.uplink.hub


def children_of(fleet, hub):
    return [node for node in fleet.alive() if hub_of(fleet, node) == hub]


def formed(*shape):
    made = Fleet.of_shape(installed_parts(), *shape)
    made.world.run_until(made.is_whole, 30)
    made.world.run(3)
    return made


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["us-east-1", "us-east"])
def test_a_node_finds_a_hub_of_another_region_if_its_region_has_no_other(lost):
    fleet = formed(1, 2, 1)
    (child,) = children_of(fleet, lost)
    fleet.world.crash(lost)
    took_s = fleet.world.run_until(lambda: hub_of(fleet, child) not in (None, lost), 30)
    assert took_s < AGAIN_S
    assert "eu-west" in hub_of(fleet, child)


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["us-east-1", "us-east", "global-1"])
def test_a_node_that_restarts_without_its_hub_finds_another_that_it_remembers(lost):
    fleet = formed(2, 2, 1)
    (child,) = children_of(fleet, lost)
    fleet.world.run(10)  # what it hears later than it joins is written down now and then
    fleet.world.crash(child)
    fleet.world.crash(lost)
    fleet.world.run(10)
    fleet.world.start(child)
    assert fleet.world.run_until(lambda: hub_of(fleet, child) not in (None, lost), 30) < 2 * AGAIN_S


@pytest.mark.slow_except_first
@pytest.mark.parametrize("local", [1, 2])
@pytest.mark.parametrize("moved", ["us-east-1", "us-east"])
def test_its_children_find_a_hub_that_was_replaced_at_another_address(moved, local):
    fleet = formed(1, 1, local)
    children = children_of(fleet, moved)
    assert children
    fleet.world.crash(moved)
    fleet.world.run(20)
    fleet.world.replace(moved, "elsewhere")
    assert fleet.world.run_until(lambda: children_of(fleet, moved) == children, 60) < 15
    assert fleet.is_whole()


@pytest.mark.slow
def test_a_node_far_from_home_asks_where_its_hub_is_now():
    """No pool that it is in knows the address: only the hub of its region does."""
    fleet = formed(1, 2, 1)
    (child,) = children_of(fleet, "us-east-1")
    fleet.world.crash("us-east-1")
    fleet.world.run_until(lambda: hub_of(fleet, child) == "eu-west-1", 30)
    fleet.world.replace("us-east-1", "elsewhere")
    assert fleet.world.run_until(lambda: hub_of(fleet, child) == "us-east-1", 90) < 60


@pytest.mark.slow
def test_a_node_without_a_hub_says_so_and_what_it_tries_next():
    fleet = formed(1, 1, 1)
    (child,) = children_of(fleet, "us-east-1")
    node = fleet.world.nodes[child]
    status = NodeViews(node.core, "tcp").status
    assert (status().parent_hub, status().hub_trouble) == ("us-east-1", [])
    fleet.world.crash("us-east-1")
    fleet.world.run(20)
    lost, refusal, plan = status().hub_trouble
    assert status().parent_hub is None
    assert lost == "us-east-1 failed"
    assert refusal.startswith("no_answer: no hub answers at us-east-1:2")
    assert plan == "next it tries us-east at us-east:2, global-1 at global-1:2, us-east-1 at us-east-1:2"
    check = assess(Observed(status=status())).checks["hub"]
    assert (check.status, check.details["reasons"][1:]) == ("degraded", [lost, refusal, plan])
    assert node.core.uplink.is_stranded(), "and so not ready"
    fleet.world.start("us-east-1")
    fleet.world.run_until(lambda: status().parent_hub == "us-east-1", 20)
    fleet.world.run(0.1)
    assert status().hub_trouble == []
    assert [each.event.parent for each in node.events if isinstance(each.event, ParentChanged)] == [
        "us-east-1",
        None,
        "us-east-1",
    ]


@pytest.mark.slow
def test_a_hub_without_a_hub_is_not_stranded():
    """Its own pool still reaches it: were it not ready, those below would lose it, too."""
    fleet = formed(1, 1, 1)
    fleet.world.crash("us-east")
    fleet.world.run(20)
    uplink = fleet.world.nodes["us-east-1"].core.uplink
    assert uplink.hub is None
    assert not uplink.is_stranded()


@pytest.mark.slow
def test_the_only_global_hub_that_lost_its_disk_is_found_if_it_names_a_regional_one():
    fleet = formed(1, 2, 1)
    regions = children_of(fleet, "global-1")
    fleet.world.crash("global-1")
    fleet.world.run(20)
    node = fleet.world.nodes["global-1"]
    node.settings = replace(node.settings, seeds=(address_of("us-east"),))
    fleet.world.replace("global-1", "elsewhere")
    assert fleet.world.run_until(lambda: children_of(fleet, "global-1") == regions, 60) < 10


@pytest.mark.slow
def test_after_an_outage_of_everything_all_are_ready_soon_whoever_starts_first():
    fleet = formed(2, 1, 1)
    everyone = fleet.alive()
    for order in (everyone, everyone[::-1]):
        fleet.world.run(10)
        for node in everyone:
            fleet.world.crash(node)
        for node in order:
            fleet.world.start(node)
            fleet.world.run(0.5)
        fleet.world.run(2 * AGAIN_S)
        assert {node: fleet.world.nodes[node].core.state.phase for node in everyone} == dict.fromkeys(everyone, "ready")
        assert fleet.is_whole()


@pytest.mark.slow
def test_two_halves_that_start_apart_after_an_outage_meet():
    fleet = formed(2, 2, 1)
    fleet.world.run(10)
    everyone = fleet.alive()
    other = [node for node in everyone if node.startswith(("global-2", "eu-west"))]
    for node in everyone:
        fleet.world.crash(node)
    fleet.world.network.partition(other)
    for node in everyone:
        fleet.world.start(node)
    fleet.world.run(20)
    fleet.world.network.heal()
    fleet.world.run_until(lambda: len(fleet.world.nodes["global-1"].core.state.stacks["global"].table) == 4, 60)
    fleet.world.run(5)
    assert fleet.is_whole()


@pytest.mark.slow
def test_two_halves_meet_although_most_hubs_of_both_stay_dead():
    fleet = Fleet(installed_parts())
    for number in range(1, 6):
        fleet.add(f"global-{number}", "global", "us-east", None, seed_hub="global-1" if number > 1 else None)
    fleet.world.run(30)
    everyone = fleet.alive()
    for node in everyone:
        fleet.world.crash(node)
    fleet.world.network.partition(["global-5"])
    left = ("global-4", "global-5")
    for node in left:
        fleet.world.start(node)
    fleet.world.run(20)
    fleet.world.network.heal()
    tables = [fleet.world.nodes[node].core.state.stacks["global"].table for node in left]
    assert fleet.world.run_until(lambda: all(table.get(node) for table in tables for node in left), 300) < 200


@pytest.mark.slow
def test_the_children_of_a_hub_that_is_back_do_not_all_come_home_at_once(monkeypatch):
    monkeypatch.setattr(homing, "CHILD_NS", NS_PER_S // 10)
    fleet = formed(1, 1, 2, 12)
    children = children_of(fleet, "us-east-1")
    fleet.world.crash("us-east-1")
    fleet.world.run_until(lambda: len(children_of(fleet, "us-east-2")) == 2 * len(children), 30)
    fleet.world.run(3)
    fleet.world.start("us-east-1")
    came_s = []
    while children_of(fleet, "us-east-1") != children:
        came_s.append(fleet.world.run_until(lambda: len(children_of(fleet, "us-east-1")) > len(came_s), 5))
    assert sum(came_s) < 3, "they do come"
    assert len([each for each in came_s if each]) > len(children) / 2, "one by one"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("has_disk", [True, False])
def test_a_hub_that_starts_anew_takes_back_a_member_although_another_one_came_first(has_disk, seed):
    """The member that stayed welcomes the hub, but its transport still waits after the refused connections."""
    made = Fleet.of_shape(installed_parts(), 1, 2, 1, 1, seed=seed)
    world = made.world
    assert world.run_until(made.is_whole, 30) < 30
    world.run(10)
    for node in ("global-1", "eu-west"):
        world.crash(node)
    world.run(15)
    world.network.block("us-east", "global-1")
    for node in ("global-1", "eu-west"):
        (world.start if has_disk else world.replace)(node)
    world.run(0.5)
    world.network.heal()
    begun = len(world.nodes["us-east"].events)
    world.run(15)
    changes = [each.event for each in list(world.nodes["us-east"].events)[begun:]]
    assert not [each for each in changes if isinstance(each, MemberChanged) and each.change == "failed"]
    assert made.is_whole()
