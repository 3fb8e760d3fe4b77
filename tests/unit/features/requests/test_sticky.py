"""A key reaches one instance of the nearest locality from every caller, unless that has too much to do."""

from collections import Counter
from functools import partial

import pytest
from services import Services

from mpreg_client.wire.selectors import selector_of, stable_hash
from mpreg_core.units import ns
from mpreg_node.features.requests.routing.rendezvous import uniform

TEN = ("l-us-1", "l-us-1", "l-us-1", "l-us-2", "l-us-2", "l-us-3", "r-us", "g", "c-1", "c-2")


@pytest.fixture
def pay(federation):
    return Services(federation)


def keyed(number):
    return selector_of(None, f"user-{number}", None)


def owners(pay, at, count=40):
    """Return the instance that serves each of some keys."""
    replies = {}

    def ask(number, core):
        core.requests.ask(lambda it: replies.update({number: it.reply}), "pay", b"1", ns(5), selector=keyed(number))

    for number in range(count):
        pay.world.command(at, partial(ask, number))
        if number % 8 == 7 or number == count - 1:
            pay.world.run_until(lambda sent=number + 1: len(replies) == sent, 6)
    assert {it.message for it in replies.values()} == {""}
    return [it.instance or it.where for _, it in sorted(replies.items())]


@pytest.mark.slow
def test_every_caller_reaches_the_same_instance_from_its_first_request(pay):
    pay.place(*TEN)
    first = owners(pay, "l-eu-1")
    assert {"c-1", "app-6", "app-7"} < set(first)
    for caller in ("l-us-1", "l-us-3", "r-us", "g", "c-1", "c-3", "r-ap"):
        assert owners(pay, caller) == first, caller


@pytest.mark.slow
def test_only_the_keys_of_an_instance_that_goes_move_and_they_return_with_it(pay):
    names = pay.place(*TEN)
    before = owners(pay, "l-us-1", 400)
    assert Counter(before) == pytest.approx(dict.fromkeys(names, 40), abs=18)
    assert len(pay.core("l-us-1").requests.locator._routes) == 1
    assert len(pay.core("l-us-1").requests.locator.planner._plans["pay"]) == 1
    pay.report(names[3], status="unhealthy")
    moved = [(old, new) for old, new in zip(before, owners(pay, "l-us-3", 400), strict=True) if old != new]
    assert [old for old, _ in moved] == [names[3]] * before.count(names[3])
    assert len({new for _, new in moved}) >= 7
    pay.report(names[3], status="healthy", load=0.9)
    assert owners(pay, "l-us-2") == before[:40]


@pytest.mark.slow
def test_keys_follow_capacity_and_spread_over_the_endpoints_of_an_application(pay):
    pay.place("l-us-1")
    pay.place("l-us-2", capacity=3, endpoints=("http://a", "http://b", "http://c"))
    assert owners(pay, "l-us-2", 200)[:40] == owners(pay, "l-us-1")
    assert pay.shares() == pytest.approx(dict.fromkeys(("app-0", "a", "b", "c"), 0.25), abs=0.09)


@pytest.mark.slow
def test_a_key_stays_in_the_zone_and_region_of_its_caller(federation):
    pay = Services(federation, **{"l-us-1": "a", "l-us-2": "a", "l-us-3": "b"})
    a = pay.place("l-us-1", "l-us-2", "r-us", "g", tags={"zone": "a"})
    b, far = pay.place("l-us-3", "g", tags={"zone": "b"}), pay.place("l-eu-1")
    assert owners(pay, "l-us-1") == owners(pay, "l-us-2")
    assert [set(owners(pay, at)) for at in ("c-1", "l-us-3", "l-eu-2")] == [set(a), set(b), set(far)]


@pytest.mark.slow
def test_a_key_keeps_its_region_under_a_failover_policy(pay):
    names = pay.place("l-eu-1", "l-eu-2", "l-ap-1")
    pay.put("mpreg.failover/pay", {"groups": [{"eu": 1, "ap": 1}]})
    first = owners(pay, "l-us-1")
    assert set(first) == set(names)
    assert owners(pay, "l-eu-1") == owners(pay, "c-1") == first


@pytest.mark.slow
@pytest.mark.parametrize("hubs", [("l-us-1", "l-us-2", "l-us-2", "l-us-3"), ("l-us-1",) * 4, ("l-eu-1",) * 4])
def test_a_hot_key_spreads_and_returns(pay, hubs):
    for name in pay.place(*hubs):
        pay.takes(name, 1)
    (owner,) = pay.stream("l-us-1", 1, rate=8, timeout_s=5, selector=keyed(7))
    shares = pay.stream("l-us-1", 0.5, rate=400, timeout_s=5, selector=keyed(7))
    assert 0.25 < shares[owner] <= max(shares.values()) < 0.47
    assert pay.stream("l-us-1", 1, rate=4, timeout_s=5, selector=keyed(7)) == {owner: 1}


@pytest.mark.slow
def test_a_node_that_owns_its_hot_key_passes_the_surplus_on(pay):
    pay.place("c-1", "l-us-2")
    pay.world.command("c-1", lambda core: core.registry.serve("pay", None, 1))
    key = keyed(owners(pay, "c-1").index("c-1"))
    pay.takes("c-1", 0.1)
    assert 0 < pay.stream("c-1", 1, selector=key)["c-1"] < 0.2
    assert pay.outcomes == {"ok": 100}


@pytest.mark.slow
def test_the_keys_of_a_failing_instance_move_until_it_has_recovered(pay):
    broken, peer, _ = pay.place("l-us-2", "l-us-2", "l-us-3")
    before = owners(pay, "l-us-1")
    pay.codes[broken] = "handler_failed"
    pay.start("l-us-1", 1, rate=20, selector=keyed(before.index(peer)))
    pay.stream("l-us-1", 1, rate=20, idempotent=True, selector=keyed(before.index(broken)))
    assert pay.outcomes == {"ok": 20}
    assert pay.shares(pay.world.now_ns - ns(0.4))[broken] == 0
    del pay.codes[broken]
    pay.world.run(3)
    owners(pay, "l-us-1")
    assert owners(pay, "l-us-1") == before


@pytest.mark.slow
def test_a_key_stays_on_its_version_while_the_canary_grows(pay):
    pay.place("l-us-1", "c-1", tags={"version": "1"})
    canaries = pay.place("l-us-2", "c-2", tags={"version": "2"})
    pay.split(({"version": "2"}, 20))
    before = owners(pay, "l-us-1", 200)
    assert sum(it in canaries for it in before) == pytest.approx(40, abs=15)
    assert owners(pay, "c-1") == owners(pay, "c-2") == owners(pay, "r-eu") == before[:40]
    pay.split(({"version": "2"}, 50))
    moved = [(old, new) for old, new in zip(before, owners(pay, "l-us-2", 200), strict=True) if old != new]
    assert {(old in canaries, new in canaries) for old, new in moved} == {(False, True)}


def test_the_hashes_are_those_of_all_releases():
    assert uniform(stable_hash("user-7"), stable_hash("shop-1")) == 0.1624212359125382
