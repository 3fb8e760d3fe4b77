"""Loops over jobs and messages, which finish their current item and end when the program is told to stop.

Each `for` statement gets an iterator of its own, which lives as long as the statement runs. So a closing client knows
which loops to wait for, however they end, and in whichever task or thread they run.
"""

import asyncio
import logging
import os
import sys
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any, Generic, Self, TypeVar
from weakref import WeakKeyDictionary, WeakSet

import anyio

from mpreg_client.runtime.nesting import RunningCall, running_call
from mpreg_core.sockets import running_asyncio_loop

logger = logging.getLogger("mpreg.client")

T = TypeVar("T")

POLL_S = 0.02


class Source(ABC, Generic[T]):
    """An iterator over jobs or messages. `running` are the loops that read it now."""

    def __init__(self) -> None:
        self.is_stopped = False
        self.running: WeakSet[Loop[T]] = WeakSet()

    def stop(self) -> None:
        """Yield nothing more. A subclass also wakes its readers, and releases what they have not seen."""
        self.is_stopped = True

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
    """The sources of one client or node, each with the call whose handler has opened it."""

    def __init__(self) -> None:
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
        """Stop all sources, except those of running handlers, which may need them to respond."""
        self._warns = True
        for source, call in list(self._sources.items()):
            if call is None or call.is_over:
                source.stop()

    async def wait(self, within_s: float) -> None:
        """Wait until the loops over stopped sources have ended, or the time is up."""
        with anyio.move_on_after(within_s):
            while any(source.is_stopped and source.running for source in self._sources):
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
