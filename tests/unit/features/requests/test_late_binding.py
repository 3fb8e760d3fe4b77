"""Requests wait in one queue, and take the first slot that frees. In a simulated federation."""

from collections import Counter
from itertools import permutations
from random import Random

import pytest
from services import Services

from mpreg_client.wire.selectors import selector_of
from mpreg_core.units import ns, seconds
from mpreg_testkit.sim.application import Application

AT = "l-us-1"


class Models(Services):
    """Instances with slots. A payload is a request's number and cost, and `began` has when and where each started."""

    def __init__(self, federation):
        super().__init__(federation)
        self.began, self.ends, self.sent = {}, {}, []

    def add(self, *hubs, slots=1, speed=1, is_declared=True, **more):
        for count, hub in enumerate(hubs, len(self.at)):
            name = f"app-{count}"

            def begin(invoke, name=name):
                number, cost = invoke.payload.split()
                self.began[int(number)] = seconds(self.world.now_ns - self.sent[int(number)]), name
                return float(cost) / speed

            self.world.nodes[hub].applications[f"http://{name}"] = Application(slots, begin, self.world.later)
        return self.place(*hubs, concurrency=slots if is_declared else None, **more)

    def ask(self, cost, at=AT, then=0.0, timeout_s=20, **how):
        number = len(self.sent)
        self.sent.append(self.world.now_ns)

        def end(outcome):
            self.ends[number] = outcome.reply.code or "ok"

        self.world.command(
            at, lambda core: core.requests.ask(end, "pay", b"%d %f" % (number, cost), ns(timeout_s), **how)
        )
        self.world.run(then)
        return number

    def finish(self):
        self.world.run_until(lambda: len(self.ends) == len(self.sent), 25)
        return Counter(self.ends.values())

    def share(self, name, since=0):
        places = [where for number, (_, where) in self.began.items() if number >= since]
        return places.count(name) / len(places)


@pytest.fixture
def models(federation):
    return Models(federation)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("hubs", [(AT,) * 3, (AT, "l-us-2", "l-us-3"), ("l-us-2", "l-us-2", "r-us")])
def test_waiting_requests_take_the_first_slot_that_frees(models, hubs):
    models.add(*hubs)
    short = [models.ask(cost, then=0.05) for cost in (9, 0.65, 9)][1]
    waiting = [models.ask(0.2, then=0.001) for _ in range(4)]
    models.world.run(1.5)
    assert {models.began[it][1] for it in waiting} == {models.began[short][1]}
    assert sorted(models.began[it][0] for it in waiting) == pytest.approx([0.55, 0.75, 0.95, 1.15], abs=0.05)


@pytest.mark.slow
@pytest.mark.parametrize("at", [AT, "l-us-2", "c-1"])
def test_a_request_passes_eight_full_instances_as_fast_as_one(models, at):
    *_, far = models.add(*[AT] * 8, "l-eu-1")
    last = [models.ask(9, at) for _ in range(9)][-1]
    models.world.run(0.3)
    assert models.began[last][1] == far


@pytest.mark.slow
def test_a_request_stays_if_its_wait_is_shorter_than_the_detour(models):
    near, _ = models.add(AT, "l-eu-1")
    for number in range(30):
        models.ask(0.01, then=0.1 * (number % 3 == 2))
    assert (models.finish(), models.share(near)) == ({"ok": 30}, 1)


@pytest.mark.slow
def test_a_hub_reports_the_slot_that_another_caller_has_freed(models):
    *_, far = models.add("l-us-2", "l-us-3", "l-eu-1")
    for cost, at in ((9, AT), (9, AT), (1, "l-eu-1")):
        models.ask(cost, at, then=0.05)
    waiting = models.ask(1, then=1.4)
    assert models.began[waiting][1] == far


@pytest.mark.slow
def test_callers_at_the_hubs_of_the_instances_do_not_starve_another(models):
    models.add(AT, "l-us-2", slots=2)
    quiet = []
    for number in range(300):
        models.ask(0.3, (AT, "l-us-2")[number % 2], then=0.025, timeout_s=3)
        quiet += [models.ask(0.3, "l-us-3", timeout_s=3)] if number % 20 == 0 else []
    assert models.finish().keys() == {"ok", "overloaded"}
    assert {models.ends[it] for it in quiet} == {"ok"}


@pytest.mark.slow
@pytest.mark.parametrize("hubs", [(AT,), ("l-us-2", "l-eu-1")])
def test_a_higher_priority_succeeds_under_overload(models, hubs):
    models.add(*hubs, slots=4 // len(hubs))
    for number in range(400):
        models.ask(0.2, then=1 / 60, timeout_s=2, priority=int(number % 10 == 0))
    assert models.finish()["overloaded"] > 200
    assert {models.ends[it] for it in range(0, 400, 10)} == {"ok"}


@pytest.mark.slow
def test_the_queue_for_one_tag_does_not_hold_up_another(models):
    for version in "12":
        models.add(AT, tags={"version": version})
    for version, cost, count in (("1", 9, 200), ("2", 0.1, 3)):
        numbers = [
            models.ask(cost, then=0.005, selector=selector_of({"version": version}, None, None)) for _ in range(count)
        ]
    models.world.run(0.35)
    assert [models.ends.get(it) for it in numbers] == ["ok"] * 3


@pytest.mark.slow
@pytest.mark.parametrize("is_declared", [True, False])
def test_among_free_instances_a_faster_one_is_preferred(models, is_declared):
    (fast,), _ = (models.add(AT, slots=4, speed=speed, is_declared=is_declared) for speed in (2, 1))
    for _ in range(60):
        models.ask(0.1, then=0.11)
    assert 0.8 < models.share(fast, since=10) < 1


@pytest.mark.slow
@pytest.mark.parametrize("at", [AT, "r-us"])
@pytest.mark.parametrize("gap_s", [0, 0.05])
def test_without_a_limit_a_burst_of_slow_requests_finds_an_idle_region(models, at, gap_s):
    models.add(AT, "l-eu-1", slots=4, is_declared=False)
    for _ in range(60):  # one instance would need 30 s
        models.ask(2, at, then=gap_s)
    assert models.finish() == {"ok": 60}


@pytest.mark.slow
@pytest.mark.parametrize("spread", [0, 0.5])
def test_slow_calls_stay_at_an_instance_that_can_run_them_all(models, spread):
    (near, _), rng = models.add(AT, "l-eu-1", slots=1_000, is_declared=False), Random(1)
    for _ in range(500):
        models.ask(0.5 * rng.lognormvariate(0, spread), then=rng.expovariate(20))
    assert models.finish() == {"ok": 500}
    assert models.share(near, since=200) > 0.95


@pytest.mark.slow
def test_calls_leave_an_instance_that_has_answered_none(models):
    _, far = models.add(AT, "l-eu-1", slots=4, is_declared=False)
    for _ in range(8):
        models.ask(5, then=0.3)
    assert models.share(far) == 0.5


@pytest.mark.slow
def test_a_congested_instance_keeps_calls_that_are_shorter_than_the_detour(federation):
    models = Models(federation)
    regions = {name: node.settings.region for name, node in models.world.nodes.items()}
    models.world.network.use_round_trips(regions, dict.fromkeys(permutations(("us", "eu", "ap"), 2), 600))
    models.world.run(20)
    near, _ = models.add("r-us", "r-eu", slots=100, is_declared=False)
    for gap_s in (0.2,) * 15 + (0.01,) * 50:
        models.ask(0.4, "r-us", then=gap_s)
    assert (models.finish(), models.share(near)) == ({"ok": 65}, 1)


@pytest.mark.slow
@pytest.mark.parametrize(("cost_s", "instances"), [(0.3, 1), (3, 2)])
def test_a_request_waits_briefly_for_the_full_instance_of_its_key(models, cost_s, instances):
    models.add(AT, AT)
    for _ in range(2):
        models.ask(cost_s, then=0.01, selector=selector_of(None, "user-7", None))
    models.finish()
    assert (len({where for _, where in models.began.values()}), models.began[1][0] < 1.1) == (instances, True)


@pytest.mark.slow
def test_a_hub_that_is_full_for_one_tag_still_gets_another(models):
    for version, slots in (("1", 1), ("2", 50)):
        models.add("l-us-2", "l-us-3", slots=slots, tags={"version": version})
    old, new = (selector_of({"version": it}, None, None) for it in "12")
    for _ in range(20):
        models.ask(9, then=0.02, selector=old)
    numbers = [models.ask(0.05, then=0.01, selector=new) for _ in range(100)]
    assert max(models.began[it][0] for it in numbers) < 0.01


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "second"), [("l-us-2", "l-us-3"), ("l-us-2", AT), ("l-eu-1", "l-eu-2"), ("l-eu-1", AT)]
)
def test_a_second_instance_gets_the_backlog_of_the_first(models, first, second):
    models.add(first)
    for _ in range(10):
        models.ask(3, then=0.05)
    models.add(second, slots=20)
    models.world.run(0.6)
    assert len(models.began) == 10
    assert models.finish() == {"ok": 10}


@pytest.mark.slow
def test_a_higher_priority_takes_the_slots_of_callers_at_another_hub(models):
    models.add("l-us-2", "r-us", slots=2)
    high = []
    for number in range(480):
        is_high = number % 4 == 0
        high += [models.ask(0.2, "l-us-3" if is_high else AT, 1 / 60, 2, priority=int(is_high))] * is_high
    assert models.finish()["overloaded"] > 200
    assert Counter(models.ends[it] for it in high) == {"ok": 120}


@pytest.mark.slow
def test_a_burst_keeps_many_instances_busy(models):
    models.add(*[AT] * 40)
    for _ in range(200):
        models.ask(0.1)
    models.world.run(0.52)
    assert Counter(models.ends.values()) == {"ok": 200}


@pytest.mark.slow
@pytest.mark.parametrize("hub", ["l-us-2", "l-eu-1"])
def test_a_full_hub_that_hangs_does_not_get_the_waiting_requests(models, hub):
    models.add(AT, slots=2)
    models.add(hub, slots=2, speed=0.01)
    for _ in range(30):
        models.ask(0.4, then=0.02, timeout_s=10)
    models.world.run(0.3)
    models.world.pause(hub)
    assert models.finish()["ok"] >= 24


@pytest.mark.slow
@pytest.mark.parametrize("hub", ["l-us-2", "l-eu-1"])
def test_a_hub_with_new_slots_gets_the_waiting_requests_before_any_reply(models, hub):
    models.add(AT, hub)
    for _ in range(30):
        models.ask(9, then=0.02)
    models.add(hub, slots=30)
    models.world.run(2.5)
    assert len(models.began) == 30


@pytest.mark.slow
def test_the_last_instance_without_an_adaptive_limit_does_not_get_all_surplus(models):
    models.add(AT, AT, AT, slots=4, is_declared=False)
    models.add(AT, slots=4, speed=0.25, is_declared=False)
    for _ in range(400):
        models.ask(1, then=0.04)
    assert models.finish()["timeout"] < 5


@pytest.mark.slow
@pytest.mark.parametrize("at", [AT, "c-1"])
@pytest.mark.parametrize("hub", [AT, "l-us-2", "l-eu-1"])
def test_waiting_requests_leave_a_canary_that_is_rolled_back(models, hub, at):
    (stable,), _ = models.add(hub, slots=20), models.add(hub, tags={"version": "2"})
    models.split(({"version": "2"}, 100))
    for _ in range(10):
        models.ask(5, at, then=0.05)
    models.split(({"version": "2"}, 0))
    assert (models.finish(), models.share(stable)) == ({"ok": 10}, 0.9)


@pytest.mark.slow
@pytest.mark.parametrize("at", [AT, "r-us"])
def test_waiting_requests_do_not_start_in_a_region_that_a_new_policy_excludes(models, at):
    models.add("l-eu-1")
    for _ in range(4):
        models.ask(3, at, then=0.05)
    models.put("mpreg.failover/pay", {"groups": [{"local": 1}]})
    assert models.finish() == {"ok": 1, "no_route": 3}
