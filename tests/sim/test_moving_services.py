"""The services of a local hub that moves to another region's hub are out of sight for one round trip only."""

import pytest

from mpreg_core.units import NS_PER_S
from mpreg_testkit import Fleet, installed_parts

pytestmark = pytest.mark.slow

STEP_S = 0.005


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
    world.pause("eu-west")  # so the old hub withdraws the services before the new one advertises them
    world.later(0.25, lambda: world.resume("eu-west"))
    tokens = []
    for name in names:
        tokens.append(ask(world, caller, name))
        world.run(STEP_S)
    world.run(3)
    assert moving.parent == "eu-west"
    replies = [world.nodes[caller].results[token].reply for token in tokens]
    assert [(reply.where, reply.message) for reply in replies if reply.code] == []


def test_a_withdrawn_service_is_awaited_for_a_second_and_an_unknown_one_not_at_all():
    world, caller = serving(["pay"]), "eu-west-1-c1"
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
