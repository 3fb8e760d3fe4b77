"""The order in which instances are listed: health, room, locality, load, names; and why."""

from math import pi

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from mpreg_core.api.catalog import Instance
from mpreg_core.api.clusters import Coordinates
from mpreg_core.contracts.members import EARTH_RADIUS_KM, great_circle_km
from mpreg_node.features.registry.selection import CallerLocation

FRANKFURT, PARIS, TOKYO = Coordinates(50.11, 8.68), Coordinates(48.86, 2.35), Coordinates(35.68, 139.69)
Places = st.builds(Coordinates, st.floats(-90, 90), st.floats(-180, 180))


@pytest.mark.parametrize(
    ("a", "b", "km"),
    [
        (FRANKFURT, FRANKFURT, 0),
        (FRANKFURT, PARIS, 479),
        (FRANKFURT, TOKYO, 9_360),
        (Coordinates(0, 179.5), Coordinates(0, -179.5), 111),
        (Coordinates(90, 0), Coordinates(-90, 0), 20_015),
        (Coordinates(0, 0), Coordinates(0, 180), 20_015),
    ],
)
def test_distances_are_those_of_the_globe(a: Coordinates, b: Coordinates, km: float) -> None:
    assert great_circle_km(a, b) == pytest.approx(km, rel=0.006, abs=0.5)


@pytest.mark.slow
@given(Places, Places, Places)
def test_distance_is_a_metric(a: Coordinates, b: Coordinates, c: Coordinates) -> None:
    assert great_circle_km(a, a) == 0
    assert great_circle_km(a, b) == pytest.approx(great_circle_km(b, a))
    assert 0 <= great_circle_km(a, b) <= EARTH_RADIUS_KM * pi * 1.000001
    assert great_circle_km(a, c) <= great_circle_km(a, b) + great_circle_km(b, c) + 0.01


BASE = Instance(
    service="web", id="m", kind="node", node="m", hub="h", region="us", status="healthy", load=0.5, rtt_ms=50.0,
    coordinates=FRANKFURT,
)  # fmt: skip
CALLER = CallerLocation(PARIS, "eu", "a")


@pytest.mark.parametrize(
    ("better", "worse"),
    [
        ({"rtt_ms": 90.0}, {"status": "degraded", "region": "eu"}),
        ({"status": "degraded"}, {"breaker": "open"}),
        ({"breaker": "half_open"}, {"status": "unhealthy"}),
        ({"status": "unhealthy"}, {"status": "unknown"}),
        ({"load": 0.99}, {"load": 1.0, "region": "eu", "zone": "a"}),
        ({"region": "eu", "rtt_ms": 90.0, "load": 0.9}, {"rtt_ms": 1.0, "zone": "a"}),
        ({"region": "eu", "zone": "a", "load": 0.9}, {"region": "eu", "zone": "b"}),
        ({"region": "eu", "load": 0.1}, {"region": "eu", "rtt_ms": 1.0}),
        ({"rtt_ms": 10.0, "load": 0.9, "coordinates": TOKYO}, {}),
        ({"rtt_ms": 51.0, "load": 0.9, "coordinates": PARIS}, {}),
        ({"coordinates": TOKYO}, {"rtt_ms": None}),
        ({"load": 0.3}, {}),
    ],
)
def test_the_better_one_comes_first(better, worse):
    instances = [replace(BASE, id="a", **worse), replace(BASE, id="z", **better)]
    assert [each.id for each in CALLER.rank(instances)] == ["z", "a"]


def test_from_another_place_the_distance_decides_and_not_the_round_trip_from_here_or_the_load():
    near = replace(BASE, id="near", coordinates=TOKYO, load=0.9, rtt_ms=200.0)
    assert [(each.id, each.rtt_ms) for each in CallerLocation(TOKYO).rank([BASE, near])] == [
        ("near", None),
        ("m", None),
    ]


def test_a_candidate_carries_what_ranked_it():
    ejected = replace(BASE, breaker="half_open", breaker_reason="errors: boom", endpoints=("http://m/",))
    candidate = CALLER.candidate(CALLER.rank([ejected])[0])
    assert candidate.why == (
        "healthy, load 0.50, breaker half-open (errors: boom), not in this region, not in this zone, "
        "round trip 50.0 ms, 478 km away"
    )
    assert (candidate.cluster, candidate.endpoints, candidate.breaker) == ("m", ("http://m/",), "half_open")
    blind = CallerLocation().candidate(CallerLocation().rank([BASE])[0])
    assert blind.why == "healthy, load 0.50, round trip unknown, distance unknown"
