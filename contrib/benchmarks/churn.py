"""Memory and disk of a pool while distinct names are created and removed.

    python contrib/benchmarks/churn.py locks --engine raft     # 1,000,000 lock names
    python contrib/benchmarks/churn.py eventual --count 300000

The hubs run in this process, with real sockets and disks. A journal grows until a checkpoint replaces it, so each
figure is the highest one of a tenth of the run: for the first tenth, and for the last.
"""

import argparse
import gc
import sys
import tempfile
import time
from contextlib import AsyncExitStack, suppress
from itertools import count
from pathlib import Path

import anyio

sys.path.insert(0, str(Path(__file__).parent))

from many_keys import PLANES, resident_mb

from mpreg_cli.program.main import GARBAGE_MIN
from mpreg_core import NodeApi
from mpreg_node import Node, NodeConfig
from mpreg_node.config.load import read_config

WORKERS = 64
SAMPLE_EVERY = 200


def config(number: int, engine: str, folder: Path, seeds: list[str]) -> NodeConfig:
    """A global hub on free ports of loopback."""
    data: dict[str, object] = {
        "node": {"id": f"hub-{number}", "hub_tier": "global", "data_dir": str(folder / str(number))},
        "network": {"listen_host": "127.0.0.1", **{f"{plane}_port": 0 for plane in PLANES}},
        "consensus": {"strategy": engine},
        "federation": {"seeds": seeds},
    }
    made, problems = read_config(data=data, env={})
    assert not problems, problems
    return made


def disk_mb(folder: Path) -> float:
    """The size of all files. A checkpoint may remove one meanwhile."""
    size = 0
    for file in folder.rglob("*"):
        with suppress(FileNotFoundError):
            size += file.stat().st_size
    return size / 1e6


async def use_once(hub: NodeApi, kind: str, name: str) -> None:
    """Create a name, and remove it."""
    if kind == "locks":
        async with hub.lock(name):
            return
    await hub.state.put(name, "pending", consistency=kind)
    await hub.state.delete(name, consistency=kind)


async def measure(asked: argparse.Namespace, folder: Path) -> None:
    """Print the highest memory and disk of each tenth."""
    numbers, tenth = count(1), asked.count // 10
    peaks: list[tuple[float, float]] = [(0.0, 0.0)]

    async def work(hub: NodeApi) -> None:
        while (number := next(numbers)) <= 10 * tenth:
            await use_once(hub, asked.kind, f"orders/{number:032d}")
            if number % SAMPLE_EVERY == 0:
                peaks[-1] = max(peaks[-1][0], resident_mb()), max(peaks[-1][1], disk_mb(folder))
            if number % tenth == 0:
                print(f"{number:>9,}: {peaks[-1][0]:6.1f} MB of memory, {peaks[-1][1]:5.1f} MB of disk", flush=True)
                peaks.append((0.0, 0.0))

    async with AsyncExitStack() as nodes:
        seeds, hubs = list[str](), list[NodeApi]()
        for number in range(asked.hubs):
            node = Node(config(number, asked.engine, folder, seeds[:1]))
            hubs.append(await nodes.enter_async_context(node))
            seeds.append(f"127.0.0.1:{node.endpoints['membership'].port}")
        began = time.monotonic()
        async with anyio.create_task_group() as tasks:
            for worker in range(WORKERS):
                tasks.start_soon(work, hubs[worker % len(hubs)])
        rate = 10 * tenth / (time.monotonic() - began)
    memory, disk = (100 * (last / first - 1) for first, last in zip(peaks[0], peaks[-2], strict=True))
    print(f"{rate:,.0f} names a second; last tenth against the first: memory {memory:+.1f} %, disk {disk:+.1f} %")


def main() -> None:
    """One kind of name with one engine."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kind", choices=("locks", "linearizable", "eventual"))
    parser.add_argument("--engine", choices=("quorum", "raft"), default="quorum")
    parser.add_argument("--count", type=int, default=1_000_000, help="names, at least 2,000")
    parser.add_argument("--hubs", type=int, default=1)
    asked = parser.parse_args()
    if asked.count < 10 * SAMPLE_EVERY or asked.hubs < 1:
        parser.error(f"expected at least {10 * SAMPLE_EVERY} names and one hub, got {asked.count} and {asked.hubs}")
    gc.set_threshold(GARBAGE_MIN)  # as `mpreg run` does
    with tempfile.TemporaryDirectory() as folder:
        anyio.run(measure, asked, Path(folder), backend_options={"use_uvloop": True})


if __name__ == "__main__":
    main()
