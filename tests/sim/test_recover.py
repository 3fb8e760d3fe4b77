"""A pool that lost most of its voters for good decides again, once an operator says so at one that is left."""

from typing import Any

import pytest

from mpreg_core import ConflictError
from mpreg_node.features.state.decisions import DecisionMade
from mpreg_testkit import Fleet, installed_parts

pytestmark = pytest.mark.usefixtures("replays")

HUBS = ["global-1", "us-east", "eu-west"]
LEADER = "eu-west"  # of raft: the first by name founds the log
ENGINES = pytest.mark.parametrize("engine", [(), ("consensus=raft",)], ids=["quorum", "raft"])


def grown(engine: tuple[str, ...], seed: int = 1) -> Fleet:
    fleet = Fleet.of_shape(installed_parts(*engine), 1, 2, 1, 0, seed=seed)
    assert fleet.world.run_until(fleet.is_whole, 60) < 60
    assert fleet.world.run_until(lambda: voters(fleet, "global-1") == sorted(HUBS), 90) < 90
    return fleet


def voters(fleet: Fleet, hub: str) -> list[str]:
    return list(fleet.world.nodes[hub].core.state.stacks["global"].counted())


def decide(fleet: Fleet, at: str, key: str, value: Any, **how: Any) -> bool:
    """True if the pool decided it in time."""

    def act(core: Any, answer: Any) -> None:
        core.decisions.propose(answer, "federation", key, value, 5_000_000_000, **how)

    token = fleet.world.ask(at, act)
    results = fleet.world.nodes[at].results
    fleet.world.run_until(lambda: token in results, 7)
    made = results[token]
    return isinstance(made, DecisionMade) and made.applied


def recover(fleet: Fleet, at: str) -> None:
    fleet.world.command(at, lambda core: core.state.stacks["global"].recover())


@pytest.mark.slow
def test_a_leader_that_still_leads_gives_its_log_to_two_voters_that_lost_their_disks() -> None:
    """It has all that was decided. So nobody has to say that the pool may go on."""
    fleet = grown(("consensus=raft",))
    world, lost = fleet.world, [hub for hub in HUBS if hub != LEADER]
    assert decide(fleet, LEADER, "old", "before")
    for hub in lost:
        world.crash(hub)
    for hub in lost:
        world.replace(hub)
    world.run(10)
    world.crash(LEADER)
    world.run(10)
    for hub in lost:
        assert world.nodes[hub].core.state.stacks["global"].consensus.machine._state.cluster.founder == LEADER
        assert decide(fleet, hub, "new", hub)
    assert set(fleet.values("old").values()) == {"before"}


@pytest.mark.slow
@ENGINES
@pytest.mark.parametrize("left", HUBS)
def test_two_of_three_voters_lost_their_disks(engine: tuple[str, ...], left: str) -> None:
    fleet = grown(engine)
    world, lost = fleet.world, [hub for hub in HUBS if hub != left]
    assert decide(fleet, left, "key", "before")
    for hub in lost:
        world.crash(hub)
    if engine and left == LEADER:
        world.run(10)  # until it leads no more
    for hub in lost:
        world.replace(hub)
    assert world.run_until(fleet.is_whole, 60) < 60
    world.run(60)
    if not engine and left != "global-1":
        return  # the lost ones are more, and the first by name is among them: they found a new list
    assert not decide(fleet, left, "key", "never")

    recover(fleet, left)
    assert world.run_until(lambda: all(voters(fleet, hub) == sorted(HUBS) for hub in HUBS), 120) < 120
    assert decide(fleet, left, "key", "first"), "what was open is decided before that"
    world.run(1)
    for number, hub in enumerate(HUBS):
        assert decide(fleet, hub, "key", number, exactly_next=True), hub
        world.run(1)
    world.run(5)
    assert set(fleet.values("key").values()) == {2}

    world.crash(left)  # the others remember by now
    world.run(5)
    assert decide(fleet, lost[0], "key", "without it")


@pytest.mark.slow
def test_a_hub_that_lost_its_memory_names_one_that_can_recover_the_pool() -> None:
    fleet = grown(("consensus=raft",))
    for hub in ("us-east", "eu-west"):
        fleet.world.crash(hub)
    for hub in ("us-east", "eu-west"):
        fleet.world.replace(hub)
    fleet.world.run(30)
    with pytest.raises(ConflictError, match="run `mpreg recover` at global-1"):
        fleet.world.command("us-east", lambda core: core.plugin_features["backup"].recover("global"))
    fleet.world.command("global-1", lambda core: core.plugin_features["backup"].recover("global"))
    fleet.world.run(20)
    assert decide(fleet, "us-east", "key", "again")


@pytest.mark.slow
@ENGINES
def test_a_voter_that_was_taken_for_lost_comes_over_when_it_is_back(engine: tuple[str, ...]) -> None:
    fleet = grown(engine)
    world = fleet.world
    assert decide(fleet, "global-1", "key", "before")
    for hub in ("us-east", "eu-west"):
        world.crash(hub)
    world.run(20)
    assert not decide(fleet, "global-1", "key", "never")
    recover(fleet, "global-1")
    world.run(1)
    world.crash("global-1")  # also right after that
    world.start("global-1")
    world.run(20)
    assert decide(fleet, "global-1", "key", "alone")
    assert decide(fleet, "global-1", "key", "still alone", exactly_next=True)
    world.run(100)
    for hub in ("us-east", "eu-west"):
        world.start(hub)
        world.run(10)
    assert world.run_until(lambda: all(voters(fleet, hub) == sorted(HUBS) for hub in HUBS), 200) < 200
    assert decide(fleet, "eu-west", "key", "all", exactly_next=True)
    world.run(5)
    assert set(fleet.values("key").values()) == {"all"}


@pytest.mark.slow
@ENGINES
def test_both_sides_of_a_cut_are_one_pool_again_after_a_recovery_that_was_a_mistake(engine: tuple[str, ...]) -> None:
    fleet = grown(engine)
    world = fleet.world
    below = [node for node in fleet.alive() if node != "global-1"]
    assert decide(fleet, "global-1", "key", "before")
    world.network.partition(below)
    world.run(20)
    recover(fleet, "global-1")
    world.run(10)
    assert decide(fleet, "global-1", "one", "alone")
    assert decide(fleet, "eu-west", "other", "most")
    world.network.heal()
    assert world.run_until(fleet.is_whole, 60) < 60
    assert world.run_until(lambda: all(voters(fleet, hub) == sorted(HUBS) for hub in HUBS), 240) < 240
    for hub in HUBS:
        assert decide(fleet, hub, "key", hub), hub
    world.run(10)
    for key, value in {"key": HUBS[-1], "one": "alone", "other": "most"}.items():
        assert set(fleet.values(key).values()) == {value}, key


def test_a_pool_whose_only_voter_died_is_recovered_at_another_member() -> None:
    """With `raft`, a member that lies can make itself the only voter. With `quorum`, the others do not follow it."""
    fleet = grown(("consensus=raft",))
    world = fleet.world
    assert decide(fleet, "global-1", "key", "before")
    recover(fleet, "eu-west")
    for hub in ("global-1", "us-east"):
        assert world.run_until(lambda hub=hub: voters(fleet, hub) == ["eu-west"], 10) < 10
    world.crash("eu-west")
    world.run(20)
    assert not decide(fleet, "global-1", "key", "never")
    recover(fleet, "global-1")
    assert world.run_until(lambda: voters(fleet, "us-east") == ["global-1", "us-east"], 120) < 120
    assert decide(fleet, "us-east", "key", "after")
    world.run(5)
    assert set(fleet.values("key").values()) == {"after"}


@pytest.mark.slow
@ENGINES
def test_an_old_disk_replaces_no_write_that_followed_the_recovery(engine: tuple[str, ...]) -> None:
    fleet = grown(engine)
    world, lost = fleet.world, ("us-east", "eu-west")
    world.network.partition([node for node in fleet.alive() if node != "global-1"])
    world.run(20)
    for key in ("given up", "written since"):
        assert decide(fleet, "eu-west", key, "lost")
    world.run(3)
    for node in fleet.alive():
        if node != "global-1":
            world.crash(node)
    world.network.heal()
    recover(fleet, "global-1")
    world.run(5)
    assert decide(fleet, "global-1", "written since", "new")
    for hub in lost:
        world.start(hub)
    assert world.run_until(lambda: all(voters(fleet, hub) == sorted(HUBS) for hub in HUBS), 200) < 200
    world.run(20)
    assert set(fleet.values("written since").values()) == {"new"}
    assert len(set(fleet.values("given up").values())) == 1, "it may return, but then at all hubs"
