"""mpreg across a long, thin link, in turn with HAProxy, plain TCP or etcd on the same link.

    python contrib/benchmarks/distance_comparison.py                          # all rows, under eight minutes
    python contrib/benchmarks/distance_comparison.py loss --beside ../0.4.0   # one row, also with another checkout

Each measurement has new servers and a new network, from the test bed of `tests/support/network_hosts.py`. mpreg has
disks and mutual TLS, and the peers have no TLS. `inf` is the time of what has failed. It needs root, and
`apt-get install etcd-server haproxy iproute2`.
"""

import argparse
import asyncio
import sys
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).parent))

from distance import rows
from distance.systems import Etcd, Haproxy, Mpreg, Peer, System, Tcp
from three_nodes.comparison import ENGINES, Table
from three_nodes.regions import Network, distant_regions
from three_nodes.trio import Unavailable


class Row(NamedTuple):
    """A measurement, its peer and its link. A row with `has_engines` runs with each consensus engine."""

    measure: Callable[[System, Network, float], Awaitable[Mapping[str, float]]]
    peer: type[Peer]
    link: Mapping[str, float]
    has_engines: bool = False
    regions: tuple[str, ...] = ("us", "eu")


ROWS = {
    "join": Row(rows.join, Tcp, {"mbit": 5}, has_engines=True),
    "uploads-10": Row(partial(rows.beside_uploads, uploads=12), Haproxy, {"mbit": 10, "queue_ms": 50}),
    "uploads-50": Row(partial(rows.beside_uploads, uploads=4), Haproxy, {"mbit": 50, "queue_ms": 50}),
    "loss": Row(rows.lossy_streams, Haproxy, {"mbit": 50, "loss": 0.01}),
    "rates": Row(rows.rates, Haproxy, {"mbit": 100}),
    "decisions": Row(rows.decisions, Etcd, {"mbit": 100}, has_engines=True, regions=("us", "eu", "ap")),
}


async def compare(name: str, options: argparse.Namespace) -> bool:
    """Measure a row with each system in turn, and print it. Return False if a run has no figures."""
    row, table, is_complete = ROWS[name], Table(), True
    engines = options.engines if row.has_engines else [""]
    ours = [partial(Mpreg, engine=engine, checkout=it) for engine in engines for it in (None, *options.beside)]
    for create in [row.peer, *ours] * options.runs:
        with distant_regions(row.regions, options.round_trip_ms, **row.link) as network:
            system = create(network.sites)
            try:
                async with system:
                    figures = await row.measure(system, network, options.seconds)
            except Exception as error:
                print(f"FAILED {name}, {system.name}: {error!r:.300}", flush=True)
                figures, is_complete = {}, False
        for figure, value in figures.items():
            table.add(f"{name}: {figure}", system.name, value, is_peer=system.is_peer)
    table.print()
    return is_complete


def main() -> None:
    """Measure the chosen rows."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="*", choices=[*ROWS, []], metavar="ROW", help=", ".join(ROWS))
    parser.add_argument("--beside", nargs="+", type=Path, default=[], metavar="CHECKOUT", help="each has a .venv")
    parser.add_argument("--engines", nargs="+", default=ENGINES, metavar="ENGINE", help="(default: %(default)s)")
    parser.add_argument("--round-trip-ms", type=float, default=150, help="(default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=12, help="of uploads and loss (default: %(default)s)")
    parser.add_argument("--runs", type=int, default=1, help="runs of each row (default: %(default)s)")
    options = parser.parse_args()
    for checkout in options.beside:
        if not (checkout / ".venv/bin/python").exists():
            parser.error(f"expected a .venv in {checkout}, got none: run `make install` there")
    try:
        complete = [asyncio.run(compare(name, options)) for name in options.rows or ROWS]
    except Unavailable as reason:
        sys.exit(str(reason))
    sys.exit(not all(complete))


if __name__ == "__main__":
    main()
