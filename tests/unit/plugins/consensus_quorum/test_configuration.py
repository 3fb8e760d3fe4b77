"""One member, message by message: which voters it counts, when it votes, and how it has them changed."""

from collections.abc import Iterable
from typing import Any

import msgspec
import pytest
from quorum_story import S, Story, is_about, member, seated, x

from mpreg_consensus_quorum.messages import (
    NO_CLUSTER,
    NO_CONFIG_ID,
    VOTERS_KEY,
    Accept,
    Accepted,
    Ballot,
    ClusterId,
    Commit,
    ConfigId,
    Decision,
    Fetch,
    Inventory,
    InventoryEntry,
    InventoryRequest,
    Pong,
    Prepare,
    Promise,
    StateTransferPage,
    StateTransferRequest,
    TransferEntry,
    VoterConfig,
    VoterStatus,
    voter_config_of,
)
from mpreg_consensus_quorum.options import QuorumOptions
from mpreg_core import Proposal, Voters

CLUSTER = ClusterId(0, "n0")
FIVE = ("a", "b", "c", "d", "me")


def list_of(
    epoch: int, *ids: str, cluster: ClusterId = CLUSTER, before: tuple[str, ...] = FIVE, boot: int = 0
) -> Commit:
    """The decision of a list of voters."""
    voter_config = VoterConfig(ids, (boot,) * len(ids), before)
    proposal = Proposal(f"list {epoch}", VOTERS_KEY, msgspec.msgpack.encode(voter_config), "a", 0, S)
    return Commit(cluster, Decision(epoch - 1, proposal, epoch - 1, before[:3], ()), epoch - 2)


def decide(me: Story, commit: Commit, by: str = "ab") -> Story:
    """Two members tell the next list, so it counts."""
    for voter in by:
        me.hear(voter, commit)
    return me


def tell(me: Story, *wanted: str, **statuses: Any) -> Story:
    """The node says who is there, and who is to vote."""
    records = [member(name, status) for name, status in statuses.items()]
    return me.do("on_members", records).do("on_voters", Voters(2, wanted))


def asked_for(me: Story) -> list[VoterConfig | None]:
    """The lists that votes are asked for."""
    return [voter_config_of(message.proposal) for _, message in me.sent(Accept)]


def to_whom(found: Iterable[tuple[tuple[str, ...], Any]]) -> list[str]:
    return sorted(name for to, _ in found for name in to)


def new_member(make_solo: Any, *wanted: str) -> Story:
    """A member that remembers nothing, a second after it was told who is to vote."""
    solo = make_solo()
    solo.records = []
    me = Story(solo)
    me.effects += solo.start(Voters(1, wanted))
    return me


def test_a_list_that_was_refused_has_another_name_the_next_time(me: Story) -> None:
    """Those who said no to a name do so for ever, also if they know more now."""
    names = []
    for boot in (8, 9):
        me.hear("d", VoterStatus(me.solo.config_id, boot, forgot=True)).wait(1)
        names.append(me.solo.engine._proposer._campaigns[VOTERS_KEY].proposal.id)
        me.promise("a", "b", key=VOTERS_KEY, instance=2)
        me.vote("a", "b", "c", yes=False, key=VOTERS_KEY, instance=2)
    assert len({*names}) == 2


# whoever counts other voters


@pytest.mark.parametrize(
    ("theirs", "answers"),
    [
        (ConfigId(2, CLUSTER), []),
        (ConfigId(1, CLUSTER), [Commit]),
        (ConfigId(0, CLUSTER), [Commit]),
        (ConfigId(3, CLUSTER), [Fetch]),
        (ConfigId(9, ClusterId(1, "a")), [VoterStatus]),
        (NO_CONFIG_ID, [VoterStatus]),
        (ConfigId(2, NO_CLUSTER), []),
        (ConfigId(-1, CLUSTER), []),
        (ConfigId(1 << 53, CLUSTER), []),
    ],
)
def test_whoever_is_behind_is_helped_on(me: Story, theirs: ConfigId, answers: list[type]) -> None:
    assert [type(message) for _, message in me.hear("a", VoterStatus(theirs, 1)).sent()] == answers
    assert me.hear("a", VoterStatus(theirs, 1, asks=True)).sent(VoterStatus)[0] == (
        ("a",),
        VoterStatus(me.solo.config_id, 1, votes=theirs == me.solo.config_id),
    )


def test_in_an_older_cluster_all_begins_anew_but_what_waits_is_asked_for_there(me: Story) -> None:
    me.hear("a", Commit(CLUSTER, Decision(1, x("old"), 2, ("a", "b", "c"), ()), 0))
    me.hear("a", Inventory(0, 1, 0, 1, False, (InventoryEntry("missed", 1, None),)))
    me.propose("p").promise("a", instance=2).do("on_read", "r", 5 * S).sent()
    older = ClusterId(0, "a")
    me.hear("a", VoterStatus(ConfigId(1, older), 1)).hear("b", VoterStatus(ConfigId(1, older), 1))
    assert (("a",), VoterStatus(ConfigId(1, older), 1, asks=True)) in me.sent(VoterStatus, Prepare)
    picture = me.solo.engine.snapshot()
    assert (picture.epoch, picture.voters, picture.keys, picture.behind, picture.campaigns) == (1, 1, 1, 0, 1)
    assert picture.drops == {"cluster_given_up": 1}
    assert me.solo.engine.voters() == ["a"]
    me.wait(1)
    assert [message.instance for _, message in me.sent(Prepare)] == [1]
    assert me.promise("a").vote("a").ends()[-1] == ("p", "committed")
    assert to_whom(me.sent(InventoryRequest, Fetch)) == []


def test_a_proposal_that_has_timed_out_does_not_come_along_to_an_older_cluster(me: Story) -> None:
    assert me.propose("late", seconds=0.1).wait(0.2).ends() == [("late", "timeout")]
    older = ConfigId(1, ClusterId(0, "a"))
    me.hear("a", VoterStatus(older, 1)).hear("b", VoterStatus(older, 1)).wait(1)
    assert me.solo.engine.snapshot().campaigns == 0
    assert me.propose("p").promise("a").vote("a").ends() == [("p", "committed")]


# the next list


def test_a_voter_of_the_next_list_votes_when_it_knows_what_the_last_one_may_have_chosen(me: Story) -> None:
    decide(me, list_of(3, "a", "c", "me"))
    config_id = ConfigId(3, CLUSTER)
    assert [to for to, _ in me.sent(StateTransferRequest)] == [("a",), ("b",), ("c",), ("d",)]
    low, high = (Accepted(Ballot(round_, "a", 1), x(name), 2) for round_, name in ((4, "low"), (5, "high")))
    gone = Accepted(Ballot(4, "a", 1), x("gone", "gone"), 2)
    me.hear(
        "a", StateTransferPage(config_id, 1, 0, 2, True, (TransferEntry("k", 0, high), TransferEntry("gone", 0, gone)))
    )
    assert me.sent(StateTransferRequest) == [(("a",), StateTransferRequest(config_id, 1, 2))], "there is more"
    me.hear("b", StateTransferPage(config_id, 1, 0, 1, False, (TransferEntry("k", 0, low),)))
    assert not me.solo.engine.snapshot().ready
    me.wait(0.7)
    assert to_whom(me.sent(StateTransferRequest)) == ["b"], "b may have become active since; the others owe a page"
    assert to_whom(me.hear("c", Pong(1)).sent(StateTransferRequest)) == ["c"], "its page is lost"
    me.hear("a", StateTransferPage(config_id, 1, 2, 3, False, (TransferEntry("gone", 0, None),)))
    assert me.solo.engine.snapshot().ready
    assert to_whom(message for message in me.sent(VoterStatus) if message[1].votes) == ["b", "d"], "they may leave now"
    for key, accepted in (("k", high), ("gone", None)):
        ballot = Ballot(9, "c", 1)
        ((_, promise),) = me.hear("c", Prepare(config_id, key, 1, ballot)).sent(Promise)
        assert promise.accepted == accepted


def test_a_voter_of_the_next_list_first_fetches_what_the_last_one_decided(me: Story) -> None:
    decide(me, list_of(3, *FIVE)).sent()
    for voter in ("a", "b"):
        me.hear(voter, StateTransferPage(ConfigId(3, CLUSTER), 1, 0, 1, False, (TransferEntry("k", 1, None),)))
    assert [(to, fetch.wants) for to, fetch in me.sent(Fetch)] == [(("a",), (("k", 0),))]
    assert not me.solo.engine.snapshot().ready
    me.hear("a", Commit(CLUSTER, Decision(1, x(), 2, ("a", "b", "c"), ()), 0))
    assert me.solo.engine.snapshot().ready


def test_a_voter_that_was_let_go_and_comes_back_is_asked_for_all_that_it_knows(me: Story) -> None:
    me.hear("a", Inventory(0, 1, 0, 7, False, (InventoryEntry("k", 0, 2),)))
    assert {to: message.since for (to,), message in me.do("on_read", "r1", S).sent(InventoryRequest)}["a"] == 7
    before = FIVE
    for epoch, ids in ((3, ("b", "c", "me")), (4, ("a", "b", "c", "me"))):
        decide(me, list_of(epoch, *ids, before=before), "bc")
        for voter in ("b", "c"):
            me.hear(voter, StateTransferPage(ConfigId(epoch, CLUSTER), 1, 0, 0, False, ()))
        before = ids
    assert me.solo.engine.snapshot().ready
    me.wait(1).sent()
    assert {to: message.since for (to,), message in me.do("on_read", "r2", S).sent(InventoryRequest)}["a"] == 0


def test_no_voter_leaves_a_list_of_its_own_to_the_next_ones(me: Story) -> None:
    decide(me, list_of(3, *FIVE))
    false = Accepted(Ballot(9, "a", 1), list_of(4, "a").decision.proposal, 2)
    for voter in ("a", "b"):
        me.hear(voter, StateTransferPage(ConfigId(3, CLUSTER), 1, 0, 1, False, (TransferEntry(VOTERS_KEY, 2, false),)))
    me.sent()
    ((_, promise),) = me.hear("c", Prepare(ConfigId(3, CLUSTER), VOTERS_KEY, 3, Ballot(10, "c", 1))).sent(Promise)
    assert promise.accepted is None


@pytest.mark.parametrize(
    "transfer_page",
    [
        StateTransferPage(ConfigId(2, CLUSTER), 1, 0, 1, False, ()),
        StateTransferPage(ConfigId(3, CLUSTER), 1, 1, 2, False, ()),
        StateTransferPage(ConfigId(3, CLUSTER), 1, 0, 1, False, (TransferEntry("", 0, None),)),
        StateTransferPage(ConfigId(3, CLUSTER), 1, 0, 1, False, (TransferEntry("k", -1, None),)),
        StateTransferPage(
            ConfigId(3, CLUSTER), 1, 0, 1, False, (TransferEntry("k", 0, None, Ballot(1 << 52, "a", 1)),)
        ),
        StateTransferPage(
            ConfigId(3, CLUSTER), 1, 0, 1, False, (TransferEntry("other", 0, Accepted(Ballot(1, "a", 1), x(), 2)),)
        ),
        StateTransferPage(
            ConfigId(3, CLUSTER), 1, 0, 1, False, (TransferEntry("k", 0, Accepted(Ballot(1, "a", 1), x(""), 2)),)
        ),
        StateTransferPage(
            ConfigId(3, CLUSTER),
            1,
            0,
            1,
            False,
            (TransferEntry("k", 0, Accepted(Ballot(1 << 52, "a", 1), x(key="k"), 2)),),
        ),
    ],
)
def test_a_state_transfer_that_makes_no_sense_does_not_count(me: Story, transfer_page: StateTransferPage) -> None:
    decide(me, list_of(3, *FIVE)).hear("a", transfer_page).hear("b", transfer_page)
    assert me.solo.drops() == {"stale": 2}
    assert not me.solo.engine.snapshot().ready


def test_a_promise_in_the_rounds_of_the_next_list_is_kept_and_passed_on(me: Story) -> None:
    config_id, low, high = ConfigId(3, CLUSTER), Ballot(9, "a", 1), Ballot(70_000, "a", 1)
    entries = (TransferEntry("high", 0, None, high, 0), TransferEntry("low", 0, None, low))
    decide(me, list_of(3, *FIVE)).hear("a", StateTransferPage(config_id, 1, 0, 2, False, entries, is_active=True))
    ((_, page),) = me.hear("b", StateTransferRequest(config_id, 0, 0)).sent(StateTransferPage)
    assert page.is_active
    assert [entry for entry in page.entries if entry.key != VOTERS_KEY] == [entries[0]]


def test_a_voter_that_votes_already_needs_no_state_transfer(me: Story) -> None:
    vote = Accepted(Ballot(9, "a", 1), x(), 1)
    me.hear(
        "n0", StateTransferPage(me.solo.config_id, 1, 0, 1, False, (TransferEntry("k", 0, vote),))
    )  # a voter of the list before
    assert (me.solo.drops(), me.solo.engine.snapshot().keys) == ({"stale": 1}, 0)


@pytest.mark.parametrize(("active", "at_once", "later"), [("ab", True, True), ("a", False, True), ("", False, False)])
def test_a_removed_voter_stays_until_all_next_voters_are_active_or_after_a_second_one(
    me: Story, active: str, at_once: bool, later: bool
) -> None:
    tell(me, "a", "b")
    assert not me.solo.engine.may_leave()
    decide(me, list_of(3, "a", "b"))
    for voter in ("a", "b"):
        assert not me.solo.engine.may_leave()
        me.hear(voter, VoterStatus(ConfigId(3, CLUSTER), 1, votes=voter in active))
    assert me.solo.engine.may_leave() is at_once
    assert me.wait(1).solo.engine.may_leave() is later


def test_a_non_voter_may_leave_and_an_only_voter_waits_for_its_successors(make_solo: Any) -> None:
    for voters in (("a", "b", "c"), ("me",)):
        solo = make_solo()
        solo.records = seated(voters)
        solo.start(Voters(1, voters))
        assert tell(Story(solo)).solo.engine.may_leave(), "nobody could take over"
        me = tell(Story(solo), "a", "b")
        assert me.solo.engine.may_leave() == (voters != ("me",))
        decide(me, list_of(3, "a", "b", before=voters))
        assert me.solo.engine.may_leave() or voters == ("me",)


# having it changed


def test_newcomers_that_have_caught_up_become_voters_and_keep_the_number_of_their_life(me: Story) -> None:
    tell(me, *FIVE, "e", e="alive")
    assert me.sent() == [(("e",), VoterStatus(me.solo.config_id, 1, asks=True, promotes=True))]
    assert me.hear("e", VoterStatus(NO_CONFIG_ID, 7)).wait(3).sent(Prepare) == []
    me.hear("e", VoterStatus(me.solo.config_id, 7, caught_up=True)).sent()
    seconds, prepare = me.next_sent(Prepare)
    assert prepare.key == VOTERS_KEY
    assert is_about(seconds - 0.2, 0.05), "before it falls behind again, and this is the fifth voter by name"
    me.promise("a", "b", key=VOTERS_KEY, instance=2)
    assert asked_for(me) == [VoterConfig(("a", "b", "c", "d", "e", "me"), (0, 0, 0, 0, 7, 0), FIVE)]


def test_a_newcomer_is_asked_again_until_it_has_caught_up_and_is_a_voter_then(me: Story) -> None:
    tell(me, *FIVE, "e", e="alive").sent()
    me.next_sent(VoterStatus)
    for expected in (1, 2):
        seconds, _ = me.next_sent(VoterStatus)
        assert is_about(seconds, expected)
    tell(me, *FIVE, "e", "f", f="alive").sent()
    asked_at = []
    for _ in range(2):
        while to_whom(me.wait(0.05).sent(VoterStatus)) != ["e", "f"]:
            pass
        asked_at.append(me.solo.now_ns / S)
    assert asked_at[1] - asked_at[0] < 1.3, "another newcomer does not wait longer for the first one's sake"
    me.hear("e", VoterStatus(me.solo.config_id, 7, caught_up=True)).next_sent(Prepare)


def test_a_newcomer_that_is_gone_before_it_votes_leaves_nothing_to_do(me: Story) -> None:
    tell(me, *FIVE, "e", e="alive").hear("e", VoterStatus(NO_CONFIG_ID, 7))
    tell(me, *FIVE, e="left").wait(1)
    assert me.solo.engine.next_deadline() > 3.7 * S, "until it is time to ask what it missed"


def test_a_voter_that_left_is_let_go_soon_and_a_rival_that_has_that_decided_is_waited_for(me: Story) -> None:
    tell(me, "a", "b", "c", "me", d="left")
    seconds, _ = me.next_sent(Prepare)
    assert 0.037 + 0.15 <= seconds <= 0.063 + 0.15
    me.promise("a", "b", key=VOTERS_KEY, instance=2)
    assert asked_for(me) == [VoterConfig(("a", "b", "c", "me"), (0,) * 4, FIVE)]


def test_of_several_that_want_another_list_one_has_it_decided(me: Story) -> None:
    tell(me, "a", "b", "c", "me", d="left")
    me.hear("a", Prepare(me.solo.config_id, VOTERS_KEY, 2, Ballot(1, "a", 1))).sent()
    seconds, _ = me.next_sent(Prepare)
    assert is_about(seconds, 1)


def test_a_voter_that_restarts_with_its_memory_changes_nothing(me: Story) -> None:
    me.hear("b", VoterStatus(me.solo.config_id, 9)).hear("e", VoterStatus(me.solo.config_id, 9, forgot=True))
    assert me.wait(3).sent(Prepare) == []


def test_a_voter_that_lost_its_memory_is_made_one_again_without_its_vote(me: Story) -> None:
    me.hear("b", VoterStatus(me.solo.config_id, 9, forgot=True)).next_sent(Prepare)
    me.promise("a", "c", key=VOTERS_KEY, instance=2)
    assert asked_for(me) == [VoterConfig(FIVE, (0, 9, 0, 0, 0), FIVE)]


def test_a_member_that_lost_its_memory_says_so_and_does_not_vote(make_solo: Any) -> None:
    me = new_member(make_solo, *FIVE)
    me.hear("a", VoterStatus(ConfigId(2, CLUSTER), 1)).hear("b", VoterStatus(ConfigId(2, CLUSTER), 1))
    decide(me, list_of(2, *FIVE, before=("n0",))).sent()
    me.hear("a", Prepare(ConfigId(2, CLUSTER), "k", 1, Ballot(1, "a", 1)))
    assert me.sent(Promise) == []
    assert [message.forgot for _, message in me.wait(0.7).sent(VoterStatus, StateTransferRequest)] == [True] * 4
    decide(me, list_of(3, *FIVE, boot=1)).sent()
    for voter in ("a", "b", "c"):
        me.hear(voter, StateTransferPage(ConfigId(3, CLUSTER), 1, 0, 0, False, ()))
    assert me.solo.engine.snapshot().ready


def test_voters_ask_from_time_to_time_if_a_member_without_a_vote_counts_others(make_solo: Any) -> None:
    me = Story(make_solo(QuorumOptions(voters_max=5)))
    tell(me, *FIVE, "e", e="alive").hear("e", VoterStatus(me.solo.config_id, 7)).sent()
    assert me.wait(7).sent(VoterStatus) == [(("e",), VoterStatus(me.solo.config_id, 1, asks=True))]


# the first list


def test_the_first_by_name_founds_when_no_other_knows_of_voters(make_solo: Any) -> None:
    me = new_member(make_solo, "me", "n", "o")
    tell(me, "me", "n", "o", n="alive", o="alive")
    assert me.wait(0.49).sent() == []
    assert me.wait(0.01).sent() == [(("n", "o"), VoterStatus(NO_CONFIG_ID, 1, asks=True))]
    me.hear("n", VoterStatus(NO_CONFIG_ID, 3)).wait(0.5)
    assert me.solo.engine.voters() == []
    me.hear("o", VoterStatus(NO_CONFIG_ID, 4)).sent()
    me.wait(0.5)
    config_id = ConfigId(2, ClusterId(1 + 1_500, "me"))
    assert (("n", "o"), VoterStatus(config_id, 1)) in me.sent(VoterStatus)
    assert me.solo.engine.voters() == ["me", "n", "o"]


def test_a_member_alone_is_the_first_list(make_solo: Any) -> None:
    picture = tell(new_member(make_solo, "me"), "me").wait(1).solo.engine.snapshot()
    assert (picture.epoch, picture.active, picture.voters, picture.ready) == (1, 1, 1, True)


def test_a_member_that_does_not_answer_is_waited_for_and_then_most_found(make_solo: Any) -> None:
    me = new_member(make_solo, "me", "n", "o")
    tell(me, "me", "n", "o", n="alive", o="alive").hear("n", VoterStatus(NO_CONFIG_ID, 3))
    assert me.wait(2).solo.engine.voters() == []
    tell(me, "me", "n", "o", n="alive", o="alive")  # this does not begin the wait anew
    assert me.wait(1.9).solo.engine.voters() == []
    assert me.wait(0.2).solo.engine.voters() == ["me", "n"]
    me = new_member(make_solo, "l", "me", "n")
    tell(me, "l", "me", "n", l="alive", n="alive").hear("n", VoterStatus(NO_CONFIG_ID, 3)).hear(
        "l", VoterStatus(NO_CONFIG_ID, 3)
    )
    assert me.wait(60).solo.engine.voters() == [], "that is for l to do"


def test_a_state_transfer_skips_only_the_reports_whose_decisions_are_here(me: Story) -> None:
    for since, key in enumerate(("first", "second", "third")):
        me.hear("a", Inventory(0, 7, since, since + 1, False, (InventoryEntry(key, 1, None, 1),)))
    for key in ("first", "third"):
        me.hear("a", Commit(CLUSTER, Decision(1, x(key, key), 2, ("a", "b", "c"), ()), 0))
    held = {to: request.held for (to,), request in decide(me, list_of(3, *FIVE)).sent(StateTransferRequest)}
    assert (held["a"], held["b"]) == ((7, 1), (0, 0))


def test_of_the_keys_that_a_new_voter_holds_it_still_gets_the_votes_and_promises(me: Story) -> None:
    for key in ("decided", "accepted", "promised"):
        me.hear("a", Commit(CLUSTER, Decision(1, x(key, key), 2, ("a", "b", "c"), ()), 0))
    me.hear("a", Accept(me.solo.config_id, "accepted", 2, Ballot(1, "a", 1), x("next", "accepted")))
    me.hear("a", Prepare(me.solo.config_id, "promised", 2, Ballot(70_000, "a", 1)))
    decide(me, list_of(3, *FIVE))
    for boot, keys in ((1, {"accepted", "promised"}), (2, {"accepted", "promised", "decided"})):
        ((_, page),) = me.hear("b", StateTransferRequest(ConfigId(3, CLUSTER), 0, 0, (boot, 99))).sent(
            StateTransferPage
        )
        assert {entry.key for entry in page.entries} - {VOTERS_KEY} == keys, "a cursor holds for one process run"
