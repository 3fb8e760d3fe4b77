"""The programs that run in a region, each in a process of its own, and perhaps with another checkout's client.

The argument is a JSON list for `main`, and the output is the program's result as JSON. What fails or never arrives
takes an infinite time.
"""

import asyncio
import json
import os
import sys
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from math import inf
from statistics import median
from typing import Any

from three_nodes.hubs import voters_at

from distance.clients import CHUNK, PATIENCE_S, TOKENS_A_SECOND, EtcdClient, HttpClient, MpregClient
from mpreg_client import Client, MpregError, tls_context

type Caller = MpregClient | HttpClient
FAILURES = (MpregError, OSError, EOFError)
TIMEOUT_S, PAUSE_S = 5.0, 0.1
VALUE_BYTES = 100_000
UPLOAD_CHUNKS = 256
OPERATIONS = 5


async def _timed(work: Awaitable[object], timeout_s: float = PATIENCE_S) -> float:
    began_s = time.monotonic()
    try:
        async with asyncio.timeout(timeout_s):
            await work
    except FAILURES:
        return inf
    return time.monotonic() - began_s


async def _until_done(work: Callable[[], Awaitable[object]]) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while await _timed(work()) == inf:
            await asyncio.sleep(PAUSE_S)


async def serve(server: Caller) -> None:
    """Serve until the process is ended."""
    await server.serve()


async def reach(caller: Caller) -> None:
    """Wait until the service responds."""
    await _until_done(caller.echo)


async def keep_uploading(caller: Caller, uploads: int) -> None:
    """Keep some uploads open until the process is ended."""

    async def repeat() -> None:
        while True:
            if await _timed(caller.upload(UPLOAD_CHUNKS)) == inf:
                await asyncio.sleep(PAUSE_S)

    await asyncio.gather(*(repeat() for _ in range(uploads)))


async def request_times(caller: Caller, seconds: float) -> list[float]:
    """Start four small requests a second. A fifth would make the client take a shortcut past its hub."""

    async def request(number: int) -> float:
        await asyncio.sleep(number / 4)
        return await _timed(caller.echo(), TIMEOUT_S)

    return await asyncio.gather(*map(request, range(round(4 * seconds))))


async def item_ages(caller: Caller, streams: int, seconds: float) -> list[float]:
    """Open streams of small items within a second, and return the age of each item on its arrival."""
    ages, count = [], round(seconds * TOKENS_A_SECOND)

    async def read(number: int) -> None:
        await asyncio.sleep(number / streams)
        async for due_s in caller.stream("tokens", count):
            ages.append(time.monotonic() - float(due_s))

    await asyncio.gather(*(_timed(read(number), seconds + 3 * TIMEOUT_S) for number in range(streams)))
    return ages + [inf] * (streams * count - len(ages))


async def transfer_times(caller: Caller, kind: str, size: int, times: int) -> list[float]:
    """Send a `body`, or read a `stream`, of `size` bytes several times."""
    count = round(size / len(CHUNK))

    async def read() -> None:
        async for _ in caller.stream("chunks", count):
            pass

    return [await _timed(caller.upload(count) if kind == "body" else read()) for _ in range(times)]


async def fill(store: MpregClient, size: int) -> None:
    """Write keys with `size` bytes of values. The last one is `large/0`."""
    await _until_done(lambda: store.write("small", ""))
    for number in reversed(range(size // VALUE_BYTES)):
        await store.write(f"large/{number}", os.urandom(VALUE_BYTES // 2).hex())


async def catch_up_time(store: MpregClient, timeout_s: float) -> float:
    """Return the time until a second hub votes, and reads the last key of `fill`."""

    async def catch_up() -> None:
        while await voters_at(store.client) < 2:
            await asyncio.sleep(PAUSE_S)
        await _until_done(lambda: store.read("large/0"))

    return await _timed(catch_up(), timeout_s)


async def longest_gap(store: MpregClient) -> float:
    """Write until the input ends, and return the longest time without a success."""
    ended = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
    last_s, gap_s = time.monotonic(), 0.0
    while not ended.done():
        took_s = await _timed(store.write("small", ""), TIMEOUT_S)
        gap_s = max(gap_s, time.monotonic() - last_s)
        await asyncio.sleep(PAUSE_S)
        if took_s < inf:
            last_s = time.monotonic()
    return gap_s


async def decision_times(store: MpregClient | EtcdClient) -> dict[str, float]:
    """Return the median time of each operation. One runs at a time, after a pause."""
    await _until_done(lambda: store.write("shared", ""))
    times: dict[str, list[float]] = defaultdict(list)
    held = AsyncExitStack()
    operations = {
        "write of a new key": lambda: store.write(os.urandom(8).hex(), "1"),
        "write": lambda: store.write("shared", os.urandom(8).hex()),
        "read": lambda: store.read("shared"),
        "lock": lambda: held.enter_async_context(store.lock("lock")),
        "unlock": held.aclose,
    }
    for _ in range(OPERATIONS):
        for name, operation in operations.items():
            await asyncio.sleep(PAUSE_S)
            began_s = time.monotonic()
            await operation()
            times[name].append(time.monotonic() - began_s)
    return {name: median(each) for name, each in times.items()}


async def main(protocol: str, host: str, port: int, tls: list[str], region: str, name: str, *arguments: Any) -> Any:
    """Run the program `name` with a client of the server at `host` and `port`."""
    program = globals()[name]
    if protocol != "mpreg":
        return await program({"http": HttpClient, "etcd": EtcdClient}[protocol](host, port), *arguments)

    async def knock() -> None:  # the client's own backoff would hide the start of a join
        (await asyncio.open_connection(host, port, ssl=tls_context(*tls)))[1].close()

    await _until_done(knock)
    async with Client(f"{host}:{port}", tls=tls_context(*tls), connect_timeout=PATIENCE_S) as client:
        return await program(MpregClient(client, region), *arguments)


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        print(json.dumps(asyncio.run(main(*json.loads(sys.argv[1])))))
