"""Three regions, each with a global hub, a regional hub, a standby and a local hub, lose one of them under load."""

from contextlib import suppress
from random import Random

import pytest
from swarm.newcomers import noise
from swarm.steady import Steady

from mpreg_core import MpregError
from mpreg_testkit.sim.network import Link

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

HOME = "us-east"


@pytest.fixture
def layout():
    return "redundant:3"


def longest_gap(steady):
    return max(gap for (_, what), gap in steady.gaps().items() if not what.startswith("request"))


def hub_of(federation, name):
    return next(hub for hub in federation.hubs if hub.name == name)


@pytest.mark.parametrize(("engine", "is_drained"), [("quorum", False), ("raft", True)])
def test_a_restart_of_a_regional_hub_fails_nothing(federation, is_drained):
    steady, hub = Steady(federation, busy=HOME), hub_of(federation, HOME)
    if is_drained:
        federation.call(hub, lambda node: node.drain())
        assert federation.wait(lambda: not hub.look(lambda node: node.remaining().nodes), 2)
    hub.stop()
    assert federation.wait(lambda: not hub.is_alive, 3)
    standby = hub_of(federation, f"{HOME}-standby")
    assert standby.stack() is not None
    hub.start()
    assert federation.wait(lambda: standby.stack() is None, 6)
    federation.world.run(3)
    assert (steady.failures, steady.lost_locks) == ([], [])
    assert max(steady.gaps().values()) < 2


@pytest.mark.parametrize("engine", ["quorum"])
def test_a_region_decides_again_within_six_seconds_after_its_hub_freezes(federation):
    steady = Steady(federation, ("federation",), HOME, knows=1)
    hub_of(federation, HOME).process.pause()
    federation.world.run(14)
    assert longest_gap(steady) < 6
    assert steady.lost_locks == []


@pytest.mark.parametrize("layout", ["planet:2"])
@pytest.mark.parametrize("engine", ["quorum", "raft"])
def test_local_hubs_decide_for_their_region_while_its_only_regional_hub_is_down(federation):
    hub = hub_of(federation, HOME)
    federation.hubs.append(second := federation.node(f"{HOME}-2", "local", HOME, hub))
    second.start()
    federation.world.run(4)
    steady = Steady(federation, ("region",), HOME, knows=2)
    hub.kill()
    federation.world.run(6)
    assert second.api._state.parent == "eu-west"
    assert longest_gap(steady) < 2
    hub.start()
    assert federation.wait(lambda: second.api._state.parent == HOME, 15)
    federation.world.run(5)
    assert longest_gap(steady) < 4  # the engines restart, so Raft needs an election


@pytest.mark.parametrize("layout", ["hubs:3"])
@pytest.mark.parametrize("engine", ["quorum", "raft"])
def test_a_hub_that_has_missed_its_removal_votes_again_beside_the_last_voter(federation):
    returning, last, away = federation.hubs
    for hub in (returning, away):
        hub.stop()
        assert federation.wait(lambda it=hub: not it.is_alive, 10)
    assert last.voters() == {last.name}
    returning.start()
    assert federation.wait(lambda: returning.voters() == last.voters() == {returning.name, last.name}, 5)
    assert federation.call(returning, lambda node: node.state.get("key", consistency="linearizable")).value == 1


@pytest.mark.parametrize("layout", ["hubs:1"])
@pytest.mark.parametrize("engine", ["quorum", "raft"])
@pytest.mark.parametrize("rtt_s", [0.25, 0.3])
def test_the_only_voter_hands_its_pool_over_to_a_distant_hub_that_is_catching_up(federation, rtt_s):
    old, value = federation.hubs[0], noise(Random(0), 50_000)
    for number in range(120):
        federation.call(old, lambda node, it=number: node.state.put(f"k{it}", value, consistency="linearizable"))
    federation.newcomers.append(new := federation.node("global-2", "global", HOME))
    federation.world.network.slow[new.machine.name] = Link(delay_s=rtt_s / 2)
    new.start()
    assert federation.wait(lambda: new.is_running and new.look(lambda node: node.ready()), 10, 0.05)
    old.stop()
    assert federation.wait(lambda: not old.is_alive, 5)
    assert federation.call(new, lambda node: node.state.get("k119", consistency="linearizable")).value == value


@pytest.mark.parametrize("layout", ["hubs:3"])
@pytest.mark.parametrize("engine", ["quorum", "raft"])
@pytest.mark.parametrize("down_s", [20, 21.3, 22.6])
def test_a_busy_pool_reads_again_soon_after_its_quorum_is_back(federation, down_s):
    survivor, returning, lost = federation.hubs
    read_s = []

    async def read():
        while True:
            with suppress(MpregError):
                await survivor.api.state.get("key", consistency="linearizable", timeout=2)
                return read_s.append(federation.now_s)

    for hub in (returning, lost):
        hub.kill()
    for _ in range(4):  # so one always waits
        survivor.process.spawn(read)
        federation.world.run(down_s / 4)
    returning.start()
    assert federation.wait(lambda: read_s, 3.5), "the restarted voter waits 2.5 s for its second witness"
