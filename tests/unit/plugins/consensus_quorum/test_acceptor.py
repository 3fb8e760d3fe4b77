"""One engine alone: durable before it answers, deaf to what makes no sense, bounded."""

from typing import Any
from unittest.mock import patch

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import structs
from quorum_story import Story, member

from mpreg_consensus_quorum import ledger as module
from mpreg_consensus_quorum.ledger import Ledger
from mpreg_consensus_quorum.messages import (
    VOTERS_KEY,
    Accept,
    Accepted,
    Ballot,
    Chosen,
    ClusterId,
    Commit,
    ConfigId,
    Decision,
    Fetch,
    Inventory,
    InventoryEntry,
    InventoryRequest,
    Nack,
    Prepare,
    Promise,
    Reject,
    Vote,
    VoterConfig,
    VoterStatus,
    noop,
)
from mpreg_consensus_quorum.options import QuorumOptions
from mpreg_consensus_quorum.records import ManualVote, Promised, RecordBatch, Refused, Voted, decode_all
from mpreg_core import Decided, Emit, Proposal, Send, StorageError, Voters

CLUSTER = ClusterId(0, "n0")
STAMP = ConfigId(2, CLUSTER)
X = Proposal("x", "k", b"0.8", "a", 0, 10**9)
Y = Proposal("y", "k", b"0.9", "b", 0, 10**9)


def ballot(round: int, proposer: str = "a") -> Ballot:
    return Ballot(round, proposer, 1)


def committed(solo: Any, proposal: Proposal = X, instance: int = 1) -> Commit:
    return Commit(CLUSTER, Decision(instance, proposal, solo.config_id.epoch, ("a", "b", "c"), ()), instance - 1)


def test_a_promise_and_a_vote_leave_when_they_are_durable(make_solo: Any) -> None:
    solo = make_solo()
    solo.held = True
    assert solo.hear("a", Prepare(solo.config_id, "k", 1, ballot(1))) == []
    assert [e.message for e in solo.sync() if isinstance(e, Send)] == [Promise("k", 1, ballot(1), None)]
    assert solo.hear("a", Accept(solo.config_id, "k", 1, ballot(1), X)) == []
    assert [e.message for e in solo.sync() if isinstance(e, Send)] == [Vote("k", 1, ballot(1), True)]


def test_a_decision_is_written_with_the_next_record_or_after_a_moment(make_solo: Any) -> None:
    solo = make_solo()
    before = len(solo.records)
    solo.hear("a", committed(solo))
    assert len(solo.records) == before, "the disk has nothing to do"
    solo.hear("a", Prepare(solo.config_id, "other", 1, ballot(1)))
    found = decode_all(solo.records[before:])
    assert found == [RecordBatch((committed(solo).decision, Promised("other", 1, ballot(1))))]
    later = structs.replace(X, id="later")
    solo.hear("a", committed(solo, later, 2))
    solo.rest()
    assert decode_all(solo.records[before + 1 :]) == [committed(solo, later, 2).decision]


def test_promises_and_votes_outlive_a_restart(make_solo: Any) -> None:
    solo = make_solo()
    solo.hear("a", Prepare(solo.config_id, "k", 1, ballot(5)))
    solo.start()
    assert solo.hear("b", Prepare(solo.config_id, "k", 1, ballot(4, "b"))) == [
        Nack(solo.config_id, "k", 1, ballot(4, "b"), ballot(5))
    ]
    assert solo.hear("b", Accept(solo.config_id, "k", 1, ballot(4, "b"), Y)) == [
        Nack(solo.config_id, "k", 1, ballot(4, "b"), ballot(5))
    ]
    solo.hear("a", Accept(solo.config_id, "k", 1, ballot(5), X))
    asked = [effect.message for effect in solo.start() if isinstance(effect, Send)]
    assert Prepare(solo.config_id, "k", 1, Ballot(6, "me", solo.engine.snapshot().boot)) in asked, "what became of it?"
    assert solo.hear("b", Prepare(solo.config_id, "k", 1, ballot(7, "b"))) == [
        Promise("k", 1, ballot(7, "b"), Accepted(ballot(5), X, 2))
    ]


def test_a_vote_for_a_later_ballot_replaces_the_earlier_one(make_solo: Any) -> None:
    solo = make_solo()
    solo.hear("a", Accept(solo.config_id, "k", 1, ballot(1), X))
    assert solo.hear("b", Accept(solo.config_id, "k", 1, ballot(2, "b"), Y)) == [Vote("k", 1, ballot(2, "b"), True)]
    refusal = Nack(solo.config_id, "k", 1, ballot(1), ballot(2, "b"))
    assert solo.hear("a", Accept(solo.config_id, "k", 1, ballot(1), X)) == [refusal], "a vote is a promise, too"
    assert solo.hear("c", Prepare(solo.config_id, "k", 1, ballot(3, "c"))) == [
        Promise("k", 1, ballot(3, "c"), Accepted(ballot(2, "b"), Y, 2))
    ]


def test_who_asks_about_a_decided_instance_is_told_the_decision(make_solo: Any) -> None:
    solo = make_solo()
    solo.hear("a", committed(solo))
    expected = committed(solo)
    assert solo.hear("b", Prepare(solo.config_id, "k", 1, ballot(9, "b"))) == [expected]
    assert solo.hear("b", Fetch(CLUSTER, (("k", 0), ("other", 0)))) == [expected]
    assert solo.hear("b", Fetch(CLUSTER, (("k", 1),))) == []
    solo.rest()
    solo.start()
    assert solo.hear("b", Accept(solo.config_id, "k", 1, ballot(9, "b"), Y)) == [expected]


def test_a_proposer_that_lags_fetches_a_large_decision_from_one_acceptor(make_solo: Any) -> None:
    acceptor, proposer = make_solo(), make_solo()
    acceptor.hear("a", commit := committed(acceptor, structs.replace(X, value=bytes(5_000))))
    (announced,) = acceptor.hear("b", Prepare(acceptor.config_id, "k", 1, ballot(9, "b")))
    assert (announced.size, announced.decision.proposal.value) == (5_000, b"")
    assert proposer.hear("a", announced)[0].wants == (("k", 0),)
    assert proposer.hear("b", announced) == []
    proposer.hear("a", commit)
    assert [len(each.value) for each in proposer.engine.decided()] == [5_000]


def test_a_voter_that_lags_asks_before_it_votes(make_solo: Any) -> None:
    solo = make_solo()
    assert solo.hear("a", Prepare(solo.config_id, "k", 2, ballot(1)))[0].wants == (("k", 0),)
    assert solo.hear("a", Prepare(solo.config_id, "k", 3, ballot(1))) == [], "the response is on its way"
    assert solo.hear("a", committed(solo)) == []
    assert solo.hear("a", committed(solo, Y, instance=2)) == [Promise("k", 3, ballot(1), None)]


def test_a_commit_with_a_gap_before_it_is_not_applied(make_solo: Any) -> None:
    solo = make_solo()
    assert solo.hear("a", committed(solo, Y, instance=2))[0].wants == (("k", 0),)
    assert solo.engine.snapshot().keys == 0
    solo.hear("a", committed(solo))
    solo.hear("a", committed(solo, Y, instance=2))
    assert [view.proposal.id for view in solo.engine.proposals()] == ["x", "y"]


def test_a_commit_that_contradicts_is_counted_and_changes_nothing(make_solo: Any) -> None:
    solo = make_solo()
    solo.hear("a", committed(solo))
    assert solo.call("on_message", "b", committed(solo, Y)) == []
    assert solo.engine.snapshot().conflicts == 1


def test_nothing_is_answered_before_this_life_is_durable(make_solo: Any) -> None:
    solo = make_solo()
    solo.held = True
    solo.start()
    assert solo.hear("a", Prepare(solo.config_id, "k", 1, ballot(1))) == []
    assert solo.drops() == {"not_voting": 1}
    assert solo.call("on_proposal", Y) == []
    effects = solo.sync()
    assert {type(e.message) for e in effects if isinstance(e, Send)} == {Prepare, VoterStatus}


def test_no_ballot_is_used_in_two_lives(make_solo: Any) -> None:
    solo, used = make_solo(), []
    for _ in range(3):
        effects = solo.call("on_proposal", Y)
        used += [e.message.ballot for e in effects if isinstance(e, Send) and isinstance(e.message, Prepare)]
        solo.records = solo.records[:1] + [r for r in solo.records[1:] if b"k" not in r]  # its own promises are lost
        solo.start()
    assert len(used) == len(set(used)) == 3


@pytest.mark.parametrize(
    ("sender", "message", "reason"),
    [
        ("stranger", Prepare(STAMP, "k", 1, ballot(1, "stranger")), "stranger"),
        ("me", Vote("k", 1, ballot(1), True), "own_name"),
        ("a", Prepare(STAMP, "k", 1, ballot(1, "b")), "malformed"),
        ("a", Prepare(STAMP, "k", 0, ballot(1)), "malformed"),
        ("a", Prepare(STAMP, "k", 1, ballot(1 << 60)), "malformed"),
        ("a", Prepare(STAMP, "", 1, ballot(1)), "malformed"),
        ("a", Prepare(STAMP, "k" * 513, 1, ballot(1)), "malformed"),
        ("a", Accept(STAMP, "other", 1, ballot(1), X), "malformed"),
        ("a", Accept(STAMP, "k", 1, ballot(1), Proposal("", "k", b"", "a", 0, 1)), "malformed"),
        ("a", Accept(STAMP, "k", 1, ballot(1), Proposal("x", "k", b"", "a", 0, -1)), "malformed"),
        ("a", Accept(STAMP, "k", 1, ballot(1), Proposal("x", "k", b"x" * 262_145, "a", 0, 1)), "malformed"),
        ("a", Commit(CLUSTER, Decision(0, X, 2, ("a", "b", "c"), ()), 0), "malformed"),
        ("a", Commit(CLUSTER, Decision(1, X, 2, ("a", "b", "e"), ()), 0), "malformed"),
        ("a", Promise("k", 1, ballot(1), None), "stale"),
        ("a", Vote("k", 1, ballot(1), True), "stale"),
        ("a", Nack(STAMP, "k", 1, ballot(1), ballot(2)), "stale"),
        ("e", Vote("k", 1, ballot(1), True), "not_a_voter"),
        ("e", Inventory(0, 1, 0, 0, False, ()), "not_a_voter"),
        ("a", Inventory(0, 1, 5, 9, False, ()), "stale"),
        ("a", Inventory(0, 1, 0, 9, False, (InventoryEntry("", 1, None),)), "stale"),
        ("a", Reject("unknown", ("a", "b", "c")), "unknown_proposal"),
        ("a", InventoryRequest(ConfigId(7, CLUSTER), 1, 0, 0), "other_voters"),
    ],
)
def test_what_makes_no_sense_is_dropped_and_counted(make_solo: Any, sender: str, message: Any, reason: str) -> None:
    solo = make_solo()
    effects = solo.call("on_message", sender, message)
    assert [e.message for e in effects if isinstance(e, Send) if not isinstance(e.message, Nack | Fetch)] == []
    assert solo.drops() == {reason: 1}
    assert solo.engine.snapshot().keys == 0


def test_a_double_vote_counts_once(make_solo: Any) -> None:
    solo = make_solo()
    own = Proposal("mine", "k", b"", "me", 0, 10**10)
    effects = solo.call("on_proposal", own)
    used = next(e.message.ballot for e in effects if isinstance(e, Send))
    for voter in ("a", "b"):
        solo.hear(voter, Promise("k", 1, used, None))
    for _ in range(3):
        solo.hear("a", Vote("k", 1, used, True))
    solo.hear("e", Vote("k", 1, used, True))
    assert solo.engine.proposals()[0].status == "pending"
    assert solo.drops() == {"double_vote": 2, "not_a_voter": 1}
    effects = solo.call("on_message", "b", Vote("k", 1, used, True))
    assert [e.event.status for e in effects if isinstance(e, Emit) and isinstance(e.event, Decided)] == ["committed"]


def test_an_impossible_ballot_in_an_answer_changes_nothing(make_solo: Any) -> None:
    solo = make_solo()
    effects = solo.call("on_proposal", Proposal("mine", "k", b"", "me", 0, 10**10))
    used = next(e.message.ballot for e in effects if isinstance(e, Send))
    for promised in (used, ballot(0), ballot(1 << 53)):
        for voter in ("a", "b", "c", "d"):
            solo.hear(voter, Nack(solo.config_id, "k", 1, used, promised))
    assert solo.drops() == {"malformed": 12}
    for voter in ("a", "b"):
        solo.hear(voter, Promise("k", 1, used, None))
        solo.hear(voter, Vote("k", 1, used, True))
    solo.hear("a", Vote("k", 1, used, True))
    assert solo.engine.proposals()[0].status == "committed"


def test_only_the_proposer_can_withdraw_a_proposal(make_solo: Any) -> None:
    solo = make_solo()
    solo.hear("a", Accept(solo.config_id, "k", 1, ballot(1), X))
    solo.hear("b", Reject("x", ("a", "b", "c")))
    assert solo.engine.proposals()[0].status == "pending"
    solo.hear("a", Reject("x", ("b", "c", "d")))
    assert solo.engine.proposals()[0].status == "rejected"


@pytest.mark.parametrize("record", [b"", b"\xc1", b"\x93\x01\x02\x03", msgspec.msgpack.encode({"term": 3})])
def test_a_foreign_journal_is_refused_with_a_clear_error(make_solo: Any, record: bytes) -> None:
    solo = make_solo()
    solo.records.append(record)
    with pytest.raises(StorageError, match="record 3: the quorum engine cannot decode this record"):
        solo.start()


def test_open_proposals_are_bounded(make_solo: Any) -> None:
    solo = make_solo(QuorumOptions(max_proposals=10))
    for number in range(30):
        solo.call("on_proposal", Proposal(f"p{number}", f"k{number}", b"", "me", 0, 10**9))
    for number in range(30):
        proposal = Proposal(f"q{number}", f"k{number}", b"", "a", 0, 10**9)
        solo.hear("a", Accept(solo.config_id, f"k{number}", 1, ballot(9), proposal))
    assert len(solo.engine.proposals()) <= 11
    assert solo.engine.snapshot().campaigns == 10
    assert solo.drops()["refused_proposal"] == 20


@pytest.mark.slow
def test_a_full_disk_queue_refuses_work(make_solo: Any) -> None:
    solo = make_solo()
    solo.held = True
    for number in range(2_000):
        solo.hear("a", Prepare(solo.config_id, f"k{number}", 1, ballot(1)))
    assert len(solo.writing) == 1_000
    assert solo.drops() == {"disk_stalled": 1_000}
    effects = solo.call("on_proposal", Y)
    assert [e.event.status for e in effects if isinstance(e, Emit)] == ["rejected"]


@pytest.mark.slow
def test_a_voter_without_room_keeps_silent(make_solo: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "HELD_BYTES_MAX", 16 * 1024 * 1024)
    solo = make_solo()
    for number in range(80):
        proposal = Proposal(f"p{number}", f"k{number}", b"x" * 262_144, "a", 0, 10**9)
        solo.hear("a", Accept(solo.config_id, f"k{number}", 1, ballot(1), proposal))
    assert solo.engine.snapshot().held_bytes <= 16 * 1024 * 1024
    assert solo.drops() == {"full": 17}


def test_noes_in_one_instance_are_bounded(make_solo: Any) -> None:
    solo = make_solo(validate=lambda proposal: False)
    for number in range(100):
        proposal = Proposal(f"p{number}", "k", b"", "a", 0, 10**9)
        solo.hear("a", Accept(solo.config_id, "k", 1, ballot(number + 1), proposal))
    assert solo.drops() == {"full": 36}


def test_a_voter_refuses_anew_in_each_instance_however_many_it_refused_before(make_solo: Any) -> None:
    solo = make_solo(validate=lambda proposal: False)
    for instance in range(1, 100):
        refused = Proposal(f"r{instance}", "k", b"", "a", 0, 10**9)
        answers = solo.hear("a", Accept(solo.config_id, "k", instance, ballot(1), refused))
        assert answers == [Vote("k", instance, ballot(1), False)]
        solo.hear("b", committed(solo, Proposal(f"d{instance}", "k", b"", "b", 0, 10**9), instance))


def test_a_full_voter_still_votes_for_what_takes_no_more_than_before(make_solo: Any, monkeypatch: Any) -> None:
    solo = make_solo()
    solo.hear("a", committed(solo))
    monkeypatch.setattr(module, "HELD_BYTES_MAX", solo.engine.snapshot().held_bytes)
    for round, (value, votes) in enumerate([(b"long", 0), (b"new", 1), (b"", 1)], start=1):
        proposal = Proposal(f"p{round}", "k", value, "a", 0, 10**9)
        assert len(solo.hear("a", Accept(solo.config_id, "k", 2, ballot(round), proposal))) == votes
    assert solo.drops() == {"full": 1}


def test_a_proposal_that_nobody_could_hold_is_rejected_at_once(make_solo: Any, monkeypatch: Any) -> None:
    solo = make_solo()
    monkeypatch.setattr(module, "HELD_BYTES_MAX", solo.engine.snapshot().held_bytes + 128 + 10)
    for size, ends in ((11, ["rejected"]), (10, [])):
        effects = solo.call("on_proposal", Proposal(f"p{size}", "new", bytes(size), "me", 0, 10**9))
        assert [each.event.status for each in effects if isinstance(each, Emit)] == ends


def test_a_voter_shows_what_it_votes_on_until_that_is_out_of_time(me: Story) -> None:
    def shown() -> list[tuple[str, str, dict[str, bool]]]:
        return [(each.proposal.id, each.status, each.votes) for each in me.solo.engine.proposals()]

    me.hear("a", Accept(STAMP, "k", 1, ballot(1), X)).wait(1.4)
    assert shown() == [("x", "pending", {"me": True})]
    me.wait(0.2)
    assert shown() == [("x", "timeout", {"me": True})]
    lists = Proposal("next", VOTERS_KEY, b"", "a", 0, 10**9)
    me.hear("a", Accept(STAMP, VOTERS_KEY, 2, ballot(1), lists))
    assert len(shown()) == 1, "the engine's own proposals are not for people"


def test_what_is_decided_cannot_be_withdrawn(me: Story) -> None:
    me.hear("a", committed(me.solo)).hear("a", Reject("x", ("b", "c", "d")))
    assert me.ends() == [("x", "committed")]
    assert me.solo.drops() == {"unknown_proposal": 1}


def test_a_rejection_says_which_voters_refused(me: Story) -> None:
    me.hear("a", Accept(STAMP, "k", 1, ballot(1), X)).hear("a", Reject("x", ("b", "c", "d", "stranger")))
    assert [each.votes for each in me.events(Decided)] == [{"me": True, "b": False, "c": False, "d": False}]


def test_nobody_proposes_under_the_engines_own_key(me: Story) -> None:
    me.propose("p", key=VOTERS_KEY)
    assert me.ends() == [("p", "rejected")]
    assert (me.sent(Prepare), me.solo.drops()) == ([], {"refused_proposal": 1})


def test_one_answer_brings_two_megabytes_at_most(me: Story) -> None:
    for number in range(9):
        me.hear("a", committed(me.solo, Proposal(f"p{number}", f"k{number}", bytes(1 << 18), "a", 0, 1)))
    me.hear("b", Fetch(CLUSTER, tuple((f"k{number}", 0) for number in range(9))))
    assert len(me.sent(Commit)) == 8


def test_whoever_is_of_another_cluster_is_told_which_voters_count_here(me: Story) -> None:
    other = ClusterId(9, "z")
    for message in (Fetch(other, (("k", 0),)), Commit(other, Decision(1, X, 2, ("a", "b", "c"), ()), 0)):
        assert me.hear("a", message).sent() == [(("a",), VoterStatus(STAMP, 1))]
    assert me.solo.drops() == {"other_cluster": 2}


def test_members_are_bounded_and_one_that_leaves_makes_room(me: Story, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mpreg_consensus_quorum.machine.MEMBERS_PER_POOL_MAX", len(me.solo.engine._members) + 1)
    for members, heard in (([("f", "alive"), ("g", "alive")], ["f"]), ([("f", "left"), ("g", "alive")], ["g"])):
        me.do("on_members", [member(name, status) for name, status in members])
        assert [name for name in "fg" if me.hear(name, VoterStatus(STAMP, 1, asks=True)).sent(VoterStatus)] == heard


def test_a_member_that_left_is_a_stranger_but_a_voter_is_heard_whatever_is_said_of_it(me: Story) -> None:
    gone = [msgspec.structs.replace(member(name), status="left") for name in ("d", "e")]
    me.do("on_members", gone)
    for sender, answers in (("d", 1), ("e", 0)):
        assert len(me.hear(sender, Prepare(STAMP, "k", 1, ballot(1, sender))).sent(Promise)) == answers
    assert me.solo.drops() == {"stranger": 1}


def test_a_full_member_takes_no_decision_of_a_key_that_it_does_not_hold(me: Story, monkeypatch: Any) -> None:
    me.hear("a", committed(me.solo))
    monkeypatch.setattr(module, "HELD_BYTES_MAX", me.solo.engine.snapshot().held_bytes)
    other = Proposal("o", "other", b"", "a", 0, 1)
    me.hear("a", committed(me.solo, other)).hear("a", Prepare(STAMP, "other", 1, ballot(1)))
    assert (me.sent(), me.solo.drops()) == ([], {"full": 2})
    me.hear("a", committed(me.solo, Y, instance=2))
    assert me.ends() == [("x", "committed"), ("y", "committed")]


def test_the_epoch_of_a_vote_is_that_of_the_first_one_for_the_proposal(me: Story) -> None:
    me.hear("a", Accept(STAMP, "k", 1, ballot(1), X))
    me.solo.engine._state.voter_set.config_id = later = ConfigId(3, CLUSTER)
    for number, (proposal, epoch) in enumerate([(X, 2), (Y, 3), (Y, 3)], 2):
        me.hear("a", Accept(later, "k", 1, ballot(number), proposal)).sent()
        ((_, promise),) = me.hear("a", Prepare(later, "k", 1, ballot(number))).sent(Promise)
        assert promise.accepted == Accepted(ballot(number), proposal, epoch)


def test_a_no_is_said_again_whatever_the_policy_says_later(make_solo: Any) -> None:
    answers = iter((False, True))
    solo = make_solo(validate=lambda proposal: next(answers))
    for round in (1, 2):
        assert solo.hear("a", Accept(STAMP, "k", 1, ballot(round), X)) == [Vote("k", 1, ballot(round), False)]


def test_a_policy_has_no_say_in_who_votes_and_its_own_no_is_shown(make_solo: Any) -> None:
    me = Story(make_solo(validate=lambda proposal: False))
    five = ("a", "b", "c", "d", "me")
    voter_config = msgspec.msgpack.encode(VoterConfig(five, (0,) * 5, five))
    for key, instance, value, yes in ((VOTERS_KEY, 2, voter_config, True), ("k", 1, b"", False)):
        proposal = Proposal("p", key, value, "a", 0, 10**9)
        me.hear("a", Accept(STAMP, key, instance, ballot(1), proposal))
        assert me.sent(Vote) == [(("a",), Vote(key, instance, ballot(1), yes))]
    assert [each.votes for each in me.solo.engine.proposals()] == [{"me": False}]


def test_an_operators_word_counts_for_the_proposal_that_it_names_and_for_no_other(make_solo: Any) -> None:
    me = Story(make_solo(QuorumOptions(voting="manual")))
    me.hear("a", Accept(STAMP, "k", 1, ballot(1), X)).do("on_vote", "x", True)
    assert me.sent(Vote) == [(("a",), Vote("k", 1, ballot(1), True))]
    me.hear("b", Accept(STAMP, "k", 1, ballot(2, "b"), Y)).do("on_vote", "z", True)
    assert me.sent(Vote) == [], "it said yes to x and z, and nothing of y"
    me.do("on_vote", "y", False)
    assert me.sent(Vote) == [(("b",), Vote("k", 1, ballot(2, "b"), False))]
    me.do("on_vote", "y", True).do("on_vote", "x", False)
    assert me.solo.drops() == {"late_vote": 2}


KEYS = st.sampled_from(["k", "key"])
INSTANCES = st.integers(1, 5)
PROPOSALS = st.builds(
    Proposal, st.sampled_from("xyz"), KEYS, st.binary(max_size=6), st.just("a"), st.just(0), st.just(1)
)
RECORDS = (
    st.builds(Voted, INSTANCES, st.builds(ballot, st.integers(1, 3)), PROPOSALS, st.just(2))
    | st.builds(Promised, KEYS, INSTANCES, st.builds(ballot, st.integers(1, 3)))
    | st.builds(Refused, KEYS, INSTANCES, st.sampled_from("xyz"))
    | st.builds(ManualVote, st.sampled_from("uvwxyz"), st.booleans())
    | st.builds(Decision, INSTANCES, PROPOSALS, st.just(2), st.just(("a", "b", "me")), st.just(()))
)


@pytest.mark.slow
@settings(max_examples=60)
@given(st.lists(RECORDS, max_size=20))
def test_a_ledger_counts_the_bytes_that_it_holds_and_forgets_the_oldest_decisions(records: list[Any]) -> None:
    with patch.object(module, "RECENT_BYTES_MAX", 12):
        ledger = Ledger(4, ())
        recent: list[Decision] = []
        for record in records:
            if isinstance(record, Decision) and record.instance > ledger.known(record.proposal.key):
                recent.append(record)
                while len(recent) > 4 or sum(len(each.proposal.value) for each in recent) > 12:
                    recent.pop(0)
            ledger.apply(record)
            assert list(ledger.recent.values()) == recent
            for each in (ledger, Ledger(4, [ledger.checkpoint()])):
                held = sum(128 + len(key) + slot.value_bytes() for key, slot in each.slots.items())
                assert each.held_bytes == held
                assert each.checkpoint() == ledger.checkpoint()
            assert len(ledger.manual_votes) <= 4


@pytest.mark.slow
def test_a_checkpoint_keeps_the_journal_short_and_loses_nothing(make_solo: Any) -> None:
    solo = make_solo()
    for number in range(1_000):
        proposal = Proposal(f"p{number}", f"k{number % 7}", b"x" * 1_000, "a", 0, 10**9)
        solo.hear("a", committed(solo, proposal, instance=number // 7 + 1))
    solo.hear("a", Accept(solo.config_id, "open", 1, ballot(3), Proposal("o", "open", b"", "a", 0, 10**9)))
    solo.call("on_vote", "announced", False)
    before = solo.engine._state.ledger.checkpoint()
    assert sum(map(len, solo.records)) < 600_000
    assert Ledger(100, decode_all(solo.records)).checkpoint() == before
    solo.start()
    slot_bytes = solo.engine._state.ledger.slots[VOTERS_KEY].value_bytes()
    assert len(solo.engine.proposals()) == 100
    own_bytes = 128 + len(VOTERS_KEY) + slot_bytes
    assert solo.engine._state.ledger.held_bytes == own_bytes + 7 * (1_000 + 128 + 2) + 128 + 4


@pytest.mark.slow
def test_decisions_are_told_again_in_bounded_steps(make_solo: Any) -> None:
    solo = make_solo()
    for number in range(2_500):
        solo.hear("a", committed(solo, Proposal(f"p{number}", f"k{number}", b"", "a", 0, 10**9)))
    solo.rest()
    told = [len(solo.start())]
    while not solo.engine.snapshot().ready:
        solo.now_ns = solo.engine.next_deadline()
        told.append(sum(isinstance(e, Emit) for e in solo.call("on_deadline")))
    assert told == [1_000, 1_000, 500]


@pytest.mark.slow
def test_a_journal_stays_short_however_often_its_node_restarts(make_solo: Any) -> None:
    solo = make_solo()
    for number in range(900):
        solo.hear("a", committed(solo, Proposal(f"p{number}", "k", bytes(1_000), "a", 0, 10**9), instance=number + 1))
        if number % 100 == 0:
            solo.start()
    assert sum(map(len, solo.records)) < 600_000


def test_the_lowest_ballot_belongs_to_whoever_proposed_the_last_decision(make_solo: Any) -> None:
    solo = make_solo()
    solo.hear("a", committed(solo))
    assert solo.hear("b", Accept(solo.config_id, "k", 2, ballot(0, "b"), Y)) == []
    assert solo.engine.snapshot().drops == {"malformed": 1}
    assert solo.hear("a", Accept(solo.config_id, "k", 2, ballot(0), Y)) == [Vote("k", 2, ballot(0), True)]


ALL = ("a", "b", "c", "d", "me")


def votes_on_list(solo: Any, round: int, ids: tuple[str, ...], life_of_d: int = 0) -> list[bool]:
    """What `me` says if `a` asks twice about a list of voters. The first no is a silence."""
    voter_config = VoterConfig(ids, tuple(life_of_d * (node == "d") for node in ids), ALL)
    accept = Accept(
        STAMP, VOTERS_KEY, 2, ballot(round), Proposal("l", VOTERS_KEY, msgspec.msgpack.encode(voter_config), "a", 0, 1)
    )
    return [each.yes for _ in range(2) for each in solo.hear("a", accept) if isinstance(each, Vote)]


@pytest.mark.parametrize("status", ["alive", "failed"])
@pytest.mark.parametrize("ids", [ALL, ("a", "b", "c", "me")])
def test_a_refused_list_is_finished_once_a_voter_lost_its_memory(
    make_solo: Any, ids: tuple[str, ...], status: str
) -> None:
    solo = make_solo()
    solo.call("on_members", [member("b", status)])
    assert votes_on_list(solo, 1, ids, life_of_d=5) == [False]
    assert votes_on_list(solo, 2, ids, life_of_d=5) == [False, False]
    solo.hear("d", VoterStatus(STAMP, 9, forgot=True))
    assert votes_on_list(solo, 50, ids, life_of_d=5) == [True, True]


def test_a_list_with_an_old_life_of_a_newcomer_gets_no_yes(make_solo: Any) -> None:
    solo = make_solo()
    solo.call("on_voters", Voters(2, (*ALL, "e")))
    solo.hear("e", VoterStatus(STAMP, 9))
    assert votes_on_list(solo, 50, ("a", "b", "c", "d", "e", "me")) == [False]


@pytest.mark.parametrize(("failed", "yes"), [("b", True), ("bc", False)])
def test_a_voter_may_leave_only_if_a_quorum_of_the_others_is_up(make_solo: Any, failed: str, yes: bool) -> None:
    solo = make_solo()
    solo.call("on_members", [member(node, "failed") for node in failed])
    assert set(votes_on_list(solo, 1, ("b", "c", "d", "me"))) == {yes}


def test_a_decision_without_its_value_takes_it_only_from_the_vote_of_its_ballot(make_solo: Any) -> None:
    solo = make_solo()
    solo.hear("a", Accept(solo.config_id, "k", 1, ballot(1), X))
    for other in (Y, X):
        brief = committed(solo, structs.replace(other, value=b"")).decision
        solo.hear("a", Chosen(CLUSTER, brief, ballot(1 if other is Y else 2), 1))
        assert (solo.engine.decided(), solo.engine.snapshot().behind) == ([], 1)
    solo.hear("a", Chosen(CLUSTER, brief, ballot(1), 1))
    assert [each.value for each in solo.engine.decided()] == [X.value]


def test_a_voter_that_has_left_may_complete_a_list_whose_quorum_needs_it(make_solo: Any) -> None:
    """It accepted the list before it left. So no other list can be decided while the absent voters may have, too."""
    solo = make_solo()
    solo.call("on_members", [member("a", "left"), member("b", "failed"), member("c", "failed")])
    assert set(votes_on_list(solo, 1, ("a", "b", "d", "me"))) == {True}


def test_a_list_of_voters_that_differs_from_the_held_one_is_not_refused_at_first(make_solo: Any) -> None:
    solo, votes = make_solo(), []
    for round, ids in enumerate([("a", "b", "c"), ("a", "b", "d"), ("a", "b", "d")], 1):
        value = msgspec.msgpack.encode(VoterConfig(ids, (0,) * 3, ALL))
        accept = Accept(STAMP, VOTERS_KEY, 2, ballot(round), Proposal("".join(ids), VOTERS_KEY, value, "a", 0, 1))
        votes.append([each.yes for each in solo.hear("a", accept) if isinstance(each, Vote)])
    assert votes == [[], [], [False]]


@pytest.mark.parametrize(("sender", "yes"), [("d", True), ("e", False)])
def test_only_a_voter_that_lost_its_memory_lets_a_refused_list_be_finished(
    make_solo: Any, sender: str, yes: bool
) -> None:
    solo = make_solo()
    assert votes_on_list(solo, 1, ALL, life_of_d=5) == [False]
    solo.hear(sender, VoterStatus(STAMP, 9, forgot=True))
    assert solo.engine.forgetful() == [sender] * yes
    assert votes_on_list(solo, 50, ALL, life_of_d=5) == [yes, yes]


@pytest.mark.parametrize(("accepted", "recovers"), [(X, True), (noop("k", "a"), False)], ids=["proposal", "no-op"])
def test_after_a_restart_it_recovers_a_key_unless_it_has_accepted_the_no_op(
    make_solo: Any, accepted: Proposal, recovers: bool
) -> None:
    me = Story(make_solo())
    me.hear("a", Accept(STAMP, "k", 1, ballot(1), accepted)).sent()
    me.effects += me.solo.start()
    assert bool(me.wait(0.1).sent(Prepare)) == recovers
