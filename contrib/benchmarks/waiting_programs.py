"""How long programs wait: for a value that was written in another region, and to become the next leader.

    python contrib/benchmarks/waiting_programs.py               # about a minute

A global hub, two regional hubs and a local hub below each, as processes on loopback, with disks. One program is at each
local hub, so all that they tell each other passes four hubs at least.
"""

import argparse
import asyncio
import json
import statistics
import sys
import time
from asyncio.subprocess import PIPE
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

from three_nodes.hubs import voters_at
from three_nodes.trio import Trio, free_ports, program

from mpreg_client import Client
from mpreg_core.api.state import Consistency

PLANES = ("listen", "gossip", "membership", "consensus", "routing")
HUBS = {"g": ("global", "us", ""), "us": ("regional", "us", "g"), "eu": ("regional", "eu", "g")}
HUBS |= {"us-1": ("local", "us", "us"), "eu-1": ("local", "eu", "eu")}
"""Id -> tier, region and hub."""

KILLS, TTL_S, REST_S, START_S = 5, 3.0, 0.2, 60

LEADER = f"""
import sys, anyio
from mpreg_client import Client

async def main():
    async with Client(sys.argv[1]) as client, client.lead("cron", ttl={TTL_S}):
        print(flush=True)
        await anyio.sleep_forever()

anyio.run(main)
"""


async def start(hubs: Trio) -> dict[str, str]:
    """Start the hubs. Gives where each takes clients."""
    ports = {name: dict(zip((f"{plane}_port" for plane in PLANES), free_ports(5), strict=True)) for name in HUBS}
    for name, (tier, region, hub) in HUBS.items():
        node = {"id": name, "hub_tier": tier, "region": region, "data_dir": str(hubs.folder / name)}
        config: dict[str, object] = {"node": node | ({"parent_hub": hub} if hub else {})}
        config |= {"network": {"listen_host": "127.0.0.1", **ports[name]}, "monitoring": {"metrics_port": 0}}
        config |= {"federation": {"peers": {hub: {"host": "127.0.0.1", **ports[hub]}}}} if hub else {}
        file = hubs.folder / f"{name}.json"
        file.write_text(json.dumps(config))
        await hubs.spawn(program("mpreg", "make install"), "run", "--config", str(file))
    places = {name: f"127.0.0.1:{each['routing_port']}" for name, each in ports.items()}
    async with Client(places["g"], connect_timeout=START_S) as client:
        while await voters_at(client) < 3:
            await asyncio.sleep(REST_S)
    return places


async def values(writer: Client, watcher: Client, consistency: Consistency, runs: int) -> list[float]:
    """Seconds from the beginning of a write until the watcher has the value."""
    watch, took = watcher.state.watch(consistency, int), []
    for number in range(runs + 1):
        seen = asyncio.ensure_future(anext(watch))
        await asyncio.sleep(REST_S)
        begun = time.perf_counter()
        await writer.state.put(consistency, number, consistency=consistency)
        assert await seen == number
        took.append(time.perf_counter() - begun)
    return took[1:]  # the first one may wait for the federation to form


async def leads_at(client: Client) -> float:
    """When a program becomes the leader."""
    async with client.lead("cron", ttl=TTL_S):
        return time.perf_counter()


async def leader_leaves(first: Client, second: Client) -> float:
    """Seconds from the end of a leader's block until the next one leads."""
    async with first.lead("cron", ttl=TTL_S):
        following = asyncio.ensure_future(leads_at(second))
        await asyncio.sleep(REST_S)
        left = time.perf_counter()
    return await following - left


async def leader_dies(hub: str, second: Client) -> float:
    """Seconds from `kill -9` of a leader until the next one leads. The leader has just begun its time to live."""
    first = await asyncio.create_subprocess_exec(sys.executable, "-c", LEADER, hub, stdout=PIPE)
    assert first.stdout is not None
    await first.stdout.readline()
    first.kill()
    killed = time.perf_counter()
    await first.wait()
    return await leads_at(second) - killed


def show(what: str, took_s: list[float]) -> None:
    """One row."""
    print(f"{what:<44}{1000 * statistics.median(took_s):>10.1f}{1000 * max(took_s):>12.1f}", flush=True)


async def main(runs: int) -> None:
    """Measure and print."""
    hubs = Trio()
    try:
        places = await start(hubs)
        async with Client(places["us-1"]) as us, Client(places["eu-1"]) as eu:
            print(f"{'':<44}{'median ms':>10}{'slowest ms':>12}")
            show("a value reaches a watcher", await values(us, eu, "eventual", runs))
            show("a linearizable value reaches a watcher", await values(us, eu, "linearizable", runs))
            show("a leader leaves", [await leader_leaves(us, eu) for _ in range(runs)])
            show(f"a leader is killed, ttl {TTL_S:g} s", [await leader_dies(places["us-1"], eu) for _ in range(KILLS)])
    finally:
        await hubs.stop()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=50, help="how many values are written, and how many leaders leave")
    asyncio.run(main(parser.parse_args().runs))
