"""Loops over jobs and messages, which finish their current item and end when the program is told to stop.

Each `for` statement gets an iterator of its own, which lives as long as the statement runs. So a closing client knows
which loops to wait for, however they end, and in whichever task or thread they run.

A running handler may wait for what a loop reads, so loops end once no handler runs. A program may in turn wait for its
loops before it withdraws its services. So if new requests keep it busy after a grace period, they are withdrawn here.
A stream may never end, or only with a loop, so it counts only during the grace period.

A job may wait for a message, too. So loops over messages end last, except those of queue groups, whose messages any
member may get.
"""

import asyncio
import logging
import os
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from math import inf
from typing import Any, Literal, Self
from weakref import WeakKeyDictionary, WeakSet

import anyio

from mpreg_client.runtime.background import spawn_detached
from mpreg_client.runtime.nesting import RunningCall, running_call, running_calls
from mpreg_core.errors import MpregError
from mpreg_core.names import INTERNAL, PARTS
from mpreg_core.sockets import running_asyncio_loop

logger = logging.getLogger("mpreg.client")


POLL_S = 0.02

GRACE_S, GRACE_SHARE = 4.0, 0.25
"""The grace period, and its largest share of the drain timeout."""

HANDLERS_SHARE = 0.75
"""Share of the drain timeout for which loops wait for handlers. Their current items need the rest."""

EndLoops = Literal["after_handlers", "at_once", "never"]


class Source[T](ABC):
    """An iterator over jobs or messages. `running` are the loops that read it now.

    It `is_stopping` from the signal on, and `is_stopped` once the handlers have ended, and the jobs if it
    `outlasts_jobs`. The drain `ends_at` a monotonic time.
    """

    def __init__(self) -> None:
        self.is_stopping = self.is_stopped = self.outlasts_jobs = False
        self.ends_at = inf
        self.running: WeakSet[Loop[T]] = WeakSet()

    @property
    def has_running_job(self) -> bool:
        """True if a loop may be working on a job."""
        return False

    @property
    def may_be_awaited(self) -> bool:
        """True if a handler or a job runs that may wait for an item."""
        return bool(_running(INTERNAL)) or (self.outlasts_jobs and _is_job_running())

    def prepare_stop(self, within_s: float) -> None:
        """Yield only while an item `may_be_awaited`. A subclass also releases what it has fetched ahead."""
        self.is_stopping, self.ends_at = True, time.monotonic() + within_s

    def stop(self) -> None:
        """Yield nothing more. A subclass also wakes its readers, and releases what they have not seen."""
        self.is_stopping = self.is_stopped = True

    def __aiter__(self) -> AsyncIterator[T]:
        return Loop(self, self)

    @abstractmethod
    async def __anext__(self) -> T: ...


class Loop[T]:
    """The iterator of one `for` statement over a source. `items` is the source, or a reader of it."""

    def __init__(self, source: Source[T], items: AsyncIterator[T]) -> None:
        self._source = source
        self._items = items
        self._is_running = True
        self._yielded_at = inf
        source.running.add(self)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        if not self._is_running:
            self._is_running = True
            self._source.running.add(self)
        try:
            if self._source.is_stopping:
                await self._until_needed()
            item = await self._items.__anext__()
        except BaseException:  # also a cancellation, whose traceback may keep this iterator alive
            self._is_running = False
            self._source.running.discard(self)
            self._yielded_at = inf
            raise
        self._yielded_at = time.monotonic()
        return item

    async def _until_needed(self) -> None:
        """Wait for the stop, unless an item may be awaited, and one as long as the last would end within the drain."""
        source, took_s = self._source, time.monotonic() - self._yielded_at
        while not (source.is_stopped or (source.may_be_awaited and time.monotonic() + took_s < source.ends_at)):
            await anyio.sleep(POLL_S)


class Loops:
    """The sources of one client or node, each with the call whose handler has opened it.

    `services` are the names that the owner has served. `stop_serving` and `drain_timeout_s` are the owner's.
    """

    def __init__(
        self,
        stop_serving: Callable[[str], Awaitable[None]] | None = None,
        drain_timeout_s: Callable[[], float] = lambda: inf,
    ) -> None:
        self.services: set[str] = set()
        self._stop_serving = stop_serving
        self._drain_timeout_s = drain_timeout_s
        self._is_withdrawing = self._has_timed_out = False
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

    def stop(self, at_once: bool = False) -> None:
        """Stop the open sources once the handlers have ended. Those that a running handler has opened go on."""
        self._warns = True
        for source, call in list(self._sources.items()):
            if call is None or call.is_over:
                source.prepare_stop(self._drain_timeout_s())
        may_be_awaited = any(self.services or source.may_be_awaited for source in self._sources)
        if at_once or not may_be_awaited or not spawn_detached(self._stop_after_handlers):
            self._stop_sources()

    async def _stop_after_handlers(self) -> None:
        drain_s = self._drain_timeout_s()
        with anyio.move_on_after(HANDLERS_SHARE * drain_s):
            with anyio.move_on_after(min(GRACE_S, GRACE_SHARE * drain_s)):
                await self._until_idle(INTERNAL)
            for call in _running(INTERNAL, PARTS):
                while not call.is_over:
                    await anyio.sleep(POLL_S)
            if _running(INTERNAL, PARTS):
                await self._withdraw()
                await self._until_idle(INTERNAL, PARTS)
            self._stop_sources(jobs_may_run=True)
            while _is_job_running():
                await anyio.sleep(POLL_S)
        self._stop_sources()

    async def _until_idle(self, *ignored: str) -> None:
        """Wait until two polls in a row find no handler: a call may be on its way to the slot of one that has ended."""
        idle_polls = 0
        while idle_polls < 2:
            await anyio.sleep(POLL_S)
            idle_polls = 0 if self._is_withdrawing or _running(*ignored) else idle_polls + 1

    async def _withdraw(self) -> None:
        for service in sorted(self.services):
            if self._stop_serving is not None and not service.startswith((INTERNAL, PARTS)):
                with suppress(MpregError):  # without a hub, no request comes either
                    await self._stop_serving(service)

    def _stop_sources(self, *, jobs_may_run: bool = False) -> None:
        for source in list(self._sources):
            if source.is_stopping and not source.is_stopped and not (jobs_may_run and source.outlasts_jobs):
                source.stop()

    @contextmanager
    def withdrawing(self) -> Iterator[None]:
        """Keep the loops going while the owner withdraws its services: calls may still be on their way."""
        self._is_withdrawing = True
        try:
            yield
        finally:
            self._is_withdrawing = False

    async def wait(self, within_s: float) -> None:
        """Wait until the loops that the signal stops have ended. Warn of those for which the time is up."""
        try:
            with anyio.move_on_after(within_s):
                while self._count_unfinished():
                    await anyio.sleep(POLL_S)
        finally:  # the caller has a deadline, too
            if (count := self._count_unfinished()) and not self._has_timed_out:
                self._has_timed_out = True
                text = "loops whose job or message did not end in time: %d; raise `drain_timeout`"
                logger.warning(text, count, extra={"event": "DrainTimedOut"})

    def _count_unfinished(self) -> int:
        return sum(len(source.running) for source in self._sources if source.is_stopping)


def _is_job_running() -> bool:
    """True if any client or node of the program has a running job. They may be in other threads."""
    owners = filter(None, (it() for it in _event_loops.keyrefs()))
    sources = filter(None, (it() for loops in owners for it in loops._sources.keyrefs()))
    return any(source.has_running_job for source in sources)


def _running(*ignored: str) -> list[RunningCall]:
    """Return the calls at all clients and nodes of the program, except for services with these prefixes.

    An open stream or body counts as a call of its private service, which has the prefix `PARTS`.
    """
    return [call for call, service in running_calls.copy().items() if not service.startswith(ignored)]


def stop_loops(when: EndLoops = "after_handlers") -> None:
    """Stop the sources of all clients and nodes of this process. Any thread may call this."""
    at_once = when == "at_once"
    for reference in _event_loops.keyrefs() if when != "never" else ():
        if (loops := reference()) is not None:
            call_in(_event_loops[loops], loops.stop, at_once)


def call_in[T](event_loop: Any, function: Callable[[T], None], argument: T) -> None:
    """Call a function now if this is a task of `event_loop`, and else have that loop call it."""
    with suppress(RuntimeError):  # the event loop has ended
        if event_loop in (None, current_event_loop()):
            function(argument)
        elif isinstance(event_loop, asyncio.AbstractEventLoop):
            event_loop.call_soon_threadsafe(function, argument)
        else:
            event_loop.run_sync_soon(function, argument)


def current_event_loop() -> Any:
    """Return this thread's asyncio loop, its Trio token, or None."""
    trio = sys.modules.get("trio")
    return trio.lowlevel.current_trio_token() if trio and trio.lowlevel.in_trio_run() else running_asyncio_loop()


_event_loops: WeakKeyDictionary[Loops, Any] = WeakKeyDictionary()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_event_loops.clear)
