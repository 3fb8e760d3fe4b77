"""A hub is shut down while a new voter is slow to catch up. The hubs are whole nodes, as in the swarm."""

import pytest
from swarm.plan import ENGINES

from mpreg_node.api.shutdown import STAY_S

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("engine", ENGINES)]


@pytest.fixture
def settings():
    return {"node.drain_timeout": 60}


def time_to_stop(federation, hub):
    begun_s = federation.now_s
    hub.stop()
    assert federation.wait(lambda: not hub.is_alive, 120)
    return federation.now_s - begun_s


def restart_with_a_slow_empty_disk(federation, hub):
    time_to_stop(federation, hub)
    hub.wipe()
    hub.start()
    assert federation.wait(lambda: hub.is_running, 10, 0.001)
    hub.machine.sync_s = 3
    assert federation.wait(lambda: hub.stack() and len(hub.stack().table.present()) == 3, 30)


def test_a_hub_stays_until_the_new_voter_has_caught_up(federation):
    first, second, third = federation.hubs
    restart_with_a_slow_empty_disk(federation, third)
    took_s = time_to_stop(federation, second)
    third.machine.sync_s = 0.001
    assert federation.call(first, lambda node: node.state.get("key", consistency="linearizable", timeout=30)).value == 1
    assert STAY_S + 1 < took_s < 60


def test_a_hub_stays_while_the_new_voter_is_paused(federation):
    _, second, third = federation.hubs
    restart_with_a_slow_empty_disk(federation, third)
    third.process.pause()
    federation.world.later(25, third.process.resume)
    assert 25 < time_to_stop(federation, second) < 60


@pytest.mark.parametrize("settings", [{"node.drain_timeout": 0.5}])
def test_a_hub_that_cannot_wait_for_that_says_so(federation, logged):
    restart_with_a_slow_empty_disk(federation, federation.hubs[2])
    assert time_to_stop(federation, federation.hubs[1]) < STAY_S + 2
    assert any("the other voters of global did not catch up" in line for line in logged)


def test_a_hub_does_not_wait_longer_for_a_voter_that_is_down(federation):
    federation.hubs[2].kill()
    federation.world.run(20)
    assert time_to_stop(federation, federation.hubs[1]) < STAY_S + 2


def test_two_hubs_that_leave_do_not_hand_their_pool_to_one_that_has_just_lost_power(federation):
    lost, *others = federation.hubs
    lost.machine.is_up = False
    lost.kill()
    for hub in others:
        hub.stop()
        federation.world.run(0.5)
    assert federation.wait(lambda: not any(hub.is_alive for hub in others), 120)
    for hub in others:
        hub.start()
    federation.world.run(20)
    assert federation.call(others[0], lambda node: node.state.get("key", consistency="linearizable")).value == 1
