"""mpreg's client library beside nats-py with a local nats-server: the same work, in one run.

    python contrib/benchmarks/routing_comparison.py --runs 3 [--release PYTHON]

Requests of 128 bytes and of 64 kB go to a service in another process, one and 64 in flight. They pass one hub, or go
between the local hubs of two regions. The peer between regions is two NATS servers that a gateway joins. Messages go to
100 subscribers on one hub, which live in one process. All run on uvloop. Needs `apt-get install nats-server` and
`pip install nats-py`; what is missing is left out.

`--release` names the interpreter of an installed release without shortcuts. It is the peer for the rate along the
tree, and for the CPU time of a regional hub.
"""

import argparse
import asyncio
import json
import os
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from math import nan
from pathlib import Path
from typing import Any, NamedTuple

sys.path.insert(0, str(Path(__file__).parent))

import uvloop
from three_nodes.load import run
from three_nodes.trio import Unavailable, free_ports, program

from mpreg_client import Client
from mpreg_core.errors import MpregError

SECONDS, WARM_UP_S = 3.0, 2.0
IN_FLIGHT = 64
SUBSCRIBERS, PUBLISHED = 100, 1000
PAYLOAD = "x" * 126  # 128 bytes of JSON
LARGE = os.urandom(64_000)
PLANES = ("listen", "gossip", "membership", "consensus", "routing")
TIERS = {
    "g": ("global", "us", None), "r1": ("regional", "us", "g"), "r2": ("regional", "eu", "g"),
    "l1": ("local", "us", "r1"), "l2": ("local", "eu", "r2"),
}  # fmt: skip

Found = dict[tuple[str, str], list[float]]
Request = Callable[[Any], Awaitable[object]]


class Hub(NamedTuple):
    """A running hub: its routing port, and its process."""

    port: int
    pid: int

    def cpu_s(self) -> float:
        """The CPU time of its event loop."""
        return int(Path(f"/proc/{self.pid}/schedstat").read_text().split()[0]) / 1e9


@asynccontextmanager
async def process(*command: str) -> AsyncIterator[asyncio.subprocess.Process]:
    """A process, until the end of the body."""
    env = os.environ | {"PYTHONUNBUFFERED": "1"}
    pipe, null = asyncio.subprocess.PIPE, asyncio.subprocess.DEVNULL
    with tempfile.TemporaryFile() as log:
        made = await asyncio.create_subprocess_exec(*command, stdin=null, stdout=pipe, stderr=log, env=env)
        try:
            yield made
        finally:
            if made.returncode is None:
                made.kill()
            elif made.returncode:
                log.seek(0)
                print(f"{' '.join(command)} has failed:\n{log.read().decode()[-2000:]}", file=sys.stderr)
            await made.wait()


@asynccontextmanager
async def helper(*arguments: str) -> AsyncIterator[asyncio.subprocess.Process]:
    """This file again, in the role that its arguments name, once it says that it is ready."""
    async with process(sys.executable, __file__, "--role", *arguments) as made:
        assert made.stdout is not None
        await made.stdout.readline()
        yield made


@asynccontextmanager
async def nodes(names: tuple[str, ...], **network: object) -> AsyncIterator[dict[str, Hub]]:
    """`mpreg run` for each, with these further keys of the section `network`."""
    hubs = {}
    ports = {name: free_ports(len(PLANES)) for name in names}
    async with AsyncExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        for name in names:
            tier, region, parent = TIERS[name]
            parent = parent if parent in names else None
            config: dict[str, object] = {
                "node": {"id": name, "hub_tier": tier, "region": region, "parent_hub": parent},
                "network": {"listen_host": "127.0.0.1", **_ports(ports[name]), **network},
                "monitoring": {"metrics_enabled": False},
                "federation": {"peers": {parent: {"host": "127.0.0.1", **_ports(ports[parent])}}} if parent else {},
            }
            file = Path(folder) / f"{name}.json"
            file.write_text(json.dumps(config))
            command = program("mpreg", "install mpreg"), "run", "--config", str(file)
            hubs[name] = Hub(
                ports[name][PLANES.index("routing")], (await stack.enter_async_context(process(*command))).pid
            )
        yield hubs


def _ports(ports: list[int]) -> dict[str, int]:
    return {f"{plane}_port": port for plane, port in zip(PLANES, ports, strict=True)}


async def measure(
    name: str, make: str, request: Callable[[Any], Awaitable[object]], small: object, found: Found
) -> None:
    """Measure rates and latencies. `request` sends one payload."""
    for payload, size, in_flight in ((small, "", 1), (small, "", IN_FLIGHT), (LARGE, ", 64 kB", IN_FLIGHT)):
        load = await run(lambda number, payload=payload: request(payload), in_flight, SECONDS)  # type: ignore[misc]
        for figure, value in (("a second", load.rate), ("p50 ms", load.p50_ms), ("p99 ms", load.p99_ms)):
            found.setdefault((f"{name}{size}, {in_flight} in flight: {figure}", make), []).append(value)


async def until_answered(request: Callable[[], Awaitable[object]], error: type[Exception]) -> None:
    """Services take a moment to be known everywhere."""
    async with asyncio.timeout(30):
        while True:
            try:
                await request()
                return
            except error:
                await asyncio.sleep(0.1)


@asynccontextmanager
async def served(names: tuple[str, ...], **network: object) -> AsyncIterator[tuple[Request, dict[str, Hub]]]:
    """Hubs with a client at `l1` and the service at the last one, after two seconds of steady requests."""
    async with (
        nodes(names, **network) as hubs,
        helper("mpreg-echo", str(hubs[names[-1]].port)),
        Client(f"127.0.0.1:{hubs['l1'].port}", connect_timeout=20) as client,
    ):
        request = partial(client.request, "bench")
        await until_answered(partial(request, PAYLOAD), MpregError)
        await run(lambda _: request(PAYLOAD), 1, WARM_UP_S)
        yield request, hubs


async def mpreg_requests(found: Found) -> None:
    """One hub; then two regions."""
    for name, names in (("one hub", ("l1",)), ("two regions", tuple(TIERS))):
        async with served(names) as (request, _):
            await measure(name, "mpreg", request, PAYLOAD, found)


async def between_regions(**network: object) -> tuple[float, float]:
    """Return the requests a second, and the share of a core that the first regional hub takes meanwhile."""
    async with served(tuple(TIERS), **network) as (request, hubs):
        cpu_s, begun = hubs["r1"].cpu_s(), time.perf_counter()
        load = await run(lambda _: request(PAYLOAD), IN_FLIGHT, SECONDS)
        return load.rate, (hubs["r1"].cpu_s() - cpu_s) / (time.perf_counter() - begun)


async def beside_release(python: str, found: Found) -> None:
    """The tree and the regional hub of this installation, and of a release without shortcuts."""
    rate, cpu = "two regions, shortcuts off, 64 in flight: a second", "two regions: CPU of a regional hub, %"
    async with process(python, __file__, "--role", "tree") as release:
        assert release.stdout is not None
        peer = json.loads(await release.stdout.readline())
    ours = (await between_regions(shortcuts=False))[0], (await between_regions())[1]
    for make, (per_s, share) in (("peer", peer), ("mpreg", ours)):
        found.setdefault((rate, make), []).append(per_s)
        found.setdefault((cpu, make), []).append(100 * share)


async def mpreg_fan_out(found: Found) -> None:
    """Messages a second, all subscribers together."""
    async with nodes(("l1",)) as hubs:
        port = hubs["l1"].port
        address = f"127.0.0.1:{port}"
        async with Client(address, connect_timeout=20) as client, helper("mpreg-listen", str(port)) as listener:
            assert listener.stdout is not None
            await asyncio.gather(*(client.publish("bench", PAYLOAD) for _ in range(PUBLISHED)))
            seconds = float(await listener.stdout.readline())
            found.setdefault(("fan-out to 100: a second", "mpreg"), []).append(SUBSCRIBERS * PUBLISHED / seconds)


@asynccontextmanager
async def nats_servers(count: int) -> AsyncIterator[list[str]]:
    """Start servers on free ports, and yield their URLs. Several are each a cluster, and gateways join them."""
    server = program("nats-server", "apt-get install nats-server")
    ports, gateways = free_ports(count), free_ports(count)
    remotes = [{"name": f"region{at}", "url": f"nats://127.0.0.1:{port}"} for at, port in enumerate(gateways)]
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        for at, port in enumerate(ports):
            gateway = {"name": f"region{at}", "listen": f"127.0.0.1:{gateways[at]}", "gateways": remotes}
            config = {"listen": f"127.0.0.1:{port}"} | ({"gateway": gateway} if count > 1 else {})
            (folder / f"{at}.conf").write_text(json.dumps(config, indent=1))
            await stack.enter_async_context(process(server, "-c", str(folder / f"{at}.conf")))
        yield [f"nats://127.0.0.1:{port}" for port in ports]


async def nats_work(found: Found) -> None:
    """Requests through one server and through two, and the fan-out."""
    try:
        import nats
    except ImportError:
        raise Unavailable("nats is left out: pip install nats-py") from None

    payload = json.dumps(PAYLOAD).encode()
    for name, count in (("one hub", 1), ("two regions", 2)):
        async with nats_servers(count) as urls, helper("nats-echo", urls[-1]), await nats.connect(urls[0]) as client:
            request = partial(client.request, "bench", timeout=5)
            await until_answered(partial(request, payload), nats.errors.Error)
            await measure(name, "peer", request, payload, found)
    async with nats_servers(1) as (url,):
        async with helper("nats-listen", url) as listener:
            assert listener.stdout is not None
            client = await nats.connect(url)
            for _ in range(PUBLISHED):
                await client.publish("fan", payload)
            await client.flush()
            seconds = float(await listener.stdout.readline())
            found.setdefault(("fan-out to 100: a second", "peer"), []).append(SUBSCRIBERS * PUBLISHED / seconds)
        await client.close()


async def role(name: str, *arguments: str) -> None:
    """What a helper does, until it is killed."""
    if name == "tree":
        print(json.dumps(await between_regions()), flush=True)
        return
    ready = asyncio.Event()
    counts, begun = [0], [0.0]

    def came() -> None:
        counts[0] += 1
        if counts[0] == 1:
            begun[0] = time.perf_counter()
        if counts[0] == SUBSCRIBERS * PUBLISHED:
            print(time.perf_counter() - begun[0], flush=True)

    async with AsyncExitStack() as stack:
        if name == "mpreg-echo":
            client = await stack.enter_async_context(Client(f"127.0.0.1:{arguments[0]}", connect_timeout=20))

            async def echo(request):  # type: ignore[no-untyped-def]
                return request.payload

            await client.serve("bench", echo)
        elif name == "mpreg-listen":
            for _ in range(SUBSCRIBERS):
                each = await stack.enter_async_context(Client(f"127.0.0.1:{arguments[0]}", connect_timeout=20))
                messages = await stack.enter_async_context(each.subscribe("bench"))
                ready.task = asyncio.create_task(_count(messages, came))  # type: ignore[attr-defined]
        else:
            await _nats_role(name, arguments[0], came)
        print("ready", flush=True)
        await ready.wait()


async def _count(messages: AsyncIterator[object], came: Callable[[], None]) -> None:
    async for _ in messages:
        came()


async def _nats_role(name: str, url: str, came: Callable[[], None]) -> None:
    import nats

    async def listen(message):  # type: ignore[no-untyped-def]
        came()

    async def echo(message):  # type: ignore[no-untyped-def]
        await message.respond(message.data)

    if name == "nats-echo":
        await (await nats.connect(url)).subscribe("bench", cb=echo)
    else:
        for _ in range(SUBSCRIBERS):
            client = await nats.connect(url)
            await client.subscribe("fan", cb=listen)
            await client.flush()


async def compare(runs: int, release: str | None) -> Found:
    """The makes take turns."""
    found: Found = {}
    for _ in range(runs):
        for work in (nats_work, mpreg_requests, mpreg_fan_out):
            try:
                await work(found)
            except Unavailable as reason:
                print(reason, flush=True)
        if release is not None:
            await beside_release(release, found)
    return found


def main() -> None:
    """Parse, measure, print."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--release", metavar="PYTHON")
    parser.add_argument("--role", nargs="+", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.role:
        uvloop.run(role(*arguments.role))
        return
    found = uvloop.run(compare(arguments.runs, arguments.release))
    for figure in dict.fromkeys(row for row, _ in found):
        peer, ours = (statistics.median(found.get((figure, make), [nan])) for make in ("peer", "mpreg"))
        print(f"{figure:<52} peer {peer:>12,.2f}   mpreg {ours:>12,.2f}   {ours / peer:>6.2f}x")


if __name__ == "__main__":
    main()
