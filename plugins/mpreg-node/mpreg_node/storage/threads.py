"""Thread pool for disk writes. A hand-over to `anyio.to_thread` takes longer than the write itself."""

from collections.abc import Callable
from contextlib import suppress
from errno import EAGAIN
from queue import SimpleQueue
from threading import Thread
from typing import Self

import anyio
from anyio.abc import TaskGroup

from mpreg_core.sockets import from_any_thread

type Then = Callable[[Exception | None], object]
type Call = tuple[Then, Callable[..., object], tuple[object, ...]]


class DiskThreads:
    """Runs blocking calls, each on an idle thread or a new one.

    A call ends with a callback, because a task costs more than a short write. If a callback raises, `tasks` ends.
    """

    def __init__(self, tasks: TaskGroup) -> None:
        self.tasks = tasks
        self._soon = from_any_thread()
        self._idle: list[SimpleQueue[Call | None]] = []
        self._busy = 0
        self._all_idle = anyio.Event()  # set when no thread is busy any more

    def call(self, then: Then, function: Callable[..., object], *arguments: object) -> None:
        """Call a function. Then call `then` in this event loop, with what the function raised, or None.

        If the system allows no more threads, the function is not called, and `then` gets an `OSError` with `EAGAIN`.
        """
        try:
            calls = self._idle.pop() if self._idle else self._begin()
        except RuntimeError as error:
            then(OSError(EAGAIN, str(error)))
            return
        self._busy += 1
        calls.put((then, function, arguments))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        """Wait for the calls under way. This cannot be cancelled."""
        with anyio.CancelScope(shield=True):
            while self._busy:
                self._all_idle = anyio.Event()
                await self._all_idle.wait()
        while self._idle:
            self._idle.pop().put(None)

    def _begin(self) -> SimpleQueue[Call | None]:
        calls: SimpleQueue[Call | None] = SimpleQueue()
        Thread(target=self._work, args=(calls,), name="mpreg disk", daemon=True).start()
        return calls

    def _work(self, calls: SimpleQueue[Call | None]) -> None:
        while (call := calls.get()) is not None:
            then, function, arguments = call
            error: Exception | None = None
            try:
                function(*arguments)
            except Exception as raised:
                error = raised
            with suppress(RuntimeError):  # the event loop has ended
                self._soon(self._ended, calls, then, error)
            del call, then, function, arguments, error  # the next call may be far away

    def _ended(self, calls: SimpleQueue[Call | None], then: Then, error: Exception | None) -> None:
        self._idle.append(calls)
        self._busy -= 1
        try:
            then(error)
        except Exception as raised:
            self.tasks.start_soon(_raise, raised)
        if not self._busy:
            self._all_idle.set()


async def _raise(error: Exception) -> None:
    raise error
