"""A pool goes back to a copy, and no member that was away brings newer state back."""

from random import Random
from typing import Any

import pytest
from seeds import seeds
from voting_pools import VotingPool

from mpreg_node.crdt.copies import CopyEntry
from mpreg_node.features.backup.feature import PutBack
from mpreg_node.features.state.decisions import DecisionMade
from mpreg_node.features.swap.record import Pick
from mpreg_node.kernel.feature import CONTROL
from mpreg_testkit import Fleet, installed_parts

HUBS = ["global-1", "us-east", "eu-west", "ap-south"]
POOL = "global"


def copied(fleet: Fleet, hub: str) -> list[list[CopyEntry]]:
    return list(fleet.world.nodes[hub].core.plugin_features["backup"].copies(POOL).parts(POOL))


def restore(fleet: Fleet, hub: str, copy: list[list[CopyEntry]]) -> None:
    """As `mpreg restore` does it."""
    world, backup = fleet.world, fleet.world.nodes[hub].core.plugin_features["backup"]
    epochs: list[int] = []
    world.command(hub, lambda core: epochs.append(backup.begin(POOL)))

    def step(act: Any) -> Any:
        token = world.ask(hub, lambda core, answer: act(answer))
        results = world.nodes[hub].results
        assert world.run_until(lambda: token in results, 5) < 5
        return results[token]

    missed = [part for part in copy if step(lambda answer, part=part: backup.put_back(POOL, epochs[0], part, answer))]
    step(lambda answer: backup.end(POOL, epochs[0], {"node": hub}, answer))
    for part in missed:
        assert step(lambda answer, part=part: backup.put_back(POOL, epochs[0], part, answer)) == 0


def decide(fleet: Fleet, at: str, key: str, value: Any, **how: Any) -> Any:
    def act(core: Any, answer: Any) -> None:
        core.decisions.propose(answer, "federation", key, value, 5_000_000_000, **how)

    token = fleet.world.ask(at, act)
    results = fleet.world.nodes[at].results
    fleet.world.run_until(lambda: token in results, 7)
    return results[token]


def seen(fleet: Fleet) -> dict[str, dict[str, Any]]:
    """Node -> all keys of users with their values."""
    found = {}
    for node in fleet.alive():
        entries = fleet.world.nodes[node].core.replication.list("", "federation")
        found[node] = {entry.key: entry.value for entry in entries if not entry.key.startswith("mpreg.")}
    return found


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 3))
@pytest.mark.parametrize("engine", [(), ("consensus=raft",)], ids=["quorum", "raft"])
def test_no_old_member_brings_newer_state_back(engine: tuple[str, ...], seed: int) -> None:
    fleet = Fleet.of_shape(installed_parts(*engine), 1, 3, 1, 1, seed=seed)
    world, rng = fleet.world, Random(seed)
    assert world.run_until(fleet.is_whole, 60) < 60
    world.run(15)
    fleet.put("us-east", "plain", "old")
    fleet.put("us-east", "becomes decided", "old")
    fleet.put("us-east", "removed later", "old")
    assert decide(fleet, "us-east", "decided", "old").applied
    world.run(5)
    copy, before = copied(fleet, "global-1"), seen(fleet)["global-1"]
    assert len(before) == 4

    # Much happens after the copy, and one hub alone knows of some of it.
    fleet.put("eu-west", "plain", "new")
    fleet.put("eu-west", "later", "new")
    world.command("eu-west", lambda core: core.replication.delete("removed later", "federation", None))
    for key in ("decided", "becomes decided", "decided later"):
        assert decide(fleet, "eu-west", key, "new", converts=True).applied
    world.run(3)
    away = rng.choice(["us-east", "eu-west", "ap-south"])
    below = [node for node in fleet.alive() if node.startswith(away)]
    world.network.partition(below)
    fleet.put(away, "plain", "newest")
    fleet.put(away, "known there alone", "newest")
    world.run(1)
    if rng.random() < 0.7:
        world.crash(away)

    restore(fleet, "global-1", copy)
    world.run(20)
    assert {node: found for node, found in seen(fleet).items() if node not in below} == {
        node: before for node in fleet.alive() if node not in below
    }
    world.network.heal()
    if not world.nodes[away].alive:
        world.start(away)
    world.run(60)
    assert seen(fleet) == dict.fromkeys(fleet.alive(), before)

    # All hubs start again: their engines tell old decisions again, and none counts.
    for hub in HUBS:
        world.crash(hub)
        world.start(hub)
    assert world.run_until(fleet.is_whole, 60) < 60
    world.run(20)
    assert seen(fleet) == dict.fromkeys(fleet.alive(), before)

    # The pool decides on, in order.
    for key in ("decided", "becomes decided", "decided later"):
        for value in ("after", "last"):
            made = decide(fleet, away, key, value, exactly_next=True, converts=True)
            assert isinstance(made, DecisionMade)
            assert made.applied, (key, made)
    world.run(5)
    after = before | dict.fromkeys(("decided", "becomes decided", "decided later"), "last")
    assert seen(fleet) == dict.fromkeys(fleet.alive(), after)


def swap(fleet: Fleet, family: Any, use: str) -> None:
    def begin(core: Any, answer: Any) -> None:
        core.plugin_features["swap"].swap(answer, POOL, family, Pick(use), within_ns=30_000_000_000)

    token, results = fleet.world.ask("global-1", begin), fleet.world.nodes["global-1"].results
    assert fleet.world.run_until(lambda: token in results, 40) < 40
    assert results[token].done


def led_by(fleet: Fleet, family: Any) -> set[str]:
    """The strategies that lead in the pool."""
    stacks = [fleet.world.nodes[hub].core.state.stacks[POOL] for hub in HUBS]
    return {stack.leading(family).part.strategy for stack in stacks}


@pytest.mark.slow
def test_a_new_pool_takes_the_copy_of_one_that_had_changed_its_engine() -> None:
    fleet = Fleet.of_shape(installed_parts(), 1, 3, 0, 0, seed=1)
    world = fleet.world
    assert world.run_until(fleet.is_whole, 60) < 60
    fleet.put("us-east", "k", "old")
    swap(fleet, "consensus", "raft")
    world.run(15)
    copy = copied(fleet, "global-1")
    for hub in HUBS:
        world.crash(hub)
    for hub in HUBS:
        world.replace(hub)
    assert world.run_until(fleet.is_whole, 60) < 60
    world.run(10)
    restore(fleet, "global-1", copy)
    world.run(20)
    assert led_by(fleet, "consensus") == {"quorum"}, "as the nodes are configured"
    assert decide(fleet, "us-east", "decided", "new").applied
    world.run(3)
    assert seen(fleet) == {hub: {"k": "old", "decided": "new"} for hub in HUBS}


@pytest.mark.slow
def test_a_pool_that_goes_back_to_a_copy_keeps_the_strategies_that_it_runs() -> None:
    fleet = Fleet.of_shape(installed_parts(), 1, 3, 0, 0, seed=1)
    world = fleet.world
    assert world.run_until(fleet.is_whole, 60) < 60
    copy = copied(fleet, "global-1")
    swap(fleet, "failure_detector", "phi")
    world.run(10)
    restore(fleet, "global-1", copy)
    world.run(20)
    assert led_by(fleet, "failure_detector") == {"phi"}
    swap(fleet, "failure_detector", "swim")


@pytest.mark.slow
def test_the_members_of_a_pool_take_many_keys_at_once() -> None:
    """Gossip alone would need seconds for so many."""
    fleet = Fleet.of_shape(installed_parts(), 1, 2, 0, 0, seed=1)
    world, asked = fleet.world, fleet.alive()[0]
    assert world.run_until(fleet.is_whole, 60) < 60
    world.run(5)
    for number in range(4_000):
        fleet.put(asked, f"k-{number}", number)
    copy, before = copied(fleet, asked), seen(fleet)[asked]
    world.run(10)
    backup = world.nodes[asked].core.plugin_features["backup"]
    world.command(asked, lambda core: [core.replication.delete(key, "federation", None) for key in before])
    world.run(10)
    assert seen(fleet) == {node: {} for node in fleet.alive()}
    world.command(asked, lambda core: [backup.put_back(POOL, backup.begin(POOL), part, print) for part in copy])
    world.run(0.3)
    assert seen(fleet) == dict.fromkeys(fleet.alive(), before)


@pytest.mark.slow
def test_what_nobody_may_put_back_is_dropped() -> None:
    fleet = Fleet.of_shape(installed_parts(), 1, 1, 1, 1, seed=1)
    world, (top, hub, *_, below) = fleet.world, fleet.alive()
    assert world.run_until(fleet.is_whole, 60) < 60
    fleet.put(top, "k", 1)
    world.run(5)
    version = next(payload for _, path, payload in copied(fleet, top)[0] if path == "/k")

    def tell(sender: str, key: str) -> None:
        take = world.nodes[top].core.plugin_features["backup"].frames[CONTROL][PutBack]
        world.command(top, lambda core: take(sender, None, PutBack(POOL, ((key, version),))))

    tell(below, "s/f//from no member of the pool")
    tell(hub, "no key of a replicated value")
    tell(hub, "s/r/elsewhere/of another region")
    tell(hub, "s/f//good")
    assert seen(fleet)[top] == {"k": 1, "good": 1}


@pytest.mark.parametrize("target", ["the same hub", "new hubs"])
def test_keys_from_a_clock_that_was_far_ahead_are_restored(target: str) -> None:
    fleet, ahead_s = VotingPool("quorum", "a").fleet, 400 * 86_400

    def restart(by_s: int = 0) -> None:
        fleet.world.run(2)
        fleet.world.crash("a")
        fleet.world.jump("a", by_s)
        fleet.world.start("a")
        fleet.world.run(5)

    restart(ahead_s)
    fleet.put("a", "key", "old")
    restart(-ahead_s)
    copy = copied(fleet, "a")
    if target == "new hubs":
        fleet = VotingPool("quorum", "ab").fleet
    fleet.put("a", "key", "new")
    restore(fleet, "a", copy)
    restart()
    assert {*fleet.values("key").values()} == {"old"}


@pytest.mark.parametrize("engine", ["quorum", "raft"])
@pytest.mark.parametrize("key", ["in the backup", "new"])
def test_a_swap_follows_a_decision_that_was_made_during_a_restore(engine: str, key: str) -> None:
    """The restore removes that decision from the stores, but the engine keeps its index."""
    fleet, epochs = VotingPool(engine, "ab").fleet, []
    world, backup = fleet.world, fleet.world.nodes["a"].core.plugin_features["backup"]
    assert decide(fleet, "a", "in the backup", "old").applied
    (part,) = copied(fleet, "a")
    world.command("a", lambda core: epochs.append(backup.begin(POOL)))
    world.run(1)
    assert decide(fleet, "b", key, "meanwhile").applied
    world.run(1)
    world.command("a", lambda core: backup.put_back(POOL, epochs[0], part, print))
    world.command("a", lambda core: backup.end(POOL, epochs[0], None, print))
    world.run(2)
    assert seen(fleet)["b"] == {"in the backup": "old"}
    assert decide(fleet, "b", key, "after", exactly_next=True).applied
