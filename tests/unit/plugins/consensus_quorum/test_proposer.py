"""One proposer, message by message: whom it asks, when it asks again, and how its proposals end.

`me` votes for itself at once, so two more of the voters a, b, c, d are enough.
"""

from typing import Any

import pytest
from msgspec.msgpack import encode
from quorum_story import OTHERS, S, Story, is_about, x

from mpreg_consensus_quorum.messages import (
    NUMBER_MAX,
    VOTERS_KEY,
    Accept,
    Accepted,
    Ballot,
    Commit,
    Decision,
    Fetch,
    Nack,
    Prepare,
    Promise,
    Reject,
    VoterConfig,
)
from mpreg_consensus_quorum.options import QuorumOptions
from mpreg_core import Proposal


def test_a_proposal_is_decided_in_two_rounds_and_all_are_told(me: Story) -> None:
    ((to, prepare),) = me.propose("p").sent(Prepare, Accept)
    assert (to, prepare.instance) == (OTHERS, 1)
    assert me.promise("a").sent(Accept) == []
    ((to, accept),) = me.promise("b").sent(Accept)
    assert (to, accept.ballot, accept.proposal.id) == (OTHERS, prepare.ballot, "p")
    assert me.promise("c").sent(Accept) == [], "a late promise changes nothing"
    assert me.vote("a").ends() == []
    assert me.vote("b").ends() == [("p", "committed")]
    ((to, commit),) = me.sent(Commit)
    assert (to, commit.decision.yes) == (OTHERS, ("a", "b", "me"))
    assert me.solo.engine.snapshot().campaigns == 0
    assert me.wait(4).sent(Prepare, Accept) == []


def test_who_does_not_answer_is_asked_again_ever_more_seldom(me: Story) -> None:
    me.propose("p", seconds=60).promise("a").sent()
    for expected in (0.5, 1, 2, 4, 4):
        seconds, _ = me.next_sent(Prepare)
        assert is_about(seconds, expected)
    me.promise("b").sent()
    me.vote("d").vote("c", yes=False)
    while not (asked := me.wait(0.1).sent(Accept)):
        pass
    assert [to for to, _ in asked] == [("a", "b")]


def test_a_slow_disk_is_asked_once(me: Story) -> None:
    me.solo.held = True
    me.propose("p", seconds=60).wait(20)
    assert len(me.solo.writing) == 1


def test_after_a_lost_race_a_higher_ballot_follows_soon_and_the_next_one_later(me: Story) -> None:
    me.propose("p", seconds=60).sent()
    for round_, expected in ((5, 1 / 32), (9, 1 / 16), (12, 1 / 8)):
        ours, theirs = me.ballot(), Ballot(round_, "d", 1)
        for voter in ("a", "b"):
            me.hear(voter, Nack(me.solo.config_id, "k", 1, ours, theirs))
        assert me.wait(1 / 32).sent(Prepare) == [], "three of five are left, and they are enough"
        me.hear("c", Nack(me.solo.config_id, "k", 1, ours, theirs))
        seconds, prepare = me.next_sent(Prepare)
        assert is_about(seconds, expected)
        assert prepare.ballot.round == round_ + 1


def test_a_ballot_that_a_few_refuse_is_won_by_the_others(me: Story) -> None:
    me.propose("p")
    for voter in ("a", "b"):
        me.hear(voter, Nack(me.solo.config_id, "k", 1, me.ballot(), Ballot(5, "d", 1)))
    assert me.promise("c", "d").vote("c", "d").ends() == [("p", "committed")]


def test_a_voter_that_names_the_highest_ballot_stops_one_decision_of_a_key_and_not_the_next(me: Story) -> None:
    me.propose("p")
    me.hear("a", Nack(me.solo.config_id, "k", 1, me.ballot(), Ballot(NUMBER_MAX - 1, "a", 1)))
    me.hear("b", Commit(me.solo.config_id.cluster, Decision(1, x(), 2, ("b", "c", "d"), ()), 0))
    me.promise("a", "b", instance=2).vote("a", "b", instance=2)
    assert me.ends() == [("x", "committed"), ("p", "committed")]


def test_what_timed_out_asks_nobody_makes_place_and_may_still_be_decided(me: Story) -> None:
    me.propose("voted", seconds=1).promise("a", "b").propose("next", seconds=3).wait(1)
    assert me.ends() == [("voted", "timeout")]
    assert [message.ballot for _, message in me.sent(Prepare)][-1] == me.ballot(), "the next one's turn"
    assert me.wait(3).ends() == [("next", "timeout")]
    me.sent()
    assert me.wait(60).sent(Prepare, Accept) == []
    assert me.promise("a", "b").sent(Accept) == [], "nobody was asked for a vote, and nobody will be"
    me.propose("last", key="other", seconds=1).promise("a", "b", key="other").wait(1).sent()
    assert me.vote("a", "b", key="other").ends() == [("last", "timeout"), ("last", "committed")]
    assert me.solo.engine.snapshot().proposals_open == 0


def test_proposals_that_timed_out_take_no_more_room_than_open_ones(make_solo: Any) -> None:
    me = Story(make_solo(QuorumOptions(max_proposals=3)))
    for number in range(9):
        me.propose(f"p{number}", key=f"k{number}", seconds=0.1).promise("a", "b", key=f"k{number}").wait(0.1)
    assert me.ends() == [(f"p{number}", "timeout") for number in range(9)]
    assert me.solo.engine.snapshot().campaigns == 3
    assert me.vote("a", "b", key="k8").ends() == [("p8", "committed")], "late votes for the last ones still count"


def test_one_that_timed_out_while_it_waited_is_never_asked_about(me: Story) -> None:
    me.propose("first").propose("late", seconds=0.1).propose("second").promise("a", "b").wait(0.1)
    me.vote("a", "b").promise("a", "b", instance=2)
    assert me.ends() == [("late", "timeout"), ("first", "committed")]
    assert [message.proposal.id for _, message in me.sent(Accept)] == ["first", "second"]


def test_a_refused_proposal_is_over_and_the_next_one_has_its_turn(make_solo: Any) -> None:
    me = Story(make_solo(QuorumOptions(max_proposals=2)))
    me.propose("bad").propose("good").promise("a", "b").vote("a", "b", yes=False).vote("b", yes=False)
    assert me.ends() == []
    assert me.vote("c", yes=False).ends() == [], "the next voters would not know it"
    assert me.promise("a", "b").vote("a", "b").ends() == [("bad", "rejected")]
    assert me.sent(Reject) == [(OTHERS, Reject("bad", ("a", "b", "c")))]
    assert me.promise("a", "b").vote("a", "b").ends() == [("good", "committed")]
    assert me.propose("more").propose("most").ends() == [], "both ended ones made room"


def test_a_foreign_proposal_that_was_refused_does_not_stand_in_the_way(me: Story) -> None:
    vote = Accepted(Ballot(1, "a", 1), x(), 2)
    me.propose("p", seconds=60).hear("a", Promise("k", 1, me.ballot(), vote)).promise("b")
    assert [message.proposal.id for _, message in me.sent(Accept)] == ["x"]
    me.vote("b", "c", "d", yes=False)
    seconds, _ = me.next_sent(Prepare)
    assert is_about(seconds, 1 / 32)
    me.hear("a", Promise("k", 1, me.ballot(), vote)).promise("b")
    assert [message.proposal.id for _, message in me.sent(Accept)] == ["p"]
    assert me.vote("a", "b").ends() == [("p", "committed")]


def test_a_refused_list_of_voters_is_given_up_only_by_the_promises_of_those_who_refused_it(
    me: Story,
) -> None:
    def voter_config(name: str, *ids: str) -> Proposal:
        return Proposal(name, VOTERS_KEY, encode(VoterConfig(ids, (0,) * len(ids), (*OTHERS, "me"))), "a", 0, 60 * S)

    def asked() -> list[str]:
        return [message.proposal.id for _, message in me.sent(Accept)]

    at: dict[str, Any] = {"key": VOTERS_KEY, "instance": 2}
    vote = Accepted(Ballot(1, "a", 1), voter_config("foreign", "a", "b"), 2)
    me.solo.engine._proposer.decide(me.solo.now_ns, voter_config("own", *OTHERS))
    me.do("on_deadline").promise("a", accepted=vote, **at).promise("b", **at)
    assert asked() == ["foreign"]
    me.vote("b", "c", "d", yes=False, **at).next_sent(Prepare)
    me.promise("a", accepted=vote, **at).promise("b", **at)
    assert asked() == []
    me.promise("c", **at)
    assert asked() == ["own"]


@pytest.mark.parametrize(("epoch", "is_over"), [(2, True), (1, False)])
def test_two_of_five_stop_what_needs_four_but_not_what_an_earlier_list_may_have_chosen(
    make_solo: Any, epoch: int, is_over: bool
) -> None:
    me = Story(make_solo(QuorumOptions(threshold=0.8)))
    vote = Accepted(Ballot(1, "a", 1), x(), epoch)
    me.hear("a", Accept(me.solo.config_id, "k", 1, vote.ballot, x())).propose("p", seconds=60)
    for voter in ("a", "b"):
        me.hear(voter, Promise("k", 1, me.ballot(), vote))
    ballot = me.promise("c").ballot()
    assert [message.proposal.id for _, message in me.sent(Accept)] == ["x"]
    me.vote("c", yes=False).wait(0.1)
    assert me.ballot() == ballot
    me.vote("d", yes=False).wait(0.1)
    assert (me.ballot() > ballot) is is_over


def test_a_voter_that_lagged_is_asked_again_as_soon_as_it_catches_up(me: Story) -> None:
    me.hear("b", Commit(me.solo.config_id.cluster, Decision(1, x(), 2, ("a", "b", "c"), ()), 0)).propose("p").sent()
    lagging = Fetch(me.solo.config_id.cluster, (("k", 0),))
    assert [type(message) for _, message in me.hear("a", lagging).sent()] == [Commit, Prepare]
    me.promise("a", instance=2)
    assert [type(message) for _, message in me.hear("a", lagging).sent()] == [Commit]


def test_what_became_of_a_proposal_in_forgotten_decisions_is_not_known(make_solo: Any) -> None:
    me = Story(make_solo(QuorumOptions(max_proposals=1))).propose("p").promise("a", "b")
    me.hear("b", Commit(me.solo.config_id.cluster, Decision(3, x(), 2, ("a", "b", "c"), ()), 0))
    assert me.ends() == [("x", "committed"), ("p", "timeout")]
    assert me.wait(20).ends() == []
    assert me.sent(Accept)[1:] == []
    assert me.propose("q").ends() == [], "it made room"


def test_a_proposal_times_out_also_while_many_of_others_are_open(make_solo: Any) -> None:
    me = Story(make_solo(QuorumOptions(max_proposals=2)))
    for key in ("k1", "k2"):
        me.hear("a", Accept(me.solo.config_id, key, 1, Ballot(1, "a", 1), x(f"of {key}", key)))
    assert me.propose("p", seconds=0.5).wait(0.5).ends() == [("p", "timeout")]
    assert me.propose("q").propose("r").ends() == [], "it made room"


def test_proposals_that_came_too_late_for_their_place_take_no_room(make_solo: Any) -> None:
    me = Story(make_solo(QuorumOptions(max_proposals=2)))
    me.hear("b", Commit(me.solo.config_id.cluster, Decision(1, x(), 2, ("a", "b", "c"), ()), 0))
    for number in range(3):
        me.propose(f"late{number}", after=0)
    assert me.ends() == [("x", "committed"), *((f"late{number}", "rejected") for number in range(3))]
    me.propose("next", after=1).promise("a", "b", instance=2).vote("a", "b", instance=2)
    assert me.ends() == [("next", "committed")]


def test_whoever_proposed_the_last_decision_asks_for_votes_at_once(me: Story) -> None:
    me.propose("p").promise("a", "b").vote("a", "b").sent()
    ((to, accept),) = me.propose("q").sent(Prepare, Accept)
    assert (to, accept.instance, accept.ballot.round, accept.proposal.id) == (OTHERS, 2, 0, "q")
    assert me.vote("a", "b", instance=2).ends() == [("p", "committed"), ("q", "committed")]


def test_the_lowest_ballot_is_used_once_and_then_others_follow(me: Story) -> None:
    me.propose("p").promise("a", "b").vote("a", "b").sent()
    ((_, first),) = me.propose("q").sent(Accept)
    _, prepare = me.next_sent(Prepare)
    assert (prepare.instance, prepare.ballot.round) == (2, 1)
    assert first.ballot < prepare.ballot


def test_whoever_lost_the_last_decision_promises_first(me: Story) -> None:
    me.propose("p").promise("a", "b").vote("a", "b").sent()
    theirs = Decision(2, x("theirs"), 1, ("a", "b", "c"), ())
    me.hear("a", Commit(me.solo.engine._state.voter_set.config_id.cluster, theirs, 1)).sent()
    ((_, prepare),) = me.propose("q").sent(Prepare, Accept)
    assert (type(prepare), prepare.instance) == (Prepare, 3)
