"""A leader and its followers, message by message; who votes; and where a log comes from."""

from typing import Any
from unittest.mock import patch

import pytest
from msgspec import structs
from raft_harness import member
from raft_lone import LOG, VOTERS, Lone, entry, lead, leader_of

from mpreg_consensus_raft import leader as module
from mpreg_consensus_raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    ClusterId,
    ClusterQuery,
    ClusterQueryResponse,
    Config,
    Entry,
    ForwardProposal,
    InstallSnapshot,
    InstallSnapshotResponse,
    ReadIndex,
    ReadIndexResponse,
    RequestVote,
    RequestVoteResponse,
    TimeoutNow,
)
from mpreg_consensus_raft.state_machine import SnapshotData, encode
from mpreg_core import NS_PER_S, Decided, Proposal, ReadDone, Voters


def proposal(number: int, size: int = 1) -> Proposal:
    return Proposal(f"p{number}", f"key{number}", bytes(size), "n1", 0, NS_PER_S)


def agree(lone: Lone, *nodes: str, index: int = 0, boot: int = 1) -> list[Any]:
    """Followers say that they have the leader's log, up to an index or whole."""
    picture = lone.machine.snapshot()
    rounds = lone.machine._leader._round
    sent = []
    for node in nodes:
        lone.hear(node, AppendEntriesResponse(LOG, picture.term, True, index or picture.last_index, rounds, boot))
        sent += lone.sent
    return sent


def reject(lone: Lone, node: str, hint: int) -> list[Any]:
    """A follower rejects the leader's latest message."""
    return lone.hear(node, AppendEntriesResponse(LOG, 2, False, hint, lone.machine._leader._round, 1))


def agree_events(lone: Lone, node: str) -> list[Any]:
    agree(lone, node)
    return lone.events


def settled(**options: Any) -> Lone:
    """`n0` leads in term 2, and both followers have its two entries."""
    lone = leader_of(1, **options)
    agree(lone, "n1", "n2")
    lone.wait(1)
    return lone


def propose(lone: Lone, *numbers: int, size: int = 1) -> list[tuple[str, int]]:
    """What is sent in the turn after: to whom, and how many entries."""
    for number in numbers:
        lone.hear("n1", ForwardProposal(proposal(number, size)))
    lone.wait(1)
    return [(to, len(message.entries)) for to, message in lone.sent]


def test_the_proposals_of_a_turn_are_one_record_and_one_message() -> None:
    lone = settled()
    records = len(lone.records)
    assert propose(lone, 1, 2, 3, 2) == [("n1", 3), ("n2", 3)]
    assert (len(lone.records), lone.machine.snapshot().commit) == (records + 1, 2)
    agree(lone, "n2")
    assert [event.proposal for event in lone.events if isinstance(event, Decided)] == ["p1", "p2", "p3"]
    assert [message.commit for message in lone.wait(1)] == [5, 5], "the followers hear at once that it is committed"
    assert propose(lone, 1, 3) == [], "they were decided"


def turn(lone: Lone) -> list[tuple[int, int]]:
    """What is sent at the end of the turn: the number of entries, and what is committed."""
    lone.now_ns += 1
    return [(len(message.entries), message.commit) for message in lone.do(lone.machine.on_deadline(lone.now_ns))]


def write_own(lone: Lone, number: int) -> list[tuple[int, int]]:
    """The leader itself proposes."""
    lone.do(lone.machine.on_proposal(lone.now_ns, structs.replace(proposal(number), proposer="n0")))
    return turn(lone)


def test_while_the_leader_writes_on_followers_hear_of_a_commit_with_the_next_entries_or_soon() -> None:
    lone = settled()
    assert write_own(lone, 1) + write_own(lone, 2) == [(1, 2)] * 4
    agree(lone, "n1", index=3)
    assert turn(lone) == []
    assert write_own(lone, 3) == [(1, 3)] * 2
    agree(lone, "n1", index=4)
    assert turn(lone) == []
    assert [message.commit for message in lone.wait(4)] == [4, 4]
    agree(lone, "n1")
    assert turn(lone) == [], "entry 5 closely followed a commit, so another one may come"
    assert [message.commit for message in lone.wait(4)] == [5, 5]


def test_followers_learn_immediately_of_a_single_write_and_of_a_removal() -> None:
    lone = settled()
    lone.wait(10)
    write_own(lone, 1)
    agree(lone, "n1", "n2")
    assert turn(lone) == [(0, 3)] * 2
    lone.do(lone.machine.on_proposal(lone.now_ns, structs.replace(proposal(2), proposer="n0", gone=True)))
    turn(lone)
    agree(lone, "n1", "n2")
    assert turn(lone) == [(0, 4)] * 2


def test_a_follower_responds_to_a_commit_notice_only_if_the_response_has_news() -> None:
    lone = Lone(election_timeout=60, heartbeat_interval=1)
    lone.follow(1, 1, 1, 1, 1)

    def responses(commit: int, round_: int = 0) -> int:
        sent = lone.hear("n1", AppendEntries(LOG, 1, 5, 1, commit, round_, ()))
        assert lone.machine.snapshot().commit == commit
        return len(sent)

    assert responses(2) == 0
    assert responses(2) == 1, "a heartbeat"
    assert responses(3, round_=1) == 1, "a read waits for the round"
    assert responses(4, round_=1) == 0
    lone.wait(1_000)
    assert responses(5, round_=1) == 1, "check quorum needs a response in each heartbeat interval"


def test_a_follower_responds_to_repeated_entries_also_if_they_raise_the_commit_index() -> None:
    lone = Lone(election_timeout=60, heartbeat_interval=1)
    first = lone.follow(1, 1)
    again = lone.hear("n1", AppendEntries(LOG, 1, 1, 1, 2, 0, (entry(1, 1),)))
    assert (again, lone.machine.snapshot().commit) == (first[-1:], 2), "the leader may have lost the first response"


def test_a_decision_is_ordered_only_after_all_earlier_ones_were_reported() -> None:
    entries = [Entry(1, Proposal(f"p{number}", f"k{number}", b"v", "n1", 0, 1_000)) for number in range(4)]

    def ordered(lone: Lone) -> list[tuple[str, bool]]:
        return [(event.key, event.is_ordered) for event in lone.events if isinstance(event, Decided)]

    lone = Lone(snapshot_after=1)
    lone.hear("n1", AppendEntries(LOG, 1, 0, 0, 4, 0, (Entry(1, config=Config(VOTERS)), *entries[:3])))
    assert ordered(lone) == [("k0", True), ("k1", True), ("k2", True)]
    with patch("mpreg_consensus_raft.machine.REPLAY_MAX", 1):
        restarted = Lone(tuple(lone.records[-1:]))
        assert ordered(restarted) == [("k0", False)]
        restarted.hear("n1", AppendEntries(LOG, 1, 4, 1, 5, 0, (entries[3],)))
    assert ordered(restarted) == [("k3", False)], "k1 and k2 are not replayed yet"


def test_a_follower_that_reads_hears_at_once_what_the_leader_wrote() -> None:
    lone = settled(lease_reads=True)
    lone.wait(100)
    agree(lone, "n1")
    write_own(lone, 1)
    write_own(lone, 2)
    agree(lone, "n1", index=3)
    assert [type(message) for message in lone.hear("n1", ReadIndex(7))] == [ReadIndexResponse]
    assert turn(lone) == [(0, 3)] * 2


def test_a_leader_counts_its_own_log_as_far_as_it_is_durable_also_if_it_was_longer_before() -> None:
    lone = Lone()
    lone.is_slow = True
    lone.follow(1, 1, 1, 1, 1)
    lone.hear("n2", AppendEntries(LOG, 2, 1, 1, 0, 0, (entry(2, 2),)))
    lone.sync()
    assert lone.terms() == [1, 2]
    lead(lone, 3, is_slow=True)
    agree(lone, "n1")
    assert lone.machine.snapshot().commit == 0
    lone.sync()
    agree(lone, "n2")
    lone.wait(1)
    lone.is_slow = True
    assert propose(lone, 1, 2) == [("n1", 2), ("n2", 2)], "the followers write at the same time"
    agree(lone, "n1")
    assert lone.machine.snapshot().commit == 3
    lone.sync()
    assert lone.machine.snapshot().commit == 5


def test_a_new_leader_knows_what_is_in_its_log_already() -> None:
    lone = leader_of(1, 1, 1)
    lone.hear("n1", ForwardProposal(entry(1, 1).proposal))
    lone.wait(1)
    assert lone.terms() == [1, 1, 1, 2]
    with patch.object(module, "UNCOMMITTED_BYTES_MAX", 1):
        propose(lone, 1)
    assert lone.machine.snapshot().drops == {"full": 1}


def test_what_is_on_its_way_to_a_leaders_disk_does_not_count_though_what_came_before_it_is_there() -> None:
    lone = settled()
    lone.is_slow = True
    propose(lone, 1)
    propose(lone, 2)
    agree(lone, "n1")
    token, rest = lone.writing.pop(0)
    lone.do([*rest, *lone.machine.on_persisted(lone.now_ns, token)])
    assert lone.machine.snapshot().commit == 3
    lone.sync()
    assert lone.machine.snapshot().commit == 4


def test_a_leader_does_not_count_what_its_log_had_before_a_snapshot_replaced_it() -> None:
    lone, data = Lone(), encode(SnapshotData(3, 2, Config(VOTERS), (), ()))
    lone.follow(1, 1, 1, 1, 1)
    lone.hear("n2", InstallSnapshot(LOG, 2, 3, 2, 0, len(data), data))
    lead(lone, 3, is_slow=True)
    agree(lone, "n1")
    assert lone.machine.snapshot().commit == 3
    lone.sync()
    assert lone.machine.snapshot().commit == 4


def test_members_that_came_and_went_leave_nothing_behind() -> None:
    lone = settled()
    for number in range(20):
        tell(lone, *VOTERS, f"x{number}", failed=(f"x{number}",))
        tell(lone, *VOTERS)
    state = lone.machine._state
    assert {*state.gone, *state.desired_since} == set(VOTERS)


def test_who_leads_again_does_not_count_what_followers_had_before() -> None:
    lone, five = Lone(), (*VOTERS, "n3", "n4")
    tell(lone, *five)
    lone.see_bootstrap()
    lone.hear("n4", AppendEntries(LOG, 1, 0, 0, 0, 0, (Entry(1, config=Config(five)),)))
    lead(lone, 2, "n1", "n2")
    propose(lone, 1, 2, 3)
    agree(lone, "n1")
    lone.hear("n4", AppendEntries(LOG, 3, 1, 1, 0, 0, (entry(3, 2),)))  # all that was not committed is gone
    lead(lone, 4, "n1", "n2")
    propose(lone, 4, 5)
    agree(lone, "n2")
    assert (lone.terms(), lone.machine.snapshot().commit) == ([1, 3, 4, 4, 4], 0)
    agree(lone, "n3")
    assert lone.machine.snapshot().commit == 5


def test_what_is_not_committed_is_bounded_and_a_decision_makes_room() -> None:
    lone = settled()
    with patch.object(module, "UNCOMMITTED_BYTES_MAX", 10):
        assert propose(lone, 1, 2, 3, size=6) == [("n1", 2), ("n2", 2)]
        assert lone.machine.snapshot().drops["full"] == 1
        agree(lone, "n1")
        lone.wait(1)
        assert propose(lone, 3, size=6)[0] == ("n1", 1)
        agree(lone, "n1")
        lone.hear("n1", AppendEntriesResponse(LOG, 3, False, 0, 0, 1))  # another one was elected meanwhile
        lead(lone, 4)
        assert propose(lone, 4, size=6), "what was applied does not count for the next rule either"


def test_a_follower_that_does_not_answer_gets_so_many_messages_and_then_one_with_the_rest() -> None:
    lone = leader_of(1)
    assert [propose(lone, number) for number in (1, 2, 3)] == [[("n1", 1), ("n2", 1)], [], []], "do the logs match?"
    lone = settled()
    sent = [to for number in range(11) for to, _ in propose(lone, number)]
    assert (sent.count("n1"), sent.count("n2")) == (8, 8)
    assert [(to, len(each.entries)) for to, each in agree(lone, "n1", index=3)] == [("n1", 3)]
    assert propose(lone, 11) == [], "as many are on their way as before"
    assert [(to, len(each.entries)) for to, each in agree(lone, "n1", index=4)] == [("n1", 1)]


def test_entries_are_sent_again_once_and_only_if_a_heartbeat_behind_them_is_rejected() -> None:
    lone = settled()
    lone.wait(100)
    propose(lone, 1)
    agree(lone, "n2")
    lone.wait(300)
    heartbeats = [message for to, message in lone.sent if to == "n1"]
    assert {(each.prev_index, each.entries) for each in heartbeats} == {(3, ())}
    again = [
        it for each in heartbeats for it in lone.hear("n1", AppendEntriesResponse(LOG, 2, False, 2, each.round, 1))
    ]
    assert len(heartbeats) > 1
    assert [(each.prev_index, len(each.entries)) for each in again] == [(2, 1)]


def test_a_follower_that_lags_behind_the_log_gets_a_snapshot_and_then_what_follows_it() -> None:
    lone, sizes = settled(snapshot_after=16), []
    for number in range(60):
        propose(lone, number)
        agree(lone, "n2")
        sizes.append(lone.machine.snapshot().log_entries)
    assert 32 <= max(sizes) <= 34, "a snapshot after 16 more than those that stay"
    assert not any(isinstance(each, InstallSnapshot) for each in lone.wait(200)), "it may be dead"
    (chunk,) = reject(lone, "n1", 2)
    assert (chunk.offset, chunk.total) == (0, len(chunk.data))
    last = lone.machine.snapshot().last_index
    assert 16 <= lone.machine.snapshot().log_entries < 40, "some stay for followers that are not far behind"
    propose(lone, 60, 61)
    sent = [each for _, each in agree(lone, "n1", index=chunk.index) if isinstance(each, AppendEntries)]
    assert [(each.prev_index, len(each.entries)) for each in sent] == [(chunk.index, last + 2 - chunk.index)]


def test_a_follower_with_another_log_is_asked_further_back_until_it_matches() -> None:
    lone = leader_of(1, 1, 1, 1)
    places = []
    for index in (3, 2, 1):
        (append,) = reject(lone, "n1", index)
        places.append((append.prev_index, len(append.entries)))
    assert places == [(3, 2), (2, 3), (1, 4)]
    agree(lone, "n1", index=4)
    assert reject(lone, "n1", 3) == [], "that was before they matched"
    assert lone.hear("n1", AppendEntriesResponse(LOG, 2, False, 99, 0, 1)) == []
    assert lone.machine.snapshot().drops["stale"] == 1


def test_a_leader_that_hears_no_majority_retires_and_one_follower_of_two_is_enough() -> None:
    lone = settled()
    for _ in range(10):
        lone.wait(100)
        agree(lone, "n1")
    assert lone.machine.snapshot().role == "leader"
    while lone.machine.snapshot().role == "leader":
        lone.wait(10)
    assert lone.sent == []


def test_a_leader_that_leaves_has_the_follower_that_is_furthest_take_over() -> None:
    lone = settled()
    propose(lone, 1)
    agree(lone, "n2")
    lone.do(lone.machine.on_leave(lone.now_ns))
    assert lone.sent == [("n2", TimeoutNow(LOG, 2))]
    assert not lone.machine.may_leave(), "n2 may need its vote"
    lone.do(lone.machine.on_members(lone.now_ns, [structs.replace(member("n1"), status="failed")]))
    assert lone.machine.may_leave(), "the others are no majority, however long it waits"


def test_no_configuration_depends_on_a_voter_that_has_not_responded() -> None:
    lone = leader_of(1)
    agree(lone, "n1")
    lone.do(lone.machine.on_voters(lone.now_ns, Voters(9, ("n0", "n2"))))
    lone.wait(100)
    assert lone.machine._state.config == Config(VOTERS)
    agree(lone, "n1", "n2")
    lone.wait(100)
    assert lone.machine._state.config == Config(("n0", "n2"), VOTERS)


def test_a_leader_stays_until_its_own_removal_is_committed() -> None:
    lone = settled()
    lone.do(lone.machine.on_voters(lone.now_ns, Voters(9, ("n1", "n2"))))
    lone.wait(100)
    agree(lone, "n1", "n2")
    assert (lone.machine.voters(), lone.machine.may_leave()) == (("n1", "n2"), False)
    agree(lone, "n1", "n2")
    assert lone.machine.may_leave()


def test_a_leader_that_drains_hands_over_to_a_voter_that_does_not_until_it_is_replaced() -> None:
    lone = settled()
    propose(lone, 1)
    agree(lone, "n2")
    lone.sent.clear()
    draining = [structs.replace(member(name), draining=True) for name in (lone.machine._me, "n2")]
    lone.do(lone.machine.on_members(lone.now_ns, draining))
    assert lone.sent == [("n1", TimeoutNow(LOG, 2))]
    lone.wait(100)
    assert ("n1", TimeoutNow(LOG, 2)) in lone.sent

    lone.do(lone.machine.on_members(lone.now_ns, [structs.replace(member("n1"), draining=True)]))
    lone.sent.clear()
    lone.wait(100)
    assert [message for _, message in lone.sent if isinstance(message, TimeoutNow)] == [], "nobody else could lead"


def test_a_follower_stands_at_once_if_its_leader_wants_it_to_and_for_nobody_else() -> None:
    lone = Lone()
    lone.follow(1)
    for sender, order in (("n2", TimeoutNow(LOG, 1)), ("n1", TimeoutNow(LOG, 0))):
        assert lone.hear(sender, order) == []
    assert lone.hear("n1", TimeoutNow(LOG, 1)) == [RequestVote(LOG, 2, 1, 1, forced=True)] * 2
    assert lone.hear("n1", TimeoutNow(LOG, 1)) == []
    lone = settled()
    assert lone.hear("n1", TimeoutNow(LOG, 2)) == []


def test_a_leader_does_not_make_way_for_a_member_that_was_cut_off() -> None:
    lone = settled()
    lone.now_ns += 10**12
    assert lone.hear("n1", RequestVote(LOG, 9, 9, 9)) == []
    assert (lone.machine.snapshot().role, lone.machine.snapshot().term) == ("leader", 2)


def test_a_leader_that_is_said_to_have_failed_leads_on() -> None:
    lone = settled()
    tell(lone, *VOTERS, failed=("n0",))
    assert (lone.machine.snapshot().role, lone.machine.snapshot().leader) == ("leader", "n0")


@pytest.mark.slow
def test_a_leader_that_votes_alone_does_not_pile_up_what_its_lease_hangs_on() -> None:
    lone = Lone(lease_reads=True)
    tell(lone, "n0")
    lone.wait(60_000)
    assert lone.machine.snapshot().role == "leader"
    assert len(lone.machine._leader._lease_round_started_ns) <= 1


def test_a_leader_with_a_lease_answers_reads_alone_until_it_ends() -> None:
    lone = settled(lease_reads=True)

    def read(name: str) -> list[Any]:
        lone.do(lone.machine.on_read(lone.now_ns, name, NS_PER_S))
        return [event for event in lone.events if isinstance(event, ReadDone)]

    lone.wait(100)
    agree(lone, "n1")
    lone.wait(300)  # four fifths of 500 ms after the question
    assert read("early") == [ReadDone("early", True)]
    lone.wait(100)
    assert read("late") == []
    assert ReadDone("late", True) in agree_events(lone, "n1")
    lone.do(lone.machine.on_leave(lone.now_ns))
    lone.wait(100)
    agree(lone, "n1")
    assert read("leaving") == [], "another may lead already"


def test_a_lease_ends_with_the_rule_that_it_was_for() -> None:
    lone = settled(lease_reads=True)
    lone.wait(100)
    agree(lone, "n1")
    lone.hear("n1", AppendEntries(LOG, 3, 2, 2, 2, 0))
    lone.hear("n1", TimeoutNow(LOG, 3))
    lone.hear("n2", RequestVoteResponse(LOG, 4, True, False))
    lone.hear("n2", AppendEntriesResponse(LOG, 4, True, 3, 0, 1))
    assert (lone.machine.snapshot().role, lone.machine.snapshot().commit) == ("leader", 3)
    lone.do(lone.machine.on_read(lone.now_ns, "r", NS_PER_S))
    assert lone.events == [], "nobody has confirmed that it leads again"


# who votes


def live(lone: Lone, seconds: float, *nodes: str) -> tuple[str, ...]:
    """Time passes while these answer; gives who votes then."""
    for _ in range(round(seconds * 5)):
        lone.wait(200)
        agree(lone, *nodes)
    return tuple(lone.machine.voters())


def tell(lone: Lone, *desired: str, failed: tuple[str, ...] = ()) -> None:
    lone.do(lone.machine.on_members(lone.now_ns, [member(name) for name in desired]))
    lone.do(lone.machine.on_members(lone.now_ns, [member(name, status="failed") for name in failed]))
    lone.do(lone.machine.on_voters(lone.now_ns, Voters(2, desired)))


@pytest.fixture
def minute(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PROMOTION_DELAY_NS", 60 * NS_PER_S)


def test_a_leader_that_is_not_to_vote_any_more_hands_over() -> None:
    lone = settled()
    tell(lone, "n1", "n2")
    orders = []
    for _ in range(5):
        lone.wait(100)
        orders += [message for _, message in [*agree(lone, "n1", "n2"), *lone.sent] if isinstance(message, TimeoutNow)]
    assert lone.machine.voters() == ("n1", "n2")
    assert TimeoutNow(LOG, 2) in orders


def test_voters_change_in_two_steps_that_follow_each_other_at_once() -> None:
    lone = settled()
    last = lone.machine.snapshot().last_index
    tell(lone, "n0", "n1")
    lone.wait(400)
    assert lone.machine.snapshot().last_index == last + 1, "one change at a time"
    (found,) = [message for to, message in agree(lone, "n1") if to == "n1" and message.entries]
    assert [each.config for each in found.entries] == [Config(("n0", "n1"))]


@pytest.mark.slow
@pytest.mark.usefixtures("minute")
def test_a_newcomer_votes_after_a_minute_if_it_has_the_log() -> None:
    lone, five = settled(), (*VOTERS, "n3", "n4")
    tell(lone, *five)
    assert live(lone, 30, "n1", "n2", "n3") == VOTERS
    tell(lone, *five)  # this does not begin the minute anew
    assert live(lone, 28, "n1", "n2", "n3") == VOTERS
    assert live(lone, 4, "n1", "n2", "n3") == (*VOTERS, "n3")
    assert live(lone, 2, *five[1:]) == five


def test_a_newcomer_that_lacks_much_of_the_log_does_not_vote_yet() -> None:
    lone = settled()
    propose(lone, 1, 2, 3, size=100_000)
    tell(lone, *VOTERS, "n3")
    for index, voters in ((2, VOTERS), (0, (*VOTERS, "n3"))):
        for _ in range(15):
            lone.wait(200)
            agree(lone, "n1", "n2")
            agree(lone, "n3", index=index)
        assert tuple(lone.machine.voters()) == voters


@pytest.mark.usefixtures("minute")
def test_a_pool_with_few_voters_takes_newcomers_at_once() -> None:
    lone = settled()
    tell(lone, "n0", "n1")
    assert live(lone, 1, "n1") == ("n0", "n1")
    tell(lone)
    assert live(lone, 1, "n1") == ("n0", "n1"), "somebody has to vote"
    tell(lone, "n0", "n1", "n3", "n4")
    assert live(lone, 1.6, "n1", "n3", "n4") == ("n0", "n1")
    assert live(lone, 1.4, "n1", "n3", "n4") == ("n0", "n1", "n3"), "three are enough for now"


@pytest.mark.slow
@pytest.mark.usefixtures("minute")
def test_a_voter_that_is_dead_for_a_minute_makes_place_for_a_member_that_lives() -> None:
    lone, five = settled(voters_max=3), (*VOTERS, "n3", "n4")
    tell(lone, *five)
    assert live(lone, 70, "n1", "n2", "n3", "n4") == VOTERS, "there is no place"
    tell(lone, *five, failed=("n2",))
    assert live(lone, 55, "n1", "n3", "n4") == VOTERS
    tell(lone, *five)
    assert live(lone, 10, "n1", "n3", "n4") == VOTERS, "it is back"
    tell(lone, *five, failed=("n2",))
    assert live(lone, 35, "n1", "n3", "n4") == VOTERS
    lone.do(lone.machine.on_members(lone.now_ns, [member("n2", status="failed")]))  # said again: its record changed
    assert live(lone, 30, "n1", "n3", "n4") == ("n0", "n1", "n3")


@pytest.mark.slow
def test_a_dead_voter_keeps_its_vote_if_nobody_can_take_it() -> None:
    lone = settled(voters_max=3)
    tell(lone, *VOTERS, failed=("n2",))
    assert live(lone, 70, "n1") == VOTERS


# where a log comes from


def test_the_first_of_a_pool_founds_a_log_when_nobody_has_one_and_stands_at_once() -> None:
    lone = Lone()
    assert lone.wait(499) == []
    assert lone.wait(1) == [ClusterQuery(501)] * 2
    assert lone.hear("n1", ClusterQuery()) == [ClusterQueryResponse(None)]
    lone.hear("n1", ClusterQueryResponse(None))
    lone.hear("n2", ClusterQueryResponse(None))
    asked = lone.wait(500)
    founded_ms = 1 + 1_000  # this life began at 1
    assert [(type(each), each.term, each.cluster) for each in asked] == [
        (RequestVote, 2, ClusterId(founded_ms, "n0"))
    ] * 2
    assert lone.machine.voters() == VOTERS


def test_of_a_large_pool_as_many_found_the_log_as_may_vote_and_those_first_that_live() -> None:
    lone = Lone(voters_max=3)
    tell(lone, *VOTERS, "n3", failed=("n1",))
    for node in ("n2", "n3"):
        lone.hear(node, ClusterQueryResponse(None))
    lone.wait(500)
    assert lone.machine.voters() == ("n0", "n2", "n3")


def test_a_pool_of_one_decides_and_reads_alone() -> None:
    lone = Lone()
    tell(lone, "n0")
    lone.wait(600)
    lone.do(lone.machine.on_proposal(lone.now_ns, proposal(1)))
    lone.wait(1)
    assert [event.status for event in lone.events if isinstance(event, Decided)] == ["committed"]
    lone.do(lone.machine.on_read(lone.now_ns, "r", NS_PER_S))
    assert ReadDone("r", True) in lone.events


def test_a_member_that_does_not_answer_is_waited_for_and_then_most_are_enough() -> None:
    lone = Lone()
    lone.hear("n1", ClusterQueryResponse(None))
    assert set(map(type, lone.wait(2_000))) == {ClusterQuery}
    tell(lone, *VOTERS)  # this does not begin the wait anew
    assert set(map(type, lone.wait(1_900))) == {ClusterQuery}
    assert RequestVote in map(type, lone.wait(200))
    lone = Lone()
    tell(lone, *VOTERS, "n3", "n4")
    lone.hear("n1", ClusterQueryResponse(None))
    assert set(map(type, lone.wait(60_000))) == {ClusterQuery}, "two of five are not most"


def test_nobody_founds_a_log_beside_one_that_exists_or_before_the_first_of_the_pool() -> None:
    lone = Lone()
    for node in ("n1", "n2"):
        lone.hear(node, ClusterQueryResponse(None))
    lone.hear("n2", ClusterQueryResponse(LOG))
    assert set(map(type, lone.wait(3_000))) == {ClusterQuery}
    lone = Lone()
    tell(lone, "a", *VOTERS)
    for node in ("a", "n1", "n2"):
        lone.hear(node, ClusterQueryResponse(None))
    assert set(map(type, lone.wait(60_000))) == {ClusterQuery}


# snapshots


def test_a_snapshot_comes_in_parts_and_begins_again_with_another_leader() -> None:
    lone = Lone()
    lone.follow(1)
    data = encode(SnapshotData(5, 1, Config(VOTERS), (), ()))

    def part(offset: int, end: int, term: int = 1) -> Any:
        (answer,) = lone.hear("n1", InstallSnapshot(LOG, term, 5, 1, offset, len(data), data[offset:end], 7))
        return answer

    def wants(offset: int, term: int = 1) -> InstallSnapshotResponse:
        return InstallSnapshotResponse(LOG, term, 5, offset, 7)

    assert part(0, 4) == wants(4)
    assert part(6, 9) == wants(4), "a part in between was lost"
    assert part(4, 6) == wants(6)
    assert part(4, 6) == wants(6), "it came twice"
    assert part(0, 3) == wants(3)
    assert part(3, 5, term=2) == wants(0, 2)
    assert part(0, 5, term=2) == wants(5, 2)
    assert part(5, len(data), term=2) == AppendEntriesResponse(LOG, 2, True, 5, 7, 1)
    assert (lone.machine.snapshot().commit, lone.machine.snapshot().last_index) == (5, 5)
    assert part(0, 4, term=2) == AppendEntriesResponse(LOG, 2, True, 5, 7, 1), "it has that already"


def test_what_was_proposed_in_a_leaders_last_moment_is_left_to_the_next_one() -> None:
    lone = settled()
    lone.hear("n1", ForwardProposal(proposal(1)))
    lone.hear("n2", AppendEntriesResponse(LOG, 9, False, 0, 0, 1))
    assert lone.wait(10) == []
    assert lone.terms() == [1, 2]


def test_a_member_that_is_no_follower_has_nothing_to_acknowledge() -> None:
    lone = settled()
    lone.do(lone.machine.on_members(lone.now_ns, [member("n9")]))
    for answer in (AppendEntriesResponse(LOG, 2, True, 2, 0, 1), InstallSnapshotResponse(LOG, 2, 2, 0)):
        assert lone.hear("n9", answer) == []
    assert lone.machine.snapshot().drops == {"stale": 1}


def test_what_followers_say_of_another_log_does_not_count() -> None:
    lone = settled()
    propose(lone, 1)
    lone.hear("n1", AppendEntriesResponse(ClusterId(4, "n9"), 2, True, 3, 0, 1))
    assert lone.machine.snapshot().commit == 2


def test_a_log_that_was_founded_earlier_wins() -> None:
    lone = Lone()
    lone.follow(1, 1)
    older, younger = ClusterId(4, "n9"), ClusterId(6, "n1")
    assert lone.hear("n1", AppendEntries(younger, 9, 0, 0, 0, 0)) == [ClusterQueryResponse(LOG)]
    assert lone.machine.snapshot().drops["other_log"] == 1
    lone.hear("n1", ClusterQueryResponse(younger))
    assert lone.terms() == [1, 1]
    lone.hear("n1", ClusterQueryResponse(older))
    assert (lone.terms(), lone.machine.snapshot().drops["log_given_up"]) == ([], 1)


def test_a_member_of_a_younger_log_votes_at_once_in_the_older_one_if_it_cannot_have_voted_there_before() -> None:
    lone = Lone()
    lone.follow(1, 1)
    older = ClusterId(4, "n2")
    lone.hear("n2", ClusterQuery(4))
    (answer,) = lone.hear("n2", RequestVote(older, 3, 1, 1))
    assert (answer.cluster, answer.granted) == (older, True)
    lone = Lone()
    lone.follow(1, 1)
    oldest = ClusterId(0, "n9")
    (answer,) = lone.hear("n2", RequestVote(oldest, 3, 9, 3, forgetful=("n1",)))
    assert answer == RequestVoteResponse(oldest, 0, False, False, forgot=True), "that log is older than this run"
    assert lone.machine.forgetful() == ["n0", "n1"], "the asker knows of others"
    assert lone.machine.snapshot().drops["without_memory"] == 1


def test_the_remembered_cluster_queries_are_bounded_and_the_oldest_goes():
    lone = Lone()
    with patch("mpreg_consensus_raft.machine.MEMBERS_PER_POOL_MAX", 1):
        for node in ("n1", "n2"):
            lone.hear(node, ClusterQuery(7))
    assert list(lone.machine._state.cluster_queries) == ["n2"]
