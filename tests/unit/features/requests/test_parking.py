"""A request with `wait_for_ready` waits at its first node, at little cost, until an instance appears anywhere."""

from collections import Counter

import pytest
from services import Services

from mpreg_client.wire.selectors import selector_of
from mpreg_core.units import ns
from mpreg_node.features.requests.lifecycle import demand
from mpreg_node.features.requests.lifecycle.dispatcher import Dispatcher

pytestmark = pytest.mark.slow

FIRST_NODES = pytest.mark.parametrize("at", ["c-1", "l-us-2", "r-ap", "g"])


@pytest.fixture
def pay(federation):
    return Services(federation)


def wait(pay, at, count=1, timeout_s=30, **how):
    replies = pay.start(at, count / 1000, rate=1000, timeout_s=timeout_s, wait_for_ready=True, **how)
    pay.world.run(3)
    return replies


def demands(pay, at):
    return demand.demand_by_service(pay.core(at).requests.admission, {}, "rest")


@FIRST_NODES
def test_many_wait_at_the_cost_of_one_and_start_when_an_instance_appears_far_away(pay, at, monkeypatch):
    replies, searches, dispatch = wait(pay, at, 500), [], Dispatcher.dispatch
    monkeypatch.setattr(Dispatcher, "dispatch", lambda self, it: searches.append(it.previous) or dispatch(self, it))
    pay.world.run(10)
    assert not replies
    assert searches.count(None) <= 2 * (55 if at == "c-1" else 6), "a probe searches again after its refusal"
    assert sum(demands(pay, node).get("pay", 0) for node in pay.world.nodes) == 500
    pay.place("l-eu-1")
    assert pay.world.run_until(lambda: len(replies) == 500, 1) < 1
    assert ({it.code for it in replies}, len(pay.calls), pay.breakers()) == ({""}, 500, [])


@FIRST_NODES
def test_the_error_at_the_deadline_is_definite_and_nothing_stays(pay, at):
    replies = pay.start(at, 3, timeout_s=1, wait_for_ready=True)
    pay.world.run(7)
    message = "no route before the deadline: no known instance of 'pay'"
    assert [(it.code, it.delivered, it.message) for it in replies] == [("timeout", False, message)] * 300
    parked = pay.core(at).requests.waits.parked
    assert (len(parked), len(parked.timers)) == (0, 0)


@FIRST_NODES
def test_it_waits_for_an_instance_that_is_healthy_and_has_its_tags(pay, at):
    pay.place("l-us-1", "l-eu-2", tags={"version": "1"})
    (wanted,) = pay.place("l-eu-1", tags={"version": "2"}, status="unhealthy")
    replies = wait(pay, at, 20, selector=selector_of({"version": "2"}, None, None))
    pay.stream(at, 3)
    assert (replies, pay.outcomes, pay.breakers()) == ([], {"ok": 300}, [])
    pay.report(wanted, status="healthy")
    pay.world.run(0.5)
    assert [it.instance for it in replies] == [wanted] * 20


@pytest.mark.parametrize("at", ["c-1", "l-eu-1", "g"])
@pytest.mark.parametrize("concurrency", [4, None])
def test_the_wait_for_an_instance_is_no_sign_of_overload(pay, at, concurrency):
    replies = wait(pay, at, 200, timeout_s=40)
    pay.world.run(22)
    pay.world.nodes["l-eu-1"].handling_s["http://app-0"] = 0.2
    pay.place("l-eu-1", concurrency=concurrency)
    pay.world.run(12)
    assert Counter(it.message for it in replies) == {"": 200}


@pytest.mark.parametrize("at", ["c-1", "l-eu-1", "g"])
@pytest.mark.parametrize("hubs", [("l-eu-1",), ("l-eu-1", "l-ap-1")])
def test_a_queued_request_goes_on_waiting_when_the_last_instance_leaves(pay, at, hubs):
    names = pay.place(*hubs, concurrency=1)
    for name in names:
        pay.takes(name, 2)
    replies = wait(pay, at, 10, timeout_s=60)
    for name in names:
        pay.world.command(pay.at[name], lambda core, name=name: core.registrations.deregister(name))
    pay.world.run(10)
    pay.place("l-us-2")
    pay.world.run(2)
    assert Counter(it.message for it in replies) == {"": 10}


def test_the_highest_priority_starts_first(pay):
    for priority in (0, 2, -1, 1):
        wait(pay, "g", priority=priority)
    started = []
    pay.world.nodes["g"].handlers["pay"] = lambda it: started.append(it.envelope().priority) or ("", b"1")
    pay.place("g")
    assert started == [2, 1, 0, -1]


def test_cancelled_requests_never_run_and_do_not_pile_up(pay):
    def ask_and_cancel(core):
        for _ in range(2_000):
            core.requests.cancel(core.requests.ask(print, "pay", b"1", ns(30), wait_for_ready=True))

    wait(pay, "g")
    pay.world.command("g", ask_and_cancel)
    assert 0 < len(pay.core("g").requests.waits.parked) < 300
    pay.place("g")
    assert len(pay.calls) == 1


def test_the_demand_has_a_bounded_number_of_labels(pay, monkeypatch):
    monkeypatch.setattr(demand, "LABELLED_MAX", 1)
    wait(pay, "g", 3)
    found = demand.demand_by_service(pay.core("g").requests.admission, {"pay": 1, "a": 2, "b": 1}, "rest")
    assert found == {"pay": 4, "rest": 3}
