"""Syncs that take longer than the election timeout, which is 0.5 s here."""

from raft_lone import LOG, Lone, entry, lead

from mpreg_consensus_raft.messages import AppendEntries, RequestVote, RequestVoteResponse


def slow_follower():
    lone = Lone()
    lone.follow(1)
    lone.wait(1_000)
    lone.is_slow = True
    return lone


def test_a_leader_waits_for_slow_disks_but_not_for_ever():
    lone = Lone()
    lone.follow(1)
    lead(lone, 2, is_slow=True)
    lone.wait(2_000)
    assert lone.machine.snapshot().role == "leader"
    lone.wait(3_200)
    assert lone.machine.snapshot().role == "follower"


def test_a_candidate_counts_a_vote_that_took_two_slow_syncs():
    lone = slow_follower()
    lone.hear("n2", RequestVoteResponse(LOG, 2, True, True))
    lone.wait(1_200)
    lone.sync()
    lone.wait(1_200)
    lone.hear("n2", RequestVoteResponse(LOG, 2, True, False))
    assert lone.machine.snapshot().role == "leader"


def test_a_voter_campaigns_only_after_its_slow_vote_could_count():
    lone = slow_follower()
    lone.hear("n2", RequestVote(LOG, 2, 1, 1))
    lone.wait(1_200)
    assert lone.sync() == [RequestVoteResponse(LOG, 2, True, False)]
    lone.wait(3_400)
    assert lone.machine.snapshot().role == "trying"


def test_a_slow_follower_misses_its_leader_in_the_usual_time():
    lone = slow_follower()
    lone.hear("n2", RequestVote(LOG, 2, 1, 1))
    lone.wait(1_200)
    lone.sync()
    lone.hear("n2", AppendEntries(LOG, 2, 1, 1, 0, 0, ()))
    lone.wait(1_000)
    assert lone.machine.snapshot().role == "trying"


def test_a_slow_follower_responds_to_heartbeats_but_acknowledges_no_entry_before_its_sync():
    lone = Lone()
    lone.follow(1)
    lone.is_slow = True
    assert lone.hear("n1", AppendEntries(LOG, 1, 1, 1, 0, 0, (entry(1, 1),))) == []
    responses = []
    for round_ in range(1, 20):
        lone.wait(400)
        responses += lone.hear("n1", AppendEntries(LOG, 1, 2, 1, 0, round_))
    # after ten election timeouts, the disk counts as hung
    assert [(it.ok, it.index, it.round) for it in responses] == [(True, 0, round_) for round_ in range(1, 13)]
    assert lone.sync()[-1].index == 2


def test_a_candidate_with_a_fast_disk_counts_a_vote_that_comes_after_its_timeout():
    lone = Lone()
    lone.follow(1)
    lone.wait(1_000)
    lone.hear("n2", RequestVoteResponse(LOG, 2, True, True))
    lone.wait(3_000)
    assert lone.machine.snapshot().role == "trying"
    lone.hear("n2", RequestVoteResponse(LOG, 2, True, False))
    assert (lone.machine.snapshot().role, lone.machine.snapshot().term) == ("leader", 2)


def test_a_former_leader_counts_no_vote_of_its_term_again():
    lone = Lone()
    lone.follow(1)
    lead(lone, 2)
    lone.wait(3_000)
    lone.hear("n1", RequestVoteResponse(LOG, 2, True, False))
    assert lone.machine.snapshot().role == "trying"


def test_a_voter_grants_no_pre_vote_while_its_slow_vote_could_count():
    lone = slow_follower()
    lone.hear("n2", RequestVote(LOG, 2, 1, 1))
    lone.wait(1_200)
    lone.hear("n1", RequestVote(LOG, 3, 1, 1, trial=True))
    assert lone.sync() == [RequestVoteResponse(LOG, 2, True, False)]
