"""A voter restarts with a journal that has lost acknowledged records. Its peers notice, it says so, and catches up."""

from collections.abc import Callable
from copy import deepcopy
from dataclasses import replace
from random import Random

import pytest
from seeds import seeds
from voting_pools import ENGINES, NO_ANSWER, VotingPool

each_engine = pytest.mark.parametrize("engine", ENGINES)

JOURNAL = "global/consensus"
Journals = dict[str, list[bytes]]

DAMAGES: dict[str, Callable[[Journals, Journals], Journals]] = {
    "an older copy": lambda older, now: older,
    "cut": lambda older, now: {name: records[: len(older.get(name, ()))] for name, records in now.items()},
    "a missing journal": lambda older, now: {name: records for name, records in now.items() if name != JOURNAL},
    "emptied": lambda older, now: {},
}


def problems(pool: VotingPool, at: str) -> str:
    core = pool.world.nodes[at].core
    return "; ".join(core.witness.problems(core.state.now_ns))


def lose_a_write(pool: VotingPool, damage: str = "an older copy", writer: str = "a") -> None:
    """Only a and b get a write. Then b and c are down, and b's disk has lost it."""
    world, disk = pool.world, pool.world.nodes["b"].disk
    assert pool.writes("a", "key", "old")
    world.run(1)
    older = deepcopy(disk.journals)
    world.crash("c")
    assert pool.writes(writer, "key", "new")
    world.run(0.3)
    world.crash("b")
    disk.journals = DAMAGES[damage](older, disk.journals)


@pytest.mark.slow
@pytest.mark.parametrize("writer", "ab")
@pytest.mark.parametrize("damage", DAMAGES)
@each_engine
def test_a_read_does_not_go_back_although_the_only_voter_with_the_write_is_slow(
    engine: str, damage: str, writer: str
) -> None:
    pool = VotingPool(engine)
    lose_a_write(pool, damage, writer)
    pool.world.pause("a")
    pool.world.later(1.5, lambda: pool.world.resume("a"))
    pool.world.start("c")
    pool.world.start("b")
    assert pool.reads("c", "key") == "new"
    assert pool.settles("abc")
    pool.world.run(1)
    assert f"the journal {JOURNAL} has lost acknowledged records" in problems(pool, "b")
    assert (problems(pool, "a"), problems(pool, "c")) == ("", "")
    pool.world.crash("a")
    assert pool.reads("b", "key") == "new"
    pool.world.run(60)
    assert problems(pool, "b") == ""


@pytest.mark.slow_except_first
@pytest.mark.parametrize("off_s", [-3600, 3600])
@each_engine
def test_an_empty_disk_does_not_vote_whatever_its_clock_says(engine: str, off_s: int) -> None:
    pool = VotingPool(engine)
    world = pool.world
    lose_a_write(pool, "emptied")
    world.crash("a")
    world.jump("b", off_s)
    world.start("c")
    world.start("b")
    world.run(20)
    world.start("a")
    assert pool.settles("abc", 30)
    assert [pool.reads(name, "key") for name in "abc"] == ["new"] * 3


@pytest.mark.slow
@each_engine
def test_a_founder_with_an_empty_disk_and_a_slow_clock_does_not_make_another_one_vote(engine: str) -> None:
    pool = VotingPool(engine, "abcde")
    world = pool.world
    for value, names in (("old", "de"), ("new", "abc")):
        assert pool.writes("a", "key", value)
        world.run(0.3)
        for name in names:
            world.crash(name)
    for name in "ab":
        world.nodes[name].disk.journals = {}
    world.jump("a", -3600)
    for name in "deab":
        world.start(name)
    world.run(20)
    world.start("c")
    assert pool.settles("abcde", 30)
    assert [pool.reads(name, "key") for name in "cd"] == ["new"] * 2


@pytest.mark.slow
@each_engine
def test_the_first_votes_of_a_new_voter_are_witnessed(engine: str) -> None:
    pool = VotingPool(engine, "ac")
    world = pool.world
    pool.add("b")
    assert world.run_until(lambda: pool.voters("a") == "abc", 60) < 60
    world.crash("c")  # before b has asked it for a position
    assert pool.writes("a", "key", "old")
    older = deepcopy(world.nodes["b"].disk.journals)
    assert pool.writes("a", "key", "new")
    world.crash("b")
    world.nodes["b"].disk.journals = older
    world.start("b")
    world.start("c")
    assert pool.reads("c", "key") == "new"
    assert "a has seen later ones" in problems(pool, "b")


@pytest.mark.slow
@each_engine
def test_a_witness_remembers_across_its_own_restart(engine: str) -> None:
    pool = VotingPool(engine)
    lose_a_write(pool)
    pool.world.crash("a")
    for name in "cba":
        pool.world.start(name)
        pool.world.run(0.5)
    assert pool.reads("c", "key") == "new"
    assert "a has seen later ones" in problems(pool, "b")


@pytest.mark.slow
@each_engine
def test_a_voter_that_knows_of_its_loss_does_not_vote_after_another_restart_either(engine: str) -> None:
    pool = VotingPool(engine)
    world = pool.world
    lose_a_write(pool)
    world.crash("a")
    node = world.nodes["b"]
    node.settings = replace(node.settings, losses={JOURNAL: "expected 2 bytes, got 1"})
    world.start("b")
    world.start("c")
    world.run(70)
    assert "expected 2 bytes, got 1; this node does not vote there" in problems(pool, "b")
    world.crash("b")
    node.settings = replace(node.settings, losses={})
    world.start("b")
    assert pool.reads("c", "key") == NO_ANSWER
    world.start("a")
    assert pool.settles("abc")
    assert pool.reads("b", "key") == "new"


@pytest.mark.slow
@each_engine
def test_a_copy_from_the_time_of_other_voters_catches_up(engine: str) -> None:
    pool = VotingPool(engine)
    world, older = pool.world, deepcopy(pool.world.nodes["b"].disk.journals)
    for old, new in ("cd", "ae"):
        pool.stop(old)
        pool.add(new)
        world.run(15)
    assert pool.writes("b", "key", "new")
    world.crash("b")
    world.nodes["b"].disk.journals = older
    world.start("b")
    world.run(20)
    assert pool.settles("bde")
    assert "has seen later ones" in problems(pool, "b")
    assert pool.reads("b", "key") == "new"


@pytest.mark.slow
@each_engine
def test_a_whole_journal_votes_again_while_another_voter_is_dead(engine: str) -> None:
    pool = VotingPool(engine)
    pool.world.crash("c")
    assert pool.writes("a", "key", 1)
    pool.world.crash("b")
    pool.world.start("b")
    assert pool.reads("b", "key") == 1
    assert problems(pool, "b") == ""


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(4, 100))
@each_engine
def test_crashes_at_any_moment_raise_no_alarm_and_each_lost_tail_does(engine: str, seed: int) -> None:
    chance = Random(seed)
    names = chance.choice(["abc", "abcde"])
    pool = VotingPool(engine, names, seed=seed)
    world = pool.world
    for number in range(6):
        name, is_cut = chance.choice(names), chance.random() < 0.5
        node = world.nodes[name]
        node.disk.faults.torn = True
        if chance.random() < 0.3:
            world.jump(name, chance.choice([-3600, 3600]))
        older = deepcopy(node.disk.journals)
        assert pool.writes(chance.choice(names), "key", number), f"seed {seed}"
        world.run(1.2 if is_cut else 0)
        for at in names:
            pool.fleet.propose(at, f"busy/{at}", number, 5, "federation")
        world.run(chance.uniform(0, 0.005))
        world.crash(name)
        if is_cut:
            node.disk.journals = DAMAGES[chance.choice([*DAMAGES])](older, node.disk.journals)
        world.run(chance.choice([0, 0.5, 10]))
        world.start(name)
        world.run(5)
        assert pool.settles(names), f"seed {seed}"
        assert pool.reads(name, "key") == number, f"seed {seed}"
        assert bool(problems(pool, name)) is is_cut, f"seed {seed}: {problems(pool, name)}"
