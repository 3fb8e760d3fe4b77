"""The broker of a pool's transport is away: each node knows that this is why it hears nobody."""

import pytest

from mpreg_core.contracts.events import MemberChanged
from mpreg_testkit import Fleet, installed_parts

AWAY_S = 30


@pytest.mark.slow_except_first
@pytest.mark.parametrize("detector", ["swim", "phi"])
@pytest.mark.parametrize("is_told", [True, False])
def test_nobody_is_failed_while_the_transport_says_that_it_reaches_nobody(detector, is_told):
    fleet = Fleet.of_shape(installed_parts(f"failure_detector={detector}"), 3, 0, 0, 0)
    world = fleet.world
    world.run_until(fleet.is_whole, 30)
    world.run(5)
    nodes = [world.nodes[node] for node in fleet.alive()]
    seen = [len(node.events) for node in nodes]
    world.network.partition(*([node.id] for node in nodes))
    for node in nodes:
        node.core.state.cut_off = {"global": "no server"} if is_told else {}
    world.run(AWAY_S)
    world.network.heal()
    for node in nodes:
        node.core.state.cut_off = {}
        world.command(node.id, lambda core: None)
    world.run(10)
    failed = [
        shown.event.member.id
        for node, begin in zip(nodes, seen, strict=True)
        for shown in node.events[begin:]
        if isinstance(shown.event, MemberChanged) and shown.event.change == "failed"
    ]
    assert bool(failed) != is_told
    assert fleet.is_whole()
