"""Large writes wait until few bytes are in flight, take turns by size, and keep the order of their key."""

from random import Random

import pytest

from mpreg_core.limits import PROPOSED_BYTES_MAX
from mpreg_node.features.state.byte_window import SMALL_BYTES, ByteWindow


def admitted(window):
    writes = []
    while (write := window.first) is not None:
        window.admit_first()
        writes.append(write)
    return writes


def test_a_small_write_passes_an_import_and_a_medium_one_takes_turns_with_it():
    window = ByteWindow()
    assert [window.enter(name, name, 200_000) for name in "abcde"] == [True, True, False, False, False]
    assert window.enter("small", "other", SMALL_BYTES)
    assert not window.enter("medium", "medium", 2_000)
    window.leave("a")
    window.leave("b")
    assert admitted(window) == ["c", "medium", "d"]


@pytest.mark.parametrize("seed", range(3))
def test_the_bytes_are_bounded_each_key_keeps_its_order_and_nothing_stays(seed):
    rng, window, sizes, keys, waiting, running = Random(seed), ByteWindow(), {}, {}, [], []

    def start(write):
        waiting.remove(write)
        assert not any(keys[it] == keys[write] and it < write for it in waiting)
        assert (
            sizes[write] <= SMALL_BYTES
            or sum(sizes[it] for it in running if sizes[it] > SMALL_BYTES) < PROPOSED_BYTES_MAX
        )
        running.append(write)

    for write in range(400):
        if write < 200:
            sizes[write], keys[write] = rng.choice((10, 5_000, 200_000)), rng.randrange(12)
            waiting.append(write)
            if window.enter(write, keys[write], sizes[write]):
                start(write)
        if (write >= 200 or rng.random() < 0.7) and (writes := rng.choice((running, running, waiting)) or running):
            window.leave(writes.pop(rng.randrange(len(writes))))
        for each in admitted(window):
            start(each)
    assert (waiting, running, window._lanes, window._open_bytes) == ([], [], {}, 0)
