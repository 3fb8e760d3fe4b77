"""A hub fails over to another region, stops there, and returns to its own."""

import pytest

from mpreg_core import Cluster

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

SHOP = Cluster(id="shop-1", services=("shop",), endpoints=("http://198.19.0.1:9000/",))


@pytest.fixture
def layout():
    return "planet:2"


@pytest.fixture
def engine():
    return "quorum"


@pytest.mark.parametrize("registers_again", [False, True])
def test_it_drops_what_was_deregistered_there_unless_that_registers_again(federation, registers_again):
    hubs = {hub.name: hub for hub in federation.hubs}
    regional, local = hubs["eu-west"], hubs["eu-west-1"]
    regional.stop()
    assert federation.wait(lambda: local.api._state.parent == "us-east" and not regional.is_alive, 90)
    federation.call(local, lambda node: node.register(SHOP))
    local.stop()
    assert federation.wait(lambda: not local.is_alive, 90)
    federation.call(hubs["us-east"], lambda node: node.deregister(SHOP.id))
    for hub in (regional, local):
        federation.world.run(5)
        hub.start()
    assert federation.wait(lambda: local.is_running, 10, 0.01)
    if registers_again:
        federation.call(local, lambda node: node.register(SHOP))
    federation.world.run(20)
    assert [it.id for it in local.look(lambda node: node.clusters())] == [SHOP.id] * registers_again
