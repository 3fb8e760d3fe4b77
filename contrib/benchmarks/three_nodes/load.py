"""Work with so many operations in flight or at a fixed rate, and what it came to."""

import asyncio
import gc
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import asdict, dataclass
from typing import Any

WARM_UP_S = 0.5
TIMER_STEP_S = 0.001

Operation = Callable[[int], Awaitable[object]]
"""Does one thing, given its number."""


@dataclass(frozen=True)
class Load:
    """Operations a second, and their latency in ms."""

    rate: float
    p50_ms: float
    p99_ms: float

    def to_dict(self) -> dict[str, Any]:
        """For JSON."""
        return asdict(self)

    def figures(self) -> dict[str, float]:
        """For a table."""
        return {"a second": self.rate, "p50 ms": self.p50_ms, "p99 ms": self.p99_ms}


def summed_up(latencies_s: list[float], seconds: float) -> Load:
    """From single latencies."""
    ordered = sorted(latencies_s) or [float("nan")]
    return Load(
        len(latencies_s) / seconds,
        1000 * ordered[len(ordered) // 2],
        1000 * ordered[min(len(ordered) - 1, len(ordered) * 99 // 100)],
    )


async def run(operation: Operation, in_flight: int, seconds: float) -> Load:
    """Keep so many in flight for so long, after a short warm-up. Those count that end within that time."""
    latencies: list[float] = []
    begun = time.perf_counter() + WARM_UP_S
    end = begun + seconds

    async def worker(number: int) -> None:
        while (sent := time.perf_counter()) < end:
            await operation(number)
            number += in_flight
            if begun <= (done := time.perf_counter()) < end:
                latencies.append(done - sent)

    await together(worker(number) for number in range(in_flight))
    return summed_up(latencies, seconds)


async def offer(operation: Operation, rate: float, seconds: float) -> Load:
    """Start so many operations a second, however long they take (open loop), after a short warm-up.

    A latency counts from the time at which its operation was due, so a stall of the caller is not omitted. The event
    loop's timers have steps of 1 ms. So operations are due in bursts, one each ms, and a burst that its timer starts
    within that step is on time.
    """
    gc.freeze()  # a full collection of this process takes 20 ms, which would be the p99 of each make
    latencies: list[float] = []
    running: set[asyncio.Task[None]] = set()
    errors: list[Exception] = []
    first = time.perf_counter()
    begun = first + WARM_UP_S

    async def timed(number: int, due: float) -> None:
        try:
            await operation(number)
        except Exception as error:
            errors.append(error)
        if due >= begun:
            latencies.append(time.perf_counter() - due)

    for number in range(round(rate * (WARM_UP_S + seconds))):
        due = first + number / rate
        while (now := time.perf_counter()) < due:
            await asyncio.sleep(max(due - now, TIMER_STEP_S))
        if errors:
            break
        task = asyncio.create_task(timed(number, min(now, due + TIMER_STEP_S)))
        running.add(task)
        task.add_done_callback(running.discard)
    await asyncio.gather(*running)
    if errors:
        raise errors[0]
    return summed_up(latencies, time.perf_counter() - begun)


async def together(work: Iterable[Awaitable[object]]) -> None:
    """Await all concurrently. The first error cancels the others."""
    tasks = [asyncio.ensure_future(each) for each in work]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
