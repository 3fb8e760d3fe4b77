"""A member names the highest number that is allowed. Once it is silent, the others go on deciding."""

from typing import Any

import pytest
from msgspec.msgpack import encode
from quorum_story import Story

from mpreg_consensus_quorum.messages import (
    VOTERS_KEY,
    Accept,
    Accepted,
    Ballot,
    Commit,
    ConfigId,
    Decision,
    Nack,
    Prepare,
)
from mpreg_consensus_quorum.state import AHEAD_MS_MAX
from mpreg_core import Proposal

LIAR = "n4"
END = (1 << 53) - 1
BELIEVED = AHEAD_MS_MAX + 500  # half a second after the start


def false(key: str, above: int = 0) -> Proposal:
    return Proposal("false", key, b"", LIAR, 0, 1, above=above)


def prepare(config_id: ConfigId, key: str, instance: int, highest: int) -> Prepare:
    return Prepare(config_id, key, instance, Ballot(highest, LIAR, 1))


def accept(config_id: ConfigId, key: str, instance: int, highest: int) -> Accept:
    return Accept(config_id, key, instance, Ballot(1, LIAR, 1), false(key, highest))


def commit(config_id: ConfigId, key: str, instance: int, highest: int) -> Commit:
    return Commit(config_id.cluster, Decision(highest, false(key), 1, (), ()), instance - 1)


def commit_above(config_id: ConfigId, key: str, instance: int, highest: int) -> Commit:
    return Commit(config_id.cluster, Decision(instance, false(key, highest), 1, (), ()), instance - 1)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("highest", [END, BELIEVED])
@pytest.mark.parametrize("lie", [prepare, accept, commit, commit_above])
def test_the_highest_number_blocks_no_key(make_pool: Any, lie: Any, highest: int) -> None:
    pool = make_pool(5)
    pool.run(0.5)
    config_id = pool.nodes["n0"].machine._state.voter_set.config_id
    for name in ("n0", "n1", "n2", "n3"):
        pool.deliver(LIAR, name, encode(lie(config_id, "k", 1, highest)))
    pool.crash(LIAR)
    for name in ("n0", "n1"):
        proposal = pool.propose(name, value=name.encode())
        assert pool.run(5, lambda proposal=proposal: len(pool.committed_at(proposal)) == 4)


@pytest.mark.parametrize("highest", [END, BELIEVED])
def test_the_highest_ballot_does_not_keep_the_voters_from_changing(make_pool: Any, highest: int) -> None:
    pool = make_pool(5)
    pool.run(0.5)
    config_id = pool.nodes["n0"].machine._state.voter_set.config_id
    others = ["n0", "n1", "n2", "n3"]
    for name in others:
        pool.deliver(LIAR, name, encode(prepare(config_id, VOTERS_KEY, 2, highest)))
    pool.crash(LIAR)
    pool.set_voters(others, 2, others)
    assert pool.run(10, lambda: all(list(pool.nodes[name].machine.voters()) == others for name in others))


def test_an_answer_with_the_highest_number_does_not_count(me: Story) -> None:
    me.propose("p")
    me.hear("a", Nack(me.solo.config_id, "k", 1, me.ballot(), Ballot(END, "a", 1)))
    me.promise("a", accepted=Accepted(Ballot(END, "a", 1), false("k"), 2))
    me.promise("b", accepted=Accepted(Ballot(1, "a", 1), false("k", END), 2))
    assert me.solo.drops() == {"malformed": 3}
    assert me.promise("c", "d").vote("c", "d").ends() == [("p", "committed")]


@pytest.mark.parametrize(("beyond", "drops"), [(0, {}), (1, {"malformed": 2})])
def test_the_highest_number_that_is_allowed_counts_in_a_promise(me: Story, beyond: int, drops: dict[str, int]) -> None:
    me.propose("p")
    highest = me.promise("c").solo.engine._state.number_max + beyond
    me.promise("a", accepted=Accepted(Ballot(highest, "a", 1), false("k"), 2))
    me.promise("b", accepted=Accepted(Ballot(1, "a", 1), false("k", highest), 2))
    assert me.solo.drops() == drops
