"""A pool removes its dead voters while it has a quorum, and an operator can remove a dead node at once."""

import pytest
from voting_pools import ENGINES, VotingPool

from mpreg_core import ConflictError, NotFoundError
from mpreg_node.features.operations.force_leave import force_leave
from mpreg_testkit import Fleet, installed_parts

each_engine = pytest.mark.parametrize("engine", ENGINES)


def remove(fleet: Fleet, at: str, node: str) -> None:
    fleet.world.command(at, lambda core: force_leave(core.state, node))


def findings_at(fleet: Fleet, at: str) -> list[tuple[str, str]]:
    return [
        (each.kind, each.where) for each in fleet.world.nodes[at].core.plugin_features["operations"].findings.known()
    ]


@pytest.mark.slow
@pytest.mark.parametrize("order", ["the old one dies first", "the new one votes first"])
@each_engine
def test_all_hubs_are_replaced_under_new_names(engine: str, order: str) -> None:
    pool, voters = VotingPool(engine), "abc"
    assert pool.writes("a", "key", 0)
    for number, (old, new) in enumerate(zip("cba", "def", strict=True)):
        if order == "the new one votes first":
            pool.add(new)
            assert pool.settles(voters + new, 70)
        pool.world.crash(old)
        if new not in pool.world.nodes:
            pool.add(new)
        voters = voters.replace(old, "") + new
        assert pool.settles(voters, 80)
        assert pool.reads(new, "key") == number
        assert pool.writes(new, "key", number + 1)


@pytest.mark.slow
@each_engine
def test_a_dead_voter_is_replaced_if_no_more_voters_are_allowed(engine: str) -> None:
    pool = VotingPool(engine, voters_max=3)
    pool.add("d")
    pool.world.run(70)
    pool.world.crash("c")
    assert pool.settles("abd", 80)


@pytest.mark.slow
@each_engine
def test_three_voters_remain_and_those_that_return_vote_again(engine: str) -> None:
    pool = VotingPool(engine, "abcde")
    pool.world.crash("d")
    pool.world.crash("e")
    pool.world.run(50)
    assert pool.voters("a") == "abcde"
    assert pool.settles("abc", 30)
    pool.world.crash("c")
    pool.world.run(150)
    assert pool.voters("a") == "abc"
    assert pool.writes("a", "key", 1)
    for name in "cde":
        pool.world.start(name)
    assert pool.settles("abcde")
    assert pool.reads("e", "key") == 1


@pytest.mark.slow
@each_engine
def test_the_small_side_of_a_partition_removes_nobody(engine: str) -> None:
    pool = VotingPool(engine, "abcde")
    pool.world.network.partition(["d", "e"])
    pool.world.run(150)
    assert (pool.voters("a"), pool.voters("d")) == ("abc", "abcde")
    assert (pool.writes("a", "key", 1), pool.writes("d", "other", 2)) == (True, False)
    pool.world.network.heal()
    assert pool.settles("abcde", 60)
    assert pool.reads("d", "key") == 1


@pytest.mark.slow
def test_a_pool_whose_operators_vote_keeps_its_dead_voters() -> None:
    pool = VotingPool("quorum", "abcd", voting="manual")
    pool.world.crash("d")
    pool.world.run(150)
    assert pool.voters("a") == "abcd"
    remove(pool.fleet, "a", "d")
    assert pool.settles("abc")


@pytest.mark.slow_except_first
@each_engine
def test_an_operator_removes_a_dead_voter_and_it_may_return(engine: str) -> None:
    pool = VotingPool(engine)
    with pytest.raises(ConflictError, match="expected a failed node, got one that is alive"):
        remove(pool.fleet, "a", "c")
    pool.world.crash("c")
    pool.world.run(15)
    assert ("dead_hub", "c") in findings_at(pool.fleet, "b")
    for _ in range(2):
        remove(pool.fleet, "a", "c")
        assert pool.settles("ab", 3)
    pool.world.run(10)
    assert findings_at(pool.fleet, "b") == []
    pool.world.start("c")
    assert pool.settles("abc")


@pytest.mark.slow
def test_a_removed_node_stays_removed_if_the_pool_crashes_right_afterwards() -> None:
    pool = VotingPool("quorum")
    pool.world.crash("c")
    pool.world.run(15)
    remove(pool.fleet, "a", "c")
    assert pool.settles("ab", 1)
    for name in "ab":
        pool.world.crash(name)
    for name in "ab":
        pool.world.start(name)
    pool.world.run(20)
    assert findings_at(pool.fleet, "b") == []


@pytest.mark.slow
def test_a_node_of_another_pool_is_removed_at_its_hub() -> None:
    fleet, dead = Fleet.of_shape(installed_parts(), 1, 1, 1, 3), "us-east-1-c3"
    fleet.world.run(15)
    fleet.world.crash(dead)
    fleet.world.run(20)
    with pytest.raises(NotFoundError, match="run the command at its hub, us-east-1"):
        remove(fleet, "us-east", dead)
    with pytest.raises(NotFoundError, match="expected a member of global; run the command at a node whose"):
        remove(fleet, "global-1", "nobody")
    remove(fleet, "us-east-1", dead)
    fleet.world.run(20)
    assert findings_at(fleet, "global-1") == []


@pytest.mark.slow
@pytest.mark.parametrize("end", ["returns", "is removed", "is replaced"])
@each_engine
def test_a_voter_that_does_not_return_after_a_blackout_is_missed(engine: str, end: str) -> None:
    pool = VotingPool(engine)
    for running in ("abc", "ab"):
        for name in running:
            pool.world.crash(name)
        for name in "ab":
            pool.world.start(name)
        pool.world.run(5)
    assert pool.writes("a", "key", 1)
    pool.world.run(100)
    assert pool.voters("a") == "abc"
    assert {*findings_at(pool.fleet, "b")} == {("dead_hub", "c"), ("quorum_at_risk", "global")}
    if end == "returns":
        pool.world.start("c")
        assert pool.world.run_until(lambda: not findings_at(pool.fleet, "b"), 10) < 10
    elif end == "is removed":
        remove(pool.fleet, "a", "c")
        assert pool.settles("ab")
    else:
        pool.add("d")
        assert pool.settles("abd", 80)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shape", "hub", "back", "scope"),
    [((2, 0), "us-east", "us-east-2", "region"), ((1, 2), "us-east-1", "us-east-1-c2", "pool")],
)
@each_engine
def test_a_voter_that_restarts_while_its_only_hub_is_down_votes_again(engine, shape, hub, back, scope) -> None:
    fleet = Fleet.of_shape(installed_parts(engine), 1, 1, *shape)
    world = fleet.world
    world.run(20)
    world.crash(hub)
    world.crash(back)
    world.run(20)
    world.start(back)
    world.run(7)
    assert world.nodes[back].core.state.upper_stack() is not None
    ticket = fleet.propose(back, "key", 1, 3, scope)
    world.run(3)
    assert world.nodes[back].results[ticket].applied
    world.start(hub)
    assert world.run_until(fleet.is_whole, 20) < 20
