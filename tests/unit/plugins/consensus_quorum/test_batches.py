"""Concurrent proposals share messages and records."""

import pytest

from mpreg_consensus_quorum.batches import batched, unpacked
from mpreg_consensus_quorum.messages import (
    BATCH_MAX,
    BATCHED_BYTES_MAX,
    NO_CLUSTER,
    Ballot,
    Batch,
    Commit,
    Decision,
    Fetch,
    Inventory,
    InventoryRequest,
    Packed,
    Vote,
)
from mpreg_core import FRAME_BYTES_MAX, KEY_BYTES_MAX, Proposal, Send
from mpreg_core.frames.codec import encode_body


def cost_of(pool, count):
    """Propose so many keys at once. Return the messages of the pool, and the records of one acceptor."""
    messages, records = pool.messages, len(pool.nodes["n1"].records)
    names = [pool.propose("n0", f"k{number}") for number in range(count)]
    assert pool.run(0.05, until=lambda: all(len(pool.committed_at(name)) == 3 for name in names))
    return pool.messages - messages, len(pool.nodes["n1"].records) - records


@pytest.mark.slow
def test_fifty_proposals_cost_the_messages_and_records_of_two(make_pool):
    assert cost_of(make_pool(3), 50) == cost_of(make_pool(3), 2)


def test_fetched_decisions_are_compressed(make_pool):
    pool = make_pool(3)
    cost_of(pool, BATCH_MAX)
    machine = pool.nodes["n0"].machine
    fetch = Fetch(machine._state.voter_set.config_id.cluster, tuple((f"k{it}", 0) for it in range(BATCH_MAX)))
    sent = [it.message for it in machine.on_message(pool.now_ns, "n2", fetch) if isinstance(it, Send)]
    assert Packed in map(type, sent)
    machine.on_message(pool.now_ns, "n2", Packed(b"junk"))
    assert machine.snapshot().drops["malformed"] == 1


def test_a_page_of_keys_is_compressed_unless_it_is_for_a_read(make_pool, monkeypatch):
    monkeypatch.setattr("mpreg_core.toolbox.compression.MESSAGE_BYTES_MIN", 0)
    pool = make_pool(3)
    cost_of(pool, 100)
    machine = pool.nodes["n0"].machine

    def page(page_bytes):
        request = InventoryRequest(machine._state.voter_set.config_id, 1, 0, 0, page_bytes)
        return [it.message for it in machine.on_message(pool.now_ns, "n2", request) if isinstance(it, Send)][-1]

    assert isinstance(page(0), Inventory)
    assert unpacked(page(32_768)) == page(0)


def test_batches_keep_the_order_of_each_members_messages():
    a, b, c, d, e = (Vote(key, 1, Ballot(1, "x", 1), True) for key in "abcde")
    fetch = Fetch(NO_CLUSTER, ())
    sends = [Send((to,), it, "stream") for to, it in (("x", a), ("x", b), ("x", fetch), ("x", c), ("y", d), ("x", e))]
    assert [it.message for it in batched(sends)] == [Batch((a, b)), fetch, c, d, e]


def test_the_largest_batch_fits_a_frame_and_a_larger_value_goes_alone():
    name, voters = "\U0001f600" * 256, tuple(f"{number:063}" for number in range(99))

    def commits(size):
        proposal = Proposal(name, "k" * KEY_BYTES_MAX, bytes(size), name, 2**62, 2**62, 2**53, 2**53)
        return [Send(("x",), Commit(NO_CLUSTER, Decision(2**53, proposal, 2**53, voters, ()), 2**53))] * (BATCH_MAX + 1)

    full, rest = batched(commits(BATCHED_BYTES_MAX))
    assert (len(full.message.messages), type(rest.message)) == (BATCH_MAX, Commit)
    assert len(encode_body(full.message)) < FRAME_BYTES_MAX - 1024
    assert batched(large := commits(BATCHED_BYTES_MAX + 1)) == large
