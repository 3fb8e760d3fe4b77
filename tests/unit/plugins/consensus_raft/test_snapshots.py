"""Snapshots: how a leader sends one, what a follower takes of it, and that a restart brings back what was there."""

from random import Random
from typing import Any
from unittest.mock import patch

import msgspec
import pytest
from raft_lone import LOG, VOTERS, Lone, entry, leader_of

from mpreg_consensus_raft import follower
from mpreg_consensus_raft import machine as module
from mpreg_consensus_raft import state as raft_state
from mpreg_consensus_raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    ClusterId,
    Config,
    InstallSnapshot,
    InstallSnapshotResponse,
    Packed,
    ReadIndexResponse,
    RequestVote,
)
from mpreg_consensus_raft.state_machine import Checkpoint, KeyDecision, SnapshotData, encode, records
from mpreg_core import CatchUp, Decided, Proposal, ReadDone


def snapshot_of(index: int, term: int, *keys: str) -> bytes:
    kept = tuple(KeyDecision(1, Proposal(f"of {key}", key, b"v", "n1", 0, 1)) for key in keys)
    return encode(SnapshotData(index, term, Config(VOTERS), kept, tuple(each.proposal.id for each in kept)))


def whole(data: bytes, index: int, index_term: int, term: int = 1) -> InstallSnapshot:
    return InstallSnapshot(LOG, term, index, index_term, 0, len(data), data)


def decided(lone: Lone) -> list[str]:
    return [event.key for event in lone.events if isinstance(event, Decided)]


def write(lone: Lone, numbers: range, size: int) -> None:
    for number in numbers:
        value = Random(number).randbytes(size)
        lone.do(lone.machine.on_proposal(lone.now_ns, Proposal(f"p{number}", f"k{number}", value, "n0", 0, 10**9)))
        lone.wait(1)
        lone.hear("n2", AppendEntriesResponse(LOG, 2, True, lone.machine.snapshot().last_index, 0, 1))


def test_a_snapshot_goes_within_a_window_resumes_after_a_loss_and_is_followed_by_the_log() -> None:
    lone, far = leader_of(1, snapshot_after=16), Lone()
    write(lone, range(50), 10_000)

    def deliver(messages: list[Any]) -> list[Any]:
        return [it for each in messages for response in far.hear("n1", each) for it in lone.hear("n1", response)]

    window = lone.hear("n1", AppendEntriesResponse(LOG, 2, False, 0, 0, 1))
    assert [len(each.data) for each in window] == [16_384] * 4
    assert lone.hear("n1", InstallSnapshotResponse(LOG, 1, window[0].index, 16_384)) == [], "of another term"
    assert lone.hear("n1", InstallSnapshotResponse(LOG, 2, window[0].index - 1, 16_384)) == [], "of another snapshot"
    assert deliver(window[:2]), "these are lost, with the rest"
    assert far.machine.catch_up() == CatchUp(32_768, window[0].total, "bytes")
    write(lone, range(50, 150), 1)
    heartbeats = [each for each in lone.wait(300) if isinstance(each, InstallSnapshot)]
    assert [each.data for each in heartbeats] == [b""] * 3
    messages, received = deliver(heartbeats), 32_768
    while messages:
        received += sum(len(each.data) for each in messages if isinstance(each, InstallSnapshot))
        messages = deliver(messages)
    assert (received, far.machine.snapshot().keys, far.machine.catch_up()) == (window[0].total, 150, None)


@pytest.mark.parametrize("snapshot_after", [16, 4_096])
def test_small_keys_are_compressed(snapshot_after) -> None:
    lone, far = leader_of(1, snapshot_after=snapshot_after), Lone()
    write(lone, range(300), 10)
    far.see_bootstrap()
    messages = lone.hear("n1", AppendEntriesResponse(LOG, 2, False, 0, 0, 1))
    assert any(isinstance(it, Packed) for it in messages)
    while messages:
        messages = [it for each in messages for response in far.hear("n1", each) for it in lone.hear("n1", response)]
    assert far.machine.snapshot().keys == 300
    far.hear("n1", Packed(b"junk"))
    assert far.machine.snapshot().drops["malformed"] == 1


def test_a_snapshot_tells_only_what_is_new() -> None:
    lone = Lone()
    lone.follow(1)
    data = snapshot_of(3, 1, "a")
    lone.hear("n1", whole(data, 3, 1))
    assert decided(lone) == ["a"]
    data = snapshot_of(5, 1, "a", "b")
    lone.hear("n1", whole(data, 5, 1))
    assert decided(lone) == ["b"]


def test_a_snapshot_is_reported_in_bounded_steps_and_a_read_waits_for_the_last(monkeypatch) -> None:
    monkeypatch.setattr(module, "REPLAY_MAX", 10)
    lone = Lone()
    lone.follow(1)
    (asked,) = lone.do(lone.machine.on_read(lone.now_ns, "read", 10**9))
    lone.hear("n1", whole(snapshot_of(30, 1, *map(str, range(25))), 30, 1))
    assert (len(decided(lone)), lone.machine.catch_up()) == (10, CatchUp(10, 25, "keys"))
    lone.hear("n1", ReadIndexResponse(asked.nonce, 30))
    assert not lone.events
    lone.wait(1)
    assert (len(decided(lone)), lone.events[-1], lone.machine.catch_up()) == (15, ReadDone("read", True), None)


def test_a_snapshot_of_an_old_term_or_of_an_absurd_size_is_not_taken() -> None:
    lone = Lone()
    lone.follow(3)
    data = snapshot_of(5, 1)
    assert lone.hear("n2", whole(data, 5, 1, term=2)) == [AppendEntriesResponse(LOG, 3, False, 0, 0, 1)]
    with patch.object(follower, "SNAPSHOT_BYTES_MAX", len(data) - 1):
        assert lone.hear("n1", whole(data, 5, 1, term=3)) == [InstallSnapshotResponse(LOG, 3, 5, 0)]
    assert lone.machine.snapshot().commit == 0


def test_a_member_without_memory_votes_when_it_has_all_that_its_leader_has_decided() -> None:
    lone, old = Lone(), ClusterId(0, "n9")  # a log that is older than this run
    question = RequestVote(old, 3, 9, 9, trial=True)
    snapshot = msgspec.structs.replace(whole(snapshot_of(5, 1), 5, 1, 2), cluster=old)
    heard = (
        ("a leader that has not committed anything", AppendEntries(old, 2, 0, 0, 0, 0), False),
        (
            "a snapshot: more may be committed",
            snapshot,
            False,
        ),
        (
            "only a decision of an older leader: this one may not know the last",
            AppendEntries(old, 2, 5, 1, 5, 0),
            False,
        ),
        ("a decision of the leader", AppendEntries(old, 2, 5, 1, 6, 0, (entry(2, 6),)), True),
    )
    for why, message, votes in heard:
        lone.hear("n1", message)
        lone.now_ns += 10**12
        assert [answer.granted for answer in lone.hear("n2", question)] == [votes], why


def test_a_restart_brings_back_what_was_there() -> None:
    lone = Lone(snapshot_after=16)
    lone.follow(1)
    for at in range(1, 60):
        lone.hear("n1", AppendEntries(LOG, 1, at, 1, at, 0, (entry(1, at),)))
    again = Lone(tuple(lone.records), snapshot_after=16)
    before, after = lone.machine.snapshot(), again.machine.snapshot()
    for field in ("term", "last_index", "log_entries", "log_bytes", "voters", "keys", "held_bytes"):
        assert getattr(after, field) == getattr(before, field), field
    assert 0 < after.commit <= before.commit
    assert after.journal_bytes >= sum(map(len, lone.records))
    again.hear("n1", AppendEntries(LOG, 1, 60, 1, 60, 0))
    assert again.machine.snapshot().commit == 60


def test_a_long_journal_is_written_anew_now_and_then_and_not_with_each_record() -> None:
    lone = Lone()
    lone.follow(1)
    with patch.object(raft_state, "CHECKPOINT_BYTES_MIN", 1_000):
        for at in range(1, 200):
            lone.hear("n1", AppendEntries(LOG, 1, at, 1, at, 0, (entry(1, at),)))
    assert 1 < sum(isinstance(records.decode(each), Checkpoint) for each in lone.records) < 20


def test_after_a_restart_decisions_are_told_again_in_bounded_steps() -> None:
    lone = Lone()
    lone.follow(1)
    data = snapshot_of(9, 1, *map(str, range(25)))
    lone.hear("n1", whole(data, 9, 1))
    with patch.object(module, "REPLAY_MAX", 10):
        again, told = Lone(tuple(lone.records)), []
        while decided(again):
            told.append(len(decided(again)))
            due_ns = again.machine.next_deadline()
            assert due_ns > again.now_ns
            again.now_ns = due_ns
            again.do(again.machine.on_deadline(due_ns))
    assert told == [10, 10, 5]
