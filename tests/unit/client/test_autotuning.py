"""A receive window grows while it alone keeps the reader waiting."""

import pytest

from mpreg_client.parts.autotuning import HALVING_S, STEP_S, STEP_WINDOWS, Autotuning

WINDOW = 1000
STEP = STEP_WINDOWS * WINDOW


def growth_after(tuning, *times_s):
    for now_s in times_s:
        tuning.tune(now_s, WINDOW)
    return tuning.growth


@pytest.fixture
def waiting():
    """The sender is blocked, and the reader has read all."""
    tuning = Autotuning()
    tuning.on_segment(0, has_items=False, is_blocked=True)
    assert (tuning.on_wait(0), tuning.on_wait(0.001)) == (True, False)
    return tuning


def test_it_grows_with_the_time_of_a_wait_and_not_with_the_number_of_checks(waiting):
    assert [growth_after(waiting, it * STEP_S) for it in (0.9, 1.1, 1.2, 2, 2.2)] == [0, STEP, STEP, STEP, 2 * STEP]


def test_it_does_not_grow_for_a_slow_sender_or_a_slow_reader():
    slow_sender, slow_reader = Autotuning(), Autotuning()
    slow_sender.on_wait(0)
    slow_reader.on_segment(0, has_items=True, is_blocked=True)
    assert (growth_after(slow_sender, 1), growth_after(slow_reader, 1)) == (0, 0)


def test_it_halves_while_the_reader_never_waits(waiting):
    growth_after(waiting, STEP_S)
    waiting.on_segment(10, has_items=True, is_blocked=False)
    growths = [growth_after(waiting, 10 + it * HALVING_S) for it in (0.9, 1, 1.5, 2, 3)]
    assert growths == [STEP, STEP // 2, STEP // 2, STEP // 4, 0]


def test_after_a_cut_it_grows_only_once_the_sender_is_blocked_again(waiting):
    growth_after(waiting, STEP_S)
    waiting.limit(500)
    waiting.on_wait(0.1)
    assert growth_after(waiting, 0.2) == 500
    waiting.on_segment(0.2, has_items=False, is_blocked=True)
    assert growth_after(waiting, 0.3) == 500 + STEP_WINDOWS * (WINDOW + 500)
