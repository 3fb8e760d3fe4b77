"""The hubs that decide restart without a disk, as they do by default; the nodes below still hold what was decided."""

from dataclasses import replace
from itertools import permutations
from random import Random
from typing import Any

import pytest
from seeds import seeds

from mpreg_core import Scope
from mpreg_core.units import NS_PER_S
from mpreg_node.api.vitals import _quorum
from mpreg_node.features.probes.health import Quorum
from mpreg_node.features.state.decisions import DecisionMade, ReadReady
from mpreg_testkit import Fleet, installed_parts
from mpreg_testkit.sim.fleet import region_name
from mpreg_testkit.sim.world import address_of

HUBS = ["global-1", "us-east", "eu-west"]
LOCK_S = 5


class Writer:
    """Writes linearizable at a hub of the pool that decides."""

    def __init__(self, fleet: Fleet, scope: Scope = "federation") -> None:
        self.fleet, self.scope = fleet, scope

    def write(self, key: str, value: Any, **how: Any) -> DecisionMade:
        """Propose, and wait for the end."""

        def act(core: Any, answer: Any) -> None:
            lease = core.leases.lease(how.pop("ttl", None), ephemeral=False)
            core.decisions.propose(answer, self.scope, key, value, 5 * NS_PER_S, lease=lease, **how)

        token = self.fleet.world.ask("us-east", act)
        results = self.fleet.world.nodes["us-east"].results
        self.fleet.world.run_until(lambda: token in results, 7)
        made = results[token]
        assert isinstance(made, DecisionMade)
        return made

    def holds(self, key: str, value: Any) -> bool:
        """True once the key has that value at every node, and a while later, too."""
        is_so = lambda: set(self.fleet.values(key).values()) == {value}  # noqa: E731
        self.fleet.world.run_until(is_so, 10)
        self.fleet.world.run(10)
        return is_so()


def restart_without_a_disk(world, name, down_s):
    """Return, once the hub is ready again, how long it took to stop."""
    hub = world.nodes[name]
    world.leave(name)
    stayed_s = world.run_until(lambda: not hub.alive, 6)
    world.run(down_s)
    world.replace(name)
    assert world.run_until(lambda: hub.core.state.phase == "ready", 30) < 30
    return stayed_s


@pytest.mark.slow
@pytest.mark.parametrize("engine", [(), ("consensus=raft",)], ids=["quorum", "raft"])
def test_writes_hold_after_the_deciding_hubs_lost_their_memory(engine: tuple[str, ...]) -> None:
    fleet = Fleet.of_shape(installed_parts(*engine), 1, 2, 1, 1)
    world, writer = fleet.world, Writer(fleet)
    assert world.run_until(fleet.is_whole, 30) < 30
    world.run(5)
    for key in ("plain", "removed", "swapped", "lock"):
        for number in range(3):
            last = writer.write(key, number, ttl=LOCK_S if (key, number) == ("lock", 2) else None)
            assert last.applied
    for hub in HUBS:
        world.crash(hub)
    for hub in HUBS:
        world.replace(hub)
    assert world.run_until(fleet.is_whole, 60) < 60
    assert writer.holds("plain", 2)
    assert writer.holds("lock", None), "a lease that began before ends"

    writes = {
        "plain": writer.write("plain", "new"),
        "removed": writer.write("removed", None, gone=True),
        "swapped": writer.write("swapped", "new", exactly_next=True),
        "lock": writer.write("lock", "bob", exactly_next=True, ttl=600),
    }
    assert {key: made.applied for key, made in writes.items()} == dict.fromkeys(writes, True)
    assert writer.holds("plain", "new")
    assert writer.holds("removed", None)
    assert writer.holds("swapped", "new")
    assert writer.holds("lock", "bob")
    assert (
        writer.write("lock", "carol", exactly_next=True).decided.index
        > writes["lock"].decided.index
        > last.decided.index
    )


def strict_read_s(fleet: Fleet, hub: str, scope: Scope) -> float:
    """How long a hub takes until it answers a strict read."""
    results = fleet.world.nodes[hub].results
    token = fleet.world.ask(hub, lambda core, answer: core.decisions.read(answer, scope, 15 * NS_PER_S))
    took_s = fleet.world.run_until(lambda: token in results, 16)
    assert results[token] == ReadReady()
    return took_s


@pytest.mark.slow
@pytest.mark.parametrize(
    ("engine", "hub", "scope", "at"),
    [
        ((), "global-1", "federation", "us-east"),
        ((), "us-east", "region", "us-east-1"),
        ((), "us-east-1", "pool", "us-east-1"),
        (("consensus=raft",), "global-1", "federation", "us-east"),
        (("consensus=raft",), "us-east-1", "pool", "us-east-1"),
    ],
)
@pytest.mark.parametrize("away_s", [1, 10])
def test_a_hub_that_lost_its_memory_does_not_decide_before_it_meets_its_pool(
    engine: tuple[str, ...], hub: str, scope: Scope, at: str, away_s: float
) -> None:
    fleet = Fleet.of_shape(installed_parts(*engine), 1, 2, 2, 2)
    world = fleet.world
    assert world.run_until(fleet.is_whole, 30) < 30
    world.run(15)
    token = fleet.propose(at, "key", "old", 5, scope)
    assert world.run_until(lambda: token in world.nodes[at].results, 7) < 5
    world.crash(hub)
    world.run(away_s)
    world.replace(hub)
    strict_read_s(fleet, hub, scope)
    assert [entry.value for entry in world.nodes[hub].core.replication.list("key", scope)] == ["old"]


@pytest.mark.slow
def test_a_new_pool_decides_at_once_if_it_has_members_and_soon_if_it_has_none() -> None:
    fleet = Fleet.of_shape(installed_parts(), 1, 1, 1, 1)
    assert strict_read_s(fleet, "us-east-1", "pool") < 1.5
    assert strict_read_s(Fleet.of_shape(installed_parts(), 1, 0, 0, 0), "global-1", "federation") < 3


def test_a_node_that_nobody_can_have_known_decides_at_once_alone() -> None:
    fleet = Fleet(installed_parts())
    hub = fleet.add("hub", "global", "us-east", None)
    fleet.world.crash("hub")
    hub.settings = replace(hub.settings, is_new=True)
    fleet.world.start("hub")
    assert strict_read_s(fleet, "hub", "federation") < 1


@pytest.mark.slow
@pytest.mark.parametrize("engine", [(), ("consensus=raft",)], ids=["quorum", "raft"])
def test_a_dead_hub_loses_its_vote_at_once_if_another_one_with_its_id_says_good_bye(engine: tuple[str, ...]) -> None:
    fleet = Fleet.of_shape(installed_parts(*engine), 1, 3, 0, 0)
    world = fleet.world
    assert world.run_until(fleet.is_whole, 30) < 30
    pool = world.nodes["global-1"].core.state.stacks["global"]
    assert world.run_until(lambda: len(pool.counted()) == 3 and "eu-west" in pool.counted(), 90) < 90
    world.crash("eu-west")
    world.run(20)
    assert "eu-west" in pool.counted()
    world.start("eu-west")
    assert world.run_until(fleet.is_whole, 30) < 30
    world.leave("eu-west")
    assert world.run_until(lambda: sorted(pool.counted()) == ["ap-south", "global-1", "us-east"], 30) < 30


@pytest.mark.slow
@pytest.mark.parametrize("engine", [(), ("consensus=raft",)], ids=["quorum", "raft"])
def test_voters_that_lost_their_memory_do_not_count_as_voters_that_answer(engine: tuple[str, ...]) -> None:
    """One of three hubs has its disk, one came back without, and one is dead: nothing can be decided."""
    fleet = Fleet.of_shape(installed_parts(*engine), 1, 2, 0, 0)
    world = fleet.world
    assert world.run_until(fleet.is_whole, 30) < 30
    world.run(20)
    for hub in HUBS:
        world.crash(hub)
    world.start("global-1")
    world.replace("us-east")
    world.run(20)
    for hub in ("global-1", "us-east"):
        core = world.nodes[hub].core
        assert _quorum(core, core.state.stacks["global"]) == Quorum(needed=2, reachable=1)
        (found,) = [each for each in core.plugin_features["operations"].findings.known() if "quorum" in each.kind]
        assert (found.kind, found.is_critical) == ("no_quorum", True)
        memory = "; running, but without their state: us-east; with their state: global-1"
        assert found.what == f"pool global: 1 of 3 voters can vote, and the quorum is 2; unreachable: eu-west{memory}"
    world.start("eu-west")
    world.run(20)
    core = world.nodes["global-1"].core
    assert _quorum(core, core.state.stacks["global"]) == Quorum(needed=2, reachable=3)
    assert not [each for each in core.plugin_features["operations"].findings.known() if "quorum" in each.kind]


@pytest.mark.slow
@pytest.mark.parametrize("engine", [(), ("consensus=raft",)], ids=["quorum", "raft"])
@pytest.mark.parametrize("slow", ["eu-west-1", "eu-west-2"])
def test_all_vote_again_after_a_hub_lost_its_memory_and_its_members_were_gone(
    engine: tuple[str, ...], slow: str
) -> None:
    """One member leaves before the other does. So only the latter knows that the former gave up its vote."""
    fleet = Fleet.of_shape(installed_parts(*engine), 1, 2, 2, 1)
    world = fleet.world
    assert world.run_until(fleet.is_whole, 30) < 30
    world.run(5)
    world.pause(slow)
    world.later(0.3, lambda: world.resume(slow))
    hub = world.nodes["eu-west"]
    world._do(hub, hub.core.drain(world.now_ns))
    world.run(0.5)
    world.leave("eu-west")
    world.run_until(lambda: not hub.alive, 6)
    frames = world.frames
    world.replace("eu-west")
    pool = ["eu-west", "eu-west-1", "eu-west-2"]

    def all_vote() -> bool:
        stacks = [world.nodes[node].core.state.stacks.get("regional:eu-west") for node in pool]
        return all(stack is not None and sorted(stack.counted()) == pool for stack in stacks)

    assert world.run_until(all_vote, 15) < 15
    assert world.frames - frames < 5_000


@pytest.mark.slow
@pytest.mark.parametrize("engine", [(), ("consensus=raft",)], ids=["quorum", "raft"])
@pytest.mark.parametrize("pause_s", [0.5, 2.0])
def test_all_hubs_restart_one_by_one_without_a_disk_and_the_pool_decides_on(
    engine: tuple[str, ...], pause_s: float
) -> None:
    """As an operator does it by hand: the next one, as soon as the last one is ready."""
    fleet = Fleet.of_shape(installed_parts(*engine), 1, 2, 1, 0)
    world, writer = fleet.world, Writer(fleet)
    assert world.run_until(fleet.is_whole, 30) < 30
    world.run(15)
    assert writer.write("key", "old").applied
    for name in HUBS:
        assert restart_without_a_disk(world, name, pause_s) < 4, "it does not stay longer than it is needed"
        world.run(pause_s)
    assert writer.holds("key", "old")
    assert writer.write("key", "new", exactly_next=True).applied


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["quorum", "raft"])
@pytest.mark.parametrize("scope", ["federation", "region"])
@pytest.mark.parametrize(("down_s", "pause_s"), [(0.5, 0), (0.2, 0.2)])
def test_a_hub_stays_until_the_one_that_restarted_before_it_votes_again(engine, scope, down_s, pause_s):
    hubs, shape = (HUBS, (2, 1, 0)) if scope == "federation" else (["us-east", "us-east-1", "us-east-2"], (1, 2, 0))
    for seed, order in enumerate(permutations(hubs), 1):
        fleet = Fleet.of_shape(installed_parts(f"consensus={engine}"), seed, *shape)
        world, writer = fleet.world, Writer(fleet, scope)
        assert world.run_until(fleet.is_whole, 30) < 30
        world.run(12)
        assert writer.write("key", "old").applied
        for name in order:
            restart_without_a_disk(world, name, down_s)
            world.run(pause_s)
        world.run(8)
        assert writer.write("key", "new", exactly_next=True).applied, order


@pytest.mark.slow
@pytest.mark.parametrize("away_s", [0.2, 3])
@pytest.mark.parametrize("engine", ["quorum", "raft"])
def test_global_hubs_restart_one_after_the_other_and_lose_nothing(engine: str, away_s: float) -> None:
    """Each says good-bye, and is back without its memory before the others have forgotten that it left."""
    fleet, names = Fleet(installed_parts(f"consensus={engine}")), ("a", "b", "c")
    world = fleet.world
    for name in names:
        node = fleet.add(name, "global", region_name(1), None, seed_hub="a" if name != "a" else None)
        node.settings = replace(node.settings, seeds=tuple(address_of(each) for each in names if each != name))

    def is_well() -> bool:
        pools = [world.nodes[name].core.state.stacks["global"] for name in names]
        return fleet.is_whole() and all(len(pool.counted()) == 3 and not pool.forgetful() for pool in pools)

    assert world.run_until(is_well, 10) < 10
    for number, (name, other) in enumerate(zip(names, "bca", strict=True)):
        token = fleet.propose(other, "key", number, 5, "federation")
        assert world.run_until(lambda token=token, other=other: token in world.nodes[other].results, 5) < 1
        world.leave(name)
        assert world.run_until(lambda name=name: name not in fleet.alive(), 10) < 10
        world.run(away_s)
        world.replace(name)
        assert world.run_until(is_well, 10) < 5
    for name in names:
        strict_read_s(fleet, name, "federation")
        assert [entry.value for entry in world.nodes[name].core.replication.list("key", "federation")] == [2]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, 10))
def test_a_hub_without_memory_votes_again_though_the_others_disagreed_about_a_list(fleet: Any, seed: int) -> None:
    """While the regional hubs come back, local hubs are guests of the other one for a moment."""
    fed, chance = fleet(seed), Random(seed)
    world, regional = fed.world, ("r-eu", "r-us")
    fed.grow(clusters=0, durable=False)
    world.run_until(fed.complete, 20)
    world.run(8)
    for hub in ("l-eu-1", "l-us-1"):
        world.crash(hub)
    world.run(4)
    for hub in ("l-eu-1", "l-us-1"):
        world.replace(hub)
    world.run(7)
    for hub in regional:
        world.crash(hub)
    world.run(chance.uniform(9, 13))
    world.replace("r-us")
    world.run(chance.uniform(0, 1.5))
    world.replace("r-eu")
    world.run(20)
    assert [fed.propose(hub, "k", 1).decided.status for hub in regional] == ["committed", "committed"]
