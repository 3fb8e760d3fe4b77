"""mpreg's linearizable keys beside etcd: the same work, three processes each on loopback, in one run.

    python contrib/benchmarks/consensus_comparison.py writes --security tls     # as deployed
    python contrib/benchmarks/consensus_comparison.py                           # all rows

Values have 128 bytes, and each write is synced before its response. The 1,024 keys exist before the first run.

- `writes`, `reads`: a program calls the leader, by mpreg's `Client` or by gRPC. With `quorum` it calls the first hub.
- `http-writes`, `http-reads`: the same over HTTP.
- `embedded-writes`, `embedded-reads`: mpreg is called inside the leader's process. So is PySyncObj, over plain TCP.
- `losses`: the leader is killed or frozen, with new servers for each run. The hubs are global ones, where `raft`
  has an election timeout of 2 s; etcd has 1 s.

etcd needs `apt-get install etcd-server` and `pip install grpcio`; PySyncObj, `pip install pysyncobj`. What is missing
is left out.
"""

import argparse
import signal
import sys
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

import uvloop
from three_nodes.comparison import SECURITY, Table, add_engines, parser_of, print_heading, started
from three_nodes.etcd import Etcd
from three_nodes.hubs import Setup
from three_nodes.mpreg import EmbeddedMpreg, Mpreg
from three_nodes.pysyncobj import PySyncObj
from three_nodes.trio import Trio

SECONDS = 3.0
IN_FLIGHT = (1, 16, 128)
REMOTE = ("writes", "reads", "http-writes", "http-reads")
EMBEDDED = ("embedded-writes", "embedded-reads")
ROWS = (*REMOTE, *EMBEDDED, "losses")
LOSSES = {"kill -9": signal.SIGKILL, "SIGSTOP": signal.SIGSTOP}


def makes_of(security: str, options: argparse.Namespace, ours: type[Mpreg] = Mpreg) -> list[Trio]:
    """The peers, and mpreg with each engine."""
    is_secure = security == "tls"
    peers = [Etcd(is_secure=is_secure), *([PySyncObj()] if ours is EmbeddedMpreg and not is_secure else [])]
    return [*peers, *(ours(Setup(is_secure, engine)) for engine in options.engines)]


async def measure(row: str, in_flight: int, seconds: float, trio: Trio) -> dict[str, float]:
    """One run of a row."""
    kind = row.rpartition("-")[2].removesuffix("s")
    if kind not in trio.kinds:
        return {}
    work = trio.by_http if row.startswith("http") else trio.by_program
    return (await work(kind, in_flight, seconds)).figures()


async def loads(security: str, names: list[str], ours: type[Mpreg], options: argparse.Namespace) -> None:
    """Print a table of rates and latencies."""
    print_heading(f"linearizable keys, {SECURITY[security]}", options)
    rows = {
        f"{name}, {in_flight} in flight": partial(measure, name, in_flight, options.seconds)
        for name in names
        for in_flight in options.in_flight
    }
    async with AsyncExitStack() as stack:
        table, trios = Table(), await started(stack, makes_of(security, options, ours))
        for trio in trios:
            await trio.fill()
        await table.measure(trios, rows, options.runs)
        table.print()


async def losses(security: str, options: argparse.Namespace) -> None:
    """Print the seconds from the loss of the leader to the next write."""
    print(f"\nloss of the leader, {SECURITY[security]}: medians of {options.runs} runs", flush=True)
    table = Table()
    for _ in range(options.runs):
        for name, number in LOSSES.items():
            for make in makes_of(security, options):
                async with AsyncExitStack() as stack:
                    for trio in await started(stack, [make]):
                        table.add(f"{name}: s", trio.name, await trio.lose_leader(number), is_peer=trio.is_peer)
    table.print()


async def compare_all(options: argparse.Namespace) -> None:
    """The deployed rows are the first."""
    rows = options.rows or ROWS
    for security in options.security:
        for group, ours in ((REMOTE, Mpreg), (EMBEDDED, EmbeddedMpreg)):
            if names := [name for name in rows if name in group]:
                await loads(security, names, ours, options)
        if "losses" in rows:
            await losses(security, options)


def main() -> None:
    """Parse, measure, print."""
    parser = parser_of(__doc__, ROWS, SECONDS)
    add_engines(parser, IN_FLIGHT)
    uvloop.run(compare_all(parser.parse_args()))


if __name__ == "__main__":
    main()
