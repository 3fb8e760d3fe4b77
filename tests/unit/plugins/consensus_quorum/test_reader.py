"""One reader, message by message: what it asks the voters, and how it catches up with what it missed."""

from typing import Any

import pytest
from quorum_story import OTHERS, S, Story, is_about, member, x

from mpreg_consensus_quorum.messages import (
    Accept,
    Accepted,
    Ballot,
    Commit,
    Decision,
    Fetch,
    Inventory,
    InventoryEntry,
    InventoryRequest,
    Prepare,
    Promise,
)
from mpreg_consensus_quorum.options import QuorumOptions
from mpreg_core import CatchUp, Proposal, ReadDone


def done(me: Story) -> list[str]:
    return [each.read for each in me.events(ReadDone) if each.ok]


def asked(me: Story) -> list[tuple[str, InventoryRequest]]:
    return [(to, message) for (to,), message in me.sent(InventoryRequest)]


def report(
    me: Story, voter: str, question: InventoryRequest, *entries: InventoryEntry, boot: int = 1, more: bool = False
) -> Story:
    """All that changed at a voter since it was asked last."""
    upto = question.since + len(entries)
    return me.hear(voter, Inventory(question.nonce, boot, question.since, upto, more, entries))


def missing(*keys: str) -> tuple[InventoryEntry, ...]:
    return tuple(InventoryEntry(key, 1, None, 1) for key in keys)


def commit(me: Story, *keys: str) -> Story:
    for key in keys:
        me.hear("a", Commit(me.solo.config_id.cluster, Decision(1, x(f"of {key}", key), 2, ("a", "b", "c"), ()), 0))
    return me


def fetched(me: Story) -> list[tuple[str, list[str]]]:
    return [(to, [key for key, _ in message.wants]) for (to,), message in me.sent(Fetch)]


def test_a_read_is_done_when_three_of_five_have_nothing_new(me: Story) -> None:
    questions = dict(asked(me.do("on_read", "r1", S)))
    assert tuple(questions) == OTHERS
    assert asked(me.do("on_read", "r2", S).do("on_read", "r2", S)) == [], "it waits for the next round"
    report(me, "a", questions["a"])
    report(me, "a", questions["a"])
    assert done(me) == []
    report(me, "b", questions["b"])
    assert done(me) == ["r1"]
    later = dict(asked(me))
    report(me, "c", questions["c"])
    report(me, "d", questions["d"])
    assert done(me) == [], "these are answers to the first question"
    report(me, "c", later["c"])
    report(me, "d", later["d"])
    assert done(me) == ["r2"]
    assert me.solo.engine.snapshot().reads == 0
    assert asked(me.wait(2)) == []


def test_voters_that_are_silent_are_asked_again_until_the_reads_time_is_up(me: Story) -> None:
    questions = dict(asked(me.do("on_read", "r", 5 * S)))
    report(me, "a", questions["a"])
    for expected in (0.5, 1, 2):
        seconds, _ = me.next_sent(InventoryRequest)
        assert is_about(seconds, expected)
    asked(me)
    me.do("on_read", "longer", 9 * S).wait(4)
    assert me.events(ReadDone) == [ReadDone("r", False, "no quorum")]
    assert {to for to, _ in asked(me.wait(4))} == {"b", "c", "d"}
    me.wait(2)
    assert me.events(ReadDone) == [ReadDone("longer", False, "no quorum")]
    assert me.solo.engine.snapshot().reads == 0


def test_a_long_report_comes_in_pages_and_counts_when_it_is_whole(me: Story) -> None:
    questions = dict(asked(me.do("on_read", "r", 5 * S)))
    report(me, "b", questions["b"])
    report(me, "a", questions["a"], *missing("k1", "k2"), more=True)
    assert done(commit(me, "k1", "k2")) == []
    ((to, question),) = asked(me)
    assert (to, question.nonce, question.boot, question.since) == ("a", questions["a"].nonce, 1, 2)
    report(me, "a", question, *missing("k3"))
    assert done(me) == []
    assert done(commit(me, "k3")) == ["r"]
    assert dict(asked(me.do("on_read", "again", S)))["a"].since == 3


def test_a_voter_that_restarted_is_asked_for_all_and_its_former_votes_do_not_count(me: Story) -> None:
    questions = dict(asked(me.do("on_read", "r", 5 * S)))
    report(me, "a", questions["a"], InventoryEntry("k", 0, 2))
    report(me, "b", questions["b"])
    assert done(me) == [], "what a voted for may have been chosen"
    report(me, "a", questions["a"], boot=2)
    assert done(me) == ["r"]


def test_a_voter_that_restarted_takes_back_no_vote_of_another_one(me: Story) -> None:
    questions = dict(asked(me.do("on_read", "r", 5 * S)))
    for voter in ("a", "b"):
        report(me, voter, questions[voter], InventoryEntry("k", 0, 2))
    report(me, "a", questions["a"], boot=2)
    assert done(me) == [], "b, c and d may have chosen something"


def test_a_read_settles_so_many_keys_at_once_and_no_more(me: Story) -> None:
    questions = dict(asked(me.do("on_read", "r", 5 * S)))
    report(me, "a", questions["a"], *(InventoryEntry(f"k{number}", 0, 2) for number in range(20)))
    report(me, "b", questions["b"]).next_sent(Prepare)
    assert me.solo.engine.snapshot().campaigns == 16


def test_a_report_with_a_gap_before_it_does_not_count(me: Story) -> None:
    questions = dict(asked(me.do("on_read", "r", 5 * S)))
    report(me, "b", questions["b"])
    me.hear("a", Inventory(questions["a"].nonce, 1, 1, 2, False, ()))
    assert done(me) == []
    assert me.solo.drops() == {"stale": 1}


def test_a_vote_that_was_replaced_by_a_decision_is_not_in_the_way(me: Story) -> None:
    questions = dict(asked(me.do("on_read", "r1", 5 * S)))
    report(me, "a", questions["a"], InventoryEntry("k", 0, 2))
    report(me, "b", questions["b"])
    assert done(commit(me, "k")) == ["r1"]
    questions = dict(asked(me.do("on_read", "r2", 5 * S)))
    report(me, "a", questions["a"], InventoryEntry("k", 1, 2))
    report(me, "b", questions["b"])
    assert done(me) == []
    report(me, "a", questions["a"], InventoryEntry("k", 1, None))
    assert done(me) == ["r2"]


def test_what_was_missed_is_fetched_in_batches(me: Story) -> None:
    keys = [f"k{number:03}" for number in range(250)]
    me.hear("a", Inventory(0, 1, 0, 250, False, missing(*keys)))
    assert fetched(me) == [("a", keys[:100]), ("a", keys[100:200]), ("a", keys[200:])]
    assert fetched(commit(me, *keys[:200])) == []
    assert me.solo.engine.catch_up() == CatchUp(200, 250, "keys")
    assert me.solo.engine.snapshot().behind == 50
    assert fetched(commit(me, *keys[200:]).wait(4)) == []
    assert me.solo.engine.snapshot().behind == 0


def test_a_key_is_missed_until_its_last_decision_is_there(me: Story) -> None:
    me.hear("a", Inventory(0, 1, 0, 1, False, (InventoryEntry("k", 2, None),)))
    assert commit(me, "k").solo.engine.snapshot().behind == 1
    me.hear("a", Commit(me.solo.config_id.cluster, Decision(2, x("second"), 2, ("a", "b", "c"), ()), 1))
    assert me.solo.engine.snapshot().behind == 0


def test_if_a_member_does_not_send_what_it_has_another_one_is_asked_and_ever_more_seldom(me: Story) -> None:
    me.hear("a", Inventory(0, 1, 0, 1, False, missing("k1")))
    me.hear("b", Inventory(0, 1, 0, 1, False, ()))
    assert fetched(me) == [("a", ["k1"])]
    for expected, is_reporter in ((0.5, False), (1, True), (2, False)):
        begun_ns = me.solo.now_ns
        while not (found := fetched(me)):
            me.solo.now_ns = me.solo.engine.next_deadline()
            me.do("on_deadline")
        assert [(to == "a", keys) for to, keys in found] == [(is_reporter, ["k1"])], "it may be gone for good"
        assert is_about((me.solo.now_ns - begun_ns) / S, expected)
    commit(me, "k1").wait(5).sent()
    me.hear("b", Inventory(0, 1, 1, 2, False, missing("k3"))).sent()
    begun_ns = me.solo.now_ns
    me.next_sent(Fetch)
    assert is_about((me.solo.now_ns - begun_ns) / S, 0.5), "the next time it begins anew"


def test_a_burst_of_decisions_after_a_gap_is_fetched_once_and_not_for_each(me: Story) -> None:
    def hear(instances: range) -> None:
        for instance in instances:
            decision = Decision(instance, x(f"x{instance}"), 2, ("a", "b", "c"), ())
            me.hear("a", Commit(me.solo.config_id.cluster, decision, instance - 1))

    hear(range(10, 50))
    assert fetched(me) == [("a", ["k"])]
    hear(range(1, 50))
    assert len(fetched(me)) <= 1
    assert me.solo.engine.snapshot().behind == 0


def test_a_voter_says_what_changed_since_it_was_asked_last_in_this_life(me: Story) -> None:
    commit(me, "k1")

    def told(boot: int, since: int) -> list[str]:
        ((to, found),) = me.hear("a", InventoryRequest(me.solo.config_id, 7, boot, since)).sent(Inventory)
        assert (to, found.nonce) == (("a",), 7)
        return [entry.key for entry in found.entries if entry.key.startswith("k")]

    me.hear("a", InventoryRequest(me.solo.config_id, 7, 0, 0))
    ((_, first),) = me.sent(Inventory)
    commit(me, "k2")
    assert told(first.boot, first.upto) == ["k2"]
    assert told(first.boot + 1, first.upto) == ["k1", "k2"]
    me.solo.held = True
    me.solo.start()
    assert me.hear("a", InventoryRequest(me.solo.config_id, 7, 0, 0)).sent(Inventory) == [], "it is not voting yet"


def read(me: Story) -> None:
    """Two voters report; one of them voted for something that may have been chosen with the votes of c and d."""
    me.do("on_read", "r", 60 * S)
    (_, question), *_ = me.sent(InventoryRequest)
    me.hear("a", Inventory(question.nonce, 1, 0, 1, False, (InventoryEntry("k", 0, 2),)))
    assert me.events(ReadDone) == []
    me.hear("b", Inventory(question.nonce, 1, 0, 0, False, ()))
    assert me.events(ReadDone) == []
    me.next_sent(Prepare)


def test_a_read_finishes_what_may_have_been_chosen(me: Story) -> None:
    read(me)
    me.hear("a", Promise("k", 1, me.ballot(), Accepted(Ballot(1, "a", 1), x(), 2))).promise("b")
    assert me.events(ReadDone) == []
    assert me.vote("a", "b").ends() == [("x", "committed")]
    assert me.events(ReadDone) == [ReadDone("r", True)]


def test_a_read_goes_on_if_nothing_was_chosen(me: Story) -> None:
    read(me)
    assert me.promise("b", "c").events(ReadDone) == [ReadDone("r", True)]
    assert me.solo.engine.snapshot().campaigns == 0
    assert me.wait(60).sent(Prepare) == []


def test_a_read_settles_what_this_node_proposed_and_gave_up(me: Story) -> None:
    me.propose("p", seconds=1).promise("a", "b").wait(1).sent()
    read(me)
    vote = Accepted(Ballot(1, "me", 1), Proposal("p", "k", b"p", "me", 0, S), 2)
    me.promise("a", accepted=vote).promise("b").vote("a", "b")
    assert me.ends() == [("p", "timeout"), ("p", "committed")]
    assert me.events(ReadDone) == [ReadDone("r", True)]


@pytest.mark.parametrize(("epoch", "is_done"), [(2, True), (1, False)])
def test_one_vote_of_five_decides_nothing_but_one_of_an_earlier_list_may_stand_for_many(
    me: Story, epoch: int, is_done: bool
) -> None:
    questions = dict(asked(me.do("on_read", "r", 5 * S)))
    report(me, "a", questions["a"], InventoryEntry("k", 0, epoch))
    for voter in ("b", "c", "d"):
        report(me, voter, questions[voter])
    assert bool(done(me)) is is_done


def test_a_readers_own_vote_may_stand_for_a_decision_too(me: Story) -> None:
    me.hear("a", Accept(me.solo.config_id, "k", 1, Ballot(1, "a", 1), x()))
    questions = dict(asked(me.do("on_read", "r", 5 * S)))
    for voter, is_done in (("a", False), ("b", False), ("c", True)):
        assert bool(done(report(me, voter, questions[voter]))) is is_done


def test_a_foreign_proposal_may_time_out_while_a_read_settles_its_key(me: Story) -> None:
    me.hear("a", Accept(me.solo.config_id, "k", 1, Ballot(1, "a", 1), x())).sent()
    read(me)
    me.wait(2)
    assert me.ends() == [("x", "timeout")]


def test_a_read_gives_up_finishing_in_time(make_solo: Any) -> None:
    me = Story(make_solo(QuorumOptions(proposal_timeout=5)))
    read(me)
    me.wait(4).sent()
    assert me.solo.engine.snapshot().campaigns == 1
    me.do("on_read", "unused", 0).wait(60)
    assert me.events(ReadDone)[-1] == ReadDone("r", False, "no quorum")
    assert me.wait(10).solo.engine.snapshot().campaigns == 0


def test_a_large_value_is_awaited_until_its_source_has_failed(me: Story) -> None:
    me.hear("a", Inventory(0, 1, 0, 1, False, (InventoryEntry("k", 1, None, 200_000),)))
    assert fetched(me.wait(2)) == [("a", ["k"])]
    ((source, keys),) = fetched(me.do("on_members", [member("a", "failed")]).wait(3))
    assert (source != "a", keys) == (True, ["k"])
