"""The surplus of full instances, in a simulated federation. Each instance answers 40 requests a second."""

from collections import Counter

import pytest
from services import Services

from mpreg_core.units import ns

CALLERS = pytest.mark.parametrize("at", ["l-us-2", "l-us-1", "r-us", "c-1"])


@pytest.fixture
def pay(federation):
    return Services(federation)


def place(pay, *hubs, **more):
    names = pay.place(*hubs, concurrency=4, **more)
    for name in names:
        pay.takes(name, 0.1)
    return names


@pytest.mark.slow
@CALLERS
def test_the_surplus_goes_to_the_next_region_and_comes_home(pay, at):
    home, _ = place(pay, "l-us-1", "l-eu-1")
    assert pay.stream(at, 3, rate=30) == {home: 1}
    assert pay.stream(at, 8, rate=72)[home] * 72 >= 0.95 * 40
    assert pay.outcomes == {"ok": 8 * 72}
    since_ns = pay.world.now_ns + ns(1)
    pay.stream(at, 5, rate=30)
    assert pay.shares(since_ns) == {home: 1}
    assert pay.breakers() == []


@pytest.mark.slow
def test_the_surplus_fills_the_region_before_it_leaves(federation):
    pay = Services(federation, **{"l-us-1": "a", "l-us-2": "b"})
    zone, region, abroad = place(pay, "l-us-1", "l-us-2", "l-eu-1")
    shares = pay.stream("l-us-1", 5, rate=60)
    assert shares[zone] > 0.6 > shares[region] > shares[abroad] == 0


@pytest.mark.slow
def test_most_of_the_surplus_does_not_visit_the_full_hub(pay, monkeypatch):
    place(pay, "l-us-1", *["l-eu-1"] * 6)
    requests, visits = pay.core("l-us-1").requests, []
    admit = requests.admit
    monkeypatch.setattr(requests, "admit", lambda pending: (visits.append(pending), admit(pending)))
    pay.stream("l-us-2", 5, rate=200)
    assert pay.outcomes == {"ok": 1000}
    assert 200 <= len(visits) < 300


@pytest.mark.slow
@CALLERS
def test_if_all_are_full_a_quiet_caller_keeps_its_share(pay, at):
    place(pay, "l-us-1", "l-us-3", "l-eu-1")
    noisy = pay.start(at, 6, rate=400, timeout_s=2, client="noisy")
    quiet = pay.start(at, 6, rate=10, timeout_s=2, client="quiet")
    pay.world.run(9)
    assert Counter(it.code for it in quiet) == {"": 60}
    assert sum(not it.code for it in noisy + quiet) >= 0.95 * 6 * 120
    assert {(it.code, it.delivered, it.retry_after_ms > 0) for it in noisy if it.code} == {("overloaded", False, True)}
    assert pay.breakers() == []


@pytest.mark.slow
@CALLERS
def test_a_burst_that_finds_no_short_wait_is_served(pay, at):
    place(pay, "l-us-1", "l-us-3", "l-eu-1")
    pay.stream(at, 0.1, rate=3000, timeout_s=5)
    assert (pay.outcomes, len(pay.calls)) == ({"ok": 300}, 300)


@pytest.mark.slow
def test_the_surplus_keeps_to_the_failover_policy_and_to_healthy_instances(pay):
    home, degraded, _, allowed = place(pay, "l-us-1", "l-us-2", "l-eu-1", "l-ap-1")
    pay.report(degraded, status="degraded")
    policy = {"groups": [{"us": 1}, {"ap": 1}]}
    pay.world.command("g", lambda core: core.replication.put("mpreg.failover/pay", policy, "federation", None, None))
    pay.world.run(3)
    assert pay.stream("l-us-1", 4, rate=200, timeout_s=2).keys() == {home, allowed}
    assert pay.outcomes.keys() == {"ok", "overloaded"}


@pytest.mark.slow
def test_waiting_requests_leave_an_instance_that_is_gone(pay):
    (first,) = place(pay, "l-us-1")
    replies = pay.start("l-us-1", 0.1, rate=800, timeout_s=5)
    pay.world.run(0.2)
    (second,) = place(pay, "l-us-2", status="degraded")
    pay.world.command("l-us-1", lambda core: core.registrations.deregister(first))
    since_ns = pay.world.now_ns + 1
    pay.world.run(4)
    assert (Counter(it.code for it in replies), pay.shares(since_ns)) == ({"": 80}, {second: 1})


@pytest.mark.slow
def test_a_cancelled_request_leaves_the_queue(pay):
    place(pay, "l-us-1")

    def ask(core):
        for request in [core.requests.ask(lambda _: None, "pay", b"1", ns(5)) for _ in range(10)][5:]:
            core.requests.cancel(request)

    pay.world.command("l-us-1", ask)
    pay.world.run(1)
    assert (len(pay.calls), len(pay.core("l-us-1").requests)) == (5, 0)


@pytest.mark.slow
def test_the_surplus_probes_an_ejected_instance_abroad(pay):
    _, abroad = place(pay, "l-us-1", "l-eu-1")
    pay.codes[abroad] = "handler_failed"
    pay.stream("l-us-1", 2, rate=70, timeout_s=2)
    assert pay.breakers()
    pay.codes.clear()
    pay.stream("l-us-1", 5, rate=70, timeout_s=2)
    pay.stream("l-us-1", 4, rate=70, timeout_s=2)
    assert pay.outcomes == {"ok": 280}


@pytest.mark.slow
@pytest.mark.parametrize("hub", ["l-us-1", "l-eu-1"])
def test_waiting_requests_move_to_an_instance_that_has_room_later(pay, hub):
    pay.takes(*place(pay, "l-us-1"), 4)
    replies = pay.start("l-us-1", 0.1, rate=600, timeout_s=5)
    pay.world.run(0.3)
    place(pay, hub)
    pay.world.run(5)
    assert (Counter(it.code for it in replies), len(pay.calls)) == ({"": 60}, 60)


def test_waiting_requests_leave_an_instance_that_is_ejected(pay):
    broken, _ = place(pay, "l-us-1", "l-us-1")
    pay.codes[broken] = "handler_failed"
    assert pay.stream("l-us-1", 0.1, rate=1600, timeout_s=5)[broken] < 0.2
