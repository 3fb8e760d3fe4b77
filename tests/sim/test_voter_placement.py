"""Voters are placed by failure domain, so that the loss of any one leaves a quorum."""

from collections import Counter
from dataclasses import replace
from functools import partial
from itertools import combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from voting_pools import ENGINES, VotingPool

from mpreg_consensus_quorum.options import votes_needed
from mpreg_core import seconds
from mpreg_core.toolbox import Placement
from mpreg_testkit import Fleet, installed_parts

each_engine = pytest.mark.parametrize("engine", ENGINES)


@pytest.mark.slow
@given(st.text("vwxyz", max_size=10), st.integers(1, 11), st.sampled_from([0.5, 0.6, 0.66, 0.7, 0.8, 1]))
def test_the_largest_set_that_survives_each_domain_is_chosen_and_kept(domains, voters_max, threshold) -> None:
    placement = Placement(voters_max, partial(votes_needed, threshold=threshold))
    placement.domains = {str(number): domain for number, domain in enumerate(domains)}
    nodes = list(placement.domains)

    def survives(voters) -> bool:
        largest = max(Counter(map(placement.domains.get, voters)).values())
        return len(voters) - largest >= votes_needed(len(voters), threshold)

    sizes = [size for size in range(1, voters_max + 1) if any(map(survives, combinations(nodes, size)))]
    chosen = placement.choose(nodes)
    assert len(chosen) == max(sizes, default=0)
    assert not chosen or survives(chosen)
    assert placement.choose([*chosen, *reversed(nodes)]) == chosen


def test_voters_that_would_lack_a_quorum_now_are_not_chosen() -> None:
    placement = Placement(7, partial(votes_needed, threshold=0.5))
    placement.domains = dict(zip("abcde", "xxxyz", strict=True))
    assert placement.choose("abcde", gone="d") == ("a", "d", "e")
    assert placement.choose("abcde", gone="de") == ()


@pytest.mark.slow
def test_a_voter_disputes_the_removal_of_a_live_one_whose_domain_has_room() -> None:
    pool = VotingPool("quorum", "abcde", regions="xxyyz")
    assert pool.settles("abcde")
    state = pool.world.nodes["a"].core.state
    desired = state.stacks["global"].consensus.machine._reconfiguration._desired
    assert desired.disputed(state.now_ns, desired.voter_config(("a", "c", "e"))) == ["b", "d"]


@pytest.mark.slow
@each_engine
def test_a_member_without_a_vote_learns_each_commit_at_once(engine: str) -> None:
    pool = VotingPool(engine, "abcd", regions="xxyz")
    assert pool.settles("acd")
    pool.world.run(20)
    core = pool.world.nodes["b"].core
    for key in "pqr":
        assert pool.writes("c", key, 1)
        pool.world.run(0.2)
        assert core.state.stacks["global"].consensus.machine.holds(core.replication.scopes.full("federation", key).path)


@pytest.mark.slow
def test_without_placement_each_member_votes() -> None:
    pool = VotingPool("quorum", "abcd", regions="xxyz")
    assert pool.settles("acd")
    for name, node in pool.world.nodes.items():
        pool.world.crash(name)
        node.settings = replace(node.settings, places_voters=False)
        pool.world.start(name)
        pool.world.run(5)
    assert pool.settles("abcd", 90)


def stays(pool: VotingPool, for_s: float) -> bool:
    before = pool.voters("a")
    return pool.world.run_until(lambda: pool.voters("a") != before, for_s) >= for_s - 0.01


@pytest.mark.slow
@pytest.mark.parametrize(("lost", "at"), [("ab", "c"), ("d", "b")])
@each_engine
def test_a_region_is_away_for_minutes_and_then_another_one(engine: str, lost: str, at: str) -> None:
    pool = VotingPool(engine, "abcd", regions="xxyz")
    assert pool.settles("acd")
    pool.world.network.partition(list(lost))
    assert pool.writes(at, "key", 1)
    pool.world.run(130)
    assert pool.writes(at, "key", 2)
    pool.world.network.heal()
    pool.world.run(40)
    assert pool.voters("a") in ("acd", "bcd")
    assert stays(pool, 70)
    pool.world.network.partition(["c"] if at == "c" else ["a", "b"])
    assert pool.reads("d", "key") == 2


@pytest.mark.slow
@each_engine
def test_a_third_region_gets_a_vote_at_once_although_no_more_voters_are_allowed(engine: str) -> None:
    pool = VotingPool(engine, "abc", regions="xxyz", voters_max=3)
    pool.world.run(15)
    assert pool.settles("abc")
    pool.add("d")
    assert pool.settles("acd")
    pool.world.crash("a")
    assert pool.settles("bcd", 80)


@pytest.mark.slow
def test_a_pool_whose_operators_vote_keeps_its_voters() -> None:
    assert VotingPool("quorum", "abcd", regions="xxyz", voting="manual").settles("abcd")


@pytest.mark.slow
@each_engine
def test_a_regional_pool_follows_the_zones_of_its_hubs(engine: str) -> None:
    world = Fleet.of_shape(installed_parts(engine), 1, 1, 3, 0).world
    world.run(15)

    def tag(zone, core) -> None:
        core.state.settings = replace(core.state.settings, tags={"zone": zone})
        core.state.announce()

    for name, zone in zip(("us-east", "us-east-1", "us-east-2", "us-east-3"), "xxyz", strict=True):
        world.command(name, partial(tag, zone))
    world.run(10)
    assert world.nodes["us-east"].core.state.stack_of("regional").counted()[1:] == ["us-east-2", "us-east-3"]


@pytest.mark.slow
@each_engine
def test_a_hub_that_was_shut_down_votes_as_soon_as_it_is_back(engine: str) -> None:
    pool = VotingPool(engine, "abcd")
    pool.shut_down("d")
    pool.world.run(20)
    assert pool.voters("a") == "abc"
    pool.world.start("d")
    assert pool.settles("abcd")


@pytest.mark.slow
@pytest.mark.parametrize("link", ["ab", "ac", "bc"])
@each_engine
def test_each_region_decides_while_one_link_is_cut(engine: str, link: str) -> None:
    pool = VotingPool(engine, regions="xyz")
    pool.world.network.block(*link)
    pool.world.network.block(*reversed(link))
    begun_ns = pool.world.now_ns
    assert all(pool.writes(at, at, 1) for at in "abc")
    assert seconds(pool.world.now_ns - begun_ns) < 6


@pytest.mark.slow
def test_a_new_member_writes_a_key_whose_earlier_decisions_it_has_missed() -> None:
    pool = VotingPool("quorum")
    assert all(pool.writes("a", "key", number) for number in range(120))  # voters keep the last 100
    pool.add("d")
    pool.world.run(0.1)
    assert pool.writes("d", "key", "last")
