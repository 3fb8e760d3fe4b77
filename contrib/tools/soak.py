"""Does a hub keep what it no longer needs? `tox -e soak` tries it for a minute.

    python contrib/tools/soak.py --seconds 1200 --picture soak.svg         20 minutes, and a picture of them
    python contrib/tools/soak.py --seconds 4200 --usual                    with the default bounds
    python contrib/tools/soak.py --blame                                   which tables still grow

A hub runs in a process of its own. Members join it, are killed, and leave. Clients write and remove keys, ask,
publish, and open event streams. If the memory, tasks, sockets or files of the hub still grow at the end, the exit
status is 1.
"""

import argparse
import asyncio
import gc
import json
import os
import random
import signal
import subprocess
import sys
from collections import Counter, deque
from collections.abc import AsyncIterator, Awaitable, Callable
from importlib import import_module
from itertools import count
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

import anyio
from anyio.abc import ByteReceiveStream, Process
from anyio.streams.text import TextReceiveStream

sys.path.insert(0, str(Path(__file__).parents[1] / "benchmarks"))

from three_nodes.http import Client

from mpreg_cli.program.main import GARBAGE_MIN, app
from mpreg_cli.run.run import has_uvloop
from mpreg_core import NS_PER_S, Request
from mpreg_node import Node, load_config
from mpreg_node.plugins.discovery import load_plugins
from mpreg_testkit.sim.plots import lines

PLANES = ("gossip", "membership", "consensus", "routing")
MAY_GROW = {"memory, MB": 1.5, "tasks": 5, "sockets": 5, "files": 3}
"""What is measured, and by how much the last quarter may be above the second."""

SHORT = {"TOMBSTONE_MS": 5_000, "REAP_AFTER_NS": 10 * NS_PER_S}
"""Usually a hub remembers removed keys and lost members for a day. No soak is so long."""

SMALL = {
    "HISTORY_BYTES_MAX": 50_000,
    "SEEN_ITEMS_MAX": 500,
    "DEDUPE_IDS_MAX": 100,
    "RECENT_MESSAGES_MAX": 100,
    "MESSAGES_MAX": 100,
    "KEPT_MAX": 12,
    "CLIENT_SEEN_MAX": 100,
    "HUBS_REMEMBERED_MAX": 8,
    "ENDPOINTS_MAX": 32,
    "ADDRESSES_MAX": 32,
    "TROUBLES_MAX": 16,
    "CHOICES_MAX": 16,
    "DORMANT_SHARE": 2_000,
}
"""Bounds of the nodes. These are full within a quarter of an hour. Some of the usual ones take many hours."""

SMALL_SETTINGS = {"recorder": {"bytes_max": 1_000_000}}
"""The same for the bounds that are in its configuration."""

KEYS, REST_S, MEMBER_S = 100, 0.02, 4.0
STEADY = 2
"""Members that stay, so that the pool decides while another one is dead."""

WITH_BOUNDS = ("mpreg_admin_http.metrics.traffic", "mpreg_routing_hub.machine", "mpreg_transport_tcp.transport")
"""Modules with such bounds that a node imports only when it starts."""


def settings(host: str, folder: str, id: str, hub: dict[str, int] | None) -> dict[str, object]:
    """The configuration of the hub, or of a member that joins it."""
    network = {"listen_host": host, "listen_port": 0, **{f"{plane}_port": 0 for plane in PLANES}}
    own = {"id": id, "region": "eu", "hub_tier": "regional" if hub else "global", "data_dir": f"{folder}/{id}"}
    config: dict[str, object] = {"node": own, "network": network, "monitoring": {"metrics_port": 0}}
    config["memory"] = {"cleanup_interval": 2}
    if hub:
        own["parent_hub"] = "hub"
        config["federation"] = {"peers": {"hub": {"host": host, **hub}}}
    return config


# the hub


def measure() -> dict[str, float]:
    """Of this process."""
    kinds = []
    for file in os.listdir("/proc/self/fd"):
        try:
            kinds.append(os.readlink(f"/proc/self/fd/{file}").startswith("socket:"))
        except OSError:  # the one that listed them
            pass
    pages = int(Path("/proc/self/statm").read_text(encoding="ascii").split()[1])
    memory = pages * os.sysconf("SC_PAGE_SIZE") / 1e6
    tasks = anyio.get_running_tasks()
    return dict(zip(MAY_GROW, (memory, len(tasks), sum(kinds), len(kinds) - sum(kinds)), strict=True))


async def echo(request: Request) -> object:
    """A service."""
    return request.payload


def lower_bounds(bounds: dict[str, int]) -> None:
    """In all modules, as each has the names that it imported."""
    load_plugins()
    for name in WITH_BOUNDS:
        import_module(name)
    for module in tuple(sys.modules.values()):
        for name in bounds.keys() & vars(module).keys():
            if module.__name__.startswith("mpreg"):
                setattr(module, name, bounds[name])


def census() -> Counter[str]:
    """How many objects of each class there are, and how many entries each table of mpreg has."""
    gc.unfreeze()
    gc.collect()
    found: Counter[str] = Counter()
    for each in gc.get_objects():
        kind = type(each)
        name = f"{kind.__module__}.{kind.__qualname__}"
        found[name] += 1
        if name.startswith("mpreg"):
            for field in (*getattr(kind, "__slots__", ()), *getattr(each, "__dict__", ())):
                if isinstance(table := getattr(each, field, None), dict | list | set | deque):
                    found[f"{name}.{field}"] += len(table)
    return found


async def run_hub(file: str, blame_s: int) -> None:
    """Tell where it listens, then each second how large it is. Near the end of `blame_s`, say what still grows."""
    runner = Node(load_config(file), services=True)
    async with runner as node:
        await node.serve("echo", echo)
        gc.freeze()  # as in `mpreg run`
        gc.set_threshold(GARBAGE_MIN)
        ports = {f"{plane}_port": endpoint.port for plane, endpoint in runner.endpoints.items()}
        print(json.dumps({"http": runner.served["http"].port, "ports": ports}), flush=True)
        for second in count():
            await anyio.sleep(1)
            print(json.dumps(measure()), flush=True)
            if blame_s and second == blame_s // 3:
                before = census()
            elif blame_s and second == blame_s * 5 // 6:
                after = census()
                for name, more in (after - before).most_common(40):
                    print(f"{more:+7,} to {after[name]:7,}  {name}", file=sys.stderr)


# the churn


class Churn:
    """What the others do to the hub, each again and again."""

    def __init__(self, host: str, folder: str, hub: dict[str, Any], program: list[str]) -> None:
        self._host = host
        self._program = program
        self._folder = folder
        self._hub = hub
        self._client = Client(hub["http"], host)
        self.done: Counter[str] = Counter()

    async def write(self, number: int) -> None:
        """A new key, and an old one goes."""
        await self._ask("PUT", f"/api/state/k{number}", {"value": "v" * random.randrange(500)})
        if number >= KEYS:
            await self._ask("DELETE", f"/api/state/k{number - KEYS}")

    async def decide(self, number: int) -> None:
        """A write that the pool decides."""
        await self._ask("PUT", f"/api/state/d{number % KEYS}?consistency=linearizable", {"value": number})

    async def request(self, number: int) -> None:
        """Of the hub's own service."""
        await self._ask("POST", "/api/requests", {"service": "echo", "payload": number})

    async def listen(self, number: int) -> None:
        """An event stream that ends when its client goes."""
        reader, writer = await asyncio.open_connection(self._host, self._hub["http"])
        writer.write(b"GET /api/messages/stream?pattern=%23 HTTP/1.1\r\nhost: localhost\r\n\r\n")
        await reader.readuntil(b": open")
        await self._ask("POST", "/api/messages", {"topic": f"t{number}", "payload": number})
        await reader.readuntil(b"data:")
        writer.close()

    async def join(self, number: int) -> None:
        """A new member, which leaves after a while. Each second one is killed first, and starts again."""
        for end in (signal.SIGKILL, signal.SIGTERM) if number % 2 else (signal.SIGTERM,):
            async with await self._start(f"member-{number}") as member:
                await anyio.sleep(MEMBER_S)
                member.send_signal(end)
                await member.wait()

    async def stay(self, number: int) -> None:
        """A member that stays to the end."""
        async with await self._start(f"steady-{number}") as member:
            await member.wait()

    async def _start(self, id: str) -> Process:
        command = [*self._program, "--member", _written(self._host, self._folder, id, self._hub["ports"])]
        return await anyio.open_process(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    async def repeat(self, step: Callable[[int], Awaitable[None]]) -> None:
        """One after the other, with a rest."""
        for number in count():
            await step(number)
            self.done[step.__name__] += 1
            await anyio.sleep(REST_S)

    async def _ask(self, method: str, path: str, body: object = None) -> None:
        status, _ = await self._client.ask(method, path, body)
        if status != 200:
            self.done[f"{status} {method}"] += 1


def _written(host: str, folder: str, id: str, hub: dict[str, int] | None, **more: object) -> str:
    file = Path(folder) / f"{id}.json"
    file.write_text(json.dumps(settings(host, folder, id, hub) | more), encoding="utf-8")
    return str(file)


async def soak(host: str, seconds: int, blame: bool, usual: bool) -> list[dict[str, float]]:
    """What the hub measured each second."""
    found: list[dict[str, float]] = []
    with TemporaryDirectory() as folder:
        file = _written(host, folder, "hub", None, **({} if usual else SMALL_SETTINGS))
        program = [sys.executable, __file__, *["--usual"][:usual]]
        command = [*program, "--hub", file, "--seconds", str(seconds if blame else 0)]
        async with await anyio.open_process(command, stderr=None) as process, anyio.create_task_group() as tasks:
            assert process.stdout is not None
            told = _told(process.stdout)
            churn = Churn(host, folder, json.loads(await anext(told)), program)
            for number in range(STEADY):
                tasks.start_soon(churn.stay, number)
            for step in (churn.write, churn.decide, churn.request, churn.listen, churn.join):
                tasks.start_soon(churn.repeat, step)
            async for line in told:
                found.append(json.loads(line))
                if len(found) % 10 == 0:
                    print(len(found), found[-1], dict(churn.done), flush=True)
                if len(found) >= seconds:
                    break
            tasks.cancel_scope.cancel()
            process.kill()
    return found


async def _told(stream: ByteReceiveStream) -> AsyncIterator[str]:
    rest = ""
    async for text in TextReceiveStream(stream):
        *whole, rest = (rest + text).split("\n")
        for line in whole:
            yield line


def growth(found: list[dict[str, float]], name: str) -> float:
    """By how much the median of the last quarter is above that of the second one."""
    values, quarter = [each[name] for each in found], len(found) // 4
    return median(values[-quarter:]) - median(values[quarter : 2 * quarter])


def drawn(found: list[dict[str, float]]) -> str:
    """A curve for each figure, below each other."""
    inner, every = "", max(1, len(found) // 60)
    for place, name in enumerate(MAY_GROW):
        plot = lines([[(second, found[second][name]) for second in range(0, len(found), every)]], "s", "")
        plot = plot.replace("<svg ", f'<svg y="{place * 220}" height="200" ')
        inner += f'{plot}<text x="320" y="{place * 220 + 26}" text-anchor="middle">{name}</text>'
    style = "text{font:12px sans-serif;fill:#666}.axis{stroke:#999}"
    return f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 640 880"><style>{style}</style>{inner}</svg>\n'


def main() -> int:
    """0 if nothing grows."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--picture", type=Path)
    parser.add_argument("--blame", action="store_true")
    parser.add_argument("--usual", action="store_true", help="keep the usual sizes; the day is still short")
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--hub", help=argparse.SUPPRESS)
    parser.add_argument("--member", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.hub or options.member:
        lower_bounds(SHORT if options.usual else SHORT | SMALL)
    if options.member:
        app(["run", "--config", options.member])
    if options.hub:
        anyio.run(run_hub, options.hub, options.seconds, backend_options={"use_uvloop": has_uvloop()})
        return 0
    found = anyio.run(soak, options.host, options.seconds, options.blame, options.usual)
    if options.picture:
        options.picture.write_text(drawn(found), encoding="utf-8")
    grown = {name: growth(found, name) for name in MAY_GROW}
    for name, most in MAY_GROW.items():
        print(f"{name:<10} {grown[name]:+.1f}, at most {most}")
    return int(any(grown[name] > most for name, most in MAY_GROW.items()))


if __name__ == "__main__":
    sys.exit(main())
