"""Stretch, detours and route changes of the routers on a latency matrix, in the simulator.

    python contrib/benchmarks/detours.py FILE [--matrix NAME] [--jitter-ms 0 2 10] [--routers hub graph] [--seed 1]

Each site has a regional and a local hub. Each frame is late by a random time up to the jitter. After `SETTLE_S`, every
pair of regions is probed each `EVERY_S` for `WATCH_S`. A change is a next hop of a regional hub that changes in this
time. A flap is a change back to a next hop that it had before.

The repository `vitorenesduarte/fantoch` has mean pings between 19 AWS and 20 GCP regions. They are not part of mpreg.
"""

import argparse
from pathlib import Path
from statistics import median

from mpreg_core import RouteChanged
from mpreg_testkit import Fleet, LatencyMatrix, installed_parts, read_latency
from mpreg_testkit.sim.stretch import Probe, probe

SETTLE_S, WATCH_S, EVERY_S = 180, 600, 60


def measure(latency: LatencyMatrix, router: str, jitter_ms: float, seed: int) -> str:
    """One row of the table. Detours are those of the worst round."""
    fleet = Fleet.of_shape(installed_parts(router), 1, len(latency.sites), 1, 0, seed=seed, latency=latency)
    world = fleet.world
    world.network.faults.jitter_s += jitter_ms / 1000
    world.run(SETTLE_S)
    settled_ns = world.now_ns
    rounds: list[list[Probe]] = []
    for _ in range(WATCH_S // EVERY_S):
        rounds.append(probe(fleet, latency))
        world.run(EVERY_S)
    changes, flaps = route_changes(fleet, latency, settled_ns)
    stretch = sorted(each.stretch for probes in rounds for each in probes if each.stretch is not None)
    taken = min(sum(each.took_detour for each in probes) for probes in rounds)
    return (
        f"| {router} | {jitter_ms:g} ms | {len(stretch)} of {sum(map(len, rounds))} | {median(stretch):.3f} "
        f"| {stretch[int(0.95 * len(stretch))]:.3f} | {taken} of {sum(each.has_detour for each in rounds[0])} "
        f"| {changes} | {flaps} |"
    )


def route_changes(fleet: Fleet, latency: LatencyMatrix, since_ns: int) -> tuple[int, int]:
    """The changes of next hops between regions since a time, and the flaps among them."""
    changes = flaps = 0
    for site in latency.sites:
        hops: dict[str, list[str | None]] = {}
        for occurrence in fleet.world.nodes[site].events:
            event = occurrence.event
            if isinstance(event, RouteChanged) and event.target in latency.sites:
                had = hops.setdefault(event.target, [])
                if occurrence.at_ns < since_ns:
                    had.clear()
                else:
                    changes += 1
                    flaps += event.next_hop in had
                had.append(event.next_hop)
    return changes, flaps


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("file", type=Path)
    parser.add_argument("--matrix")
    parser.add_argument("--jitter-ms", type=float, nargs="+", default=[0, 2, 10])
    parser.add_argument("--routers", nargs="+", default=["hub", "graph"])
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    latency = read_latency(arguments.file, arguments.matrix)
    print("| router | jitter | answered | stretch p50 | p95 | detours taken | changes | flaps |")
    for router in arguments.routers:
        for jitter_ms in arguments.jitter_ms:
            print(measure(latency, router, jitter_ms, arguments.seed), flush=True)


if __name__ == "__main__":
    main()
