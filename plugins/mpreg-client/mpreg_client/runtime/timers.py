"""Cheap wait primitives for calls: one-shot signals, and deadlines in one task."""

import time
from collections.abc import Callable, Generator
from heapq import heapify, heappop, heappush
from math import inf
from typing import Any, Protocol

import anyio

from mpreg_core.sockets import running_asyncio_loop
from mpreg_core.sockets.readiness import is_libuv

STALE_MAX = 1_024

LIBUV_STEP_S = 0.001
"""uvloop rounds a delay to this, also down. A sleeper would wake early, and then spin until its time has come."""


class OneShot[T](Protocol):
    """A result that one task awaits and that is set once; of asyncio it is a future, which needs no wrapper."""

    def __await__(self) -> Generator[Any, None, T]:
        """Wait until the result is set."""

    def done(self) -> bool:
        """True if the result is set, or the waiter was cancelled."""

    def set_result(self, result: T, /) -> None:
        """Set the result. It must not be `done`."""


class _Event[T]:
    """`OneShot` for backends other than asyncio."""

    def __init__(self) -> None:
        self._event = anyio.Event()
        self._result: T

    def __await__(self) -> Generator[Any, None, T]:
        yield from self._event.wait().__await__()
        return self._result

    def done(self) -> bool:
        return self._event.is_set()

    def set_result(self, result: T, /) -> None:
        self._result = result
        self._event.set()


def one_shots() -> Callable[[], OneShot[Any]]:
    """Makes signals for the event loop that runs this."""
    loop = running_asyncio_loop()
    return loop.create_future if loop is not None else _Event


def loop_clock() -> Callable[[], float]:
    """`anyio.current_time` for the event loop that runs this. That function asks each time which one it is."""
    loop = running_asyncio_loop()
    return loop.time if loop is not None else anyio.current_time


class Alarm:
    """A sleep of one task that others can interrupt. A cancel scope and an event for each sleep would cost many times
    as much.
    """

    def __init__(self) -> None:
        self._loop = running_asyncio_loop()
        self._one_shot = one_shots()
        self._awake: OneShot[None] | None = None
        self._added_s = LIBUV_STEP_S if self._loop is not None and is_libuv(self._loop) else 0.0

    async def sleep(self, timeout_s: float) -> None:
        """Sleep until a time, or until `wake` is called."""
        self._awake = self._one_shot()
        if self._loop is None or timeout_s == inf:
            with anyio.move_on_after(timeout_s):
                await self._awake
            return
        timer = self._loop.call_later(timeout_s + self._added_s, self.wake)
        try:
            await self._awake
        finally:
            timer.cancel()

    def wake(self) -> None:
        """End the sleep, if there is one."""
        if self._awake is not None and not self._awake.done():
            self._awake.set_result(None)


class Deadlines[K]:
    """Calls `late` for each key whose deadline has passed and that still `is_open`. `run` must be running.

    A cancel scope for each call would cost more than all else that a call does. This is on the path of every request,
    so it does not use `mpreg_core.toolbox.Timers` either: without an index by key and without a cancel, a call takes
    3,200 instructions instead of 5,900.

    The task sleeps through the deadlines of calls that have ended, so calls that come one by one share its wake-ups.
    """

    def __init__(self, late: Callable[[K], None], is_open: Callable[[K], bool]) -> None:
        self._late = late
        self._is_open = is_open
        self._heap: list[tuple[float, K]] = []
        self._alarm = Alarm()
        self._due_s = inf  # when the task wakes
        self._stale_at = STALE_MAX

    def add(self, key: K, timeout_s: float) -> None:
        """Set the deadline of a key."""
        deadline_s = time.monotonic() + timeout_s
        heappush(self._heap, (deadline_s, key))
        if deadline_s < self._due_s:
            self._due_s = deadline_s
            self._alarm.wake()
        elif len(self._heap) > self._stale_at:
            self._heap = [each for each in self._heap if self._is_open(each[1])]
            heapify(self._heap)
            self._stale_at = 2 * len(self._heap) + STALE_MAX

    async def run(self) -> None:
        """Watch the deadlines, until cancelled."""
        while True:
            while (now_s := time.monotonic()) < self._due_s:
                await self._alarm.sleep(self._due_s - now_s)
            while self._heap and (self._heap[0][0] <= now_s or not self._is_open(self._heap[0][1])):
                _, key = heappop(self._heap)
                if self._is_open(key):
                    self._late(key)
            self._due_s = self._heap[0][0] if self._heap else inf
