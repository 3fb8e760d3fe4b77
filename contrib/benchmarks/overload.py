"""Goodput against offered load: one handler behind mpreg, grpc.aio and a NATS queue group, with nothing configured.

    python contrib/benchmarks/overload.py [--runs 1] [--plot]

The handler holds one of 8 connections of a pool for 0.2 s, so it can answer 40 requests a second. Callers offer a fixed
rate, whatever comes back, with a time-out of 2 s. Each load meets a new serving process. Goodput counts the replies
that came in time during the last two thirds of the load; all other figures include its start.

Needs `apt-get install nats-server` and `pip install grpcio nats-py`; what is missing is left out.
"""

import argparse
import asyncio
import importlib
import random
import sys
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

sys.path.insert(0, str(Path(__file__).parent))

from routing_comparison import nodes, process, until_answered
from three_nodes.comparison import Table
from three_nodes.trio import Unavailable, free_ports, program

from mpreg_client import Client, MpregError, Request, sync
from mpreg_testkit.sim.plots import COLOURS, lines

POOL, COST_S, TIMEOUT_S, SECONDS = 8, 0.2, 2.0, 12.0
CAPACITY = POOL / COST_S
LOADS = (0.5, 1, 2, 3, 10)
PICTURE = Path(__file__).parents[2] / "docs" / "overload.svg"

Send = Callable[[bytes], Awaitable[bytes]]
"""Sends a request. Its payload is its deadline on the machine's monotonic clock, and the reply is that of `Work`."""


class Call(NamedTuple):
    """One request, sent `at_s` after the start of its load. It has no `reply` if it failed."""

    at_s: float
    took_s: float
    reply: list[bytes]


class Work:
    """The handler. It replies with its name, and the longest time after a deadline at which it has started."""

    def __init__(self, name: str) -> None:
        self._name, self._late_s = name, 0.0
        self._pool, self._threads = asyncio.Semaphore(POOL), threading.Semaphore(POOL)

    def _begin(self, deadline: bytes) -> bytes:
        self._late_s = max(self._late_s, time.monotonic() - float(deadline))
        return f"{self._name} {self._late_s}".encode()

    async def run(self, deadline: bytes, *_: object) -> bytes:
        """In an event loop."""
        reply = self._begin(deadline)
        async with self._pool:
            await asyncio.sleep(COST_S)
        return reply

    def run_sync(self, request: Request) -> bytes:
        """In a thread."""
        reply = self._begin(request.payload)
        with self._threads:
            time.sleep(COST_S)
        return reply


async def serve(kind: str, address: str) -> None:
    """The serving process."""
    work = Work(address)

    async def ready() -> None:
        print("ready")
        await asyncio.Event().wait()

    async def handle(request: Request) -> bytes:
        return await work.run(request.payload)

    async def respond(message: Any) -> None:
        await message.respond(await work.run(message.data))

    if kind == "async":
        async with Client(address, connect_timeout=20) as client:
            await client.serve("work", handle)
            await ready()
    elif kind == "sync":
        blocking = await asyncio.to_thread(sync.Client(address, connect_timeout=20).__enter__)
        await asyncio.to_thread(blocking.serve, "work", work.run_sync)
        await ready()
    elif kind == "grpc":
        grpc = importlib.import_module("grpc")
        methods = {"Run": grpc.unary_unary_rpc_method_handler(work.run)}
        server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("Work", methods)])
        server.add_insecure_port(address)
        await server.start()
        await ready()
    else:
        connection = await importlib.import_module("nats").connect(address)
        subscription = await connection.subscribe("work", queue="workers")
        await connection.flush()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(ready())
            async for message in subscription.messages:
                tasks.create_task(respond(message))


@asynccontextmanager
async def server(kind: str, port: int) -> AsyncIterator[str]:
    """A serving process. Yields the address for callers."""
    async with process(sys.executable, __file__, "--role", kind, address := f"127.0.0.1:{port}") as made:
        assert made.stdout is not None
        await made.stdout.readline()
        yield address


def sender(client: Client) -> Send:
    """Return the function that sends a client's requests."""
    return partial(client.request, "work", reply=bytes, timeout=TIMEOUT_S)


@asynccontextmanager
async def mpreg(kind: str) -> AsyncIterator[Send]:
    """One hub."""
    async with nodes(("l1",)) as hubs, server(kind, hubs["l1"].port) as address, Client(address) as client:
        yield sender(client)


@asynccontextmanager
async def grpc_aio() -> AsyncIterator[Send]:
    """A direct connection."""
    grpc = importlib.import_module("grpc")
    async with server("grpc", *free_ports(1)) as address, grpc.aio.insecure_channel(address) as channel:
        await channel.channel_ready()
        yield partial(channel.unary_unary("/Work/Run"), timeout=TIMEOUT_S)


@asynccontextmanager
async def nats_group() -> AsyncIterator[Send]:
    """One server. Each message gets a task, as each request does with the others."""
    nats, (port,) = importlib.import_module("nats"), free_ports(1)
    command = program("nats-server", "apt-get install nats-server"), "-a", "127.0.0.1", "-p", str(port)
    async with process(*command), server("nats", port) as address, await nats.connect(address) as connection:

        async def send(payload: bytes) -> bytes:
            return bytes((await connection.request("work", payload, timeout=TIMEOUT_S)).data)

        yield send


SYSTEMS: dict[str, Callable[[], AbstractAsyncContextManager[Send]]] = {
    "mpreg, async": partial(mpreg, "async"),
    "mpreg, sync": partial(mpreg, "sync"),
    "grpc.aio": grpc_aio,
    "NATS": nats_group,
}


async def offer(send: Send, load: float, seconds: float, after_s: float = 0, *, is_random: bool = False) -> list[Call]:
    """Offer `load` times the capacity, evenly or as a Poisson process."""
    start, at_s, calls = time.monotonic() + after_s, 0.0, []

    async def one() -> None:
        sent = time.monotonic()
        try:
            reply = (await send(b"%f" % (sent + TIMEOUT_S))).split()
        except Exception:  # each library has its own errors
            reply = []
        calls.append(Call(sent - start, time.monotonic() - sent, reply))

    async with asyncio.TaskGroup() as tasks:
        while at_s < seconds:
            await asyncio.sleep(start + at_s - time.monotonic())
            tasks.create_task(one())
            at_s += (random.expovariate(1) if is_random else 1) / (load * CAPACITY)
    return calls


def goodput(calls: list[Call]) -> float:
    """Return the goodput in per cent of the capacity."""
    replies = sum(SECONDS / 3 <= it.at_s + it.took_s < SECONDS for it in calls if it.reply)
    return 100 * replies / (2 / 3 * SECONDS * CAPACITY)


def succeeded(calls: list[Call]) -> float:
    """Return the successes in per cent."""
    return 100 * sum(bool(it.reply) for it in calls) / len(calls)


async def overloaded(send: Send, load: float) -> dict[str, float]:
    """One load. At 3 times the capacity, half of it follows, which is normal once no request takes twice its cost."""
    calls, calm = await asyncio.gather(offer(send, load, SECONDS), offer(send, 0.5, 5 * (load == 3), SECONDS))
    figures = {f"goodput at {load} times, %": goodput(calls)}
    if calm:
        waited = sum(not it.reply and it.took_s > 0.9 * TIMEOUT_S for it in calls)
        disturbed = [it.at_s for it in calm if not it.reply or it.took_s > 2 * COST_S]
        figures["wait for their time-out at 3 times, %"] = 100 * waited / len(calls)
        figures["back to normal, s (5: not yet)"] = max(disturbed, default=0)
        figures["latest start after a deadline, ms"] = max(1000 * float(it.reply[1]) for it in calls + calm if it.reply)
    return figures


async def neighbours(kind: str) -> dict[str, float]:
    """Random arrivals below the capacity; then a quiet caller, and a noisy one that starts beside it."""
    async with (
        nodes(("l1",)) as hubs,
        server(kind, hubs["l1"].port) as address,
        Client(address) as one,
        Client(address) as other,
    ):
        below = await offer(sender(one), 0.8, SECONDS, is_random=True)
        _, quiet = await asyncio.gather(offer(sender(one), 10, SECONDS), offer(sender(other), 0.2, SECONDS))
    return {
        "succeed at 0.8 times, random, %": succeeded(below),
        "quiet beside 10 times: succeed, %": succeeded(quiet),
        "quiet beside 10 times, after 2 s, %": succeeded([it for it in quiet if it.at_s >= TIMEOUT_S]),
    }


async def regions(kind: str) -> dict[str, float]:
    """One instance in the caller's region, and an idle one in another."""
    async with (
        nodes(("g", "r1", "r2", "l1", "l2")) as hubs,
        server(kind, hubs["l2"].port),
        Client(f"127.0.0.1:{hubs['l1'].port}", connect_timeout=20) as client,
    ):
        await until_answered(partial(sender(client), b"inf"), MpregError)
        async with server(kind, hubs["l1"].port) as home:
            calls = await offer(sender(client), 1.8, SECONDS)
    at_home = [it for it in calls if it.reply[:1] == [home.encode()]]
    return {"two regions at 1.8 times: succeed, %": succeeded(calls), "two regions: home is busy, %": goodput(at_home)}


async def measure(name: str) -> dict[str, float]:
    """Return all figures of one system."""
    figures: dict[str, float] = {}
    for load in LOADS:
        async with SYSTEMS[name]() as send:
            figures |= await overloaded(send, load)
    if kind := name.partition("mpreg, ")[2]:
        figures |= await neighbours(kind) | await regions(kind)
    return figures


def drawn(table: Table) -> str:
    """Return the plot of goodput against offered load."""
    goodputs = {load: table.medians(f"goodput at {load} times, %") for load in LOADS}
    names = list(goodputs[LOADS[0]])
    series = [[(load, goodputs[load][name]) for load in LOADS] for name in names]
    plot = lines(series, "\N{MULTIPLICATION SIGN} capacity", "% goodput", by_decades=True)
    legend = "".join(
        f'<text x="500" y="{70 + 16 * row}" style="fill:{COLOURS[row]}">{name}</text>' for row, name in enumerate(names)
    )
    style = "<style>text{font:12px sans-serif;fill:#666}.axis{stroke:#999}</style>"
    return f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 640 200">{style}{plot}{legend}</svg>\n'


def main() -> None:
    """Print the medians."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--only", nargs="+", default=[""], help="only the systems whose name has one of these texts")
    parser.add_argument("--plot", action="store_true", help=f"write docs/{PICTURE.name}")
    parser.add_argument("--role", nargs=2, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.role:
        asyncio.run(serve(*arguments.role))
    table = Table()
    for name in [name for name in SYSTEMS if any(it in name for it in arguments.only)] * arguments.runs:
        try:
            for figure, value in asyncio.run(measure(name)).items():
                table.add(figure, name, value, is_peer=not name.startswith("mpreg"))
        except (ImportError, Unavailable) as error:
            print(f"without {name}: {error}", file=sys.stderr)
    table.print()
    if arguments.plot:
        PICTURE.write_text(drawn(table), encoding="utf-8")


if __name__ == "__main__":
    main()
