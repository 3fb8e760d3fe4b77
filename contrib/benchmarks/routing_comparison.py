"""mpreg's client library beside nats-py and nats-server: the same work, in one run.

    python contrib/benchmarks/routing_comparison.py requests traced p99 regions --security tls     # as deployed
    python contrib/benchmarks/routing_comparison.py --round-trip-ms 20 0                           # all rows
    python contrib/benchmarks/routing_comparison.py release --release PYTHON

Requests of 128 bytes go to a service in another process. All programs run on uvloop, and hubs have a data directory.

- `requests`: through one hub, one and 64 in flight.
- `traced`: 64 in flight, each with a sampled `traceparent`. Nobody exports spans.
- `large`: 64 kB, 64 in flight.
- `p99`: a fixed rate, which is half of the lower rate that the makes reach with 64 in flight.
- `fan-out`: messages to 100 subscribers of one hub, which live in one process.
- `regions`: between the local hubs of two regions, along the tree and by the shortcut. The peer is two servers that a
  gateway joins. With `large`, also 64 kB. A round trip other than 0 needs root (`three_nodes/regions.py`).
- `release`: the tree over plain TCP on loopback, beside an installed release without shortcuts.

Needs `apt-get install nats-server` and `pip install nats-py`; what is missing is left out.
"""

import argparse
import asyncio
import json
import os
import sys
import sysconfig
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parent))

import uvloop
from three_nodes import nats_servers
from three_nodes.comparison import SECURITY, Row, Table, parser_of, print_heading, started
from three_nodes.hubs import ONE_HUB, TWO_REGIONS, Hub, Hubs, Setup
from three_nodes.load import offer, run
from three_nodes.regions import HOSTS, LOOPBACK, Site, two_regions
from three_nodes.trio import START_S, Servers, Unavailable, free_ports

from mpreg_client import Client, tls_context
from mpreg_core.errors import MpregError

SECONDS, ROUND_TRIP_MS = 3.0, 20.0
IN_FLIGHT = 64
SUBSCRIBERS, PUBLISHED = 100, 1000
PAYLOAD = "x" * 126  # 128 bytes of JSON
LARGE = os.urandom(64_000)
ONE_HUB_ROWS = ("requests", "traced", "large", "p99", "fan-out")
ROWS = (*ONE_HUB_ROWS, "regions", "release")
PLACES = dict(zip(("g", "r1", "r2", "l1", "l2"), TWO_REGIONS, strict=True))
CALLER, SERVER, REGIONAL = PLACES["l1"].id, PLACES["l2"].id, PLACES["r1"].id
TREE_HUBS = 4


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
async def in_role(name: str, address: str, make: Servers, site: Site = LOOPBACK) -> AsyncIterator[asyncio.StreamReader]:
    """Run this file as another client of a make, and yield its output once it is ready."""
    files = make.credentials.files if make.is_secure else ()
    async with process(*site.prefix, sys.executable, __file__, "--role", name, address, *files) as made:
        assert made.stdout is not None
        if not await made.stdout.readline():
            raise RuntimeError(f"{name} has ended with status {await made.wait()}")
        yield made.stdout


@asynccontextmanager
async def nodes(names: tuple[str, ...]) -> AsyncIterator[dict[str, Hub]]:
    """One hub or all of `PLACES`, over plain TCP and without disks."""
    places = [PLACES[name] for name in names] if len(names) > 1 else ONE_HUB
    async with Hubs(places, Setup(is_secure=False, has_disk=False)) as running:
        yield dict(zip(names, running.hubs.values(), strict=True))


async def until_answered(request: Callable[[], Awaitable[object]], error: type[Exception]) -> None:
    """Services take a moment to be known everywhere."""
    async with asyncio.timeout(START_S):
        while True:
            try:
                await request()
                return
            except error:
                await asyncio.sleep(0.1)


class MpregRequests(Hubs):
    """One hub, or two regions if there are `sites`. The caller is in the first region and the service in the last."""

    small: object = PAYLOAD

    def __init__(self, setup: Setup, sites: Mapping[str, Site] | None = None, *, by_tree: bool = False) -> None:
        super().__init__(TWO_REGIONS if sites else ONE_HUB, setup, sites)
        self._near = CALLER if sites else ONE_HUB[0].id
        self._far = (SERVER, sites["eu"]) if sites else (self._near, LOOPBACK)
        self._hubs_passed = TREE_HUBS if by_tree else 1
        if sites:
            self.name += ", tree" if by_tree else ", shortcut"

    async def start(self) -> None:
        """Also the service and the caller."""
        await super().start()
        hub, site = self._far
        await self.stack.enter_async_context(in_role("mpreg-echo", self.hubs[hub].address, self, site))
        self._client = await self.stack.enter_async_context(self.client(self._near))
        self.request = partial(self._client.request, "bench")
        await until_answered(partial(self.request, PAYLOAD), MpregError)

    def traced(self, traceparent: str) -> Awaitable[object]:
        """A small request in a trace."""
        return self.request(PAYLOAD, trace=traceparent)

    async def settle(self) -> None:
        """Send requests until they take the route that is to be measured."""
        ends_at = time.monotonic() + START_S / 4
        while len(path := (await self.request(PAYLOAD)).path) != self._hubs_passed:
            if time.monotonic() > ends_at:
                raise RuntimeError(f"expected a path of {self._hubs_passed} hubs, got {path}")

    async def fan_out(self) -> float:
        """Seconds from the first delivery to the last."""
        async with in_role("mpreg-listen", self.hubs[self._near].address, self) as output:
            await asyncio.gather(*(self._client.publish("fan", PAYLOAD) for _ in range(PUBLISHED)))
            return float(await output.readline())


class NatsRequests(nats_servers.NatsServers):
    """One server, or one at each of `sites`, which gateways join."""

    small: object = json.dumps(PAYLOAD).encode()
    hosts = (LOOPBACK.host, *HOSTS.values())

    def __init__(self, sites: Mapping[str, Site] | None = None, *, is_secure: bool) -> None:
        super().__init__(is_secure=is_secure)
        self._sites = sites or {"us": LOOPBACK}

    async def start(self) -> None:
        """Also the service and the caller."""
        sites = self._sites
        ports = dict(zip(sites, free_ports(len(sites)), strict=True))
        remotes = [{"name": region, "url": f"nats://{site.host}:{ports[region]}"} for region, site in sites.items()]
        for region, site in sites.items():
            gateway = {"name": region, "gateways": remotes, **self.listener(site.host, ports[region])}
            await self.serve({"gateway": gateway} if len(sites) > 1 else {}, site)
        from nats.errors import Error

        await self.stack.enter_async_context(in_role("nats-echo", self.urls[-1], self, [*sites.values()][-1]))
        self._client = await self.connect(self.urls[0])
        self.request = partial(self._client.request, "bench", timeout=5)
        await until_answered(partial(self.request, self.small, timeout=0.5), Error)

    def traced(self, traceparent: str) -> Awaitable[object]:
        """A small request with the header."""
        return self.request(self.small, headers={"traceparent": traceparent})

    async def settle(self) -> None:
        """There is one route."""

    async def fan_out(self) -> float:
        """Seconds from the first delivery to the last."""
        async with in_role("nats-listen", self.urls[0], self) as output:
            for _ in range(PUBLISHED):
                await self._client.publish("fan", self.small)
            await self._client.flush()
            return float(await output.readline())


Make = MpregRequests | NatsRequests


async def closed_loop(kind: str, in_flight: int, seconds: float, make: Make) -> dict[str, float]:
    """One run of `requests`, `traced` or `large`."""
    operations: dict[str, Callable[[int], Awaitable[object]]] = {
        "requests": lambda _: make.request(make.small),
        "traced": lambda number: make.traced(f"00-{number + 1:032x}-00f067aa0ba902b7-01"),
        "large": lambda _: make.request(LARGE),
    }
    await make.settle()
    return (await run(operations[kind], in_flight, seconds)).figures()


async def open_loop(rate: float, seconds: float, make: Make) -> dict[str, float]:
    """One run at a fixed rate."""
    return (await offer(lambda _: make.request(make.small), rate, seconds)).figures()


async def fan_out(make: Make) -> dict[str, float]:
    """Messages a second, all subscribers together."""
    async with asyncio.timeout(START_S):
        return {"a second": SUBSCRIBERS * PUBLISHED / await make.fan_out()}


def request_rows(kinds: list[str], seconds: float) -> dict[str, Row]:
    """The closed-loop rows among `kinds`."""
    rows = (("requests", 1), ("requests", IN_FLIGHT), ("traced", IN_FLIGHT), ("large", IN_FLIGHT))
    return {
        f"{kind}, {in_flight} in flight": partial(closed_loop, kind, in_flight, seconds)
        for kind, in_flight in rows
        if kind in kinds
    }


async def one_hub(security: str, names: list[str], options: argparse.Namespace) -> None:
    """Print the table of one hub."""
    print_heading(f"one hub, {SECURITY[security]}", options)
    is_secure, table, highest = security == "tls", Table(), f"requests, {IN_FLIGHT} in flight"
    rows = request_rows(names, options.seconds)
    if "p99" in names:
        rows[highest] = request_rows(["requests"], options.seconds)[highest]
    if "fan-out" in names:
        rows[f"fan-out to {SUBSCRIBERS}"] = fan_out
    async with AsyncExitStack() as stack:
        makes = await started(stack, (NatsRequests(is_secure=is_secure), MpregRequests(Setup(is_secure))))
        await table.measure(makes, rows, options.runs)
        if "p99" in names and (rates := table.medians(f"{highest}: a second")):
            rate = min(rates.values()) / 2
            await table.measure(makes, {"half the rate": partial(open_loop, rate, options.seconds)}, options.runs)
        table.print()


async def regions(security: str, round_trip_ms: float, names: list[str], options: argparse.Namespace) -> None:
    """Print the table of two regions."""
    print_heading(f"two regions, round trip of {round_trip_ms:g} ms, {SECURITY[security]}", options)
    is_secure, table = security == "tls", Table()
    rows = request_rows(["requests", *({"large"} & {*names})], options.seconds)
    async with AsyncExitStack() as stack:
        sites = stack.enter_context(two_regions(round_trip_ms))
        tree = MpregRequests(Setup(is_secure, network={"shortcuts": False}), sites, by_tree=True)
        makes = NatsRequests(sites, is_secure=is_secure), tree, MpregRequests(Setup(is_secure), sites)
        await table.measure(await started(stack, makes), rows, options.runs)
        table.print()


async def route_cost(route: str, seconds: float) -> dict[str, float]:
    """One run between regions. `route` is `tree`, `shortcut`, or `release` in an installation without shortcuts."""
    setup = Setup(is_secure=False, has_disk=False, network={"shortcuts": False} if route == "tree" else {})
    async with MpregRequests(setup, dict.fromkeys(HOSTS, LOOPBACK), by_tree=route != "shortcut") as make:
        await make.settle()
        count, begun = 0, time.perf_counter()
        before = {name: hub.cpu_s() for name, hub in make.hubs.items()}

        async def request(number: int) -> None:
            nonlocal count
            await make.request(PAYLOAD)
            count += 1

        load = await run(request, IN_FLIGHT, seconds)
        cpu_s = {name: hub.cpu_s() - before[name] for name, hub in make.hubs.items()}
        return {
            "a second": load.rate,
            "CPU of all hubs, µs a request": 1e6 * sum(cpu_s.values()) / count,
            "CPU of a regional hub, %": 100 * cpu_s[REGIONAL] / (time.perf_counter() - begun),
        }


async def answer_of(python: str, *role: str) -> Any:
    """Run a role of this file with an interpreter, and return what it prints."""
    async with process(python, __file__, "--role", *role) as made:
        output, _ = await made.communicate()
    return json.loads(output)


async def beside_release(options: argparse.Namespace) -> None:
    """Print the table of this installation and a release. Both must have their own hubs, and the same Python."""
    print_heading(f"two regions on loopback, {SECURITY['plain']}, {IN_FLIGHT} in flight", options)
    if not Path(options.release).with_name("mpreg").exists():
        raise Unavailable(f"expected the release's `mpreg` beside {options.release}")
    if (build := await answer_of(options.release, "build")) != python_build():
        raise Unavailable(f"expected a release on the same build of Python, {python_build()}, got {build}")
    table = Table()
    for _ in range(options.runs):
        for route in ("release", "tree", "shortcut"):
            python, name = (options.release, route) if route == "release" else (sys.executable, f"mpreg, {route}")
            for figure, value in (await answer_of(python, "route", route, str(options.seconds))).items():
                table.add(figure, name, value, is_peer=route == "release")
    table.print()


def python_build() -> str:
    """The version and the build of this interpreter."""
    is_optimized = "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
    return f"{sys.version}{', optimized' if is_optimized else ''}"


async def role(name: str, *arguments: str) -> None:
    """The work of a child process. A client runs until it is killed."""
    if name == "build":
        print(json.dumps(python_build()))
    elif name == "route":
        print(json.dumps(await route_cost(arguments[0], float(arguments[1]))))
    else:
        address, *files = arguments
        serve = _mpreg_role if name.startswith("mpreg") else _nats_role
        async with AsyncExitStack() as stack:
            await serve(name, address, tls_context(*files) if files else None, stack)
            print("ready", flush=True)
            await asyncio.Event().wait()


class Deliveries:
    """Prints the seconds from the first delivery of a fan-out to the last."""

    def __init__(self) -> None:
        self._count, self._begun = 0, 0.0

    def add(self) -> None:
        """Count one."""
        self._count += 1
        if self._count == 1:
            self._begun = time.perf_counter()
        if self._count == SUBSCRIBERS * PUBLISHED:
            print(time.perf_counter() - self._begun, flush=True)


async def _mpreg_role(name: str, address: str, tls: Any, stack: AsyncExitStack) -> None:
    deliveries = Deliveries()

    async def echo(request: Any) -> object:
        return request.payload

    async def listen(messages: AsyncIterator[object]) -> None:
        async for _ in messages:
            deliveries.add()

    for _ in range(1 if name == "mpreg-echo" else SUBSCRIBERS):
        client = await stack.enter_async_context(Client(address, tls=tls, connect_timeout=START_S))
        if name == "mpreg-echo":
            await client.serve("bench", echo)
        else:
            stack.callback(asyncio.create_task(listen(await stack.enter_async_context(client.subscribe("fan")))).cancel)


async def _nats_role(name: str, url: str, tls: Any, stack: AsyncExitStack) -> None:
    deliveries = Deliveries()

    async def echo(message: Any) -> None:
        await client.publish(message.reply, message.data)  # `respond` would send the request's headers back

    async def listen(message: object) -> None:
        deliveries.add()

    for _ in range(1 if name == "nats-echo" else SUBSCRIBERS):
        client = await nats_servers.connect(url, tls)
        stack.push_async_callback(client.close)
        await (client.subscribe("bench", cb=echo) if name == "nats-echo" else client.subscribe("fan", cb=listen))
        await client.flush()


async def compare_all(options: argparse.Namespace) -> None:
    """The deployed rows are the first."""
    names, tables = options.rows or [*ROWS], []
    for security in options.security:
        if {*names} & {*ONE_HUB_ROWS}:
            tables.append(partial(one_hub, security, names, options))
        if "regions" in names:
            tables += [partial(regions, security, each, names, options) for each in options.round_trip_ms]
    if options.release:
        tables.append(partial(beside_release, options))
    for table in tables:
        try:
            await table()
        except Unavailable as reason:
            print(f"left out: {reason}", flush=True)


def main() -> None:
    """Parse, measure, print."""
    parser = parser_of(__doc__, ROWS, SECONDS)
    parser.add_argument(
        "--round-trip-ms", nargs="+", type=float, default=[ROUND_TRIP_MS], metavar="MS", help="(default: %(default)s)"
    )
    parser.add_argument("--release", metavar="PYTHON", help="the interpreter of the release")
    parser.add_argument("--role", nargs="+", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if "release" in options.rows and not options.release:
        parser.error("the row `release` needs --release")
    uvloop.run(role(*options.role) if options.role else compare_all(options))


if __name__ == "__main__":
    main()
