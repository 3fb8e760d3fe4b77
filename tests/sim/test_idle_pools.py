"""A pool may decide nothing although all of its voters answer. Then each node says so."""

from types import SimpleNamespace
from typing import Any

import pytest

from mpreg_consensus_raft.election import Election
from mpreg_node.api.views import NodeViews
from mpreg_node.api.vitals import health
from mpreg_node.kernel.events import Examined
from mpreg_node.runtime import clock
from mpreg_testkit import Fleet, installed_parts

pytestmark = pytest.mark.slow

HUBS = ["global-1", "us-east", "eu-west"]


@pytest.fixture
def fleet(monkeypatch: pytest.MonkeyPatch) -> Fleet:
    fleet = Fleet.of_shape(installed_parts("consensus=raft"), 1, 2, 1, 1)
    monkeypatch.setattr(clock, "now_ns", lambda: fleet.world.now_ns)
    assert fleet.world.run_until(fleet.is_whole, 30) < 30
    fleet.world.run(20)
    return fleet


def found(fleet: Fleet, nodes: list[str]) -> set[tuple[str, str, str, bool]]:
    """What the nodes find after they have looked at their health, and have told each other."""
    journal, outbox = SimpleNamespace(failure="", disk_space=None), SimpleNamespace(fullest_bytes=0)

    def look(core: Any) -> None:
        driver: Any = SimpleNamespace(
            core=core, journal=journal, outbox=outbox, transport=SimpleNamespace(stats=dict), opened_ns=0, refused_ns=0
        )
        core.state.emit(None, Examined(health(driver, None, NodeViews(core, "tcp").status(), {})))

    for _ in range(2):
        for node in nodes:
            fleet.world.command(node, look)
        fleet.world.run(3)
    return {
        (node, each.kind, each.what.partition(": ")[2], each.is_critical)
        for node in nodes
        for each in fleet.world.nodes[node].core.plugin_features["operations"].findings.known()
        if each.where == "global"
    }


def test_a_pool_whose_voters_elect_no_leader_is_a_critical_finding_at_each(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert found(fleet, HUBS) == set()
    leader = fleet.world.nodes["us-east"].core.state.stacks["global"].consensus.machine.snapshot().leader
    monkeypatch.setattr(Election, "_pre_campaign", lambda *_: None)
    monkeypatch.setattr(Election, "campaign", lambda *_, **__: None)
    fleet.world.crash(leader)
    fleet.world.run(5)
    fleet.world.start(leader)
    fleet.world.run(20)
    assert found(fleet, HUBS) == {(hub, "undecided", "its voters have no leader", True) for hub in HUBS}
    monkeypatch.undo()
    monkeypatch.setattr(clock, "now_ns", lambda: fleet.world.now_ns)
    fleet.world.run(20)
    assert found(fleet, HUBS) == set()


def test_a_pool_whose_voters_nobody_knows_is_a_critical_finding_at_each(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All came back without memory, one right after the other, so nobody could tell them."""
    for hub in HUBS:
        engine = fleet.world.nodes[hub].core.state.stacks["global"].consensus.machine
        monkeypatch.setattr(engine, "voters", tuple)
        monkeypatch.setattr(engine, "forgetful", lambda hub=hub: [hub])
    assert found(fleet, HUBS) == {(hub, "undecided", "this node does not know the voters", True) for hub in HUBS}


def test_voters_that_came_back_without_memory_are_named_and_each_node_calls_it_critical(fleet: Fleet) -> None:
    lost = ["global-1", "eu-west"]
    for hub in lost:
        fleet.world.crash(hub)
    fleet.world.run(20)
    ((_, kind, _, is_critical),) = found(fleet, ["us-east"])
    assert (kind, is_critical) == ("no_quorum", True)
    for hub in lost:
        fleet.world.replace(hub)
    fleet.world.run(20)
    memory = "running, but without their state: eu-west, global-1; with their state: us-east"
    what = f"1 of 3 voters can vote, and the quorum is 2; {memory}"
    nodes = [*HUBS, "us-east-1"]
    assert found(fleet, nodes) == {(node, "no_quorum", what, True) for node in nodes}
