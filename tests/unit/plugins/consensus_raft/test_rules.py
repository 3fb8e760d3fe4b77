"""Rules of figures 2, 8 and 13, one by one, on a machine driven by hand."""

import itertools
from unittest.mock import patch

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from raft_harness import member
from raft_lone import LOG, VOTERS, Lone, entry, lead, leader_of

from mpreg_consensus_raft import state_machine as module
from mpreg_consensus_raft.majority import has_majority, is_elected, quorum_index
from mpreg_consensus_raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    ClusterId,
    ClusterQuery,
    Config,
    Entry,
    InstallSnapshot,
    RequestVote,
    RequestVoteResponse,
)
from mpreg_consensus_raft.plugin import SPEC
from mpreg_consensus_raft.state_machine import SnapshotData, StateMachine, encode
from mpreg_core import LeaderChanged, Proposal, StorageError


@pytest.mark.parametrize(
    ("prev", "answer", "terms"),
    [
        ((3, 2), (True, 4), [1, 1, 2, 3]),  # it follows
        ((4, 2), (False, 3), [1, 1, 2]),  # rule 2: nothing there
        ((1 << 53, 2), (False, 3), [1, 1, 2]),  # and it is said at once, however far that is
        ((3, 3), (False, 2), [1, 1, 2]),  # rule 2: another term there
        ((2, 1), (True, 3), [1, 1, 3]),  # rule 3: the entry conflicts, and goes
    ],
)
def test_append_entries(prev: tuple[int, int], answer: tuple[bool, int], terms: list[int]) -> None:
    lone = Lone()
    lone.follow(1, 1, 2)
    assert lone.machine.snapshot().drops == {}
    (found,) = lone.hear("n2", AppendEntries(LOG, 3, *prev, 0, 0, (entry(3, 9),)))
    assert (found.ok, found.index) == answer
    assert lone.terms() == Lone(tuple(lone.records)).terms() == terms


def test_a_log_that_differs_is_compared_no_further_back_than_it_is_committed() -> None:
    lone = Lone()
    lone.follow(1, 1, 1, 1, 1, commit=3)
    (found,) = lone.hear("n2", AppendEntries(LOG, 3, 5, 2, 0, 0))
    assert (found.ok, found.index) == (False, 3)


def test_one_message_is_enough_to_lead_and_to_say_who_votes() -> None:
    """Raft trusts its members: decision 0007 says why. If this test fails, the page on security promises too little."""
    lone = Lone()
    lone.follow(1, 1)
    (found,) = lone.hear("n2", AppendEntries(LOG, 2, 2, 1, 3, 0, (Entry(2, config=Config(("n2",))),)))
    assert (found.ok, found.term) == (True, 2)
    assert lone.machine.voters() == ("n2",)


def test_an_append_of_an_old_term_is_refused_and_changes_nothing() -> None:
    lone = Lone()
    lone.follow(1, 3)
    (found,) = lone.hear("n2", AppendEntries(LOG, 2, 1, 1, 2, 0, (entry(2, 9),)))
    assert (found.ok, found.term) == (False, 3)
    assert lone.terms() == [1, 3]


def test_an_append_that_came_late_drops_nothing_that_followed_it() -> None:
    lone = Lone()
    lone.follow(1, 1, 1)
    first = AppendEntries(LOG, 1, 1, 1, 0, 0, (entry(1, 1),))
    (found,) = lone.hear("n1", first)
    assert (found.ok, found.index) == (True, 2)
    assert lone.terms() == [1, 1, 1]


@pytest.mark.parametrize(
    ("last", "granted"), [((3, 2), True), ((4, 2), True), ((2, 2), False), ((9, 1), False), ((1, 3), True)]
)
def test_votes_go_to_logs_that_are_not_behind(last: tuple[int, int], granted: bool) -> None:
    lone = Lone()
    lone.follow(1, 1, 2)
    lone.now_ns = 10**12  # long after the leader fell silent
    (found,) = lone.hear("n2", RequestVote(LOG, 7, *last))
    assert (found.granted, found.term) == (granted, 7)


def test_a_member_that_restarts_stands_if_nobody_leads() -> None:
    lone = Lone()
    lone.follow(1, 1)
    again = Lone(tuple(lone.records))
    for _ in range(3):
        assert {type(message) for message in again.wait(1_100)} == {RequestVote}


def test_who_refuses_a_candidate_has_its_vote_for_another_one_of_that_term() -> None:
    lone = Lone()
    lone.follow(1, 2)
    lone.now_ns = 10**12
    assert [answer.granted for answer in lone.hear("n1", RequestVote(LOG, 7, 1, 1))] == [False]
    assert [answer.granted for answer in lone.hear("n2", RequestVote(LOG, 7, 2, 2))] == [True]


def test_votes_and_acknowledgements_leave_when_the_disk_has_them() -> None:
    lone = Lone()
    lone.follow(1)
    lone.is_slow = True
    assert lone.hear("n1", AppendEntries(LOG, 1, 1, 1, 0, 0, (entry(1, 1),))) == []
    assert lone.sync() == [AppendEntriesResponse(LOG, 1, True, 2, 0, 1)]
    lone.now_ns, lone.is_slow = 10**12, True
    assert lone.hear("n2", RequestVote(LOG, 2, 2, 1)) == []
    assert lone.sync() == [RequestVoteResponse(LOG, 2, True, False)]


def test_the_node_hears_who_leads_and_when_nobody_does() -> None:
    lone, told = Lone(), []
    for step in (
        lambda: lone.follow(1),
        lambda: lone.hear("n1", AppendEntries(LOG, 1, 1, 1, 0, 0)),
        lambda: lone.wait(1_100),
        lambda: lead(lone, 2),
    ):
        step()
        told += [event for event in lone.events if isinstance(event, LeaderChanged)]
    assert told == [LeaderChanged("n1", 1), LeaderChanged(None, 1), LeaderChanged("n0", 2)]


def test_a_candidate_follows_whoever_was_elected_in_its_term() -> None:
    lone = Lone()
    lone.follow(1)
    lone.wait(1_100)
    lone.hear("n1", RequestVoteResponse(LOG, 2, True, True))
    assert lone.machine.snapshot().role == "candidate"
    lone.hear("n2", AppendEntries(LOG, 2, 1, 1, 0, 0))
    assert (lone.machine.snapshot().role, lone.machine.snapshot().leader) == ("follower", "n2")


def test_votes_make_no_leader_before_its_own_is_durable() -> None:
    lone = Lone()
    lone.follow(1)
    lone.wait(1_100)
    lone.is_slow = True
    lone.hear("n2", RequestVoteResponse(LOG, 2, True, True))
    for node in ("n1", "n2"):
        lone.hear(node, RequestVoteResponse(LOG, 2, True, False))
    assert lone.machine.snapshot().role == "candidate"
    lone.sync()
    assert lone.machine.snapshot().role == "leader"


def test_what_is_committed_is_never_replaced() -> None:
    lone = Lone()
    lone.follow(1, 1, commit=2)
    assert lone.hear("n2", AppendEntries(LOG, 2, 1, 1, 0, 0, (entry(2, 9),))) == []
    assert (lone.terms(), lone.machine.snapshot().drops) == ([1, 1], {"against_a_commit": 1})


def test_a_question_of_an_old_term_is_answered_with_the_new_one() -> None:
    lone = Lone()
    lone.follow(1, 3)
    lone.now_ns = 10**12
    for question in (
        RequestVote(LOG, 2, 9, 9),
        RequestVote(LOG, 2, 9, 9, trial=True),
        RequestVote(LOG, 3, 9, 9, trial=True),
    ):
        assert lone.hear("n2", question) == [RequestVoteResponse(LOG, 3, False, question.trial)]


def test_a_member_that_may_have_voted_in_an_earlier_life_votes_when_it_has_all_that_was_committed() -> None:
    lone, old = Lone(), ClusterId(0, "n9")  # a log that is older than this run
    first, *others = (AppendEntries(old, 1, at, min(at, 1), 3, 0, (entry(1, at),)) for at in range(3))
    lone.hear("n1", msgspec.structs.replace(first, entries=(Entry(1, config=Config(VOTERS)),)))
    for append in others:
        lone.now_ns += 10**12
        assert lone.hear("n2", RequestVote(old, 2, 9, 1, trial=True)) == [
            RequestVoteResponse(old, 0, False, True, forgot=True)
        ]
        lone.hear("n1", append)
    lone.now_ns += 10**12
    assert lone.hear("n2", RequestVote(old, 2, 9, 1, trial=True)) == [RequestVoteResponse(old, 2, True, True)]


@pytest.mark.parametrize(
    ("asked_ms", "candidate", "last_term", "votes"),
    [(0, "n1", 1, True), (None, "n1", 1, False), (1, "n1", 1, False), (0, "n2", 1, False), (0, "n1", 2, False)],
)
def test_an_empty_member_votes_only_if_it_saw_the_query_and_the_first_election(
    asked_ms, candidate, last_term, votes
) -> None:
    lone, log = Lone(), ClusterId(0, "n1")  # by the clocks, the log is older than this run
    if asked_ms is not None:
        lone.hear("n1", ClusterQuery(asked_ms))
    lone.hear(candidate, RequestVote(log, 2, 1, last_term, trial=True))
    lone.hear("n1", AppendEntries(log, 1, 0, 0, 3, 0, (Entry(1, config=Config(VOTERS)),)))
    lone.now_ns += 10**12
    (answer,) = lone.hear("n2", RequestVote(log, 2, 9, 1, trial=True))
    assert (answer.granted, answer.forgot) == (votes, not votes)


def test_a_member_that_lost_its_memory_neither_votes_nor_stands_until_it_has_caught_up_whatever_it_restarts() -> None:
    old, records = ClusterId(0, "n9"), ()  # a log that is older than this run
    first = AppendEntries(old, 1, 0, 0, 2, 0, (Entry(1, config=Config(VOTERS)),))
    rest = AppendEntries(old, 1, 1, 1, 0, 0, (entry(1, 1),))
    all_is_here = AppendEntries(old, 1, 2, 1, 2, 0)
    for heard, votes in ((first, False), (None, False), (rest, False), (all_is_here, True), (None, True)):
        lone = Lone(records)
        if heard:
            lone.hear("n1", heard)
        asked = [each for each in lone.wait(5_000) if isinstance(each, RequestVote)]
        given = [answer.granted for answer in lone.hear("n2", RequestVote(old, 2, 9, 1, trial=True))]
        assert (bool(asked), given) == (votes, [votes])
        records += tuple(lone.records)


def test_a_follower_waits_for_one_to_two_election_timeouts() -> None:
    lone, waits = Lone(), set()
    lone.follow(1)
    for _ in range(200):
        lone.now_ns += 1
        lone.hear("n1", AppendEntries(LOG, 1, 1, 1, 0, 0))
        waits.add((lone.machine.next_deadline() - lone.now_ns) / 500_000_000)
    assert 1 <= min(waits) < 1.1
    assert 1.9 < max(waits) <= 2


def test_a_vote_is_given_once_a_term_also_across_a_restart() -> None:
    lone = Lone()
    lone.follow(1, commit=1)
    lone.now_ns = 10**12
    question = RequestVote(LOG, 7, 9, 7)
    assert [answer.granted for answer in lone.hear("n2", question)] == [True]
    assert [answer.granted for answer in lone.hear("n1", question)] == [False]
    again = Lone(tuple(lone.records))
    again.now_ns = 10**12
    assert [answer.granted for answer in again.hear("n1", question)] == [False]
    assert [answer.granted for answer in again.hear("n2", question)] == [True]


def test_who_gives_its_vote_waits_for_the_one_that_got_it() -> None:
    lone = Lone()
    lone.follow(1)
    for candidate, last, granted in (("n1", 0, False), ("n2", 1, True)):
        lone.now_ns = lone.machine.next_deadline() - 1
        assert [answer.granted for answer in lone.hear(candidate, RequestVote(LOG, 2, last, last))] == [granted]
        assert lone.machine.next_deadline() >= lone.now_ns + 500_000_000


def test_a_vote_outlives_a_checkpoint_too() -> None:
    lone, question = Lone(snapshot_after=16), RequestVote(LOG, 7, 9, 7)
    lone.follow(1, commit=1)
    lone.now_ns = 10**12
    assert [answer.granted for answer in lone.hear("n2", question)] == [True]
    for at in itertools.count(1):
        lone.hear("n2", AppendEntries(LOG, 7, at, 7 if at > 1 else 1, at, 0, (entry(7, at),)))
        if isinstance(module.records.decode(lone.records[-1]), module.Checkpoint):
            break
    again = Lone((lone.records[-1],), snapshot_after=16)
    again.now_ns = 10**12
    asked = [again.hear(node, RequestVote(LOG, 7, 1_000, 7)) for node in ("n1", "n2")]
    assert [answer.granted for (answer,) in asked] == [False, True]


@pytest.mark.parametrize("lease_reads", [True, False])
def test_a_member_that_restarts_gives_no_vote_while_a_leader_may_have_a_lease(lease_reads: bool) -> None:
    lone = Lone()
    lone.follow(1, commit=1)
    again = Lone(tuple(lone.records), lease_reads=lease_reads)
    for may_vote in (not lease_reads, True):
        assert bool(again.hear("n2", RequestVote(LOG, 2, 9, 9, trial=True))) is may_vote
        again.now_ns += 10**10


@pytest.mark.parametrize("lease_reads", [True, False])
def test_a_leader_that_is_said_to_have_failed_is_replaced_at_once_unless_it_may_have_a_lease(lease_reads: bool) -> None:
    lone = Lone(lease_reads=lease_reads)
    lone.follow(1, commit=1)
    lone.do(lone.machine.on_members(lone.now_ns, [member("n1", status="failed")]))
    assert (RequestVote in map(type, lone.wait(100))) is not lease_reads


def test_who_hears_of_a_leader_gives_no_vote_but_to_whom_the_leader_sent() -> None:
    lone = Lone()
    lone.follow(1, 1)
    assert lone.hear("n2", RequestVote(LOG, 2, 2, 1)) == []
    assert lone.hear("n2", RequestVote(LOG, 2, 2, 1, trial=True)) == []
    assert [answer.granted for answer in lone.hear("n2", RequestVote(LOG, 2, 2, 1, forced=True))] == [True]


def test_what_an_old_term_left_is_not_committed_by_counting() -> None:
    """Figure 8: a majority has entry 2 of term 1, and yet it may still be replaced."""
    lone = leader_of(1, 1)
    lone.hear("n1", AppendEntriesResponse(LOG, 2, True, 2, 0, 1))
    assert lone.machine.snapshot().commit == 0
    lone.hear("n1", AppendEntriesResponse(LOG, 2, True, 3, 0, 1))
    assert lone.machine.snapshot().commit == 3


def test_a_candidate_that_hears_of_a_newer_term_follows() -> None:
    lone = Lone()
    lone.follow(1)
    lone.wait(1_100)
    lone.hear("n1", RequestVoteResponse(LOG, 9, False, True))
    assert (lone.machine.snapshot().role, lone.machine.snapshot().term) == ("follower", 9)


def test_an_answer_of_a_newer_term_ends_a_leaders_rule() -> None:
    lone = leader_of(1, 1)
    lone.hear("n1", AppendEntriesResponse(LOG, 9, False, 0, 0, 1))
    assert (lone.machine.snapshot().role, lone.machine.snapshot().term) == ("follower", 9)


def test_a_snapshot_keeps_the_entries_that_follow_it() -> None:
    lone = Lone()
    lone.follow(1, 1, 1, 1)
    data = encode(SnapshotData(2, 1, Config(VOTERS), (), ()))
    (found,) = lone.hear("n1", InstallSnapshot(LOG, 1, 2, 1, 0, len(data), data))
    assert found.ok
    assert lone.machine.snapshot().last_index == 4


def test_entries_from_before_a_snapshot_are_known_and_those_behind_it_are_taken() -> None:
    lone = Lone()
    data = encode(SnapshotData(3, 1, Config(VOTERS), (), ()))
    lone.hear("n1", InstallSnapshot(LOG, 1, 3, 1, 0, len(data), data))
    found = [entry(1, at) for at in range(6)]
    for prev, last, index in ((0, 2, 3), (1, 3, 3), (1, 5, 5), (3, 5, 5)):
        (answer,) = lone.hear("n1", AppendEntries(LOG, 1, prev, 1, 0, 0, tuple(found[prev:last])))
        assert (answer.ok, answer.index, lone.machine.snapshot().last_index) == (True, index, index)
    assert [lone.machine._state.log.entry(index) for index in (4, 5)] == found[3:5]


def test_a_snapshot_replaces_a_log_that_differs() -> None:
    lone = Lone()
    lone.follow(1, 1, 1)
    data = encode(SnapshotData(3, 2, Config(VOTERS), (), ()))
    lone.hear("n2", InstallSnapshot(LOG, 2, 3, 2, 0, len(data), data))
    assert (lone.machine.snapshot().last_index, lone.machine.snapshot().commit) == (3, 3)
    assert lone.terms() == []


@pytest.mark.parametrize("data", [b"", b"\xc1", encode(SnapshotData(9, 9, None, (), ()))])
def test_a_snapshot_that_is_none_is_dropped(data: bytes) -> None:
    lone = Lone()
    lone.follow(1, 1)
    lone.hear("n1", InstallSnapshot(LOG, 1, 5, 1, 0, len(data), data))
    assert lone.machine.snapshot().drops["malformed"] == 1
    assert lone.terms() == [1, 1]


@pytest.mark.parametrize(
    ("yes", "config", "enough"),
    [
        ({"a", "b"}, Config(("a", "b", "c")), True),
        ({"a"}, Config(("a", "b", "c")), False),
        ({"a", "b"}, Config(("a", "b", "c", "d")), False),
        ({"a", "b", "x"}, Config(("a", "b", "c"), ("x", "y", "z")), False),
        ({"a", "b", "x", "y"}, Config(("a", "b", "c"), ("x", "y", "z")), True),
    ],
)
def test_majorities(yes: set[str], config: Config, enough: bool) -> None:
    assert has_majority(config, yes) is enough
    assert (quorum_index(config, dict.fromkeys(yes, 7)) == 7) is enough


@pytest.mark.parametrize(
    ("yes", "forgetful", "config", "enough"),
    [
        ("a", "b", Config(("a", "b")), True),
        ("a", "", Config(("a", "b")), False),
        ("a", "b", Config(("a", "b", "c")), False),
        ("a", "bc", Config(("a", "b", "c")), False),
        ("ab", "cd", Config(("a", "b", "c", "d")), True),
        ("a", "cd", Config(("a", "b", "c", "d")), False),
        ("ab", "c", Config(("a", "b", "c"), ("a", "c")), True),
        ("ab", "c", Config(("a", "b", "c"), ("c", "d")), False),
    ],
)
def test_all_voters_with_a_memory_elect_a_leader_if_the_others_are_no_majority(
    yes: str, forgetful: str, config: Config, enough: bool
) -> None:
    assert is_elected(config, yes, forgetful) is enough


def test_a_journal_with_a_gap_is_refused() -> None:
    lone = Lone()
    lone.follow(1)
    for at in (1, 2):
        lone.hear("n1", AppendEntries(LOG, 1, at, 1, 0, 0, (entry(1, at),)))
    assert Lone(tuple(lone.records)).terms() == [1, 1, 1]
    with pytest.raises(StorageError, match="a gap"):
        Lone((*lone.records[:-2], lone.records[-1]))


def test_who_is_no_voter_any_more_stands_only_until_that_is_committed() -> None:
    for commit, stands in ((1, True), (2, False)):
        lone = Lone()
        lone.follow(1)
        lone.hear("n1", AppendEntries(LOG, 1, 1, 1, commit, 0, (Entry(1, config=Config(("n1", "n2"))),)))
        assert bool(lone.wait(1_100)) is stands


def test_a_journal_of_another_engine_is_refused() -> None:
    with pytest.raises(StorageError, match="the raft engine cannot decode this record"):
        Lone((b"\x93\x09\x01\x02",))


@pytest.mark.slow
def test_who_is_no_member_or_has_this_nodes_name_is_not_heard_and_nobody_while_the_disk_is_full() -> None:
    lone = Lone()
    assert lone.hear("x", ClusterQuery()) == lone.hear("n0", ClusterQuery()) == []
    assert lone.machine.snapshot().drops == {"own_name": 1, "stranger": 1}
    lone.is_slow = True
    for number in range(1_010):
        lone.hear("n1", AppendEntries(LOG, 1, number, min(number, 1), 0, 0, (entry(1, number),)))
    assert (lone.machine.snapshot().last_index, lone.machine.snapshot().drops["disk_stalled"]) == (1_000, 10)
    lone.sync()
    assert len(lone.hear("n1", ClusterQuery())) == 1
    lone.is_slow = True
    lone.hear("n1", AppendEntries(LOG, 1, 1_000, 1, 0, 0, (entry(1, 1_000),)))
    for _ in range(1_009):
        lone.hear("n1", AppendEntries(LOG, 1, 1_001, 1, 0, 0))
    assert lone.machine.snapshot().drops["disk_stalled"] == 20, "so many answers wait for one record"


def test_members_are_bounded_and_one_that_leaves_makes_room() -> None:
    lone = Lone()
    with patch("mpreg_consensus_raft.machine.MEMBERS_PER_POOL_MAX", len(VOTERS) + 1):
        for members, heard in (([("e", "alive"), ("f", "alive")], ["e"]), ([("e", "left"), ("f", "alive")], ["f"])):
            lone.do(lone.machine.on_members(lone.now_ns, [member(name, status=status) for name, status in members]))
            assert [name for name in "ef" if lone.hear(name, ClusterQuery())] == heard


def test_nobody_votes_on_proposals() -> None:
    lone = Lone()
    assert lone.machine.on_vote(lone.now_ns, "p", True) == ()
    assert lone.machine.snapshot().drops == {"no_votes_on_proposals": 1}


def test_a_picture_of_a_new_machine_is_empty() -> None:
    picture = msgspec.structs.asdict(Lone().machine.snapshot())
    assert {name for name, value in picture.items() if value} == {"role"}


def test_an_id_is_applied_once_and_snapshots_remember_it() -> None:
    applied = StateMachine()
    proposal = Proposal("p", "key", b"v", "n0", 0, 1)
    assert applied.apply(proposal) == 1
    assert applied.apply(proposal) == 0
    other = StateMachine()
    other.restore(applied.capture(1, None))
    assert other.apply(proposal) == 0


PROPOSALS = st.builds(
    Proposal, st.text("abcdef", min_size=3, max_size=3), st.sampled_from("klm"), st.binary(max_size=6),
    st.just("n0"), st.just(0), st.just(1), st.none() | st.integers(0, 2),
)  # fmt: skip


@pytest.mark.slow
@settings(max_examples=60)
@given(st.lists(PROPOSALS, max_size=20))
def test_a_full_state_takes_whatever_adds_nothing_and_what_shrinks_makes_room(proposals: list[Proposal]) -> None:
    with patch.object(module, "HELD_BYTES_MAX", 8), patch.object(module, "KEYS_MAX", 2):
        applied, held = StateMachine(), dict[str, bytes]()
        for proposal in proposals:
            after = held | {proposal.key: proposal.value}
            size, size_after = (sum(map(len, values.values())) for values in (held, after))
            fits = len(after) <= 2 and (size_after <= 8 or size_after <= size)
            assert applied.has_room(proposal) == fits
            if fits and applied.apply(proposal):
                held = after
        again = StateMachine()
        again.restore(applied.capture(1, None))
        assert again.held_bytes == applied.held_bytes == sum(map(len, held.values()))


def test_a_heartbeat_that_cannot_be_in_time_is_refused() -> None:
    with pytest.raises(ValueError, match="at most half of election_timeout"):
        SPEC.options(heartbeat_interval=1.5)
    assert SPEC.options(election_timeout=1.0, heartbeat_interval=0.5)
    with pytest.raises(ValueError, match="at most half of election_timeout"):
        SPEC.options(election_timeout=1.0, heartbeat_interval=0.51)
