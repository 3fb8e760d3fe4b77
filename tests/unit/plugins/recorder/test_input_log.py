"""The input log encodes the inputs of a node in segments."""

import tracemalloc

import pytest
from msgspec import msgpack

from mpreg_recorder.input_log import ENTRIES, LARGE, MANY, STEP, InputLog, checksum
from mpreg_recorder.proxy import _frames, _handled
from mpreg_recorder.ring import SEGMENT_BYTES


@pytest.fixture
def segments():
    return []


@pytest.fixture
def log(segments):
    return InputLog(segments.append, pytest.fail)


def counts(segments):
    return [len(msgpack.decode(segment.entries)) for segment in segments]


def test_small_entries_are_packed_together_and_large_ones_at_once(log, segments):
    on_frames, on_handled = _frames(log, lambda *_: []), _handled(log, lambda *_, **__: [])
    for _ in range(ENTRIES - 1):
        on_frames(0, "gossip", "a", [b"small"])
    assert segments == []
    on_handled(0, "call", "", b"small")
    on_handled(0, "call", "", b"x" * LARGE + b"x")
    on_frames(0, "gossip", "a", [b"x" * LARGE + b"x"])
    on_frames(0, "gossip", "a", [b"x" * 1_000] * 16)
    assert counts(segments) == [ENTRIES, 1, 1, 1]
    assert (log.entries, log.actions) == ([], [])


def test_a_paused_log_encodes_no_frame_but_gives_functions_their_ids(log, segments):
    def callback():
        pass

    log.is_paused = True
    _frames(log, lambda *_: [])(7, "routing", "a", [b"small"])
    log.close((STEP, 8, [("messages/subscribe", (callback,), {})]), [])
    log.flush()
    assert (segments, callback.external_id > 0) == ([(7, b"", 0, False)], True)


def test_a_result_that_changes_in_place_is_logged_anew(log):
    result = []
    for number in range(2):
        result.append(number)
        log.add_result(1, result, is_error=False)
    assert log.entries[0] != log.entries[1]


def test_a_burst_of_small_requests_waits_for_its_segment(log, segments):
    on_frames = _frames(log, lambda *_: [])
    for frames in ([b"x" * 1_000] * 16, [b"x" * 2_000] * 16, [b"x", b"x" * LARGE + b"x"]):
        on_frames(0, "routing", "a", frames)
    assert counts(segments) == [2, 1]


@pytest.mark.parametrize("value", ["x" * LARGE, ["x" * LARGE]])
def test_a_call_with_a_large_value_is_packed_at_the_end_of_its_step(log, segments, value):
    log.now_ns, log.calls = 0, []
    log.call("store/put", (value,), {})
    assert segments == []
    log.close((STEP, 0, log.calls), [])
    assert counts(segments) == [1]


@pytest.mark.slow
def test_a_segment_takes_no_more_memory_than_the_ring_counts_for_it(log, segments):
    tracemalloc.start()
    try:
        for size in range(100, 400):
            for _ in range(ENTRIES):
                log.add(("on_frames", 0, b"x" * size), ())
        held = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*/mpreg_recorder/input_log.py")])
    finally:
        tracemalloc.stop()
    assert sum(each.size for each in held.traces) <= sum(len(segment.entries) + SEGMENT_BYTES for segment in segments)


def test_after_an_error_the_log_holds_nothing():
    errors = []
    log = InputLog(pytest.fail, errors.append)
    for number in range(3 * ENTRIES):
        log.add(("on_frames", 0, object if number == ENTRIES else number), ())
    assert len(errors) == 1
    assert len(log.entries) < ENTRIES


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
