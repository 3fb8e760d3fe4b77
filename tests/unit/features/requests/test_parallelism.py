"""The congestion window of one backend, against a model of a pool. The calls beyond the window go elsewhere."""

from heapq import heappop, heappush
from random import Random

import pytest

from mpreg_core.units import ns
from mpreg_node.features.requests.capacity.parallelism import Parallelism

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
