"""`cheapest` trades cost against latency, and keeps mpreg's contract."""

from math import inf

import pytest

from mpreg_balancer_cheapest.options import CheapestOptions
from mpreg_balancer_cheapest.plugin import SPEC
from mpreg_core import ns
from mpreg_testkit import FakeCandidate, FakeRequest, balancer_context

OPTIONS = CheapestOptions(costs={"here": 3, "far": 1}, target_ms=100)
NOW_NS = ns(60)
SLOW = {"latency_ns": ns(0.3), "progress_ns": NOW_NS}


def chosen(*candidates, key=0):
    machine = SPEC.create(balancer_context(), OPTIONS)
    return {getattr(machine.choose(NOW_NS, FakeRequest(key=key), candidates), "id", None) for _ in range(40)}


@pytest.mark.parametrize(
    ("dear", "cheap", "expected"),
    [
        pytest.param({}, {"rtt_ns": ns(0.08)}, "cheap", id="within the target"),
        pytest.param({}, {"rtt_ns": inf}, "cheap", id="not measured yet"),
        pytest.param({}, {"rtt_ns": ns(0.2)}, "dear", id="too far"),
        pytest.param({}, SLOW, "dear", id="too slow"),
        pytest.param({}, SLOW | {"progress_ns": 0}, "cheap", id="probed again"),
        pytest.param({}, SLOW | {"progress_ns": 0, "in_flight": 1}, "dear", id="one probe at a time"),
        pytest.param(SLOW | {"latency_ns": ns(0.2)}, SLOW, "dear", id="the fastest if all are slow"),
        pytest.param({}, {"state": "full"}, "dear", id="full"),
        pytest.param({"state": "full"}, {"state": "full"}, None, id="all full"),
    ],
)
def test_the_choice_between_two_regions(dear, cheap, expected):
    assert chosen(FakeCandidate("dear", **dear), FakeCandidate("cheap", "far", level=2, **cheap)) == {expected}


def test_a_region_without_a_cost_comes_last():
    assert chosen(FakeCandidate("a", "unlisted"), FakeCandidate("b", level=2)) == {"b"}


def test_requests_spread_over_a_region_unless_they_have_a_key():
    peers = FakeCandidate("a"), FakeCandidate("b")
    assert (chosen(*peers), chosen(*peers, key=7)) == ({"a", "b"}, {"a"})


def test_it_conforms(mpreg_conformance):
    mpreg_conformance(SPEC, OPTIONS)
