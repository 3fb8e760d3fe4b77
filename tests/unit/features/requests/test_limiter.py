"""One limiter before an instance with a hidden pool of workers, in a queueing model."""

import pytest
from queueing import COSTS, Model, share

from mpreg_client.flow_control.fair_queue import FairQueue
from mpreg_core.units import ns
from mpreg_node.features.requests.capacity.adaptive_limit import UNLIMITED

CAPACITY = 40
LIMITS = {"adaptive": {}, "threads": {"concurrency": 40}, "set": {"concurrency": 4, "is_adaptive": False}}
each_limit = pytest.mark.parametrize("limit", LIMITS.values(), ids=LIMITS)


def pool(costs="equal", **limit):
    return Model(COSTS[costs](4 / CAPACITY), 4, **limit)


@pytest.mark.slow
@each_limit
@pytest.mark.parametrize("costs", ["equal", "exponential", "cached"])
@pytest.mark.parametrize("times", [2, 3, 10])
def test_an_overloaded_instance_does_all_that_it_can_and_recovers(limit, costs, times):
    model = pool(costs, **limit)
    noisy, quiet = model.offer(times * CAPACITY, 0, 20, 2), model.offer(4, 3, 20, 2, "quiet", is_random=True)
    calm = model.offer(CAPACITY / 2, 20, 30, 2)
    model.run()
    assert model.goodput(4, 20) >= 0.9 * CAPACITY
    assert share(noisy, "timeout") < 0.01
    assert share(quiet, "ok") == share([it for it in calm if it.at >= 22], "ok") == 1
    assert model.limiter.limit == limit.get("concurrency", UNLIMITED)


@pytest.mark.slow
@each_limit
def test_a_standing_queue_is_short_whatever_the_deadline(limit):
    model = pool(**limit)
    calls = model.offer(10 * CAPACITY, 0, 12, 30)
    model.run()
    assert max(it.took for it in calls if it.at > 7) < 1


@pytest.mark.slow
@each_limit
def test_many_callers_together_overload_no_more_than_one(limit):
    model = pool(**limit)
    for caller in range(240):
        model.offer(0.5, caller / 120, 20, 2, caller)
    model.run()
    assert model.goodput(4, 20) >= 0.9 * CAPACITY
    assert share(model.calls, "timeout") < 0.01


@pytest.mark.slow
@each_limit
@pytest.mark.parametrize("costs", COSTS)
def test_nothing_is_refused_below_the_capacity(limit, costs):
    model = pool(costs, **limit)
    model.offer(0.8 * CAPACITY, 0, 100, 5, is_random=True)
    model.run()
    assert share(model.calls, "ok") == 1


@pytest.mark.slow
@each_limit
@pytest.mark.parametrize("rate", [100, 5000])
def test_a_burst_that_finishes_in_time_is_refused_nothing(limit, rate):
    model = pool(**limit)
    model.offer(rate, 0, 9 * CAPACITY / (rate - CAPACITY), 10)
    model.run()
    assert share(model.calls, "ok") == 1
    assert model.most <= limit.get("concurrency", UNLIMITED)


@pytest.mark.slow
@each_limit
def test_workers_whose_requests_all_fit_are_refused_nothing(limit):
    model = pool(**limit)
    for caller in "a" * 120 + "b" * 15 + "c" * 15:
        model.work(0, 30, 5, caller)
    model.run()
    assert share(model.calls, "ok") == 1


@pytest.mark.slow
def test_workers_that_start_one_by_one_do_not_stay_limited():
    model, limits = pool(), []
    for number in range(60):
        model.work(number / 60, 10, 5)
    for at in (1, 8):
        model.at(ns(at), lambda: limits.append(model.limiter.limit))
    model.run()
    assert limits[0] < 20 < limits[1] == UNLIMITED


@pytest.mark.slow
def test_long_polls_that_time_out_do_not_block_other_requests():
    model = Model(lambda rng, now: 0 if now % 0.25 == 0 else 60)
    for _ in range(50):
        model.work(0.1, 20, 2, "poller")
    others = model.offer(4, 0, 20, 1)
    model.run()
    assert share(others, "ok") == 1


@pytest.mark.slow
def test_a_limit_under_which_nothing_ends_is_doubled():
    model, limits = Model(lambda rng, now: 0.1 if now < 3 else 20, 4), []
    model.offer(120, 0, 6, 30)
    for at in (3.5, 5.9):
        model.at(ns(at), lambda: limits.append(model.limiter.limit))
    model.run()
    assert 2 * limits[0] <= limits[1] < UNLIMITED


def test_a_known_capacity_grows_and_is_forgotten():
    model, seen = pool(), []
    model.active = 2
    model.limiter.on_refusal()
    for at, model.active in ((0, 1), (0, 2), (0.1, 2), (0.1, 3), (1.9, 100), (2, 100)):
        model.now_ns = ns(at)
        seen.append(model.limiter.would_refuse)
    assert seen == [False, True, False, True, True, False]


@pytest.mark.slow_except_first
@each_limit
def test_requests_with_short_deadlines_do_not_evict_a_burst_that_fits(limit):
    model = pool(**limit)
    burst = model.offer(200, 0, 3, 30)
    model.offer(10, 3, 6, 1)
    model.run()
    assert share(burst, "ok") == 1


def test_a_cheap_burst_is_not_judged_by_a_costly_one():
    model = Model(lambda rng, now: 1 if now < 5 else 0.005, 1, 1, is_adaptive=False)
    model.offer(1000, 0, 0.0045, 10)
    model.offer(100_000, 5.1, 5.101, 5)
    model.run()
    assert share(model.calls, "ok") == 1


WITHOUT_QUEUE = {
    "slow": COSTS["equal"](4),
    "bimodal": COSTS["bimodal"](0.5),
    "lognormal": lambda rng, now: min(4.5, rng.lognormvariate(-1, 1)),
    "slower at once": lambda rng, now: 0.2 if now < 8 else 3,
    "stalled": lambda rng, now: 0.1 + (10 - now if 8 < now < 10 else 0),
}


@pytest.mark.slow
@pytest.mark.parametrize("cost", WITHOUT_QUEUE.values(), ids=WITHOUT_QUEUE)
@pytest.mark.parametrize("seed", range(3))
def test_a_thousand_slow_handlers_at_once_are_refused_nothing(cost, seed):
    model = Model(cost, seed=seed)
    model.offer(100, 0, 20, 5, is_random=True)
    model.offer(5000, 12, 12.2, 5)
    model.run()
    assert share(model.calls, "ok") == 1


@pytest.mark.slow
def test_a_limit_that_does_not_lower_the_latency_is_lifted():
    model = Model(lambda rng, now: min(2, 0.05 + now / 5))
    model.offer(100, 0, 25, 5)
    model.run()
    assert share(model.calls, "ok") == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cost", "rate", "timeout"),
    [
        (lambda rng, now: min(2, 0.05 + now / 5), 100, 5),
        (lambda rng, now: (0.05 if now < 5 else 1.2) * rng.uniform(0.7, 1.3), 200, 2),
    ],
    ids=["gradually", "at once"],
)
def test_a_handler_that_slows_down_is_not_taken_for_a_queue_at_random_arrivals(cost, rate, timeout):
    for seed in range(2):
        model = Model(cost, seed=seed)
        model.offer(rate, 0, 20, timeout, is_random=True)
        model.run()
        assert share(model.calls, "ok") > 0.98


@pytest.mark.slow
@pytest.mark.parametrize(("before", "after"), [(0.02, 0.3), (0.3, 0.02)])
def test_the_limit_follows_a_change_of_the_capacity(before, after):
    model = Model(lambda rng, now: before if now < 10 else after, 4)
    model.offer(400, 0, 30, 2)
    model.run()
    assert model.goodput(20, 30) >= 0.9 * 4 / after


@pytest.mark.slow_except_first
@pytest.mark.parametrize(("workers", "cost"), [(1, 0.1), (4, 0.1), (20, 0.3)])
@pytest.mark.parametrize("stall", [(0, 2), (0.15, 2), (3, 5), (3, 12)])
@pytest.mark.parametrize("times", [0.8, 3])
@pytest.mark.parametrize("is_set", [False, True])
def test_an_instance_recovers_from_a_stall(is_set, workers, cost, stall, times):
    start, end = stall
    model = Model(
        lambda rng, now: cost + (end - now if start <= now < end else 0),
        workers,
        workers * is_set,
        is_adaptive=not is_set,
    )
    model.offer(times * workers / cost, 0, end + 15, 1)
    model.run()
    assert model.goodput(end + 7, end + 15) >= 0.9 * min(1, times) * workers / cost


def test_callers_take_turns():
    queue = FairQueue()
    for item in ("a1", "a2", "a3", "b1", "b2"):
        queue.add(item[0], item)
    queue.discard("a", "a2")
    assert [queue.position(caller) for caller in "abc"] == [5, 5, 3]
    assert [queue.pop() for _ in range(len(queue))] == ["a1", "b1", "a3", "b2"]
