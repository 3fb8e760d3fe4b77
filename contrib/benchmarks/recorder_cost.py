"""What the recorder of a node costs: the processor time of the same work with `mpreg-recorder` and without it.

    python contrib/benchmarks/recorder_cost.py request program rest

- `request`: a client asks a service through a hub. The time is that of the hub, the client and the service.
- `program`: a program asks a service of the node that runs inside it.
- `rest`: seven nodes in three tiers have nothing to do, for `REST_S` seconds. Many such trees run side by side.

Other programs of the machine make each single time worthless. So two nodes take turns in short batches, one with the
recorder and one without it, and the median of many pairs counts. One process may be luckier with its memory than
another one. So each pair of nodes is started `STARTS` times.

A child process writes a snapshot now and then, which a median does not show.
"""

import argparse
import gc
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import anyio

from mpreg_client import Client
from mpreg_core import Request
from mpreg_node import Node, load_config

STARTS = 4
PAIRS = 40
REQUESTS = 400
"""So many make a batch."""

IN_FLIGHT = 16
REST_S = 60.0
SETTLE_S = 30.0
START_S = 4.0
TREES = 16
PAYLOAD = "x" * 126
LOOPBACK = os.environ.get("LOOPBACK", "127.0")
"""The first half of the addresses that the nodes listen on."""

PLANES = ("listen", "gossip", "membership", "consensus", "routing")
PORTS = {f"{plane}_port": 21_000 + number for number, plane in enumerate(PLANES)}
TREE = {"planet": "", "eu": "planet", "us": "planet", "eu-1": "eu", "eu-2": "eu", "us-1": "us", "us-2": "us"}
TIERS = {"": "global", "planet": "regional"}
MINUTES = (0.0, 5.0)
"""Without the recorder, and with it."""


def configured(folder: str, node: str, which: int) -> str:
    """The file with the configuration of one node of the tree. `which` is a place in `MINUTES`."""
    parent, hosts = TREE[node], {name: f"{LOOPBACK}.{which + 1}.{number + 1}" for number, name in enumerate(TREE)}
    config: dict[str, Any] = {
        "node": {"id": node, "region": node[:2], "hub_tier": TIERS.get(parent, "local"), "storage": "memory"},
        "network": {"listen_host": hosts[node], **PORTS},
        "monitoring": {"metrics_enabled": False},
        "recorder": {"minutes": MINUTES[which % 2]},
    }
    if parent:
        config["node"]["parent_hub"] = parent
        config["federation"] = {"peers": {parent: {"host": hosts[parent], **PORTS}}}
    path = Path(folder) / f"{node}-{which}.json"
    path.write_text(json.dumps(config))
    return str(path)


@contextmanager
def process(*command: str) -> Iterator[Any]:
    """It runs until the end of the block."""
    pipe, nowhere = subprocess.PIPE, subprocess.DEVNULL
    started = subprocess.Popen(command, text=True, stdin=pipe, stdout=pipe, stderr=nowhere)
    try:
        yield started
    finally:
        started.kill()
        started.communicate()


def hub(path: str) -> Any:
    """A node in a process of its own."""
    return process(str(Path(sys.executable).with_name("mpreg")), "run", "--config", path)


def used_us(pid: int) -> float:
    """The processor time of all threads of a process. It is exact while the process sleeps."""
    threads = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1_000


def children_us(pid: int) -> float:
    """The processor time of the children that have ended."""
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[13]) + int(fields[14])) * 1e6 / os.sysconf("SC_CLK_TCK")


async def echo(request: Request) -> Any:
    """The service."""
    return request.payload


async def batch(ask: Callable[[], Any]) -> None:
    """`REQUESTS` requests, and `IN_FLIGHT` of them at a time."""
    left = iter(range(REQUESTS))

    async def work() -> None:
        for _ in left:
            await ask()

    async with anyio.create_task_group() as tasks:
        for _ in range(IN_FLIGHT):
            tasks.start_soon(work)


async def serve_batches(ask: Callable[[], Any]) -> None:
    """For each line of the input, make a batch and print the processor time of this process for it."""
    await batch(ask)
    gc.collect()
    gc.freeze()
    gc.set_threshold(10_000)  # as `mpreg run` does it
    print("ready", flush=True)
    while await anyio.to_thread.run_sync(sys.stdin.readline):
        before = used_us(os.getpid())
        await batch(ask)
        print(used_us(os.getpid()) - before, flush=True)


async def inside(path: str) -> None:
    """A program with a node."""
    async with Node(load_config(path)) as node:
        await node.serve("echo", echo)
        await serve_batches(partial(node.request, "echo", PAYLOAD))


async def outside(host: str) -> None:
    """A service and its client, at a hub."""
    at = f"{host}:{PORTS['routing_port']}"
    async with Client(at, connect_timeout=60) as service, Client(at) as client:
        await service.serve("echo", echo)
        await serve_batches(partial(client.request, "echo", PAYLOAD))


def compare(name: str, workers: Sequence[Any], hubs: Sequence[Any] = ()) -> None:
    """Print what a request takes. The hubs do a part of the work."""

    def used(which: int) -> float:
        pids = [hub.pid for hub in hubs[which : which + 1]]
        before = sum(map(used_us, pids))
        workers[which].stdin.write("\n")
        workers[which].stdin.flush()
        return (float(workers[which].stdout.readline()) + sum(map(used_us, pids)) - before) / REQUESTS

    for worker in workers:
        assert worker.stdout.readline() == "ready\n", "the worker ended: start it by hand to see why"
    pairs = []
    for number in range(PAIRS):
        turns = (0, 1) if number % 2 else (1, 0)
        times = {which: used(which) for which in turns}
        pairs.append((times[0], times[1]))
    without, more = statistics.median(pair[0] for pair in pairs), statistics.median(b - a for a, b in pairs)
    print(f"{name}: {without:.1f} us, with the recorder {more:+.1f} us ({more / without:+.1%})", flush=True)


def request() -> None:
    """Through a hub."""
    with TemporaryDirectory() as folder, ExitStack() as stack:
        hubs = [stack.enter_context(hub(configured(folder, "planet", which))) for which in range(2)]
        hosts = [f"{LOOPBACK}.{which + 1}.1" for which in range(2)]
        workers = [stack.enter_context(process(sys.executable, __file__, "--outside", host)) for host in hosts]
        compare("a request through a hub", workers, hubs)


def program() -> None:
    """In a program."""
    with TemporaryDirectory() as folder, ExitStack() as stack:
        paths = [configured(folder, "planet", which) for which in range(2)]
        workers = [stack.enter_context(process(sys.executable, __file__, "--inside", path)) for path in paths]
        compare("a request inside a program", workers)


def rest() -> None:
    """Half of the trees have the recorder."""
    with TemporaryDirectory() as folder, ExitStack() as stack:
        trees: list[list[int]] = []
        for which in range(TREES):
            trees.append([stack.enter_context(hub(configured(folder, node, which))).pid for node in TREE])
            time.sleep(START_S)
        time.sleep(SETTLE_S)

        def used() -> Sequence[float]:
            halves = [[pid for tree in trees[which::2] for pid in tree] for which in range(2)]
            return [*(sum(map(used_us, pids)) for pids in halves), sum(map(children_us, halves[1]))]

        before = used()
        time.sleep(REST_S)
        nodes = TREES // 2 * len(TREE)
        times = [(late - early) / REST_S / nodes for early, late in zip(before, used(), strict=True)]
    without, more, snapshots = times[0], times[1] - times[0], times[2]
    print(
        f"a node at rest: {without:.0f} us a second, with the recorder {more:+.0f} us ({more / without:+.1%}),", end=" "
    )
    print(f"and {snapshots:.0f} us for snapshots", flush=True)


def main() -> None:
    """Measure what the arguments name."""
    match sys.argv[1:]:
        case ["--inside", path]:
            anyio.run(inside, path, backend_options={"use_uvloop": True})
        case ["--outside", host]:
            anyio.run(outside, host, backend_options={"use_uvloop": True})
        case _:
            what = {"request": request, "program": program, "rest": rest}
            parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
            parser.add_argument("names", nargs="*", metavar="NAME", help=f"{', '.join(what)}; all if left out")
            parser.add_argument("--runs", type=int, default=STARTS, help="how many pairs of nodes are started")
            given = parser.parse_args()
            for name in given.names or what:
                for _ in range(1 if name == "rest" else given.runs):
                    what[name]()


if __name__ == "__main__":
    main()
