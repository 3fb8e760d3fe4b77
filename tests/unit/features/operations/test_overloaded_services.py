"""Every node shows an overloaded or failing service. Each instance answers 40 requests a second."""

from collections import Counter

import pytest
from services import Services

from mpreg_client.wire.catalog import CatalogCall
from mpreg_core import Concurrency, NotFoundError
from mpreg_node.api.catalog.catalog import catalog_of
from mpreg_node.api.catalog.discovery import caller_of, instances_here
from mpreg_node.api.catalog.instance_fetch import Gathered
from mpreg_node.features.requests.capacity.overload_counts import CALM_NS, SERVICES_MAX, OverloadCounts


@pytest.fixture
def pay(federation):
    pay = Services(federation)
    for name in pay.place("l-us-1", "l-eu-1", concurrency=4):
        pay.takes(name, 0.1)
    return pay


def operations(pay, node="l-ap-1"):
    return pay.core(node).plugin_features["operations"]


def listed(pay):
    found = Gathered([it for node in pay.world.nodes for it in instances_here(pay.core(node), "pay")])
    reports = operations(pay).findings.reports()
    return catalog_of(CatalogCall(), found, caller_of(pay.core("l-ap-1")), (), reports).services[0]


def kinds(pay):
    return [it.kind for it in operations(pay).views() if it.where == "pay"]


def shed(pay):
    counts = Counter()
    for node in pay.world.nodes:
        for (name, labels), value in operations(pay, node).gauges().items():
            if name == "mpreg_service_shed_total":
                counts[dict(labels)["outcome"]] += value
    return +counts


@pytest.mark.slow
@pytest.mark.parametrize("at", ["l-us-2", "l-us-1", "r-us", "c-1"])
def test_each_request_counts_once(pay, at):
    pay.stream(at, 5, rate=160, timeout_s=2)
    abroad = sum(name == "app-1" for _, name in pay.calls)
    assert shed(pay) == {"refused": pay.outcomes["overloaded"], "cross_region": abroad}


@pytest.mark.slow
def test_a_far_node_shows_the_overload_until_it_ends(pay):
    idle = listed(pay)
    assert (idle.traffic.concurrency, idle.traffic.overload) == (Concurrency("set", 8), None)
    pay.start("c-1", 12, rate=120)
    pay.world.run(11)
    busy = listed(pay)
    concurrency, overload = busy.traffic.concurrency, busy.traffic.overload
    assert (concurrency.in_flight, concurrency.waiting > 0, 50 < concurrency.queue_ms < 900) == (8, True, True)
    assert (overload.refused_rate, overload.cross_region_share) == pytest.approx((40, 1 / 3), rel=0.25)
    assert [it.steady() for it in busy.instances] == [it.steady() for it in idle.instances]
    assert kinds(pay) == ["service_overloaded"]
    assert pay.world.run_until(lambda: not kinds(pay), 13) < 13
    assert pay.world.run_until(lambda: not operations(pay).findings.reports(), 60) < 60


@pytest.mark.slow
def test_a_service_that_fails_its_few_requests_is_degraded_everywhere(pay):
    degraded = "mpreg_services", (("scope", "federation"), ("status", "degraded"))
    pay.stream("l-us-1", 4, rate=1, payload=lambda _: b"0")
    assert pay.world.run_until(lambda: kinds(pay) and operations(pay, "g").gauges()[degraded], 8) < 8
    assert (kinds(pay), listed(pay).status) == (["service_failing"], "degraded")
    assert not any(it.steady().output for it in listed(pay).instances)
    pay.stream("l-us-1", 2, rate=10)
    assert pay.world.run_until(lambda: not (kinds(pay) or operations(pay, "g").gauges()[degraded]), 8) < 8


@pytest.mark.slow
@pytest.mark.parametrize("at", ["l-us-2", "l-us-1", "r-us", "c-1"])
def test_a_waiting_request_counts_once_wherever_it_waits(pay, at):
    for name in ("app-0", "app-1"):
        pay.takes(name, 20)
    pay.start(at, 0.5, rate=60, timeout_s=100)
    pay.world.run(10)
    found = listed(pay).traffic.concurrency
    assert (found.in_flight, found.waiting) == (8, pytest.approx(22, abs=2)), "some are between two nodes"
    assert 3_000 < found.queue_ms < 10_000


@pytest.mark.slow
def test_the_error_for_a_service_without_instances_counts_its_parked_requests(federation):
    pay = Services(federation)
    for at in ("l-us-2", "g"):
        pay.start(at, 0.5, rate=60, timeout_s=9, wait_for_ready=True)
    pay.world.run(8)
    reports = operations(pay).findings.reports
    with pytest.raises(NotFoundError, match=r"there is no service or instance 'pay' \(60 requests wait for it\)"):
        catalog_of(CatalogCall("pay"), Gathered(), caller_of(pay.core("l-ap-1")), (), reports())
    assert not kinds(pay)
    assert pay.world.run_until(lambda: not reports(), 10) < 10


def test_the_services_with_counts_are_bounded_and_one_burst_is_no_finding():
    counts = OverloadCounts()
    for number in [*range(SERVICES_MAX + 5)] * 20:
        counts.add(0, f"s-{number}", "refused")
    assert (len(counts.services), counts.others) == (SERVICES_MAX, {"refused": 100})
    assert not counts.services["s-0"].is_overloaded(1)
    counts.add(CALM_NS, "new", "refused")
    assert "new" in counts.services
