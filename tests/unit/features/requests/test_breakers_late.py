"""Requests that are in flight for long."""

import pytest
from services import Services

from mpreg_core.units import seconds
from mpreg_node.features.requests.health.breakers import FORGET_NS, REFUSALS_TO_EJECT

HUB = "l-us-1"


def test_a_late_success_from_before_an_ejection_does_not_end_it(federation):
    pay = Services(federation)
    (name,) = pay.place(HUB)
    breakers = pay.core(HUB).requests.locator.planner.breakers
    backend, sent_ns = breakers.backend("pay", name, name, is_local=True), pay.world.now_ns
    pay.world.run(0.1)
    for result in (*["refused"] * REFUSALS_TO_EJECT, "ok"):
        pay.world.command(HUB, lambda _, result=result: breakers.record(backend, (HUB, ""), sent_ns, result))
    assert backend.state == "open"


@pytest.mark.slow
def test_a_backend_with_a_request_in_flight_is_not_forgotten(federation):
    pay, long_s = Services(federation), seconds(FORGET_NS)
    (name,) = pay.place(HUB)
    pay.takes(name, 2 * long_s)
    pay.start(HUB, 1, rate=1, timeout_s=3 * long_s)
    pay.world.run(long_s + 1)
    assert pay.core(HUB).requests.locator.planner.breakers.find("pay", name).active == 1
