"""Delays double up to their limit."""

import pytest

from mpreg_core import Backoff

SEQUENCES = [
    (Backoff(1, 8), [1, 2, 4, 8, 8]),
    (Backoff(2, 30), [2, 4, 8, 16, 30, 30]),
    (Backoff(0.05, 1.0), [0.05, 0.1, 0.2, 0.4, 0.8, 1.0, 1.0]),
    (Backoff(5, 5), [5, 5]),
    (Backoff(7, 5), [5, 5]),
]


@pytest.mark.parametrize(("backoff", "delays"), SEQUENCES)
def test_the_count_and_the_previous_delay_give_the_same_sequence(backoff, delays):
    assert [backoff.delay(attempt) for attempt in range(len(delays))] == delays
    assert [backoff.after(previous) for previous in (0, *delays[:-1])] == delays


@pytest.mark.parametrize(
    ("backoff", "attempt", "delay"),
    [(Backoff(3, 8), -1, 3), (Backoff(0.05, 5.0), 10**9, 5.0), (Backoff(1, 1 << 62), 10**9, 1 << 62)],
)
def test_any_count_gives_a_delay_within_the_bounds_and_of_their_type(backoff, attempt, delay):
    assert backoff.delay(attempt) == delay
    assert type(backoff.delay(attempt)) is type(delay)
