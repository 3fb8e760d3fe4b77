"""Write order: one writer's writes of a key take effect in their order, or not at all.

A write that has timed out may still wait in a frozen hub or on a slow link. So each write has a `Window` of stamps, as
in timestamp ordering (Bernstein and Goodman 1981). It takes effect only while its key is not beyond the window. If its
outcome is unknown, the writer's next write of the key is stamped beyond that window, and so shuts it out.

A write that misses its window does nothing. If its writer still waits, it sends the write again with a wider one. So a
slow network or a clock that differs costs a round trip, and no write.
"""

import time
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from mpreg_client.runtime.timers import loop_clock
from mpreg_client.wire.services import Window
from mpreg_client.wire.windows import STAMPS_PER_MS, LateWriteError
from mpreg_core.api.state import Scope
from mpreg_core.backoff import Backoff
from mpreg_core.errors import MpregError, RequestTimeoutError

WINDOW_MS = 2_000
"""Width of a write's first window. The write after an unknown outcome is stamped at most so far ahead."""

SLOW_MS = 60_000
"""After a write has spent its window on a slow link, first windows are wider for this long. Else each is sent twice."""

MARGIN_MS = 2
"""Least width of a window, if the one before ends in the future."""

WRITTEN_MS, IN_DOUBT_MS = 5_000, 300_000
"""Time for which a stamp is remembered after it has passed, for hubs whose clocks are behind."""


def raise_if_late(answer: Any) -> None:
    """Raise `LateWriteError` if the JSON response to a write is `Late`."""
    if type(answer) is dict and type(answer.get("late")) is int:
        raise LateWriteError(answer["late"])


class HubClock:
    """A hub's time, carried on by the monotonic clock. Until a hub has told it, it is this machine's."""

    def __init__(self) -> None:
        self.set(int(time.time() * 1000))

    def set(self, wall_ms: int) -> None:
        """The hub has just told its time."""
        self._offset_ms = wall_ms - int(time.monotonic() * 1000)

    def now_ms(self) -> int:
        """Return the hub's time, less the delay of the message that told it."""
        return self._offset_ms + int(time.monotonic() * 1000)


class Floor(NamedTuple):
    """The stamp that the next write of a key must follow, and the time at which it is forgotten."""

    stamp: int
    until_ms: int


class WriteOrder:
    """The windows of one writer: a client, or a node. `now_ms` gives the hubs' time."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._floors: dict[tuple[Scope, str], Floor] = {}
        self._sweep_ms = self._slow_until_ms = self._slow_width_ms = 0

    async def write[T](
        self, scope: Scope, key: str, timeout_s: float, send: Callable[[Window, float], Awaitable[T]]
    ) -> T:
        """Call `send` with a window and the time that is left, until it does not raise `LateWriteError`."""
        now_s = loop_clock()
        begun, left_s, width_ms, ahead = now_s(), timeout_s, WINDOW_MS, 0
        while True:
            now_ms = self._now_ms()
            self._sweep(now_ms)
            if now_ms < self._slow_until_ms:
                width_ms = max(width_ms, self._slow_width_ms)
            floor = self._floors.get((scope, key))
            after = floor.stamp if floor is not None else 0
            until = max(now_ms * STAMPS_PER_MS, ahead) + width_ms * STAMPS_PER_MS
            until = max(until, after + MARGIN_MS * STAMPS_PER_MS)
            try:
                return await send(Window(after, until), left_s)
            except LateWriteError as late:
                if (took_ms := self._now_ms() - now_ms) >= width_ms:
                    self._slow_width_ms, self._slow_until_ms = min(2 * took_ms, SLOW_MS), now_ms + took_ms + SLOW_MS
                ahead, width_ms = late.stamp, Backoff(WINDOW_MS, IN_DOUBT_MS).after(width_ms)
            except MpregError as error:
                if not error.definite:
                    self.note(scope, key, until, IN_DOUBT_MS)
                raise
            except BaseException:  # cancelled
                self.note(scope, key, until, IN_DOUBT_MS)
                raise
            left_s = timeout_s - (now_s() - begun)
            if left_s <= 0:
                message = f"the write was delayed beyond its timeout of {timeout_s:g} s: nothing was written"
                raise RequestTimeoutError(message, where=key, definite=True)

    def note(self, scope: Scope, key: str, stamp: int, for_ms: int = WRITTEN_MS) -> None:
        """Have the next writes of a key follow a stamp."""
        floor = self._floors.get((scope, key), Floor(0, 0))
        self._floors[scope, key] = Floor(max(stamp, floor.stamp), max(stamp // STAMPS_PER_MS + for_ms, floor.until_ms))

    def _sweep(self, now_ms: int) -> None:
        if abs(now_ms - self._sweep_ms) >= WRITTEN_MS:
            self._sweep_ms = now_ms
            self._floors = {key: floor for key, floor in self._floors.items() if floor.until_ms > now_ms}
