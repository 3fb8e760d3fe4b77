"""Stretch: the time of a request between two regions, divided by their direct round trip in a latency matrix.

A node of each region asks a node of each other region once. A pair has a detour if a path over other regions saves
`DETOUR_SAVING` of the direct round trip or more. The detour is taken if the request went a path that is shorter than
the direct one.
"""

from collections.abc import Mapping, Sequence
from itertools import groupby, pairwise, permutations
from typing import Any, NamedTuple

from mpreg_core import NS_PER_MS, NodeId
from mpreg_testkit.sim.fleet import Fleet
from mpreg_testkit.sim.latency import RTT_MS_MAX, LatencyMatrix

DETOUR_SAVING = 0.1
REQUEST_S = 3 * RTT_MS_MAX / 1000

PROBE_S = 3.0
"""Time to wait, for each region, until the regional hubs have measured each other. SWIM probes one a second."""

VIEW_S = 20.0
"""In this time, the routers get the measured round trips, exchange them, and converge on their routes."""


class Probe(NamedTuple):
    """One request. `request_ms` is None if it failed. `path_ms` is the sum of the round trips along its path."""

    source: str
    target: str
    direct_ms: float
    shortest_ms: float
    path_ms: float
    request_ms: float | None

    @property
    def stretch(self) -> float | None:
        """None if the request failed."""
        return None if self.request_ms is None else self.request_ms / self.direct_ms

    @property
    def has_detour(self) -> bool:
        """True if a path over other regions saves `DETOUR_SAVING` or more."""
        return self.shortest_ms <= (1 - DETOUR_SAVING) * self.direct_ms

    @property
    def took_detour(self) -> bool:
        """True if the pair has a detour, and the request was answered over a path shorter than the direct one."""
        return self.has_detour and self.request_ms is not None and self.path_ms < self.direct_ms


def warm_up(fleet: Fleet) -> None:
    """Let time pass until the routers know the round trips between the regional hubs, or for a bounded time."""
    hubs = [node for node in fleet.world.nodes.values() if node.alive and node.settings.tier == "regional"]

    def is_measured() -> bool:
        for hub, other in permutations(hubs, 2):
            pool = hub.core.state.upper_stack()
            entry = pool.table.get(other.id) if pool is not None else None
            if entry is None or entry.rtt_ns is None:
                return False
        return True

    fleet.world.run_until(is_measured, PROBE_S * len(hubs))
    fleet.world.run(VIEW_S)


def probe(fleet: Fleet, latency: LatencyMatrix) -> list[Probe]:
    """One request for each ordered pair of the fleet's regions, between their first local hubs."""
    world = fleet.world
    ends: dict[str, NodeId] = {}
    for node in fleet.alive():
        if world.nodes[node].settings.tier == "local":
            ends.setdefault(fleet.regions[node], node)
    tokens = {(a, b): fleet.request(ends[a], ends[b], REQUEST_S, f'"{a} {b}"') for a, b in permutations(ends, 2)}
    world.run_until(lambda: all(token in world.nodes[ends[a]].results for (a, _), token in tokens.items()), REQUEST_S)
    shortest_ms, probes = _shortest_ms(list(ends), latency.rtts_ms), []
    for (a, b), token in tokens.items():
        outcome: Any = world.nodes[ends[a]].results.pop(token, None)
        is_answered = outcome is not None and not outcome.reply.code
        path = [a, *(fleet.regions[node] for node in outcome.reply.path), b] if is_answered else [a, b]
        path_ms = sum(latency.rtts_ms[hop] for hop in pairwise(region for region, _ in groupby(path)))
        request_ms = outcome.duration_ns / NS_PER_MS if is_answered else None
        probes.append(Probe(a, b, latency.rtts_ms[a, b], shortest_ms[a, b], path_ms, request_ms))
    return probes


def _shortest_ms(sites: Sequence[str], rtts_ms: Mapping[tuple[str, str], float]) -> dict[tuple[str, str], float]:
    """The shortest path of each pair over these sites (Floyd-Warshall)."""
    best = {pair: rtts_ms[pair] for pair in permutations(sites, 2)}
    for via in sites:
        for a, b in best:
            if via not in (a, b):
                best[a, b] = min(best[a, b], best[a, via] + best[via, b])
    return best
