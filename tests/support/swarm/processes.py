"""Machines and processes under the simulator's clock. A process runs unchanged async code on an event loop of its own.

So a process can be paused, which stops its loop, and killed, which cuts it off from the network and the disk.
"""

import asyncio
import socket
import traceback
from asyncio import _set_running_loop
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import Context, copy_context
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import count
from math import ceil
from typing import Any, ClassVar

import anyio
from msgspec import Struct

from mpreg_core import NS_PER_S
from mpreg_testkit.sim.world import EPOCH_MS, World

ITERATIONS_MAX, TURN_S = 64, 0.000_1
"""After so many iterations of its loop, a process has used this much time. So polling for a timer ends."""

ITERATIONS_PER_S_MAX, BURST_MAX = 20_000, 100_000
"""A higher rate is a busy loop, alone or with another process, once the excess is more than a burst of work."""


@dataclass(eq=False)
class Machine:
    """A host with its clocks. `name` is its address. One that is not `is_up` answers nothing, not even by a reset."""

    name: str
    booted_ns: int = 0
    clock_error_ns: int = 0
    sync_s: float = 0.000_3
    is_up: bool = True
    bound: dict[tuple[int, int], Any] = field(default_factory=dict)  # by socket type and port
    ports: Iterator[int] = field(default_factory=lambda: count(32_768))


class Handle(Struct, eq=False):
    """A scheduled call. It is several times cheaper than asyncio's. A cancelled timer stays until it is the first."""

    callback: Any
    arguments: tuple[Any, ...]
    context: Context

    def cancel(self) -> None:
        self.callback, self.arguments = None, ()

    def cancelled(self) -> bool:
        return self.callback is None


class Process(asyncio.AbstractEventLoop):
    """An event loop whose timers and sockets are events of a `World`. `on_error` gets what no task caught."""

    current: ClassVar[Process | None] = None

    def __init__(self, world: World, machine: Machine, name: str, on_error: Callable[[str], None]) -> None:
        self.world, self.machine, self.name = world, machine, name
        self.is_alive, self.is_paused = True, False
        self.numbers = count(1)
        self.sockets: dict[int, Any] = {}
        self._on_error = on_error
        self._ready: deque[Handle] = deque()
        self._timers: list[tuple[int, int, Handle]] = []
        self._watched: dict[tuple[int, bool], Handle] = {}  # by descriptor, and whether it is for reading
        self._polled: dict[tuple[int, bool], None] = {}
        self._due_ns: int | None = None
        self._is_turning = False
        self._skipped_ns = self._second = self._iterations = 0
        self._scopes: dict[anyio.CancelScope, None] = {}
        self._tasks: dict[asyncio.Task, None] = {}

    # what the swarm does with it

    def spawn(self, work: Callable[[], Awaitable[Any]]) -> asyncio.Task:
        """Run a function until it ends or the process does. What it raises is an error."""

        async def run() -> Any:
            with anyio.CancelScope() as scope:
                self._scopes[scope] = None
                try:
                    return await work()
                except (Exception, BaseExceptionGroup) as error:  # a group may hold the watchdog's
                    self.call_exception_handler({"message": "a task raised", "exception": error})
                finally:
                    del self._scopes[scope]
            return None

        return self.create_task(run())

    def pause(self) -> None:
        self.is_paused = True

    def resume(self) -> None:
        self.is_paused = False
        self._wake(self.world.now_ns)

    def kill(self) -> None:
        """Close its sockets, as the kernel does. Then unwind its tasks, in a time that no other process sees."""
        if not self.is_alive:
            return
        self.is_alive = False
        for each in list(self.sockets.values()):
            each.close()
        with self.entered():
            for _ in range(ITERATIONS_PER_S_MAX):
                if not self._tasks:
                    break
                for scope in list(self._scopes):
                    scope.cancel()
                for task in () if self._scopes else list(self._tasks):
                    task.cancel()
                if not self._iterate(1) and self._timers:
                    self._skipped_ns += max(0, self._timers[0][0] - self.monotonic_ns())
        self._timers.clear()
        self._ready.clear()

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Within this, clocks and sockets are those of this process."""
        before, Process.current = Process.current, self
        _set_running_loop(self)
        try:
            yield
        finally:
            Process.current = before
            _set_running_loop(before)

    def monotonic_ns(self) -> int:
        return self.world.now_ns - self.machine.booted_ns + self._skipped_ns

    def wall_ns(self) -> int:
        return EPOCH_MS * 1_000_000 + self.world.now_ns + self.machine.clock_error_ns

    def poll(self, descriptor: int) -> None:
        """A socket may have become ready."""
        for key in ((descriptor, True), (descriptor, False)):
            if key in self._watched:
                self._polled[key] = None
                self._wake(self.world.now_ns)

    # running

    def _wake(self, at_ns: int) -> None:
        if not self._is_turning and (self._due_ns is None or at_ns < self._due_ns):  # a turn ends by calling this
            self._due_ns = at_ns
            self.world._at(at_ns, self._turn)

    def _turn(self) -> None:
        """Iterate until the loop is idle. This is the hot path of every run, so it does without `entered`."""
        now_ns = self.world.now_ns
        if self._due_ns is None or self._due_ns > now_ns:
            return
        self._due_ns = None
        if self.is_paused or not self.is_alive:
            return
        if seconds := now_ns // NS_PER_S - self._second:
            self._second += seconds
            self._iterations = max(0, self._iterations - seconds * ITERATIONS_PER_S_MAX)
        before, Process.current, self._is_turning = Process.current, self, True
        _set_running_loop(self)
        try:
            is_idle = self._iterate(ITERATIONS_MAX) < ITERATIONS_MAX
        finally:
            Process.current = before
            _set_running_loop(before)
        self._is_turning = False
        if self._iterations > BURST_MAX:
            self._on_error(f"{self.name} is in a busy loop")
        elif not is_idle:
            self._wake(now_ns + round(TURN_S * NS_PER_S))
        elif self._timers:
            self._wake(self._timers[0][0] + self.machine.booted_ns)

    def _iterate(self, most: int) -> int:
        """Run iterations as asyncio does, until there is nothing to do or `most` have run. Return their number."""
        ready, timers, polled, now_ns = self._ready, self._timers, self._polled, self.monotonic_ns()
        for done in range(most):
            if polled:
                for key in [*polled]:
                    watched = self.sockets.get(key[0]) if key in self._watched else None
                    if watched is not None and watched.is_ready(key[1]):
                        ready.append(self._watched[key])
                    else:
                        del polled[key]
            while timers and (timers[0][0] <= now_ns or timers[0][2].callback is None):
                ready.append(heappop(timers)[2])
            self._iterations += 1
            if not ready:
                return done
            for _ in range(len(ready)):
                handle = ready.popleft()
                if handle.callback is not None:
                    try:
                        handle.context.run(handle.callback, *handle.arguments)
                    except SystemExit, KeyboardInterrupt:
                        raise
                    except BaseException as error:
                        self.call_exception_handler({"message": f"{handle.callback} raised", "exception": error})
        return most

    # asyncio's interface

    def time(self) -> float:
        return (self.world.now_ns - self.machine.booted_ns + self._skipped_ns) / NS_PER_S

    def call_soon(self, callback: Any, *arguments: Any, context: Any = None) -> Handle:
        handle = Handle(callback, arguments, copy_context() if context is None else context)
        self._ready.append(handle)
        if not self._is_turning:
            self._wake(self.world.now_ns)
        return handle

    call_soon_threadsafe = call_soon

    def call_later(self, delay: float, callback: Any, *arguments: Any, context: Any = None) -> Handle:
        return self._call_at(self.time() + delay, callback, arguments, context)

    def call_at(self, when: float, callback: Any, *arguments: Any, context: Any = None) -> Handle:
        return self._call_at(when, callback, arguments, context)

    def _call_at(self, when: float, callback: Any, arguments: tuple[Any, ...], context: Any) -> Handle:
        handle = Handle(callback, arguments, copy_context() if context is None else context)
        at_ns = max(ceil(min(when, 1e9) * NS_PER_S), self.monotonic_ns()) + 1
        heappush(self._timers, (at_ns, next(self.numbers), handle))
        if not self._is_turning:
            self._wake(at_ns + self.machine.booted_ns)
        return handle

    def create_future(self) -> asyncio.Future:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task:
        task = asyncio.Task(coro, loop=self, **options)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    def add_reader(self, fd: Any, callback: Any, *arguments: Any) -> None:
        self._watch(fd, True, Handle(callback, arguments, copy_context()))

    def add_writer(self, fd: Any, callback: Any, *arguments: Any) -> None:
        self._watch(fd, False, Handle(callback, arguments, copy_context()))

    def remove_reader(self, fd: Any) -> None:
        self._watch(fd, True, None)

    def remove_writer(self, fd: Any) -> None:
        self._watch(fd, False, None)

    def _watch(self, watched: Any, reads: bool, handle: Handle | None) -> None:
        descriptor = watched if isinstance(watched, int) else watched.number
        if before := self._watched.pop((descriptor, reads), None):
            before.cancel()
        if handle is not None:
            self._watched[descriptor, reads] = handle
            self.poll(descriptor)

    async def getaddrinfo(self, host: bytes, port: int, **how: int) -> list[Any]:
        return [(socket.AF_INET, how["type"], 0, "", (host.decode(), port))]

    async def sock_accept(self, listener: Any) -> None:
        """Only DNS over TCP accepts in this way, and no workload connects to it."""
        await self.create_future()

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if self.is_alive:
            error = context.get("exception")
            trace = "".join(traceback.format_exception(error)) if error is not None else ""
            self._on_error(f"{self.name}: {context['message']}: {error!r}\n{trace}")

    def get_task_factory(self) -> None:
        return None

    get_debug = bool  # gives False; each future asks

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False
