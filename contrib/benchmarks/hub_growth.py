"""The cost of a request and of a write at one hub, as its clients and services grow, under the same offered load.

    python contrib/benchmarks/hub_growth.py --security tls       # as deployed
    python contrib/benchmarks/hub_growth.py services --services 1000 10000

The hub has a data directory. One process holds the clients, and offers half of a fixed rate through all of them in
turn. One more client offers the other half from this process, and measures the latency. So the latency includes no
pause of the process that has thousands of clients. A third process serves, by 80 further clients.

- `idle`: no load. Clients only ping.
- `requests`: 128 bytes, to 80 services in turn.
- `scattered`: the same, to all services in turn.
- `writes`: eventual writes of 128 bytes to 1,024 keys.

The row `clients` grows the clients of one hub, and `services` grows the services of another. The CPU time is that of
all threads of the hub, and includes its idle work. Ratios are to the smallest size.
"""

import argparse
import asyncio
import gc
import itertools
import json
import resource
import sys
import time
from collections.abc import Awaitable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parent))

import uvloop
from three_nodes.comparison import SECURITY, Table, parser_of, print_heading
from three_nodes.hubs import ONE_HUB, Hubs, Setup
from three_nodes.load import WARM_UP_S, Load, offer, together
from three_nodes.trio import KEYS, VALUE

from mpreg_client import Client, MpregError, tls_context

SECONDS, RATE = 5.0, 1000.0
CLIENTS, SERVICES = (100, 1000, 4000), (1000, 10_000)
SERVERS = 80
"""A client serves at most 128 services, and a hub has at most 4,096 clients."""

HOST_CONNECTIONS = 65_535
"""All clients come from one host, whose share of the connections must not be the limit."""

CONNECTING, CONNECT_S = 16, 10.0
WORK = ("idle", "requests", "scattered", "writes")
ROWS = ("clients", "services")


class Crowd:
    """Clients of one hub, which stay connected until the process ends."""

    def __init__(self, clients: Sequence[Client] = (), address: str = "", files: Sequence[str] = ()) -> None:
        self._clients = [*clients]
        self._new_client = partial(
            Client, address, tls=tls_context(*files) if files else None, connect_timeout=CONNECT_S
        )
        self._holders: list[asyncio.Task[None]] = []
        self._served = 0
        self._numbers = itertools.count()

    def __len__(self) -> int:
        return len(self._clients)

    async def connect(self, count: int) -> None:
        """Grow to so many clients."""
        missing = iter(range(len(self._clients), count))

        async def connect_next() -> None:
            for _ in missing:
                connected = asyncio.get_running_loop().create_future()
                self._holders.append(holder := asyncio.create_task(self._hold(connected)))
                for ended in (await asyncio.wait((connected, holder), return_when=asyncio.FIRST_COMPLETED))[0]:
                    ended.result()

        await together(connect_next() for _ in range(CONNECTING))

    async def _hold(self, connected: asyncio.Future[None]) -> None:
        async with self._new_client() as client:
            self._clients.append(client)
            connected.set_result(None)
            await asyncio.Event().wait()

    async def serve(self, count: int) -> None:
        """Grow to so many services."""

        async def echo(request: Any) -> object:
            return request.payload

        async def serve_share(first: int) -> None:
            for number in range(first, count, SERVERS):
                await self._clients[number % SERVERS].serve(f"s{number}", echo)

        await self.connect(SERVERS)
        await together(serve_share(self._served + first) for first in range(SERVERS))
        self._served = count

    def request(self, service: int) -> Awaitable[object]:
        """Call a service through the first client."""
        return self._clients[0].request(f"s{service}", VALUE)

    async def load(self, work: str, services: int, first: int, rate: float, seconds: float) -> Load:
        """Offer work through the clients in turn. It goes to the services in turn, from `first` on."""

        def operation(_: int) -> Awaitable[object]:
            number = next(self._numbers)
            client = self._clients[number % len(self._clients)]
            if work == "writes":
                return client.state.put(f"k{number % KEYS}", VALUE, consistency="eventual")
            return client.request(f"s{(first + number) % (SERVERS if work == 'requests' else services)}", VALUE)

        return await offer(operation, rate, seconds)


async def obey(address: str, *files: str) -> None:
    """Call the methods of a `Crowd` that the standard input names, one a line. Answer with the error, if any."""
    crowd, orders = Crowd((), address, files), asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(orders), sys.stdin)
    gc.disable()  # a full collection of thousands of clients would send the load in bursts
    async for line in orders:
        method, *arguments = json.loads(line)
        try:
            await getattr(crowd, method)(*arguments)
        except MpregError as error:
            print(json.dumps(f"with {len(crowd)} clients: {error}"), flush=True)
        else:
            print(json.dumps(None), flush=True)


class GrowingHub(Hubs):
    """A hub, a process of callers, a process of services, and the client that measures."""

    def __init__(self, *, is_secure: bool) -> None:
        super().__init__(ONE_HUB, Setup(is_secure, network={"max_connections_per_node": HOST_CONNECTIONS}))
        self._services = 0

    async def start(self) -> None:
        """The two processes have no clients yet."""
        await super().start()
        ((name, self._hub),) = self.hubs.items()
        self._probe = Crowd([await self.stack.enter_async_context(self.client(name))])
        command = sys.executable, __file__, "--role", self._hub.address, *(self.credentials.files if self.tls else ())
        self._callers, self._servers = await self.spawn(*command), await self.spawn(*command)

    async def grow(self, clients: int, services: int) -> None:
        """Add what is missing."""
        await _order(self._servers, "serve", services)
        await _order(self._callers, "connect", clients)
        for first in range(self._services, services, SERVERS):  # the first request to a service allocates its breaker
            await together(self._probe.request(it) for it in range(first, min(first + SERVERS, services)))
        self._services = services

    async def measure(self, work: str, rate: float, seconds: float) -> dict[str, float]:
        """One run."""
        if work == "idle":
            return {"CPU, %": 100 * await self._cpu_share(seconds)}
        services = self._services
        share, load, _ = await asyncio.gather(
            self._cpu_share(seconds),
            self._probe.load(work, services, 0, rate / 2, seconds),
            _order(self._callers, "load", work, services, services // 2, rate / 2, seconds),
        )
        return {"CPU, µs each": 1e6 * share / rate, "p50 ms": load.p50_ms, "p99 ms": load.p99_ms}

    async def _cpu_share(self, seconds: float) -> float:
        await asyncio.sleep(WARM_UP_S)
        cpu_s, begun = self._hub.cpu_s(), time.perf_counter()
        await asyncio.sleep(seconds)
        return (self._hub.cpu_s() - cpu_s) / (time.perf_counter() - begun)


async def _order(process: asyncio.subprocess.Process, *words: object) -> None:
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.write(json.dumps(words).encode() + b"\n")
    if error := json.loads(await process.stdout.readline() or '"its process has ended"'):
        raise RuntimeError(f"{words[0]} has failed: {error}")


async def growth(row: str, security: str, options: argparse.Namespace) -> None:
    """Print the table of one hub that grows."""
    clients, services = sorted(options.clients), sorted(options.services)
    if row == "clients":
        title, sizes = f"{services[0]:,} services", {f"{it:,} clients": (it, services[0]) for it in clients}
    else:
        title, sizes = f"{clients[0]:,} clients", {f"{it:,} services": (clients[0], it) for it in services}
    print_heading(f"a hub with {title}, {SECURITY[security]}, {options.rate:,.0f} operations a second", options)
    table = Table()
    async with GrowingHub(is_secure=security == "tls") as hub:
        for number, (name, size) in enumerate(sizes.items()):
            try:
                await hub.grow(*size)
            except RuntimeError as error:
                print(f"FAILED {name}: {error}", flush=True)
                break
            for _, work in itertools.product(range(options.runs), options.work):
                for figure, value in (await hub.measure(work, options.rate, options.seconds)).items():
                    table.add(f"{work}: {figure}", name, value, is_peer=not number)
    table.print()


async def measure_all(options: argparse.Namespace) -> None:
    """One table for each row and kind of security."""
    for security, row in itertools.product(options.security, options.rows or ROWS):
        await growth(row, security, options)


def main() -> None:
    """Parse, measure, print."""
    parser, default = parser_of(__doc__, ROWS, SECONDS), "(default: %(default)s)"
    parser.add_argument("--clients", nargs="+", type=int, default=CLIENTS, metavar="N", help=default)
    parser.add_argument("--services", nargs="+", type=int, default=SERVICES, metavar="N", help=default)
    parser.add_argument("--work", nargs="+", choices=WORK, default=WORK, help="(default: all)")
    parser.add_argument("--rate", type=float, default=RATE, help=f"operations a second {default}")
    parser.add_argument("--role", nargs="+", help=argparse.SUPPRESS)
    options = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    uvloop.run(obey(*options.role) if options.role else measure_all(options))


if __name__ == "__main__":
    main()
