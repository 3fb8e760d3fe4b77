"""When handlers start: in the order of their calls, and with pauses if they block the event loop."""

import time
from collections import OrderedDict
from collections.abc import Coroutine, Generator
from itertools import islice
from types import coroutine
from typing import Any

import anyio
from anyio.abc import TaskGroup

from mpreg_client.runtime.timers import OneShot, one_shots

BUSY_S, PAUSE_TURNS = 0.005, 8
"""After handlers have held the event loop for so long, none starts for so many turns of it. Meanwhile replies leave,
cancellations arrive, and a timer has the turns that it needs to renew a lease."""


class StartOrder:
    """A FIFO queue of the calls that have not started, by their numbers. Trio runs new tasks in a random order."""

    def __init__(self, tasks: TaskGroup) -> None:
        self._tasks = tasks
        self._queued = OrderedDict[int, object]()  # the service of each call
        self._sleeping: dict[int, OneShot[None]] = {}
        self._last: object = None  # the service of the call that started last
        self._busy_s = 0.0  # since the last pause
        self._one_shot = one_shots()
        self.is_paused = self._is_pacing = False

    @property
    def first(self) -> int:
        """The call that starts next."""
        return next(iter(self._queued))

    def add(self, number: int, service: object) -> None:
        """Queue a call. One that is queued keeps its place."""
        if not (self._queued or self._is_pacing):
            self._busy_s = 0.0  # the event loop has had its turn
        self._queued[number] = service

    def remove(self, number: int) -> None:
        """Forget a call, if it is queued."""
        self._queued.pop(number, None)
        self._sleeping.pop(number, None)

    def try_start(self, number: int) -> bool:
        """Take a call from the queue if it may start now."""
        if self.is_paused or next(iter(self._queued)) != number:
            return False
        self._last = self._queued.pop(number)
        return True

    async def wait(self, number: int) -> None:
        """Wait until `try_start` may succeed."""
        if self._is_pacing:
            self._sleeping[number] = woken = self._one_shot()
            await woken
        else:
            await anyio.lowlevel.checkpoint()

    @coroutine
    def timed[T](self, handler: Coroutine[Any, Any, T]) -> Generator[Any, Any, T]:
        """Await a handler, and count the time for which its first and its last step hold the event loop.

        If all steps counted, one long computation that yields often would keep other handlers from starting.
        """
        begun_s = time.monotonic()
        try:
            waits_for = handler.send(None)
            self._on_busy(time.monotonic() - begun_s)
            while True:
                try:
                    value = yield waits_for
                except BaseException as error:
                    begun_s = time.monotonic()
                    waits_for = handler.throw(error)
                else:
                    begun_s = time.monotonic()
                    waits_for = handler.send(value)
        except StopIteration as end:
            self._on_busy(time.monotonic() - begun_s)
            result: T = end.value
            return result

    def _on_busy(self, took_s: float) -> None:
        self._busy_s += took_s
        self.is_paused = self._busy_s >= BUSY_S
        if self.is_paused and not self._is_pacing:
            self._is_pacing = True
            self._tasks.start_soon(self._pace)

    async def _pace(self) -> None:
        """Pause, and then wake twice as many calls in each turn. If all woke at once, most would sleep again."""
        count = 1
        while True:
            if self.is_paused:
                await self._pause()
                count = 1
            for number in islice(self._queued, count):
                if (woken := self._sleeping.pop(number, None)) is not None and not woken.done():
                    woken.set_result(None)
            if count >= len(self._queued):
                break
            count *= 2
            await anyio.lowlevel.checkpoint()
        self._is_pacing = False

    async def _pause(self) -> None:
        """Let the event loop turn. After that, the calls of other services go first."""
        for _ in range(PAUSE_TURNS):
            await anyio.lowlevel.checkpoint()
        self._queued = OrderedDict(sorted(self._queued.items(), key=lambda it: it[1] is self._last))
        self._busy_s, self.is_paused = 0.0, False
