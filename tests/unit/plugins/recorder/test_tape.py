"""The tape packs what goes into a node."""

import tracemalloc

import pytest
from msgspec import msgpack

from mpreg_recorder.ring import PIECE_BYTES
from mpreg_recorder.tape import ENTRIES, LARGE, MANY, STEP, Tape, checksum
from mpreg_recorder.watched import _frames, _handled


@pytest.fixture
def pieces():
    return []


@pytest.fixture
def tape(pieces):
    return Tape(pieces.append, pytest.fail)


def counts(pieces):
    return [len(msgpack.decode(piece.entries)) for piece in pieces]


def test_small_entries_are_packed_together_and_large_ones_at_once(tape, pieces):
    on_frames, on_handled = _frames(tape, lambda *_: []), _handled(tape, lambda *_, **__: [])
    for _ in range(ENTRIES - 1):
        on_frames(0, "gossip", "a", [b"small"])
    assert pieces == []
    on_handled(0, "call", "", b"small")
    on_handled(0, "call", "", b"x" * LARGE + b"x")
    on_frames(0, "gossip", "a", [b"x" * LARGE + b"x"])
    on_frames(0, "gossip", "a", [b"x" * 1_000] * 16)
    assert counts(pieces) == [ENTRIES, 1, 1, 1]
    assert (tape.entries, tape.actions) == ([], [])


@pytest.mark.parametrize("value", ["x" * LARGE, ["x" * LARGE]])
def test_a_call_with_a_large_value_is_packed_at_the_end_of_its_step(tape, pieces, value):
    tape.now_ns, tape.calls = 0, []
    tape.call("store/put", (value,), {})
    assert pieces == []
    tape.close((STEP, 0, tape.calls), [])
    assert counts(pieces) == [1]


def test_a_piece_takes_no_more_memory_than_the_ring_counts_for_it(tape, pieces):
    tracemalloc.start()
    try:
        for size in range(100, 400):
            for _ in range(ENTRIES):
                tape.add(("on_frames", 0, b"x" * size), ())
        held = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*/mpreg_recorder/tape.py")])
    finally:
        tracemalloc.stop()
    assert sum(each.size for each in held.traces) <= sum(len(piece.entries) + PIECE_BYTES for piece in pieces)


def test_after_an_error_the_tape_holds_nothing():
    errors = []
    tape = Tape(pytest.fail, errors.append)
    for number in range(3 * ENTRIES):
        tape.add(("on_frames", 0, object if number == ENTRIES else number), ())
    assert len(errors) == 1
    assert len(tape.entries) < ENTRIES


@pytest.mark.parametrize(
    ("steps", "changed", "is_noticed"),
    [(1, 0, True), (MANY, MANY // 2, True), (4 * MANY, 0, True), (4 * MANY, -1, True), (4 * MANY, MANY, False)],
)
def test_the_checksum_has_the_actions_at_both_ends(steps, changed, is_noticed):
    wanted = [[f"send {number}"] for number in range(steps)]
    other = wanted.copy()
    other[changed] = ["send nothing"]
    assert (checksum(wanted) != checksum(other)) is is_noticed


def test_the_checksum_has_how_much_each_step_wanted():
    assert checksum([["send"] * MANY, ["send"] * MANY]) != checksum([["send"] * MANY, ["send"] * (MANY - 1)])
    assert checksum([["send"], []]) != checksum([[], ["send"]])
