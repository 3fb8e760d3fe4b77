"""Requests by service: the labels are bounded, and no request is left out."""

from mpreg_admin_http.metrics.request_batches import Batch
from mpreg_admin_http.metrics.service_metrics import (
    ERRORS,
    IDLE_S,
    LATENCY,
    OTHER,
    REQUESTS,
    SERVICES_MAX,
    ServiceMetrics,
)


def scrape(metrics, name, now_s=0.0, **labels):
    samples = (sample for family in metrics.families(now_s) for sample in family.samples if sample.name == name)
    return {it.labels["service"]: it.value for it in samples if labels.items() <= it.labels.items()}


def ask(metrics, service, outcome="ok", now_s=0.0):
    metrics.observe(Batch(service, outcome, 1, [7_000_000]), now_s)


def test_the_first_services_have_series_and_the_rest_is_summed_up():
    metrics = ServiceMetrics()
    for service in ("mpreg.echo", "body-parts.x", *(f"s{number}" for number in range(100))):
        ask(metrics, service)
    requests = scrape(metrics, REQUESTS)
    assert requests == {f"s{number}": 1 for number in range(SERVICES_MAX)} | {OTHER: 102 - SERVICES_MAX}
    assert scrape(metrics, f"{LATENCY}_bucket", le="0.025") == requests
    assert not any(scrape(metrics, f"{LATENCY}_bucket", le="0.005").values())


def test_a_failing_service_displaces_the_least_used_one_that_does_not_fail():
    metrics = ServiceMetrics()
    for number in range(SERVICES_MAX):
        ask(metrics, f"s{number}", "ok" if number else "timeout", now_s=number)
    ask(metrics, "sick", "no_route", now_s=50)
    errors = scrape(metrics, ERRORS)
    assert (errors["s0"], errors["sick"], "s1" in errors, errors["s2"]) == (1, 1, False, 0)
    for number in range(100):
        ask(metrics, f"typo{number}", "no_route", now_s=50)
    errors = scrape(metrics, ERRORS)
    assert (len(errors), sum(errors.values())) == (SERVICES_MAX + 1, 102)


def test_an_idle_service_gives_its_series_back():
    metrics = ServiceMetrics()
    ask(metrics, "old")
    ask(metrics, "new", now_s=IDLE_S)
    assert scrape(metrics, REQUESTS, IDLE_S + 1).keys() == {"new", OTHER}
