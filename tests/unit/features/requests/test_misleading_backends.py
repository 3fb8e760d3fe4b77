"""The balancer with instances that reject at once, are new or frozen, and with requests that differ in cost."""

from random import Random

import pytest
from services import Services

from mpreg_node.api.catalog.discovery import instances_here, through

pytestmark = pytest.mark.slow

PLACEMENTS = {
    "one hub": ("l-us-1", ("l-us-1",) * 4),
    "three hubs": ("r-us", ("l-us-1", "l-us-1", "l-us-2", "l-us-3")),
    "shortcuts": ("l-eu-1", ("l-us-1", "l-us-1", "l-us-2", "l-us-3")),
    "shared hub": ("l-eu-1", ("l-us-1", "l-us-2", "l-us-3", "l-us-3")),
}
everywhere = pytest.mark.parametrize(("at", "hubs"), PLACEMENTS.values(), ids=PLACEMENTS)


@pytest.fixture
def pay(federation):
    return Services(federation)


@everywhere
def test_an_instance_that_rejects_what_its_peers_answer_is_ejected_until_it_answers(pay, at, hubs):
    *others, broken = pay.place(*hubs)
    for name in (*others, broken):
        pay.takes(name, 0.5)
    pay.stream(at, 3, rate=40)
    pay.codes[broken] = "not_found"
    pay.takes(broken, 0)
    assert pay.stream(at, 5, rate=40)[broken] < 0.27
    assert pay.stream(at, 8, rate=40)[broken] < 0.03
    assert pay.breakers()[0].reason.startswith("rejections")
    pay.codes.clear()
    pay.takes(broken, 0.5)
    pay.stream(at, 25, rate=10)
    assert pay.stream(at, 3, rate=40)[broken] > 0.2


@pytest.mark.parametrize("missing", [0.4, 0.9])
@everywhere
def test_rejections_by_all_instances_eject_nobody(pay, at, hubs, missing):
    names, rng = pay.place(*hubs * 3), Random(1)

    def payload(_):
        pay.codes = dict.fromkeys(names, "not_found" if rng.random() < missing else "")
        return b"1"

    pay.stream(at, 15, payload=payload)
    assert pay.breakers() == []


@pytest.mark.parametrize("costly", [0.1, 0.3])
@everywhere
def test_requests_that_differ_in_cost_eject_nobody(pay, at, hubs, costly):
    names, rng = pay.place(*hubs), Random(1)

    def payload(_):
        seconds = 0.8 if rng.random() < costly else 0.005
        for name in names:
            pay.takes(name, seconds)
        return b"1"

    pay.stream(at, 30, payload=payload, timeout_s=3)
    assert pay.breakers() == []


@everywhere
def test_a_new_instance_starts_slowly(pay, at, hubs):
    pay.place(*hubs[:-1])
    pay.stream(at, 4)
    (new,) = pay.place(hubs[-1])
    shares = [pay.stream(at, 3)[new] for _ in range(5)]
    assert 0 < shares[0] < 0.09 < shares[1] < shares[2] < 0.23
    assert shares[4] == pytest.approx(0.25, abs=0.02)


def test_instances_that_start_together_have_equal_shares(pay):
    pay.start("r-us", 4)
    pay.world.run(3)
    names = [*pay.place("l-us-1"), *pay.place("l-us-1", "l-us-2")]
    assert pay.stream("r-us", 1) == pytest.approx(dict.fromkeys(names, 1 / 3), abs=0.04)


def test_the_only_instance_of_a_region_gets_all_its_requests_at_once(pay):
    pay.place("l-eu-1")
    pay.stream("l-us-2", 4, rate=4)
    (new,) = pay.place("l-us-1")
    assert pay.stream("l-us-2", 1) == {new: 1}


@pytest.mark.parametrize("timeout_s", [1, 5])
@pytest.mark.parametrize("other", ["l-us-1", "l-us-2", "l-eu-1"])
def test_a_frozen_instance_costs_a_rare_caller_few_timeouts_and_comes_back(pay, other, timeout_s):
    frozen, _ = pay.place("l-us-1", other)
    pay.stream("r-us", 8, rate=0.5)
    pay.takes(frozen, 1_000)
    pay.stream("r-us", 30, rate=0.5, timeout_s=timeout_s)
    assert pay.outcomes["timeout"] <= (2 + timeout_s // 2 if other == "l-eu-1" else 1)
    pay.takes(frozen, 0)
    assert pay.stream("r-us", 40, rate=0.5)[frozen] > 0.2


@pytest.mark.parametrize("is_one_way", [False, True])
def test_no_request_probes_a_link_that_is_down(federation, is_one_way):
    pay = Services(federation)
    near, far = pay.place("r-us", "r-ap")
    assert pay.stream("r-eu", 5, rate=4) == {near: 1.0}
    pay.world.network.block("r-eu", "r-us")
    if not is_one_way:
        pay.world.network.block("r-us", "r-eu")
    pay.stream("r-eu", 12, rate=4)
    assert pay.stream("r-eu", 60, rate=4) == {far: 1.0}
    assert pay.outcomes == {"ok": 240}
    assert [it.status for it in through(pay.core("r-eu"), "r-us", instances_here(pay.core("r-us"), "pay"))] == [
        "degraded"
    ]
    pay.world.network.heal()
    pay.stream("r-eu", 45, rate=4)
    assert pay.stream("r-eu", 5, rate=4) == {near: 1.0}
