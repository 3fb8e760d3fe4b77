"""Ends a synchronous handler with `yield` that waits for a message, a key or an item when its caller leaves.

A thread cannot be cancelled. But such a wait is in the event loop, and may be endless. So it raises `GeneratorExit`, as
the next `yield` would.
"""

from collections.abc import Awaitable, Callable
from contextvars import ContextVar

import anyio

from mpreg_client.runtime.background import unwrapped
from mpreg_client.runtime.loops import current_event_loop


class CallerLeftError(Exception):
    """Carries the end of a wait to the handler's thread."""


class _Waits:
    """The waits of one handler. Only one is interrupted, so that its clean-up can wait again."""

    def __init__(self) -> None:
        self.loop = current_event_loop()
        self.scope: anyio.CancelScope | None = None
        self.is_due = self.has_ended_early = False

    async def interrupt_when_cancelled(self) -> None:
        try:
            await anyio.sleep_forever()
        finally:
            self.is_due = True
            if self.scope is not None:
                self.scope.cancel()


_waits: ContextVar[_Waits | None] = ContextVar("waits", default=None)


async def interruptible(run: Callable[..., Awaitable[None]], *arguments: object) -> None:
    """Await a handler's thread. If this task is cancelled, so is the thread's current or next wait.

    The cancellation is raised unless the handler has run to its end, so that middleware can tell the two apart.
    """
    _waits.set(waits := _Waits())
    is_complete = False
    try:
        with unwrapped():
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(waits.interrupt_when_cancelled)
                try:
                    await run(*arguments)
                    is_complete = not waits.has_ended_early
                finally:
                    waits.loop = waits.scope = None  # other threads may have the handler's context
                    tasks.cancel_scope.cancel()
        await anyio.lowlevel.checkpoint_if_cancelled()
    except anyio.get_cancelled_exc_class():
        if not is_complete:
            raise


def before_cleanup() -> None:
    """Interrupt no more waits of the current handler, which ends at a `yield`."""
    if (waits := _waits.get()) is not None:
        waits.has_ended_early = True
    _waits.set(None)


async def unless_caller_left[T](wait: Callable[[], Awaitable[T]]) -> T:
    """Wait on behalf of a thread. Raises `CallerLeftError` if it runs a stream whose caller has left."""
    waits = _waits.get()
    if waits is None or waits.loop is not current_event_loop():
        return await wait()
    if not waits.is_due:
        with anyio.CancelScope() as waits.scope:
            return await wait()
    waits.loop, waits.has_ended_early = None, True
    raise CallerLeftError
