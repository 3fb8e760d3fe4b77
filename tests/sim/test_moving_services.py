"""The services of a local hub that moves to another region's hub are out of sight for one round trip only."""

from mpreg_testkit import Fleet, installed_parts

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
