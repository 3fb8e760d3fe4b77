"""The pool of tasks that run handlers, in a node or a client: each call has a deadline, and is cancelled by its id."""

import time
from collections import deque
from collections.abc import Awaitable, Callable
from typing import TypeAlias

import anyio
from anyio.abc import TaskGroup

from mpreg_client.runtime.awaiters import current_task
from mpreg_client.runtime.call_path import ServedPath
from mpreg_client.runtime.slots import Slots
from mpreg_client.runtime.timers import Deadlines, OneShot, one_shots
from mpreg_client.wire.outcomes import FULL

Ran: TypeAlias = tuple[str, bytes, str, bool] | tuple[str, bytes, str, bool, bytes]
"""A handler's result: error code or empty, payload, message, whether it may have had an effect, and any headers."""

Run = Callable[[], Awaitable[Ran]]
"""Runs a handler."""

Ended = Callable[..., None]
"""Callback for a result: the call's id, then the fields of `Ran`."""

IDLE_MAX = 64
"""Most idle tasks in the pool. Starting a task costs more than many a call."""

BUSY_S, PAUSE_TURNS = 0.005, 8
"""After handlers have held the event loop for so long, none starts for so many turns of it. Meanwhile replies leave,
cancellations arrive, and a timer has the turns that it needs to renew a lease."""

EXPIRED: Ran = "timeout", b"", "the deadline passed before the handler started", False
_TOO_LONG: Ran = "timeout", b"", "the handler took too long", True

_Work: TypeAlias = tuple[int, str, Run, Ended, float, Slots]
"""A queued call: its number, its id, its handler, the callback for its result, its deadline, and its slots."""


class HandlerPool:
    """Runs handlers in a task group. If that ends, they end, and no result is reported. `run` must be running.

    A call's id comes from outside, and may come again while its first handler is still ending. So each running handler
    has a number of its own.

    A task takes one call after the other, so a burst of handlers that never wait costs few task switches. Another task
    is always on its way while calls are queued, in case the handler does wait.
    """

    def __init__(self, tasks: TaskGroup) -> None:
        self._number = 0
        self._numbers: dict[str, int] = {}  # by call, as long as somebody waits for it
        self._scopes: dict[int, anyio.CancelScope | None] = {}  # by number; None: it has not begun yet
        self.paths: dict[int, ServedPath] = {}  # by number, of the running calls that take parts
        self._tasks = tasks
        self._queued: deque[_Work] = deque()
        self._idle: list[OneShot[None]] = []  # one for each idle task
        self._waking = 0  # tasks that will look at the queue at their next turn
        self._busy_s = 0.0  # since the last pause
        self._pause: anyio.Event | None = None
        self._unlimited = self._last = Slots()  # `_last`: of the handler that started last
        self.task: object = None  # of that handler too; asking asyncio for each call takes a system call in Python 3.11
        self.is_cancelled: Callable[[], bool] | None = None  # of that handler too, while it runs
        self._one_shot = one_shots()
        self._deadlines = Deadlines[int](self._expire, self._scopes.__contains__)
        self._has_ended = False

    async def run(self) -> None:
        """Watch the deadlines, until the task group ends."""
        try:
            await self._deadlines.run()
        finally:
            self._has_ended = True

    def __len__(self) -> int:
        return len(self._scopes)

    def start(self, call: str, run: Run, timeout_s: float, ended: Ended, slots: Slots | None = None) -> None:
        """Run a handler soon, in one of `slots`; after `timeout_s` its outcome is `timeout`."""
        if call in self._numbers:
            self.cancel(call)
        self._numbers[call] = self._number = number = self._number + 1
        self._scopes[number] = None
        self._deadlines.add(number, timeout_s)
        self._queued.append((number, call, run, ended, time.monotonic() + timeout_s, slots or self._unlimited))
        if not self._waking:
            self._busy_s = 0.0  # the event loop has had its turn
            self._wake()

    async def with_path(self, call: str, path: ServedPath, run: Run) -> Ran:
        """Run the handler of a call that takes parts."""
        self.paths[number := self._numbers[call]] = path
        try:
            return await run()
        finally:
            del self.paths[number]

    def path_of(self, call: str) -> ServedPath | None:
        """Return the path of a running call."""
        return self.paths.get(self._numbers.get(call, 0))

    def on_busy(self, took_s: float) -> None:
        """Count time for which a handler has held the event loop."""
        self._busy_s += took_s
        if self._busy_s >= BUSY_S and self._pause is None:
            self._pause = anyio.Event()
            self._tasks.start_soon(self._resume, self._pause)

    async def _resume(self, pause: anyio.Event) -> None:
        """End a pause. The calls of other services go first."""
        for _ in range(PAUSE_TURNS):
            await anyio.lowlevel.checkpoint()
        ordered = sorted(self._queued, key=lambda work: work[-1] is self._last)
        self._queued.clear()
        self._queued.extend(ordered)
        self._busy_s, self._pause = 0.0, None
        pause.set()
        if ordered and not self._waking:
            self._wake()

    def _wake(self) -> None:
        self._waking += 1
        if not self._idle:
            self._tasks.start_soon(self._work)
        elif not (idle := self._idle.pop()).done():  # else the task group is being cancelled
            idle.set_result(None)

    def cancel(self, call: str) -> None:
        """Cancel a call: end its handler, or never start it. No result is reported."""
        number = self._numbers.pop(call, None)
        if number is not None:
            if number in self.paths:
                self.paths[number].is_cancelled = True
            self._end(number)

    def _expire(self, number: int) -> None:
        if number not in self.paths or not self.paths[number].is_open:
            self._end(number)

    def _end(self, number: int) -> None:
        scope = self._scopes.get(number)
        if scope is not None:
            scope.cancel()
        else:
            self._scopes.pop(number, None)

    async def _work(self) -> None:
        queued, task = self._queued, current_task()
        number, call = 0, ""

        def is_cancelled() -> bool:  # Trio lets no other thread ask a cancel scope
            return self._has_ended or self._numbers.get(call) != number

        with anyio.CancelScope() as scope:
            while True:
                self._waking -= 1
                while queued and self._pause is None:
                    number, call, run, ended, deadline_s, slots = queued.popleft()
                    if queued and not self._waking:  # as many as are waiting: slow handlers start in few turns
                        for _ in range(max(1, min(len(queued), len(self._scopes) - len(queued) - 1))):
                            self._wake()
                    outcome: Ran | None = EXPIRED
                    has_slot = False
                    try:
                        if number in self._scopes:
                            self._scopes[number] = scope
                            has_slot = slots.try_acquire() or await slots.wait(deadline_s - time.monotonic())
                            while self._pause is not None:  # it began while the call waited for its slot
                                await self._pause.wait()
                            if not has_slot:
                                outcome = FULL.code, b"", f"{slots.limit} handlers of the service run already", False
                            elif time.monotonic() < deadline_s and not scope.cancel_called:
                                self._last, self.task, outcome = slots, task, None
                                self.is_cancelled = is_cancelled
                                outcome = await run()
                    finally:
                        if has_slot:
                            slots.release()
                        self._report(number, call, outcome, ended, scope)
                    if scope.cancel_called:  # a handler may swallow its cancellation
                        return
                if len(self._idle) >= IDLE_MAX:
                    return
                self._idle.append(woken := self._one_shot())
                await woken

    def _report(self, number: int, call: str, outcome: Ran | None, ended: Ended, scope: anyio.CancelScope) -> None:
        self._scopes.pop(number, None)
        if self._numbers.get(call) == number:
            del self._numbers[call]
            if outcome is not None or scope.cancel_called:
                ended(call, *(outcome or _TOO_LONG))
