"""Loops over jobs and messages, which finish their current item and end when the program is told to stop.

Each `for` statement gets an iterator of its own, which lives as long as the statement runs. So a closing client knows
which loops to wait for, however they end, and in whichever task or thread they run.

A running handler may wait for what a loop reads, so loops end after the handlers. A program may in turn wait for its
loops before it withdraws its services, and then new requests never cease. So loops wait for the handlers that run at
the signal, for those that begin meanwhile, and for a drain that has begun.
"""

import asyncio
import logging
import os
import sys
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, suppress
from math import inf
from typing import Any, Generic, Self, TypeVar
from weakref import WeakKeyDictionary, WeakSet

import anyio

from mpreg_client.runtime.background import spawn_detached
from mpreg_client.runtime.nesting import RunningCall, running_call, running_calls
from mpreg_core.names import INTERNAL
from mpreg_core.sockets import running_asyncio_loop

logger = logging.getLogger("mpreg.client")

T = TypeVar("T")

POLL_S = 0.02

WITHDRAW_S = 0.05
"""Time after the signal in which a program that serves may begin to drain, and calls that were under way arrive."""

HANDLERS_SHARE = 0.75
"""Share of the drain timeout for which loops wait for handlers. A stream may never end, and a job needs the rest."""


class Source(ABC, Generic[T]):
    """An iterator over jobs or messages. `running` are the loops that read it now.

    It `is_stopping` from the signal on, and `is_stopped` once the handlers have ended.
    """

    def __init__(self) -> None:
        self.is_stopping = self.is_stopped = False
        self.running: WeakSet[Loop[T]] = WeakSet()

    def stop(self) -> None:
        """Yield nothing more. A subclass also wakes its readers, and releases what they have not seen."""
        self.is_stopping = self.is_stopped = True

    def __aiter__(self) -> AsyncIterator[T]:
        return Loop(self, self)

    @abstractmethod
    async def __anext__(self) -> T: ...


class Loop(Generic[T]):
    """The iterator of one `for` statement over a source. `items` is the source, or a reader of it."""

    def __init__(self, source: Source[T], items: AsyncIterator[T]) -> None:
        self._source = source
        self._items = items
        source.running.add(self)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        try:
            return await self._items.__anext__()
        except StopAsyncIteration:
            self._source.running.discard(self)
            raise


class Loops:
    """The sources of one client or node, each with the call whose handler has opened it.

    The owner sets its `drain_timeout_s`, and whether it `has_served`. `overrun_s` is the time that loops have waited in
    vain for handlers. It counts against a drain that begins later.
    """

    def __init__(self) -> None:
        self.drain_timeout_s = inf
        self.has_served = False
        self.overrun_s = 0.0
        self._is_draining = False
        self._sources: WeakKeyDictionary[Source[Any], RunningCall | None] = WeakKeyDictionary()
        self._warns = False  # once after each stop

    def add(self, source: Source[Any]) -> None:
        """Register a new source, in the thread of its event loop."""
        self._sources[source] = call = running_call.get()
        if self._warns and call is None:
            self._warns = False
            text = (
                "a loop over jobs or messages began after the signal to stop, and goes on: remove any `while` around it"
            )
            logger.warning(text, extra={"event": "LoopAfterStop"})
        _event_loops[self] = current_event_loop()

    def stop(self) -> None:
        """Stop the open sources once the handlers have ended. Those that a running handler has opened go on."""
        self._warns = True
        for source, call in self._sources.items():
            source.is_stopping |= call is None or call.is_over
        if self._sources and (self.has_served or _running_handlers()):
            spawn_detached(self._stop_after_handlers)
        else:
            self._stop_sources()

    async def _stop_after_handlers(self) -> None:
        most_s = HANDLERS_SHARE * self.drain_timeout_s
        with anyio.move_on_after(most_s) as waiting:
            await anyio.sleep(WITHDRAW_S)
            await _handlers_ended()
            await _handlers_ended()  # those that began meanwhile
            while self._is_draining:
                await anyio.sleep(POLL_S)
        if waiting.cancelled_caught:
            self.overrun_s = most_s
        self._stop_sources()

    def _stop_sources(self) -> None:
        for source in list(self._sources):
            if source.is_stopping and not source.is_stopped:
                source.stop()

    @contextmanager
    def draining(self) -> Iterator[None]:
        """Keep the loops going while the owner withdraws its services, and waits for their last calls."""
        self._is_draining = True
        try:
            yield
        finally:
            self._is_draining = False

    async def wait(self, within_s: float) -> None:
        """Wait until the loops that the signal stops have ended, or the time is up."""
        with anyio.move_on_after(within_s):
            while any(source.is_stopping and source.running for source in self._sources):
                await anyio.sleep(POLL_S)


def _running_handlers() -> list[RunningCall]:
    """Return the calls of the program's handlers, at all its clients and nodes. An open stream always has one."""
    return [call for call, service in running_calls.copy().items() if not service.startswith(INTERNAL)]


async def _handlers_ended() -> None:
    """Wait for the handlers that run now."""
    for call in _running_handlers():
        while not call.is_over:
            await anyio.sleep(POLL_S)


def stop_loops() -> None:
    """Stop the sources of all clients and nodes of this process. Any thread may call this."""
    for reference in _event_loops.keyrefs():
        if (loops := reference()) is None:
            continue
        event_loop = _event_loops[loops]
        with suppress(RuntimeError):  # the event loop has ended
            if event_loop in (None, current_event_loop()):
                loops.stop()
            elif isinstance(event_loop, asyncio.AbstractEventLoop):
                event_loop.call_soon_threadsafe(loops.stop)
            else:
                event_loop.run_sync_soon(loops.stop)


def current_event_loop() -> Any:
    """Return this thread's asyncio loop, its Trio token, or None."""
    trio = sys.modules.get("trio")
    return trio.lowlevel.current_trio_token() if trio and trio.lowlevel.in_trio_run() else running_asyncio_loop()


_event_loops: WeakKeyDictionary[Loops, Any] = WeakKeyDictionary()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_event_loops.clear)
