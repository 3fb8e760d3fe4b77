"""The messages and syncs of a write, alone and in a series, and what a series does when a member fails."""

import pytest
from msgspec import structs
from quorum_story import member

from mpreg_consensus_quorum.messages import BATCH_MAX, BATCHED_BYTES_MAX, Commit
from mpreg_consensus_quorum.series import HEDGE_NS, HOLD_NS, SERIES_MIN
from mpreg_core import seconds

HOP_S = 0.0002


def write(pool, within_s=0.002, at="n0"):
    name = pool.propose(at)
    assert pool.run(within_s, until=lambda: at in pool.committed_at(name))
    return name


def cost_of(pool, writes, rest_s=0.0):
    """Return the messages of the pool, and the syncs of each node."""
    messages, before = pool.messages, [len(node.records) for node in pool.nodes.values()]
    for _ in range(writes):
        write(pool)
    pool.run(rest_s)
    return pool.messages - messages, [len(it.records) - n for it, n in zip(pool.nodes.values(), before, strict=True)]


@pytest.fixture
def pool(make_pool):
    """Three voters. n0 is in a series, and prefers n1."""
    pool = make_pool(3, delay=(HOP_S, HOP_S))
    pool.run(0.01)
    cost_of(pool, SERIES_MIN + 4)
    yield pool
    pool.check()


def test_a_write_after_a_pause_takes_six_messages_and_one_sync_at_each_voter(pool):
    pool.run(0.2)
    assert cost_of(pool, 1, rest_s=HOP_S) == (6, [1, 1, 1])
    assert len({node.applied["k"] for node in pool.nodes.values()}) == 1


def test_a_write_in_a_series_takes_two_messages_and_two_syncs(pool):
    batches_of_commits = 4
    assert cost_of(pool, 20) == (2 * 20 + batches_of_commits, [20, 20, 0])


def test_all_learn_the_last_write_of_a_series_in_time_and_write_it_down(pool):
    name = write(pool)
    pool.run(seconds(HOLD_NS) + HOP_S)
    assert pool.committed_at(name) == ["n0", "n1", "n2"]
    assert cost_of(pool, 0, rest_s=0.2) == (0, [1, 1, 1])


@pytest.mark.parametrize("at", ["n1", "n2"])
def test_a_read_elsewhere_does_not_wait_for_a_held_commit(pool, at):
    name, read = write(pool), pool.read(at)
    pool.run(2 * HOP_S)
    assert pool.read_done(read).ok
    assert at in pool.committed_at(name)


@pytest.mark.parametrize("at", ["n1", "n2"])
def test_a_read_elsewhere_waits_no_longer_than_the_write_in_flight(pool, at):
    name, read = pool.propose("n0"), pool.read(at)
    assert pool.run(0.002, until=lambda: pool.committed_at(name))
    assert pool.run(HOP_S, until=lambda: pool.read_done(read))


def test_a_long_series_survives_a_short_pause(pool):
    cost_of(pool, 10, rest_s=0.005)
    assert cost_of(pool, 1)[1] == [1, 1, 0]


def test_a_writer_that_awaits_each_write_elsewhere_is_seldom_delayed(pool):
    delayed = 0
    for _ in range(18):
        name = write(pool)
        pool.run(HOP_S)
        delayed += len(pool.committed_at(name)) < 3
        assert pool.run(0.005, until=lambda name=name: len(pool.committed_at(name)) == 3)
    assert delayed <= 3


def test_another_proposer_ends_the_series(pool):
    pool.propose("n2", "other")
    name = write(pool)
    pool.run(HOP_S)
    assert len(pool.committed_at(name)) == 3


def test_the_loss_of_the_preferred_voter_delays_one_write(pool):
    pool.crash("n1")
    write(pool, seconds(HEDGE_NS) + 0.004)
    assert cost_of(pool, 20)[1] == [20, 0, 20]


def test_a_preferred_voter_that_has_become_slow_is_replaced(pool):
    deliver = pool.deliver
    pool.deliver = lambda source, to, frame: pool.after((0.005 * (to == "n1"),) * 2, lambda: deliver(source, to, frame))
    for _ in range(20):
        write(pool, 0.01)
    assert cost_of(pool, 5)[1][2] == 5


@pytest.mark.parametrize("news", [{"status": "failed"}, {"started_ms": 77}], ids=["failed", "restarted"])
@pytest.mark.parametrize("last_key", ["k", "other"])
def test_the_others_learn_the_held_commits_of_a_failed_proposer_without_a_read(pool, last_key, news):
    pool.cut = {("n0", "n2")}
    name = write(pool)
    if last_key == "other":  # it carries the commit to n1 only
        pool.propose("n0", last_key)
    pool.crash("n0")
    pool.run(0.01)
    failed = structs.replace(member("n0"), **news)
    for node in pool.nodes.values():
        pool.step(node, lambda machine: machine.on_members(pool.now_ns, [failed]))
    assert pool.run(0.1, until=lambda: len(pool.committed_at(name)) == 3)


def test_a_proposer_that_leaves_sends_its_held_commits(pool):
    name = write(pool)
    pool.step(pool.nodes["n0"], lambda machine: machine.on_leave(pool.now_ns))
    pool.crash("n0")
    assert pool.run(HOP_S, until=lambda: len(pool.committed_at(name)) == 3)


@pytest.mark.parametrize("status", ["failed", "left"])
def test_a_voter_fetches_the_commits_that_a_lost_proposer_sent_only_to_others(pool, status):
    cost_of(pool, 10)  # n2 then has no open vote to recover
    pool.cut = {("n0", "n2")}
    name = write(pool)
    pool.run(0.01)
    pool.crash("n0")
    lost = structs.replace(member("n0"), status=status)
    pool.step(pool.nodes["n2"], lambda machine: machine.on_members(pool.now_ns, [lost]))
    assert pool.run(0.01, until=lambda: "n2" in pool.committed_at(name))


def test_a_write_with_a_short_timeout_goes_to_all_voters(pool):
    pool.crash("n1")
    name = pool.propose("n0", timeout=seconds(HEDGE_NS))
    assert pool.run(0.002, until=lambda: pool.committed_at(name))


def test_all_voters_vote_if_round_trips_are_long(make_pool):
    pool = make_pool(3, delay=(0.03, 0.03))
    for _ in range(SERIES_MIN + 4):
        write(pool, 1)
    senders, deliver = [], pool.deliver
    pool.deliver = lambda source, to, frame: (senders.append(source), deliver(source, to, frame))
    for _ in range(4):
        write(pool, 0.07)
    assert senders.count("n2") >= 3


def test_a_learner_gets_the_commits_of_a_series(make_pool):
    pool = make_pool(4, voters=3, delay=(HOP_S, HOP_S))
    pool.run(0.01)
    pool.nodes["n0"].machine._state.learners = ("n3",)
    cost_of(pool, SERIES_MIN + 4)
    name = write(pool)
    assert pool.committed_at(name) == ["n0"]
    assert pool.run(seconds(HOLD_NS) + HOP_S, until=lambda: "n3" in pool.committed_at(name))


def is_held(pool, name, hop_s=HOP_S):
    """True if a voter still lacks a proposal's commit one hop after its proposer has it."""
    assert pool.run(0.1, until=lambda: "n0" in pool.committed_at(name))
    pool.run(hop_s)
    return "n2" not in pool.committed_at(name)


def test_a_pause_ends_a_series_however_long_it_was(pool):
    cost_of(pool, 60, rest_s=0.02)
    assert [is_held(pool, pool.propose("n0")) for _ in range(SERIES_MIN + 1)] == [False] * SERIES_MIN + [True]


def test_concurrent_proposals_are_a_series_also_after_a_pause(pool):
    pool.run(0.2)
    names = [pool.propose("n0", f"key-{number}") for number in range(SERIES_MIN + 4)]
    assert is_held(pool, names[-1])


def test_a_series_that_a_read_has_ended_begins_from_zero(pool):
    read = pool.read("n1")
    assert pool.run(0.002, until=lambda: pool.read_done(read))
    assert not any(is_held(pool, pool.propose("n0")) for _ in range(SERIES_MIN))
    assert cost_of(pool, 1)[1] == [1, 1, 1], "its first write finds the fastest quorum"
    assert cost_of(pool, 1)[1] == [1, 1, 0]


def test_a_write_of_an_ended_series_is_not_held_by_the_next_series(pool):
    name = pool.propose("n0")
    pool.read("n1")
    pool.run(1.5 * HOP_S)
    for number in range(SERIES_MIN + 1):
        pool.propose("n0", f"key-{number}")
    assert not is_held(pool, name)


def test_held_commits_are_sent_before_another_quorum_is_preferred(me):
    for number in range(SERIES_MIN + 1):
        me.propose(f"p{number}", key=f"k{number}").promise("a", "b", key=f"k{number}")
    assert me.vote("a", "b", key="k0").sent(Commit) == []
    sent = me.vote("a", "c", key="k1").sent(Commit)
    assert sorted((node, it.decision.proposal.id) for to, it in sent for node in to) == [(it, "p0") for it in "abcd"]


def test_a_change_of_the_voters_ends_the_series(make_pool):
    pool = make_pool(4, voters=3, delay=(HOP_S, HOP_S))
    pool.run(0.01)
    cost_of(pool, SERIES_MIN + 4)
    pool.set_voters(pool.nodes, 2)
    while "n3" not in pool.nodes["n0"].machine.voters():
        write(pool, 0.1)
    assert not is_held(pool, pool.propose("n0"))


def test_a_write_that_the_preferred_voter_rejects_takes_a_higher_ballot_when_that_quorum_is_late(pool):
    cost_of(pool, SERIES_MIN, rest_s=seconds(HOLD_NS) + HOP_S)
    pool.cut = {("n2", "n0")}
    pool.propose("n2")
    pool.crash("n2")
    pool.run(HOP_S)
    write(pool, seconds(HEDGE_NS) + 0.006)


def test_a_late_vote_does_not_end_a_series_if_no_other_voter_could_be_asked(make_pool):
    pool = make_pool(2, delay=(HOP_S, HOP_S))
    pool.run(0.01)
    cost_of(pool, SERIES_MIN + 4)
    pool.disk = (2 * seconds(HEDGE_NS),) * 2
    name = write(pool, 0.1)
    pool.run(HOP_S)
    assert pool.committed_at(name) == ["n0"]


def test_a_late_quorum_ends_the_series(pool):
    pool.crash("n1")
    assert not is_held(pool, pool.propose("n0"))


def test_the_commit_of_a_large_value_is_not_held(pool):
    assert is_held(pool, pool.propose("n0", value=bytes(BATCHED_BYTES_MAX)))
    assert not is_held(pool, pool.propose("n0", value=bytes(BATCHED_BYTES_MAX + 1)))


def test_the_commit_of_a_write_that_has_timed_out_is_not_held(pool):
    name = pool.propose("n0", timeout=HOP_S)
    assert not is_held(pool, name)
    assert pool.status(name, "n0") == ["timeout", "committed"]


def test_a_held_commit_and_an_unwritten_decision_delay_no_earlier_timer(me):
    for number in range(SERIES_MIN + 1):
        me.propose(f"p{number}", key=f"k{number}").promise("a", "b", key=f"k{number}")
    me.propose("short", seconds=seconds(HOLD_NS) / 2)
    assert me.vote("a", "b", key="k0").sent(Commit) == []
    assert me.wait(seconds(HOLD_NS) / 2).ends() == [("p0", "committed"), ("short", "timeout")]


def test_a_full_batch_of_commits_is_not_held(pool):
    pool.run(seconds(HOLD_NS))
    names = [pool.propose("n0", f"key-{number}") for number in range(BATCH_MAX)]
    assert not is_held(pool, names[-1])


def test_a_pool_that_votes_by_hand_has_no_series(pool):
    pool.nodes["n0"].machine._state.is_auto_voting = False
    assert not is_held(pool, pool.propose("n0"))


def test_the_preferred_quorum_gets_the_time_of_its_round_trips(make_pool):
    pool = make_pool(3, delay=(0.006, 0.006))
    for _ in range(2 * SERIES_MIN):
        write(pool, 1)
    senders, deliver = [], pool.deliver
    pool.deliver = lambda source, to, frame: (senders.append(source), deliver(source, to, frame))
    for _ in range(20):
        write(pool, 0.02)
    assert senders.count("n2") <= 4
