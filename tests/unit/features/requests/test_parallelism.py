"""The congestion window of one backend, against a model of a pool. The calls beyond the window go elsewhere."""

from heapq import heappop, heappush
from random import Random

import pytest

from mpreg_core.units import ns
from mpreg_node.features.requests.capacity.adaptive_limit import UNLIMITED
from mpreg_node.features.requests.capacity.parallelism import FIRST_WINDOW, SAMPLES_MAX, WINDOW_MIN, Parallelism

COSTS = {
    "lognormal": lambda rng: rng.lognormvariate(-0.1, 0.5),
    "equal": lambda rng: 1.0,
    "uniform": lambda rng: rng.uniform(0.66, 1.33),
    "exponential": lambda rng: rng.expovariate(1),
    "bimodal": lambda rng: 5.5 if rng.random() < 0.1 else 0.5,
}
"""In seconds, each with a mean of 1."""

WARM_UP, CALLS = 300, 1_000


def waits(cost, slots, rate, seed):
    """Return the wait inside the backend of each call that it has got after the warm-up, sorted."""
    rng, backend, now, ends, free, found = Random(seed), Parallelism(), 0.0, [], [0.0] * slots, []
    for number in range(-WARM_UP, CALLS):
        now += rng.expovariate(rate)
        while ends and ends[0][0] < now:
            end, sent, in_flight = heappop(ends)
            backend.on_call(ns(end), ns(sent), in_flight, is_ok=True)
        if len(ends) < backend.window:
            start = max(now, heappop(free))
            heappush(free, end := start + COSTS[cost](rng))
            heappush(ends, (end, now, len(ends) + 1))
            found += [start - now] * (number >= 0)
    return sorted(found)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("slots", [12, 4])
@pytest.mark.parametrize("cost", COSTS)
def test_no_long_queue_forms_inside_an_overloaded_pool(cost, slots):
    for seed in range(3):
        found = waits(cost, slots, 1.3 * slots, seed)
        assert found[len(found) * 99 // 100] < 2
        assert len(found) > 0.55 * CALLS


@pytest.mark.slow_except_first
@pytest.mark.parametrize("rate", [20, 3])
@pytest.mark.parametrize("cost", COSTS)
def test_a_backend_without_a_pool_keeps_its_calls(cost, rate):
    assert sum(len(waits(cost, 1_000, rate, seed)) for seed in range(3)) > 0.95 * 3 * CALLS


def with_streams(count):
    """A backend whose streams were sent 1 ms apart."""
    backend = Parallelism()
    for number in range(count):
        backend.on_open(ns(number / 1000))
    return backend


def end_stream(backend, number, at_s, *, is_ok=True):
    backend.on_closed(ns(number / 1000))
    backend.on_stream(ns(at_s), ns(number / 1000), is_ok=is_ok)


@pytest.mark.parametrize(("slots", "window"), [(1, WINDOW_MIN), (4, 5), (5, 7), (8, 13)])
def test_without_evidence_of_a_queue_few_slots_get_less_headroom(slots, window):
    backend = Parallelism()
    backend.on_call(ns(1), 0, slots, is_ok=True)
    assert (backend.window, backend.is_slow) == (window, True)


@pytest.mark.parametrize(
    ("took_s", "is_ok", "window"), [(0.1, True, UNLIMITED), (0.1, False, UNLIMITED), (1, False, FIRST_WINDOW)]
)
def test_a_quick_first_call_lifts_the_window_and_a_slow_failure_does_not(took_s, is_ok, window):
    backend = Parallelism()
    backend.on_call(ns(took_s), 0, 1, is_ok=is_ok)
    assert (backend.window, backend.is_tracking, backend.is_slow) == (window, window != UNLIMITED, False)


def test_a_backend_that_runs_very_many_calls_at_once_has_no_window():
    backend = Parallelism()
    backend.on_call(ns(1), 0, SAMPLES_MAX, is_ok=True)
    assert backend.window == UNLIMITED


def test_a_silent_backend_gets_the_least_window_unless_it_has_streams_or_slow_calls():
    quick, streaming, slow = Parallelism(), with_streams(1), Parallelism()
    quick.on_call(ns(0.1), 0, 1, is_ok=True)
    slow.on_call(ns(1), 0, 8, is_ok=True)
    before = slow.window
    for backend in (quick, streaming, slow):
        backend.on_silence()
    assert (quick.window, quick.is_tracking, streaming.window, slow.window) == (WINDOW_MIN, True, UNLIMITED, before)


def test_a_stream_shows_that_those_before_it_run_too():
    first, last, failed = with_streams(8), with_streams(8), with_streams(8)
    end_stream(first, 0, 1)
    end_stream(last, 7, 1)
    end_stream(failed, 7, 1, is_ok=False)
    assert (first.window, last.window, failed.window) == (WINDOW_MIN, 10, UNLIMITED)


def test_running_streams_never_fill_the_window():
    backend = with_streams(30)
    end_stream(backend, 0, 1)
    backend.on_running(29)
    assert 29 < backend.window < UNLIMITED


@pytest.mark.parametrize(("streams", "window"), [(0, UNLIMITED), (1, WINDOW_MIN), (8, 10), (SAMPLES_MAX, UNLIMITED)])
def test_beside_a_slow_peer_a_backend_without_an_ended_call_gets_a_window_by_its_streams(streams, window):
    backend = with_streams(streams)
    backend.on_slow_peer(streams)
    assert backend.window == window
