"""`residency` keeps a request in its regions, and keeps mpreg's contract."""

import pytest

from mpreg_balancer_residency import SPEC, Options
from mpreg_core import Refusal
from mpreg_testkit import FakeCandidate, FakeRequest, balancer_context

OPTIONS = Options(areas={"europe": ["ch", "eu"]}, callers={"clinic": "europe"})
CANDIDATES = (
    FakeCandidate("us", "us"),
    FakeCandidate("ch", "ch", level=2, state="full"),
    FakeCandidate("eu", "eu", level=3),
)


def chosen(header, caller="", options=OPTIONS):
    request = FakeRequest(caller=caller, headers={} if header is None else {"residency": header})
    return SPEC.create(balancer_context(), options).choose(0, request, CANDIDATES)


@pytest.mark.parametrize(
    ("header", "caller", "expected"),
    [
        pytest.param("eu", "", "eu", id="a region"),
        pytest.param("ap, eu", "", "eu", id="a list"),
        pytest.param("europe", "", "eu", id="an area"),
        pytest.param(None, "", "us", id="no header"),
        pytest.param(None, "clinic", "eu", id="a bound caller"),
        pytest.param("*", "clinic", "eu", id="a header does not widen"),
    ],
)
def test_a_request_runs_in_its_nearest_region_with_room(header, caller, expected):
    assert chosen(header, caller).region == expected


def test_a_request_waits_while_its_regions_are_full():
    assert (chosen("ch"), chosen("ch", "clinic")) == (None, None)


@pytest.mark.parametrize(
    ("header", "caller", "reason"),
    [("ap", "", "residency 'ap'"), ("e", "", "residency 'e'"), ("", "", "got none"), ("us", "clinic", "'europe'")],
)
def test_a_request_without_an_instance_is_refused_with_the_reason(header, caller, reason):
    assert reason in chosen(header, caller).reason


def test_the_default_decides_for_a_request_without_the_header():
    assert chosen(None, options=Options(default="eu")).region == "eu"
    assert isinstance(chosen(None, options=Options(default="")), Refusal)


def test_it_conforms(mpreg_conformance):
    mpreg_conformance(SPEC, OPTIONS)
