"""Detached tasks: clean-up after a loop or a cancellation, and delayed work."""

import asyncio
import logging
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import copy_context
from functools import partial
from typing import Any

import anyio

from mpreg_core.errors import MpregError, first_of
from mpreg_core.sockets import running_asyncio_loop

logger = logging.getLogger("mpreg.client")

type Work = Callable[[], Coroutine[Any, Any, object]]

_running: set[asyncio.Task[None]] = set()


def spawn_detached(work: Work) -> bool:
    """Start work in this thread's event loop, and do not wait for it. Return False if there is no loop. An error ends
    the work.
    """

    async def run() -> None:
        try:
            await work()
        except MpregError:
            pass  # nobody waits for it
        except Exception:  # trio would end the program
            logger.exception("a background task failed", extra={"event": "TaskFailed"})

    trio = sys.modules.get("trio")
    if trio is not None and trio.lowlevel.in_trio_run():
        trio.lowlevel.spawn_system_task(run, context=copy_context())  # as asyncio does
        return True
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        return False
    task = loop.create_task(run())
    _running.add(task)  # the loop keeps only a weak reference
    task.add_done_callback(_running.discard)
    return True


def open_nursery() -> Any:
    """Open a nursery of Trio itself. Its tasks cost about half as much as those of anyio's task group."""
    return sys.modules["trio"].open_nursery()


async def run_contained(work: Work) -> None:
    """Run user code in a task that may end with a nursery open. Trio raises that in the parent, which only logs it."""
    if running_asyncio_loop() is not None:
        await work()
        return
    try:
        async with open_nursery() as parent:
            parent.start_soon(work, name="mpreg handler")
    except* Exception:
        logger.exception("the task of a handler failed", extra={"event": "TaskFailed"})


async def run_cleanup(work: Work) -> None:
    """Run work that releases something. If the caller is cancelled, run it again in a detached task."""
    try:
        await work()
    except anyio.get_cancelled_exc_class():
        spawn_detached(work)
        raise


async def run_shielded(work: Work) -> None:
    """Run work that shields itself. asyncio's `Task.cancel` passes through a shield: then run it again before giving
    way.
    """
    try:
        await work()
    except anyio.get_cancelled_exc_class():
        await run_cleanup(work)
        raise


class DelayedTask:
    """Work that begins after a time, in a task that nobody waits for.

    On asyncio, the event loop waits for the time. A task that only sleeps would cost more than all else that a short
    lock costs a program.
    """

    def __init__(self, delay_s: float, work: Work) -> None:
        self._is_over = False
        self._scope: anyio.CancelScope | None = None  # while it runs
        self._timer: asyncio.TimerHandle | None = None
        loop = running_asyncio_loop()
        if loop is not None:
            self._timer = loop.call_later(delay_s, spawn_detached, partial(self._run, 0.0, work))
        else:
            spawn_detached(partial(self._run, delay_s, work))

    async def _run(self, delay_s: float, work: Work) -> None:
        if not self._is_over:
            with anyio.CancelScope() as self._scope:
                await anyio.sleep(delay_s)
                await work()

    def cancel(self) -> None:
        """End the work, or never begin it."""
        self._is_over = True
        if self._timer is not None:
            self._timer.cancel()
        if self._scope is not None:
            self._scope.cancel()


@contextmanager
def unwrapped() -> Iterator[None]:
    """Unwrap an error from the exception groups of the tasks around it."""
    try:
        yield
    except BaseExceptionGroup as group:
        raise first_of(group) from None
