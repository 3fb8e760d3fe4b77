"""Measures what a router adds to a chat request: mpreg's route `openai` with `prefix`, beside vLLM's and SGLang's.

    python contrib/benchmarks/router_overhead.py    # about 4 minutes

Each router has eight servers, which take 50 ms for the first token, and send one. The routers take turns. The peers are
as in `prefix_comparison.py`. vLLM's has a server tokenize each prompt, which here is a checksum of each 16 characters.
"""

import argparse
import asyncio
import sys
from asyncio.subprocess import Process
from contextlib import AsyncExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

import msgspec
from prefix_caches import lone_caller, servers
from prefix_caches.routers import OPENAI, PEERS, Gateways, Peer, Routers
from prefix_caches.runs import start
from prefix_caches.workloads import HOME
from three_nodes.comparison import Table
from three_nodes.regions import LOOPBACK
from three_nodes.trio import Unavailable

SIZES = {"2 KB": 2_048, "200 KB": 204_800}

PREFILL_S = 0.05
"""Without a pause after the head, a router with Nagle's algorithm would lose 40 ms."""


async def prepare(stack: AsyncExitStack, way: str) -> Process:
    """Start a router and its servers, and return its caller. Raises `Unavailable`."""
    routers: Routers = Peer(way, [HOME]) if way in PEERS else Gateways({HOME: LOOPBACK}, way, has_tokens=False)
    await stack.enter_async_context(routers)
    site, ports, (router, *_) = routers.sites[HOME], routers.instance_ports[HOME], routers.processes
    await start(routers, site, servers, servers.Order(site.host, ports, 0, routers.hub_of(HOME), "", True, PREFILL_S))
    return await start(
        routers, site, lone_caller, lone_caller.Order(routers.port[HOME], ports[0], len(ports), router.pid)
    )


async def compare(ways: list[str], runs: int) -> None:
    """Measure the ways in turn, and print the table."""
    table, programs = Table(), {}
    async with AsyncExitStack() as stack:
        for way in ways:
            try:
                programs[way] = await prepare(stack, way)
            except Unavailable as reason:
                print(f"without {way}: {reason}", flush=True)
        for label, size in [*SIZES.items()] * runs:
            for way, program in programs.items():
                assert program.stdin is not None
                assert program.stdout is not None
                program.stdin.write(b"%d\n" % size)
                cost = msgspec.json.decode(await program.stdout.readline(), type=lone_caller.Cost)
                table.add(f"{label}: added, ms", way, 1e3 * cost.added_s, is_peer=way in PEERS)
                table.add(f"{label}: CPU, ms", way, 1e3 * cost.cpu_s, is_peer=way in PEERS)
    table.print()


def main() -> None:
    """Parse the command line, and measure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ways", nargs="+", choices=(OPENAI, *PEERS), default=[OPENAI, *PEERS])
    parser.add_argument("--runs", type=int, default=3, help="(default: %(default)s)")
    options = parser.parse_args()
    asyncio.run(compare(options.ways, options.runs))


if __name__ == "__main__":
    main()
