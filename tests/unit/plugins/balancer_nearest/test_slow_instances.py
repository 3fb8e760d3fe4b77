"""A slow instance loses its turns to a faster peer. Chance, errors and stalls make no instance look faster."""

from collections import Counter
from heapq import heappop, heappush
from random import Random

import pytest

from mpreg_balancer_nearest.machine import NearestBalancer
from mpreg_core import ns
from mpreg_testkit import FakeCandidate, FakeRequest, balancer_context, installed_parts
from mpreg_testkit.sim.report import quantile
from mpreg_testkit.traces.ideal import ideal_queue
from mpreg_testkit.traces.model import Request
from mpreg_testkit.traces.replay import Replay
from mpreg_testkit.traces.setup import InstanceGroup, Setup

COSTS = {
    "exponential": lambda rng: rng.expovariate(1),
    "constant": lambda rng: rng.uniform(0.98, 1.02),
    "heavy-tailed": lambda rng: rng.lognormvariate(-1.125, 1.5),
}
every_cost = pytest.mark.parametrize("cost", COSTS.values(), ids=COSTS)


class Pool:
    """Instances that always have a free slot. A call takes its cost times the instance's entry in `slowness`."""

    def __init__(self, cost, capacities, seed=1):
        self.slowness = [1] * len(capacities)
        self._candidates = [
            FakeCandidate(str(number), weight=it, share=it / sum(capacities), limit=1_000)
            for number, it in enumerate(capacities)
        ]
        self._balancer, self._cost, self._rng = NearestBalancer(balancer_context(seed)), cost, Random(seed)
        self._now_ns, self._running = 0, []

    def shares(self, calls):
        """Make three calls a second, and return each instance's share of them."""
        counts = Counter(self._call() for _ in range(calls))
        return [counts[number] / calls for number in range(len(self.slowness))]

    def _call(self):
        self._now_ns += ns(self._rng.expovariate(3))
        while self._running and self._running[0][0] <= self._now_ns:
            end_ns, number, took_ns = heappop(self._running)
            it = self._candidates[number]
            it.latency_ns += (took_ns - it.latency_ns) / (8 if it.latency_ns else 1)
            it.latencies_ns, it.progress_ns = (*it.latencies_ns[-63:], took_ns), end_ns
            it.in_flight = it.unanswered = it.in_flight - 1
        it = self._balancer.choose(self._now_ns, FakeRequest(), self._candidates)
        it.progress_ns = it.progress_ns if it.in_flight else self._now_ns
        it.in_flight = it.unanswered = it.in_flight + 1
        took_ns = ns(self._cost(self._rng) * self.slowness[int(it.id)])
        heappush(self._running, (self._now_ns + took_ns, int(it.id), took_ns))
        return int(it.id)


def timed(*latencies_s, calls=0, **more):
    """Return a candidate with these latencies, which has so many calls in flight."""
    latencies_ns = tuple(map(ns, latencies_s))
    fields = {"latency_ns": sum(latencies_ns) / len(latencies_ns), "in_flight": calls, "unanswered": calls, "limit": 16}
    return FakeCandidate("", latencies_ns=latencies_ns, **fields | more)


def share_of(first, *others):
    """Return the share of the first of some candidates that do not change."""
    balancer, candidates = NearestBalancer(balancer_context()), (first, *others)
    return sum(balancer.choose(0, FakeRequest(), candidates) is first for _ in range(400)) / 400


SLOW, FAST = [3] * 20, [0.9] * 20


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_at_low_load_a_slow_instance_costs_the_p99_little(seed):
    rng, now_s, requests = Random(seed), 0.0, []
    for _ in range(1_500):
        cost_s = rng.expovariate(1)
        requests.append(Request(now_s, cost_s, cost_s, "main"))
        now_s += rng.expovariate(3)
    setup = Setup(instances=(InstanceGroup(slots=16, speed=1.5), InstanceGroup(slots=16, speed=0.5)))
    runs = Replay(requests, setup, installed_parts()).play(), ideal_queue(requests, setup.each_instance(), 30)
    ours_s, ideal_s = (quantile([it.latency_s for it in results], 0.99) for results in runs)
    assert ours_s < 1.5 * ideal_s


@pytest.mark.slow_except_first
@every_cost
def test_a_slow_instance_gets_few_calls_until_it_has_recovered(cost):
    pool = Pool(cost, (1, 1))
    pool.slowness[0] = 3
    pool.shares(200)
    assert 0 < pool.shares(400)[0] < 0.1
    pool.slowness[0] = 1
    pool.shares(800)
    assert pool.shares(300)[0] == pytest.approx(0.5, abs=0.1)


@pytest.mark.slow
@every_cost
@pytest.mark.parametrize("capacities", [(1, 1), (1,) * 8, (1, 2, 5)], ids=str)
def test_at_equal_speeds_shares_follow_the_capacities_however_noisy_the_latencies(cost, capacities):
    wanted = [it / sum(capacities) for it in capacities]
    for seed in range(5):
        assert Pool(cost, capacities, seed).shares(2_000) == pytest.approx(wanted, rel=0.25), f"seed {seed}"


def test_a_few_unlucky_calls_do_not_starve_an_instance():
    assert share_of(timed(*SLOW[:4]), timed(*FAST)) > 0.1


def test_a_difference_that_chance_explains_costs_no_turns():
    assert share_of(timed(*[0.3, 3, 9] * 3), timed(*[0.2, 2, 6] * 3)) == pytest.approx(0.5, abs=0.01)


def test_the_unluckiest_of_many_instances_needs_more_evidence_against_it():
    unlucky, usual = [1, 2, 4] * 4, [0.65, 1.3, 2.6] * 4
    assert share_of(timed(*unlucky), timed(*usual)) < 0.3
    assert share_of(timed(*unlucky), *(timed(*usual) for _ in range(7))) == pytest.approx(1 / 8, abs=0.01)


@pytest.mark.parametrize(("own_s", "other_s"), [(1.2, 1), (0.04, 0.025)])
def test_a_small_difference_costs_no_turns_however_certain(own_s, other_s):
    assert share_of(timed(*[own_s] * 64), timed(*[other_s] * 64)) == pytest.approx(0.5, abs=0.01)


def test_one_fast_call_gives_an_instance_its_turns_back():
    assert share_of(timed(*SLOW, 1), timed(*FAST)) == pytest.approx(0.5, abs=0.01)


def test_a_fast_instance_with_a_free_slot_hands_no_calls_to_an_idle_slow_one():
    assert 0 < share_of(timed(*SLOW), timed(*FAST, calls=15)) < 0.03


@pytest.mark.parametrize(("calls", "share"), [(2, 0), (3, 1)])
def test_without_a_limit_a_fast_instance_gets_the_calls_that_it_would_end_first_with_one_slot(calls, share):
    assert share_of(timed(*SLOW, limit=None), timed(*FAST, calls=calls, limit=None)) == pytest.approx(share, abs=0.03)


@pytest.mark.parametrize(("limit", "silent_s"), [(16, 10), (None, 2)])
def test_a_fast_instance_that_has_stalled_attracts_nothing(limit, silent_s):
    stalled = timed(*FAST, calls=2, limit=limit, progress_ns=-ns(silent_s))
    assert share_of(timed(*SLOW, limit=limit), stalled) == 1


def test_an_instance_that_fails_fast_attracts_nothing():
    assert share_of(timed(*SLOW, calls=8), timed(*FAST, has_erred=True)) == pytest.approx(0.5, abs=0.01)
