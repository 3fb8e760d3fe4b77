"""The services of a node that moves to another hub are out of sight for a round trip, and requests wait for them."""

import pytest
from fleets import with_defaults
from proxied import FarModels

from mpreg_core.units import NS_PER_S
from mpreg_testkit import Fleet, installed_parts

pytestmark = pytest.mark.slow

STEP_S = 0.005
STALL_S = 3.0


def test_a_hub_that_moves_tells_its_new_hub_of_its_services_unasked():
    world = Fleet.of_shape(installed_parts(), 1, 3, 2, 1).world
    world.run(8)
    world.command("eu-west-1-c1", lambda core: core.registry.serve("pay"))
    world.run(2)
    above, far = world.nodes["eu-west"], world.nodes["ap-south"].core.directory
    world._do(above, above.core.drain(world._now(above)))
    gap_s = 0.0
    for _ in range(600):
        world.run(STEP_S)
        gap_s += STEP_S * (not any(group.live for group in far.groups("pay")))
    moved = world.nodes["eu-west-1"].core.state
    assert moved.parent == "us-east"
    assert gap_s < 1.5 * moved.upper_stack().table.get("us-east").rtt_ns / 1e9


def ask(world, at, service):
    def act(core, answer):
        core.requests.ask(answer, service, b"1", 5 * NS_PER_S)

    return world.ask(at, act)


def serving(names):
    world = Fleet.of_shape(installed_parts(), 1, 3, 2, 1).world
    world.run(8)
    for name in names:
        world.nodes["ap-south-2-c1"].handlers[name] = lambda invoke: ("", b"1")
        world.command("ap-south-2-c1", lambda core, name=name: core.registry.serve(name))
    world.run(2)
    return world


@pytest.mark.parametrize("caller", ["us-east-1-c1", "us-east-1"])
def test_the_first_request_of_a_caller_waits_for_a_service_that_is_between_two_hubs(caller):
    """The caller has never called the service and does not see the drain, so only the hubs on the path know."""
    names = [f"pay-{number}" for number in range(60)]
    world = serving(names)
    above = world.nodes["ap-south"]
    world._do(above, above.core.drain(world._now(above)))
    moving = world.nodes["ap-south-2"].core.state
    world.run_until(lambda: moving.parent == "eu-west", 5)
    world.pause("eu-west")  # so the former hub withdraws the services before the new one advertises them
    world.later(0.25, lambda: world.resume("eu-west"))
    tokens = []
    for name in names:
        tokens.append(ask(world, caller, name))
        world.run(STEP_S)
    world.run(3)
    assert moving.parent == "eu-west"
    replies = [world.nodes[caller].results[token].reply for token in tokens]
    assert [(reply.where, reply.message) for reply in replies if reply.code] == []


def drain(world, hub):
    world._do(world.nodes[hub], world.nodes[hub].core.drain(world.now_ns))


def stall_after_move(world, node, is_hub_slow=True):
    """Wait until a node has another hub. Pause one of them before that hub advertises the node's services."""
    state = world.nodes[node].core.state
    before = state.parent
    while state.parent in (before, None):
        world.run(0.000_2)
    slow = state.parent if is_hub_slow else node
    world.pause(slow)
    world.later(STALL_S, lambda: world.resume(slow))


@pytest.mark.parametrize("is_hub_slow", [True, False], ids=["slow hub", "slow node"])
@pytest.mark.parametrize("move", ["away", "home"])
def test_requests_wait_for_a_move_that_stalls(move, is_hub_slow):
    world, home, asked = serving(["pay"]), "ap-south-2", []
    drain(world, home)
    if move == "home":
        world.run(1)
        world.leave(home)
        world.run(1)
        world.start(home)
    stall_after_move(world, "ap-south-2-c1", is_hub_slow)
    if move == "away":
        world.later(0.1, lambda: world.leave(home))
    for _ in range(6):
        asked += [(at, ask(world, at, "pay")) for at in ("us-east-1-c1", "eu-west", "ap-south", "global-1")]
        world.run(STALL_S / 6)
    world.run(3)
    replies = [world.nodes[at].results[token].reply for at, token in asked]
    assert [(reply.path, reply.message) for reply in replies if reply.code] == []


@pytest.mark.parametrize("streams", [None, 16], ids=["tickets", "claims"])
def test_the_requests_of_a_proxy_wait_for_a_move_that_stalls(streams):
    models = FarModels(with_defaults, rtt_s=0.02)
    models.place("l-eu-1", streams=streams)
    drain(models.world, "r-eu")
    models.ask("c-1", 0.01, 3)
    models.world._do(above := models.world.nodes["r-eu"], above.core.resume(models.world.now_ns))
    stall_after_move(models.world, "l-eu-1")
    for _ in range(6):
        models.ask("c-1", 0.01, STALL_S / 6)
    models.finish()
    assert [it.code for it in models.calls] == [""] * 7


@pytest.mark.parametrize("has_moved", [False, True], ids=["at home", "after a move"])
def test_a_withdrawn_service_is_awaited_for_a_second_and_an_unknown_one_not_at_all(has_moved):
    world, caller = serving(["pay"]), "eu-west-1-c1"
    if has_moved:
        drain(world, "ap-south-2")
        stall_after_move(world, "ap-south-2-c1")
        world.run(STALL_S + 0.5)
        world.leave("ap-south-2")
        world.run(2)
    world.command("ap-south-2-c1", lambda core: core.registry.unserve("pay"))
    world.run(0.3)
    tokens = [ask(world, caller, "pay"), ask(world, caller, "unknown")]
    world.run(2)
    tokens.append(ask(world, caller, "pay"))
    world.run(2)
    withdrawn, unknown, later = (world.nodes[caller].results[token] for token in tokens)
    assert {withdrawn.reply.code, unknown.reply.code, later.reply.code} == {"no_route"}
    assert 2 * unknown.duration_ns < withdrawn.duration_ns < 2 * NS_PER_S
    assert later.duration_ns == pytest.approx(unknown.duration_ns, rel=0.1)
