"""Requests are shared by weight within the nearest locality, and spill only for what that one cannot take."""

import pytest
from services import Services

from mpreg_client.wire.selectors import selector_of
from mpreg_core import model_tag
from mpreg_node.features.requests.routing import planner

PLACEMENTS = {
    "applications at one hub": ("l-us-1",) * 3,
    "applications at three hubs": ("l-us-1", "l-us-2", "l-us-3"),
    "nodes below one hub": ("c-1", "c-2", "c-3"),
    "two below one hub and one at another": ("c-1", "l-us-1", "l-us-2"),
    "hubs of all tiers": ("g", "r-us", "l-us-2"),
}


@pytest.fixture
def pay(federation):
    return Services(federation)


@pytest.mark.slow
@pytest.mark.parametrize("placement", PLACEMENTS.values(), ids=PLACEMENTS)
def test_equal_instances_get_equal_shares_whoever_asks(pay, placement):
    names = pay.place(*placement)
    for at in ("c-4", "l-us-1", "l-us-2", "r-us", "l-eu-1"):
        shares = pay.stream(at, 1.5)
        assert [shares[name] for name in names] == pytest.approx([1 / 3] * 3, abs=0.03), at
    assert pay.breakers() == []


def test_shares_follow_the_capacity_and_the_number_of_healthy_instances(pay):
    (large,), small = pay.place("l-us-1", capacity=40), pay.place(*["l-us-2"] * 3, capacity=10)
    assert pay.stream("l-eu-1", 2)[large] == pytest.approx(4 / 7, abs=0.02)
    pay.report(small[0], status="unhealthy")
    shares = pay.stream("l-eu-1", 2)
    assert [shares[name] for name in (large, *small)] == pytest.approx([4 / 6, 0, 1 / 6, 1 / 6], abs=0.02)


@pytest.mark.slow
def test_the_endpoints_of_an_application_share_its_requests(pay):
    pay.place("l-us-1", endpoints=("http://first", "http://second"))
    (other,) = pay.place("l-us-1")
    assert pay.stream("l-us-2", 2) == pytest.approx({"first": 0.25, "second": 0.25, other: 0.5}, abs=0.02)


@pytest.mark.slow
def test_at_one_hub_the_application_with_less_load_gets_more(pay):
    (busy,), (idle,), (other,) = pay.place("l-us-1", load=0.8), pay.place("l-us-1"), pay.place("l-us-2")
    shares = pay.stream("r-us", 2)
    assert shares[idle] > 2 * shares[busy] > 0
    assert shares[other] == pytest.approx(1 / 3, abs=0.02), "its hub gets no less for it"


@pytest.mark.slow
@pytest.mark.parametrize("at", ["l-eu-1", "r-eu"])
def test_the_nearest_region_serves_although_a_farther_one_has_less_load(pay, at):
    (near,), _ = pay.place("l-us-1", load=0.95), pay.place("l-ap-1", load=0.05)
    assert pay.stream(at, 1) == {near: 1}


@pytest.mark.slow
@pytest.mark.parametrize("at", ["c-4", "l-us-1", "l-us-3", "r-us"])
@pytest.mark.parametrize(("unhealthy", "spilled"), [(2, 0), (3, 0.5), (4, 1)])
def test_a_region_spills_when_less_than_half_of_its_capacity_is_left(pay, at, unhealthy, spilled):
    near, (far, farther) = pay.place("l-us-1", "l-us-2", "l-us-2", "l-us-1"), pay.place("l-eu-1", "l-ap-1")
    for name in near[:unhealthy]:
        pay.report(name, status="unhealthy")
    shares = pay.stream(at, 2)
    assert (shares[far], shares[farther]) == (pytest.approx(spilled, abs=0.02), 0)


@pytest.mark.slow
@pytest.mark.parametrize(("load", "kept"), [(0.99, 1), (1.0, 0.5), (2.5, 0.25)])
def test_a_full_region_keeps_a_part(pay, load, kept):
    (near,), _ = pay.place("l-us-1", load=load), pay.place("l-eu-1")
    assert pay.stream("l-us-2", 2)[near] == pytest.approx(kept, abs=0.02)


@pytest.mark.slow
def test_a_region_that_has_nowhere_to_spill_keeps_all(pay):
    names = pay.place("l-us-1", "l-us-2", load=3.0)
    went_up = []
    pay.core("r-us").requests.admit = went_up.append
    assert pay.stream("l-us-1", 2) == pytest.approx(dict.fromkeys(names, 0.5), abs=0.02)
    assert went_up == []


@pytest.mark.slow
def test_a_degraded_instance_is_the_last_resort(pay):
    (degraded,), (far,) = pay.place("l-us-1", status="degraded"), pay.place("l-ap-1")
    assert pay.stream("l-us-1", 0.5) == {far: 1}
    pay.report(far, status="unhealthy")
    assert pay.stream("l-eu-1", 0.5) == {degraded: 1}


@pytest.mark.slow
def test_a_zone_keeps_its_requests_also_at_a_hub_that_has_instances_of_other_zones(federation):
    pay = Services(federation, **{"l-us-1": "a", "l-us-2": "b", "l-us-3": "b"})
    mine, others = pay.place("l-us-1") + pay.place("l-us-2", tags={"zone": "a"}), pay.place("l-us-2", "l-us-3")
    assert pay.stream("c-4", 1) == pytest.approx(dict.fromkeys(mine, 0.5), abs=0.02)
    assert pay.stream("l-us-3", 1) == pytest.approx(dict.fromkeys(others, 0.5), abs=0.02)
    assert pay.stream("l-eu-1", 2) == pytest.approx(dict.fromkeys(mine + others, 0.25), abs=0.02)


@pytest.mark.slow
@pytest.mark.parametrize("node", ["c-1", "l-us-2"])
def test_a_nodes_own_handler_answers_its_own_program(pay, node):
    pay.place("l-us-1", "l-us-2")
    pay.world.command(node, lambda core: core.registry.serve("pay"))
    pay.world.run(0.5)
    assert pay.stream(node, 0.5) == {node: 1}


@pytest.mark.slow
def test_an_instance_with_many_requests_in_flight_gets_fewer(pay):
    slow, *fast = pay.place(*["l-us-1"] * 3)
    for name, seconds in ((slow, 0.29), (fast[0], 0.1), (fast[1], 0.1)):  # too fast to be ejected
        pay.takes(name, seconds)
    assert pay.stream("l-us-2", 3, rate=300)[slow] < 0.29
    assert pay.breakers() == []
    assert [
        it.active for it in pay.core("l-us-1").requests.locator.planner.breakers.services["pay"].backends.values()
    ] == [0] * 3


@pytest.mark.slow
@pytest.mark.parametrize("warm_s", [0, 3], ids=["a cold start", "a pause"])
@pytest.mark.parametrize(("usual_s", "rate"), [(0.002, 100), (0.025, 100), (0.025, 10)])
def test_one_slow_call_costs_an_instance_no_turns(pay, warm_s, usual_s, rate):
    names = pay.place(*["l-us-1"] * 3)
    for name in names:
        pay.takes(name, usual_s)
    pay.stream("l-us-1", warm_s, rate=rate)
    pay.takes(names[0], 2)
    assert any(pay.stream("l-us-1", 0.01, timeout_s=5)[names[0]] for _ in range(10))
    pay.takes(names[0], usual_s)
    assert pay.stream("l-us-1", 150 / rate, rate=rate) == pytest.approx(dict.fromkeys(names, 1 / 3), abs=0.02)


@pytest.mark.slow
def test_an_instance_that_is_no_longer_slow_soon_gets_its_turns_back(pay):
    names = pay.place(*["l-us-1"] * 3)
    for name, seconds in zip(names, (0.08, 0.03, 0.03), strict=True):
        pay.takes(name, seconds)
    assert pay.stream("l-us-1", 15, rate=20)[names[0]] < 0.1
    pay.takes(names[0], 0.03)
    pay.stream("l-us-1", 7.5, rate=20)
    assert pay.stream("l-us-1", 5, rate=20) == pytest.approx(dict.fromkeys(names, 1 / 3), abs=0.02)


@pytest.mark.slow
@pytest.mark.parametrize("hubs", [("l-us-1",) * 3, ("l-us-1", "l-us-2", "l-us-3")])
def test_the_server_of_a_larger_model_is_no_outlier(pay, hubs):
    for hub, model, seconds in zip(hubs, ("small", "small", "large"), (0.01, 0.01, 0.5), strict=True):
        pay.takes(*pay.place(hub, tags=model_tag(model)), seconds)
    for model in ("small", "large"):
        pay.start("r-us", 10, rate=20, selector=selector_of(model_tag(model), None, None))
    assert pay.world.run_until(pay.breakers, 10) >= 10
    assert len(pay.calls) > 380


@pytest.mark.slow
def test_what_a_node_remembers_of_services_is_bounded_and_ends(pay, monkeypatch):
    monkeypatch.setattr(planner, "PLANS_MAX", 4)
    pay.place("l-us-1")
    made = pay.core("l-us-1").requests.locator.planner
    for number in range(10):
        pay.fed.request("l-us-1", f"nothing-{number}")
        pay.fed.request("l-us-1", "pay")
        assert len(made._plans) <= 4
    assert list(made.breakers.services) == ["pay"]
    pay.world.run(130)
    assert (made._plans, made.breakers.services) == ({}, {})


@pytest.mark.slow
def test_the_plans_of_one_service_are_bounded_whatever_tags_its_callers_ask_for(pay, monkeypatch):
    monkeypatch.setattr(planner, "PLANS_MAX", 4)
    pay.place("l-us-1")
    made = pay.core("l-us-1").requests.locator.planner
    for number in range(10):
        pay.start("l-us-1", 0.01, selector=selector_of({"version": f"v{number}"}, None, None))
    pay.world.run(0.01)
    assert 0 < len(made._plans["pay"]) <= 4


@pytest.mark.slow
def test_the_plans_of_services_that_are_no_longer_called_are_freed_at_once(pay):
    pay.place("l-us-1")
    made = pay.core("l-us-1").requests.locator.planner
    pay.fed.request("l-us-1", "nothing")
    assert "nothing" in made._plans
    pay.world.run(1)
    pay.fed.request("l-us-1", "pay")
    assert list(made._plans) == ["pay"]


@pytest.mark.slow
def test_a_sweep_keeps_a_valid_plan_so_that_a_change_can_still_end_it(pay):
    pay.place("l-us-1")
    made = pay.core("l-us-1").requests.locator.planner
    pay.fed.request("l-us-1", "pay")
    (plan,) = made._plans["pay"].values()
    made._prune(plan.until_ns - 1)
    made._drop("pay")
    assert plan.until_ns <= pay.world.now_ns
