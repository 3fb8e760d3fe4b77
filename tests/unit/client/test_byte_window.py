"""Large writes wait until few bytes are in flight, take turns by size, and keep the order of their key."""

from random import Random

import pytest

from mpreg_client.flow_control.byte_window import DELAY_NS, SMALL_BYTES, ByteLimit, ByteWindow
from mpreg_core.limits import PROPOSED_BYTES_MAX, PROPOSED_BYTES_MIN


def admitted(window):
    writes = []
    while (write := window.first) is not None:
        window.admit_first(0)
        writes.append(write)
    return writes


def test_a_small_write_passes_an_import_and_a_medium_one_takes_turns_with_it():
    window = ByteWindow()
    assert [window.enter(0, name, name, 200_000) for name in "abcde"] == [True, True, False, False, False]
    assert window.enter(0, "small", "other", SMALL_BYTES)
    assert not window.enter(0, "medium", "medium", 2_000)
    window.leave(1, "a")
    window.leave(2 * DELAY_NS, "b")
    assert admitted(window) == ["c", "medium", "d"]


@pytest.mark.parametrize(
    ("bytes_s", "least", "most"),
    [(1e6, PROPOSED_BYTES_MIN, 1e6), (1e7, 1e6, 5e6), (1e9, PROPOSED_BYTES_MAX, PROPOSED_BYTES_MAX)],
)
def test_the_limit_fills_a_link_up_to_a_small_delay(bytes_s, least, most):
    limit = ByteLimit()
    for _ in range(20):
        for place in range(1 + limit.bytes // 100_000):
            limit.on_end(100_000, round(1e9 * (0.3 + place * 100_000 / bytes_s)), others_wait=True)
    assert least <= limit.bytes <= most


@pytest.mark.parametrize("seed", range(3))
def test_the_bytes_are_bounded_each_key_keeps_its_order_and_nothing_stays(seed):
    rng, window, sizes, keys, waiting, running = Random(seed), ByteWindow(), {}, {}, [], []

    def start(write):
        waiting.remove(write)
        assert not any(keys[it] == keys[write] and it < write for it in waiting)
        assert (
            sizes[write] <= SMALL_BYTES
            or sum(sizes[it] for it in running if sizes[it] > SMALL_BYTES) < window._limit.bytes
        )
        running.append(write)

    for write in range(400):
        if write < 200:
            sizes[write], keys[write] = rng.choice((10, 5_000, 200_000)), rng.randrange(12)
            waiting.append(write)
            if window.enter(0, write, keys[write], sizes[write]):
                start(write)
        if (write >= 200 or rng.random() < 0.7) and (writes := rng.choice((running, running, waiting)) or running):
            window.leave(rng.randrange(2 * DELAY_NS), writes.pop(rng.randrange(len(writes))))
        for each in admitted(window):
            start(each)
    assert (waiting, running, window._lanes, window._open_bytes) == ([], [], {}, 0)
