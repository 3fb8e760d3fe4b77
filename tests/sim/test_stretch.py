"""Requests on measured round trips: the default router goes straight, and the graph router takes the detours."""

import os
from itertools import combinations, permutations
from pathlib import Path

import pytest

from mpreg_core import RouteChanged
from mpreg_testkit import Fleet, LatencyMatrix, installed_parts, read_latency
from mpreg_testkit.sim.stretch import probe, warm_up

REAL_MATRIX = "LATENCY_MATRIX_FILE"
"""A JSON file with the matrices `aws` and `gcp`: see contrib/benchmarks/detours.py."""

LINE = {"a": 0, "b": 40, "c": 100, "d": 130, "e": 200}
SLOW = {("a", "c"): 112.0, ("b", "e"): 240.0, ("c", "e"): 105.0}
"""Sites on a line. Two of these links have a detour that saves 10 % or more. The third is near the margin."""


def made_up():
    rtts_ms = {(a, b): SLOW.get((a, b), LINE[b] - LINE[a]) for a, b in combinations(LINE, 2)}
    return LatencyMatrix(tuple(LINE), rtts_ms | {(b, a): rtt_ms for (a, b), rtt_ms in rtts_ms.items()}, {})


def warmed(latency, *specs):
    fleet = Fleet.of_shape(installed_parts(*specs), 1, len(latency.sites), 1, 0, latency=latency)
    warm_up(fleet)
    return fleet


@pytest.mark.slow
def test_the_default_router_takes_the_direct_round_trip_and_no_detour():
    probes = probe(warmed(made_up()), made_up())
    assert len(probes) == 20
    assert all(0 < each.request_ms - each.direct_ms < 2 for each in probes)
    assert {each.source + each.target for each in probes if each.has_detour} == {"ac", "ca", "be", "eb"}
    assert not any(each.took_detour for each in probes)


@pytest.mark.slow
def test_the_graph_router_takes_the_detours_that_save_a_tenth():
    probes = [each for each in probe(warmed(made_up(), "graph"), made_up()) if each.has_detour]
    assert [each.took_detour for each in probes] == [True] * 4
    assert all(each.stretch < 0.92 for each in probes)


@pytest.mark.slow
def test_under_jitter_the_graph_router_keeps_its_detours_and_no_route_flaps():
    fleet = Fleet.of_shape(installed_parts("graph"), 1, len(LINE), 1, 0, seed=102, latency=made_up())
    fleet.world.network.faults.jitter_s = 0.005
    fleet.world.run(60)
    hubs = [fleet.world.nodes[site] for site in LINE]
    for hub in hubs:
        hub.events.clear()
    fleet.world.run(90)
    events = ((hub.id, each.event) for hub in hubs for each in hub.events if isinstance(each.event, RouteChanged))
    changed = [(hub, event.target) for hub, event in events]
    assert len(changed) == len({*changed}), "a route changed more than once"
    assert sum(each.took_detour for each in probe(fleet, made_up())) == 4


@pytest.mark.slow_except_first
@pytest.mark.skipif(REAL_MATRIX not in os.environ, reason=f"{REAL_MATRIX} names no file of measured round trips")
@pytest.mark.parametrize("cloud", ["aws", "gcp"])
def test_stretch_and_detours_between_the_regions_of_a_cloud(cloud):
    latency = read_latency(Path(os.environ[REAL_MATRIX]), cloud)
    stretch = sorted(each.stretch for each in probe(warmed(latency), latency))
    assert round(stretch[len(stretch) // 2], 2) <= 1.01
    assert round(stretch[int(0.95 * len(stretch))], 2) <= 1.06
    probes = probe(warmed(latency, "graph"), latency)
    assert sum(each.took_detour for each in probes) >= 0.9 * sum(each.has_detour for each in probes)


@pytest.mark.slow
@pytest.mark.parametrize("detector", ["swim", "phi"])
@pytest.mark.parametrize("slow_ms", [400, 700, 1500])
def test_a_link_that_becomes_slower_than_a_probes_timeout_gets_a_detour_too(detector, slow_ms):
    rtts_ms = dict.fromkeys(permutations("abc", 2), 100)
    fleet = Fleet.of_shape(
        installed_parts("graph", detector), 1, 3, 0, 0, latency=LatencyMatrix(tuple("abc"), rtts_ms, {})
    )
    world, hops = fleet.world, []
    for rtt_ms in (100, slow_ms, 100):
        world.network.use_round_trips(fleet.regions, rtts_ms | dict.fromkeys(permutations("bc"), rtt_ms))
        world.run(30)
        token = world.ask("b", lambda core, answer: core.requests.ask(answer, "mpreg.echo", b"1", 5 * 10**9, node="c"))
        world.run(2)
        hops.append(len(world.nodes["b"].results[token].reply.path) - 1)
    assert hops == [1, 2, 1]
