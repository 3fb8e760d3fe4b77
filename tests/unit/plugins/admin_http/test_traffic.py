"""Requests by time: counted where they ended, and told as whole steps of the last hour."""

import pytest

from mpreg_admin_http.metrics.request_batches import Batch
from mpreg_admin_http.metrics.traffic import KEPT_MAX, STEP_S, Traffic

NOON = 1_000_000.0


def ended(traffic, at, outcome="ok", ms=1.0):
    traffic.add(Batch("s", outcome, 1, [int(ms * 1e6)]), at)


def test_an_hour_is_told_in_steps_without_the_current_one():
    traffic = Traffic()
    ended(traffic, NOON)
    ended(traffic, NOON + 1, "timeout")
    ended(traffic, NOON + 2 * STEP_S)
    answer = traffic.report(NOON + 2 * STEP_S)
    assert (answer.ok[-3:], answer.failed[-3:]) == ([0, 1, 0], [0, 1, 0])
    assert len(answer.ok) == len(answer.half_ms) == KEPT_MAX - 1
    assert answer.begin + answer.step * (KEPT_MAX - 3) == NOON
    assert answer.half_ms[-1] is None


@pytest.mark.slow
def test_what_is_older_than_an_hour_is_forgotten():
    traffic = Traffic()
    for step in range(2 * KEPT_MAX):
        ended(traffic, NOON + step * STEP_S)
    assert sum(traffic.report(NOON + 2 * KEPT_MAX * STEP_S).ok) == KEPT_MAX - 1
    assert sum(traffic.report(NOON + 4 * KEPT_MAX * STEP_S).ok) == 0


@pytest.mark.parametrize(("durations_ms", "half", "most"), [([5], 5, 5), ([1] * 98 + [80, 90], 1, 80), ([0], 0, 0)])
def test_percentiles_are_a_fifth_too_high_at_most(durations_ms, half, most):
    traffic = Traffic()
    for ms in durations_ms:
        ended(traffic, NOON, ms=ms)
    answer = traffic.report(NOON + STEP_S)
    assert half <= answer.half_ms[-1] <= half * 1.2 + 1e-3
    assert most <= answer.most_ms[-1] <= most * 1.2 + 1e-3


def test_a_clock_that_was_set_back_does_no_harm():
    traffic = Traffic()
    ended(traffic, NOON)
    ended(traffic, NOON - 600)
    assert traffic.report(NOON + STEP_S).ok[-2:] == [0, 2]
