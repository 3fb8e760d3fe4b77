"""What a node asks for itself: proposals and reads go to whoever leads, until they are answered or out of time."""

from collections.abc import Sized
from functools import partial
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace
from proposals_at_the_bounds import PROPOSALS_AT_THE_BOUNDS
from raft_harness import member
from raft_lone import LOG, Lone, leader_of

from mpreg_consensus_raft import requests as module
from mpreg_consensus_raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Entry,
    ForwardProposal,
    ReadIndex,
    ReadIndexResponse,
)
from mpreg_consensus_raft.requests import is_well_formed
from mpreg_core import Decided, Proposal, ReadDone

MS = 1_000_000


def proposal(name: str, ms: int = 1_000, **fields: Any) -> Proposal:
    return replace(Proposal(name, "key", b"v", "n0", 0, ms * MS), **fields)


def propose(lone: Lone, *proposals: Proposal) -> list[Any]:
    return [found for each in proposals for found in lone.do(lone.machine.on_proposal(lone.now_ns, each))]


def read(lone: Lone, name: str, ms: int = 1_000) -> list[Any]:
    return lone.do(lone.machine.on_read(lone.now_ns, name, ms * MS))


def ended(lone: Lone) -> list[tuple[str, str, int]]:
    return [(each.proposal, each.status, each.index) for each in lone.events if isinstance(each, Decided)]


def read_done(lone: Lone) -> list[ReadDone]:
    return [each for each in lone.events if isinstance(each, ReadDone)]


def heartbeat(term: int, commit: int = 0, at: int = 1) -> AppendEntries:
    return AppendEntries(LOG, term, at, 1, commit, 0)


@pytest.mark.slow
def test_a_proposal_goes_to_the_leader_again_if_it_is_lost_until_its_time_is_up() -> None:
    lone = Lone(election_timeout=60)
    lone.follow(1)
    one = proposal("one")
    assert propose(lone, one, one) == [ForwardProposal(one)]
    assert lone.sent == []
    assert lone.wait(299) == []
    assert [type(each) for each in lone.wait(2)] == [ReadIndex], "it may still be on its way"
    lone.hear("n2", heartbeat(2))
    assert lone.wait(1) == [ForwardProposal(one)], "at once to a new leader"
    assert lone.sent == [("n2", ForwardProposal(one))]
    assert (lone.machine.snapshot().proposals_open, lone.machine.proposals()[0].status) == (1, "pending")
    (probe,) = lone.wait(300)
    assert lone.hear("n2", ReadIndexResponse(probe.nonce, 0)) == []
    assert lone.wait(390) == [ForwardProposal(one)]
    assert ended(lone) == []
    assert lone.wait(10) == []
    assert ended(lone) == [("one", "timeout", 0)]
    assert (lone.machine.snapshot().proposals_open, lone.machine.next_deadline() > lone.now_ns) == (0, True)


def test_of_many_proposals_some_are_sent_again_at_once() -> None:
    lone = Lone(election_timeout=60)
    lone.follow(1)
    assert len(propose(lone, *(proposal(f"p{number}") for number in range(300)))) == 300
    (probe,) = lone.wait(300)
    lone.hear("n1", ReadIndexResponse(probe.nonce, 0))
    assert len(lone.wait(300)) == 256


def test_a_proposal_ends_when_it_is_applied() -> None:
    lone = Lone()
    lone.follow(1)
    late, won = proposal("late", after=0), proposal("won")
    propose(lone, late, won)
    lone.hear("n1", AppendEntries(LOG, 1, 1, 1, 3, 0, (Entry(1, won), Entry(1, late))))
    assert ended(lone) == [("won", "committed", 1), ("late", "rejected", 1)]
    views = [(each.proposal.id, each.status, each.needed, each.voters) for each in lone.machine.proposals()]
    assert views == [("won", "committed", 2, 3), ("late", "rejected", 2, 3)]
    assert propose(lone, won) == [], "it was decided"
    assert lone.wait(100) == []


def test_open_proposals_are_bounded_and_an_ended_one_makes_room() -> None:
    lone = Lone(max_proposals=2)
    lone.follow(1)
    propose(lone, proposal("malformed", key=""))
    assert ended(lone) == [("malformed", "rejected", 0)]
    propose(lone, proposal("a"), proposal("b", ms=10), proposal("c"))
    assert ended(lone) == [("c", "rejected", 0)]
    lone.wait(10)
    assert propose(lone, proposal("d")) == [ForwardProposal(proposal("d"))]
    lone.wait(2_000)
    assert [each.proposal.id for each in lone.machine.proposals()] == ["a", "d"], "the last two that ended"


def test_all_reads_that_wait_are_one_question_and_done_when_enough_is_applied() -> None:
    lone = Lone()
    lone.follow(1, 1, commit=1)
    (first,) = read(lone, "r1")
    assert isinstance(first, ReadIndex)
    assert read(lone, "r2") == read(lone, "r3") == []
    lone.hear("n1", ReadIndexResponse(first.nonce - 1, 1))
    assert read_done(lone) == [], "a response to another request"
    lone.hear("n1", ReadIndexResponse(first.nonce, 2))
    assert read_done(lone) == [], "entry 2 is not applied"
    (second,) = lone.hear("n1", heartbeat(1, 2, 2))
    assert read_done(lone) == [ReadDone("r1", True)]
    lone.hear("n1", heartbeat(1, 2, 2))
    assert read_done(lone) == [], "the second question is not answered"
    lone.hear("n1", ReadIndexResponse(second.nonce, 2))
    assert read_done(lone) == [ReadDone("r2", True), ReadDone("r3", True)]
    assert lone.machine.snapshot().reads == 0


def test_a_read_is_asked_again_under_another_number_and_ends_in_time() -> None:
    lone = Lone(election_timeout=60)
    lone.follow(1)
    (first,) = read(lone, "r1", 500)
    (second,) = lone.wait(499)
    assert second.nonce > first.nonce
    lone.wait(1)
    assert read_done(lone) == [ReadDone("r1", False, "no quorum")]
    lone.hear("n1", ReadIndexResponse(second.nonce, 0))
    assert read_done(lone) == []


def test_a_response_that_comes_after_the_retry_counts_for_the_reads_that_began_before_its_request() -> None:
    lone = Lone(election_timeout=60)
    lone.follow(1)
    (first,) = read(lone, "early", 5_000)
    read(lone, "late", 5_000)
    assert lone.wait(1_000)
    lone.hear("n1", ReadIndexResponse(first.nonce, 0))
    assert read_done(lone) == [ReadDone("early", True)]


def test_an_answer_to_a_question_of_an_earlier_life_counts_for_no_read() -> None:
    late = None
    for boot in (1, 2):
        with patch("raft_lone.member", partial(member, boot=boot)):
            lone = Lone()
        lone.follow(1, commit=1)
        (question,) = read(lone, "r")
        if late is not None:
            lone.hear("n1", late)
            assert read_done(lone) == []
        late = ReadIndexResponse(question.nonce, 1)
    lone.hear("n1", late)
    assert read_done(lone) == [ReadDone("r", True)]


def test_a_new_leader_is_asked_at_once() -> None:
    lone = Lone(election_timeout=60)
    lone.follow(1)
    read(lone, "r1")
    lone.hear("n2", heartbeat(2))
    lone.wait(1)
    assert [(to, type(message)) for to, message in lone.sent] == [("n2", ReadIndex)]


def test_reads_are_bounded() -> None:
    lone = Lone()
    with patch.object(module, "READS_MAX", 2):
        for name in "abb":
            read(lone, name)
        assert (read_done(lone), lone.machine.snapshot().reads) == ([], 2)
        read(lone, "c")
        assert read_done(lone) == [ReadDone("c", False, "2 reads are pending")]
    read(lone, "d", 0)
    assert read_done(lone) == [ReadDone("d", False, "deadline exceeded")]


def test_a_leader_answers_reads_when_a_majority_has_confirmed_that_it_leads() -> None:
    lone = leader_of(1)
    assert lone.hear("n2", ReadIndex(5)) == [], "nothing of its own term is committed"
    rounds = [
        each.round
        for each in lone.hear("n1", AppendEntriesResponse(LOG, 2, True, 2, 0, 1))
        if isinstance(each, AppendEntries)
    ]
    lone.hear("n1", AppendEntriesResponse(LOG, 2, True, 2, max(rounds) - 1, 1))
    assert lone.sent == []
    lone.hear("n1", AppendEntriesResponse(LOG, 2, True, 2, max(rounds), 1))
    assert lone.sent == [("n2", ReadIndexResponse(5, 2))]
    read(lone, "own")
    assert read_done(lone) == []
    lone.hear("n1", AppendEntriesResponse(LOG, 2, True, 2, max(rounds) + 1, 1))
    assert read_done(lone) == [ReadDone("own", True)]


def test_a_read_that_comes_while_others_are_confirmed_waits_for_the_next_round() -> None:
    lone = leader_of(1)
    lone.hear("n1", AppendEntriesResponse(LOG, 2, True, 2, 0, 1))
    (first, _) = lone.hear("n2", ReadIndex(5))
    assert lone.hear("n1", ReadIndex(6)) == []
    lone.hear("n1", AppendEntriesResponse(LOG, 2, True, 2, first.round, 1))
    assert [sent for sent in lone.sent if isinstance(sent[1], ReadIndexResponse)] == [("n2", ReadIndexResponse(5, 2))]
    lone.hear("n1", AppendEntriesResponse(LOG, 2, True, 2, first.round + 1, 1))
    assert lone.sent == [("n1", ReadIndexResponse(6, 2))]


@pytest.mark.parametrize(("found", "fits"), PROPOSALS_AT_THE_BOUNDS)
def test_what_a_proposal_may_be(found: Proposal, fits: bool) -> None:
    assert is_well_formed(found) is fits


def test_ended_proposals_with_large_values_are_forgotten_sooner() -> None:
    lone = Lone(election_timeout=60)
    lone.follow(1)
    with patch.object(module, "ENDED_BYTES_MAX", 1_000):
        propose(lone, *(proposal(f"p{number}", 10, value=b"v" * 300) for number in range(8)))
        lone.wait(400)
    assert [view.proposal.id for view in lone.machine.proposals()] == ["p5", "p6", "p7"]


def test_a_follower_keeps_no_more_after_many_forwarded_proposals_than_after_a_few() -> None:
    lone, sizes = Lone(max_proposals=2), []
    lone.follow(1)
    for number in range(10):
        forwarded = proposal(f"p{number:02}", ms=1)
        assert propose(lone, forwarded) == [ForwardProposal(forwarded)]
        lone.wait(2)
        assert ended(lone) == [(forwarded.id, "timeout", 0)]
        sizes.append(sum(len(it) for it in vars(lone.machine._requests).values() if isinstance(it, Sized)))
    assert sizes[-1] == sizes[2]
