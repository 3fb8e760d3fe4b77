"""The program that measures what a router adds to requests whose prompts no server has cached.

It reads a line with its `Order`, and prints a line when the router is warm. For each further line with a prompt's size,
it prints the `Cost`.
"""

import asyncio
import os
import sys
from contextlib import suppress
from pathlib import Path
from statistics import median

import msgspec
import uvloop

from prefix_caches import callers
from prefix_caches.chat import BLOCK_CHARACTERS, prompt_of

PAIRS, LANES, EACH_LANE, IDLE_S = 40, 4, 75, 2.0


class Order(msgspec.Struct, frozen=True):
    """The router is at `port`, and is the process `pid` with its descendants. One of its `instances` is at `direct`."""

    port: int
    direct: int
    instances: int
    pid: int


class Cost(msgspec.Struct, frozen=True):
    """The median time that the router adds to the first token, and its CPU time for a request."""

    added_s: float
    cpu_s: float


def cpu_s(pid: int) -> float:
    """Return the CPU time of a process's threads and descendants."""
    total = 0.0
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):  # it has just ended
            total += int((thread / "schedstat").read_text().split()[0]) / 1e9
            total += sum(cpu_s(int(it)) for it in (thread / "children").read_text().split())
    return total


async def measure(order: Order, routed: callers.Caller, direct: callers.Caller, size: int) -> Cost:
    """Lone requests take turns with direct ones. The CPU time is that of concurrent requests, less that of idling."""
    filling, loop = prompt_of(range(size // BLOCK_CHARACTERS - 1)), asyncio.get_running_loop()

    async def first_s(caller: callers.Caller) -> float:
        took_s, token = await caller.chat(prompt_of([os.urandom(8)]) + filling, 1)
        return took_s - float(token.split()[1])

    async def lane() -> None:
        for _ in range(EACH_LANE):
            await first_s(routed)

    pairs = [(await first_s(routed), await first_s(direct)) for _ in range(PAIRS)]
    before = cpu_s(order.pid)
    await asyncio.sleep(IDLE_S)
    idle, used, began = (cpu_s(order.pid) - before) / IDLE_S, cpu_s(order.pid), loop.time()
    await asyncio.gather(*(lane() for _ in range(LANES)))
    used = cpu_s(order.pid) - used - idle * (loop.time() - began)
    return Cost(median(it for it, _ in pairs) - median(it for _, it in pairs), used / (LANES * EACH_LANE))


async def run(order: Order) -> None:
    """Warm up, and measure on demand."""
    routed, direct = (
        callers.Caller(callers.Order(it, order.instances, (), 20, False, "")) for it in (order.port, order.direct)
    )
    await routed.warm_up()
    print("ready", flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        print(msgspec.json.encode(await measure(order, routed, direct, int(line))).decode(), flush=True)


if __name__ == "__main__":
    uvloop.run(run(msgspec.json.decode(sys.stdin.readline(), type=Order)))
