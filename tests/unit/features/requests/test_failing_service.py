"""The catalog lists a service that fails all its requests as degraded. Its instances stay available."""

import pytest
from played import ME
from played_requests import RequestHub, attempts_in
from services import Services

from mpreg_client.wire.frames import ClientRequest
from mpreg_node.api.catalog.catalog import CatalogCall, _service
from mpreg_node.api.catalog.discovery import instances_here


@pytest.fixture
def pay(federation):
    pay = Services(federation)
    pay.place("l-us-1", "l-us-1")
    return pay


def listed(pay):
    return _service("pay", instances_here(pay.core("l-us-1"), "pay"), CatalogCall())


@pytest.mark.slow
@pytest.mark.parametrize("is_mended", [True, False])
def test_it_is_degraded_until_a_success_or_a_time_without_requests(pay, is_mended):
    pay.stream("r-us", 1, rate=10)
    pay.codes = dict.fromkeys(pay.at, "handler_failed")
    pay.stream("r-us", 4, rate=10)
    assert (listed(pay).status, listed(pay).available) == ("degraded", 2)
    assert "requests failed (errors:" in listed(pay).instances[0].output
    if is_mended:
        pay.codes.clear()
        pay.stream("r-us", 0.01)
    else:
        pay.world.run(32)
    assert listed(pay).status == "healthy"


@pytest.mark.slow
def test_rejections_and_the_bad_payloads_of_one_caller_leave_it_healthy(pay):
    pay.takes("app-0", 0.01)
    pay.takes("app-1", 0.01)
    pay.start("r-us", 6, rate=1, client="good")
    for _ in range(12):
        pay.stream("r-us", 0.5, payload=lambda _: b"0", client="bad")
        assert listed(pay).status == "healthy"
    pay.codes = dict.fromkeys(pay.at, "not_found")
    pay.stream("r-us", 4)
    assert listed(pay).status == "healthy"


def test_an_idle_instance_that_declines_everything_is_failing(federation):
    hub, seen = RequestHub(federation), []
    for number, code in enumerate(["overloaded"] * 3 + [""], 1):
        ((to, call),) = attempts_in(hub.says(ME, ClientRequest(number, "mine", b"1", 1000)))
        hub.ends(to, call, code, delivered=not code)
        seen += [it.is_failing for it in instances_here(hub.core, "mine")]
    assert seen == [False, False, True, False]
