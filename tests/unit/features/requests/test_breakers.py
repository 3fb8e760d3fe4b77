"""A sick instance is ejected, probed and brought back; a caller's bad payloads eject nobody."""

from random import Random

import pytest
from services import Services

from mpreg_core.units import NS_PER_S

PLACEMENTS = {
    "one hub": ("l-us-1",) * 3,
    "three hubs": ("l-us-1", "l-us-2", "l-us-3"),
    "three nodes": ("c-1", "c-2", "c-3"),
}
REASONS = {"raises": "errors", "hangs": "timeouts", "is slow": "slow", "refuses": ("unreachable", "errors")}


@pytest.fixture
def pay(federation):
    return Services(federation)


def sicken(pay, name, how):
    if how in ("raises", "refuses"):
        pay.codes[name] = "handler_failed" if how == "raises" else "unavailable"
    else:
        pay.takes(name, 100 if how == "hangs" else 0.1)


@pytest.mark.slow
@pytest.mark.parametrize("how", REASONS)
@pytest.mark.parametrize("placement", PLACEMENTS.values(), ids=PLACEMENTS)
def test_a_sick_instance_gets_next_to_nothing_after_two_seconds_and_no_idempotent_request_fails(pay, placement, how):
    names = pay.place(*placement)
    for name in names:
        pay.takes(name, 0.01)
    pay.stream("l-eu-1", 1)
    sicken(pay, names[0], how)
    pay.start("l-eu-1", 2, idempotent=True)
    pay.world.run(2)
    shares = pay.stream("l-eu-1", 6, idempotent=True)
    assert 0 < shares[names[0]] < 0.01, "only its probes"
    assert shares[names[1]] == pytest.approx(shares[names[2]], abs=0.03)
    assert pay.outcomes == {"ok": 600}
    opened = [each for each in pay.breakers() if each.state == "open"]
    assert {each.backend for each in opened} <= {names[0], pay.at[names[0]]}
    assert opened[0].reason.startswith(REASONS[how])


@pytest.mark.slow
def test_two_of_three_that_raise_are_ejected_without_any_retry(pay):
    *sick, well = pay.place("l-us-1", "l-us-2", "l-us-3")
    for name in sick:
        sicken(pay, name, "raises")
    pay.stream("r-us", 1)
    assert pay.stream("r-us", 2)[well] > 0.97
    assert len(pay.calls) == 200, "a request that is not idempotent runs once"


@pytest.mark.slow
@pytest.mark.parametrize("at", ["c-4", "l-us-1", "l-us-2", "r-us"])
def test_the_only_near_instance_is_ejected_for_a_far_one_that_had_no_traffic(pay, at):
    near, far = pay.place("l-us-1", "l-eu-1")
    sicken(pay, near, "raises")
    pay.stream(at, 1)
    assert pay.stream(at, 2)[far] > 0.97


@pytest.mark.slow
def test_a_node_whose_own_handler_fails_asks_others(pay):
    own, other = pay.place("c-1", "l-us-2")
    sicken(pay, own, "raises")
    pay.stream(own, 1)
    assert pay.stream(own, 2)[other] > 0.97


@pytest.mark.slow
def test_an_instance_is_probed_less_and_less_often_and_comes_back_gradually(pay):
    sick, *_ = pay.place(*["l-us-1"] * 3)
    sicken(pay, sick, "raises")
    pay.stream("l-us-1", 8.5)
    probes_s = [at_ns / NS_PER_S for at_ns, name in pay.calls if name == sick][-3:]
    assert [probes_s[1] - probes_s[0], probes_s[2] - probes_s[1]] == pytest.approx([2, 4], abs=0.1)
    del pay.codes[sick]
    pay.stream("l-us-1", 7)
    shares = [pay.stream("l-us-1", 3)[sick] for _ in range(5)]
    assert 0 < shares[0] < 0.15 < shares[1] < shares[2] < 0.31
    assert shares[4] == pytest.approx(1 / 3, abs=0.02)
    assert [each.state for each in pay.breakers()][-4:] == ["open", "half_open", "recovering", "closed"]


@pytest.mark.slow
def test_a_breaker_closes_by_itself_if_no_request_comes_and_goes_with_its_instance(pay):
    names = pay.place(*["l-us-1"] * 3)
    for name in names[:2]:
        sicken(pay, name, "refuses")
    pay.stream("l-us-1", 0.3)
    breakers = pay.core("l-us-1").requests.locator.planner.breakers
    assert {each.name for each in breakers.tripped()} == set(names[:2])
    pay.world.run(0.1)
    assert [(it.healthy, it.ejected, it.weight) for it in pay.core("r-eu").directory.groups("pay")] == [(1, 2, 1.0)]
    pay.world.command("l-us-1", lambda core: core.registrations.deregister(names[0]))
    assert [each.name for each in breakers.tripped()] == [names[1]]
    pay.world.run(45)
    assert breakers.tripped() == []


@pytest.mark.slow
@pytest.mark.parametrize("how", ["raises", "is slow", "hangs"])
@pytest.mark.parametrize("placement", PLACEMENTS.values(), ids=PLACEMENTS)
def test_if_all_are_sick_nobody_is_ejected(pay, placement, how):
    names = pay.place(*placement)
    pay.stream("l-eu-1", 0.5)
    for name in names:
        sicken(pay, name, how)
    pay.stream("l-eu-1", 3)
    del pay.calls[200:]  # hung instances then have limits, and the first to lose its limit takes the whole queue
    assert pay.shares() == pytest.approx(dict.fromkeys(names, 1 / 3), abs=0.05)
    assert pay.breakers() == []


@pytest.mark.slow
def test_instances_that_all_refuse_connections_still_get_requests_and_the_first_success_counts(pay):
    names = pay.place("l-us-1", "l-us-1")
    for name in names:
        sicken(pay, name, "refuses")
    pay.stream("l-eu-1", 0.5)
    assert {each.backend for each in pay.breakers() if each.state == "open"} == set(names)
    pay.codes.clear()
    pay.stream("l-eu-1", 0.2)
    assert pay.outcomes == {"ok": 20}


@pytest.mark.slow
def test_no_more_than_half_are_ejected_for_being_slow(pay):
    names = pay.place(*["l-us-1"] * 4)
    for name, seconds in zip(names, (0.001, 0.02, 0.1, 0.5), strict=True):
        pay.takes(name, seconds)
    pay.start("l-us-1", 10)
    for _ in range(100):
        pay.world.run(0.1)
        assert sum(it.is_ejected for it in pay.core("l-us-1").requests.locator.planner.breakers.tripped()) <= 2
    assert pay.breakers()


@pytest.mark.slow
def test_a_short_pause_ejects_nobody(pay):
    names = pay.place("c-1", "c-2", "c-3")
    pay.start("l-us-1", 2, rate=1_000)
    pay.world.run(1)
    pay.world.pause(names[0])
    pay.world.run(0.2)
    pay.world.resume(names[0])
    pay.world.run(1)
    assert pay.breakers() == []


@pytest.mark.slow
@pytest.mark.parametrize("idempotent", [False, True])
@pytest.mark.parametrize("bad", [0.1, 0.5, 0.9, 1.0])
@pytest.mark.parametrize("placement", [*PLACEMENTS.values(), ("l-us-1", "l-eu-1")], ids=[*PLACEMENTS, "two regions"])
def test_a_caller_with_bad_payloads_ejects_nobody(pay, placement, bad, idempotent):
    pay.place(*placement)
    rng = Random(1)
    good = pay.start("r-us", 5, rate=20, client="good")
    pay.stream("r-us", 5, payload=lambda _: b"0" if rng.random() < bad else b"1", client="bad", idempotent=idempotent)
    assert pay.breakers() == []
    assert {reply.code for reply in good} == {""}


@pytest.mark.slow
@pytest.mark.parametrize("period", [2, 3, 5])
@pytest.mark.parametrize("placement", [("l-us-1",) * 2, ("l-us-1", "l-eu-1")], ids=["one hub", "two regions"])
def test_bad_payloads_that_come_in_a_rhythm_eject_nobody(pay, placement, period):
    pay.place(*placement)
    pay.stream("r-us", 10, payload=lambda number: b"0" if number % period else b"1")
    assert pay.breakers() == []


@pytest.mark.slow
def test_bad_payloads_for_a_named_instance_eject_nobody(pay):
    named, *_ = pay.place(*["l-us-1"] * 3)
    pay.start("l-us-1", 2, payload=lambda _: b"0", cluster=named)
    pay.stream("l-us-1", 2)
    assert pay.breakers() == []


@pytest.mark.slow
@pytest.mark.parametrize("bad", [0.1, 0.25])
@pytest.mark.parametrize("placement", [("l-us-1",) * 3, ("l-us-1", "l-eu-1")], ids=["one hub", "two regions"])
def test_a_sick_instance_is_found_although_some_payloads_fail_everywhere(pay, placement, bad):
    sick, *_ = pay.place(*placement)
    rng = Random(1)

    def payload(_):
        return b"0" if rng.random() < bad else b"1"

    pay.stream("r-us", 2, payload=payload)
    sicken(pay, sick, "raises")
    pay.stream("r-us", 2, payload=payload)
    assert pay.stream("r-us", 15, payload=payload)[sick] < 0.05
    assert {each.backend for each in pay.breakers()} <= {sick, pay.at[sick]}


@pytest.mark.slow
@pytest.mark.parametrize("code", ["overloaded", "no_quorum", "invalid"])
def test_an_instance_that_fails_at_once_does_not_make_the_others_look_slow(pay, code):
    sick, well = pay.place("l-us-1", "l-us-1")
    pay.codes[sick] = code
    pay.takes(well, 0.05)
    pay.stream("l-us-1", 3)
    assert {each.backend for each in pay.breakers()} == {sick}


@pytest.mark.slow
def test_a_request_runs_twice_at_most_whichever_hub_gets_it_first(pay):
    pay.place("l-us-1", "l-us-1", "l-us-2")
    pay.stream("r-us", 3, rate=3, payload=lambda _: b"0", idempotent=True)
    assert len(pay.calls) == 2 * 9


def test_a_sick_instance_is_found_although_another_caller_fails_everywhere(pay):
    sick, *_ = pay.place(*["l-us-1"] * 3)
    sicken(pay, sick, "raises")
    pay.start("l-us-1", 2, payload=lambda _: b"0", client="bad")
    pay.stream("l-us-1", 2, client="good")
    assert {each.backend for each in pay.breakers()} == {sick}


@pytest.mark.slow
def test_many_callers_with_one_request_each_show_an_outlier_together(pay):
    sick, *_ = pay.place(*["l-us-1"] * 3)
    sicken(pay, sick, "raises")
    for number in range(100):
        pay.stream("l-us-1", 0.01, client=f"script-{number}")
    assert {each.backend for each in pay.breakers()} == {sick}


@pytest.mark.slow
@pytest.mark.parametrize("code", ["invalid", "not_found", "card_declined"])
def test_an_error_that_blames_the_request_is_neither_retried_nor_counted(pay, code):
    pay.codes = dict.fromkeys(pay.place(*["l-us-1"] * 3), code)
    pay.stream("l-us-1", 1, idempotent=True)
    assert (pay.breakers(), len(pay.calls)) == ([], 100)


@pytest.mark.slow
@pytest.mark.parametrize("placement", [("l-us-1", "l-us-1", "l-us-2", "l-us-2", "l-ap-1"), ("l-us-1",)])
def test_retries_stay_within_the_budget_and_the_caller_gets_the_handlers_error(pay, placement):
    pay.place(*placement)
    pay.stream("l-eu-1", 0.01, payload=lambda _: b"0", idempotent=True)
    assert len(pay.calls) == min(2, len(placement)), "one retry, however many hubs could"
    pay.stream("l-eu-1", 2, rate=500, payload=lambda _: b"0", idempotent=True)
    assert pay.outcomes == {"handler_failed": 1_000}
    assert len(pay.calls) < 1_350


@pytest.mark.slow
def test_an_error_names_the_instances_that_are_unhealthy_and_why(pay):
    names = pay.place("l-us-1", "l-us-2", check="tcp://app:80", check_interval=1.0)
    for name in names:
        pay.world.nodes[pay.at[name]].checks[name] = "connection refused"
    pay.world.run(4)
    for at in ("c-1", "l-us-1", "l-eu-1", "g"):
        reply = pay.fed.request(at, "pay").reply
        assert reply.code == "no_route"
        assert reply.message.startswith(
            "'pay' cannot be served: its 2 instances are unhealthy: app-0: connection refused"
        )


@pytest.mark.slow
def test_the_findings_of_each_second_visit_only_the_services_in_trouble(pay):
    class Unlisted(dict):
        def __iter__(self):
            pytest.fail("a round has visited all services")

        items = values = __iter__

    names = pay.place(*["l-us-1"] * 2)
    breakers = pay.core("l-us-1").requests.locator.planner.breakers
    pay.stream("l-us-1", 0.3)
    assert breakers.failing() == []
    for name in names:
        sicken(pay, name, "raises")
    breakers.services = Unlisted(breakers.services)
    pay.stream("l-us-1", 3)
    assert (breakers.failing(), breakers.tripped()) == (["pay"], [])
    breakers.services = {"pay": breakers.services["pay"]}
    pay.world.run(130)
    assert breakers.failing() == []


@pytest.mark.slow
def test_a_service_that_still_fails_stays_listed_after_a_sweep(pay):
    sicken(pay, *pay.place("l-us-1"), "raises")
    pay.stream("l-us-1", 0.3)
    breakers = pay.core("l-us-1").requests.locator.planner.breakers
    breakers.expire()
    assert breakers.failing() == ["pay"]
