"""A client in an event loop and a thread of its own, and calls into it from other threads.

anyio's `BlockingPortal` does the same with the locks of `threading`, which gevent replaces (see `green`).
"""

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any

import anyio

from mpreg_client.client import Client
from mpreg_client.sync.green import Outcome, start_thread, unpatched
from mpreg_core.errors import UnavailableError
from mpreg_core.sockets.readiness import say_asyncio


class ClosedError(Exception):
    """The client closes or has closed. `is_definite`: the call did not begin."""

    def __init__(self, *, is_definite: bool) -> None:
        self.is_definite = is_definite

    def for_callers(self) -> UnavailableError:
        """The error that a program gets."""
        message = "the client was closed during this call: close it after its last call"
        error = UnavailableError(message, definite=self.is_definite)
        error.retryable = False  # a retry would open it again
        return error


class Task[T](Outcome[T]):
    """A call in the event loop. `cancel` is for that loop's thread. If it fails, so does its `interim` outcome."""

    def __init__(self, interim: Outcome[Any] | None) -> None:
        super().__init__()
        self._interim = interim
        self.scope: anyio.CancelScope | None = None
        self.is_cancelled = False

    def fail(self, error: BaseException) -> None:
        super().fail(error)
        if self._interim is not None:
            self._interim.fail(error)

    def cancel(self) -> None:
        """End the call, or do not begin it."""
        self.is_cancelled = True
        if self.scope is not None:
            self.scope.cancel()


class Portal:
    """One connection of a client: `connected` gives the client, or why there is none. `ended`: the loop has ended."""

    def __init__(self, make: Callable[[], Client]) -> None:
        self.process = os.getpid()
        self.connected = Outcome[Client]()
        self.ended = Outcome[None]()
        self._make = make
        self._is_open = False
        self._thread_id: Callable[[], int] = unpatched("_thread", "get_ident")
        self._thread = 0
        self._waiting: set[Task[Any]] = set()  # the loop has not seen them yet
        self._loop: asyncio.AbstractEventLoop
        self._running: dict[Task[Any], asyncio.Task[None]] = {}  # a task group would cost as much as a request
        self._closing: anyio.Event

    @property
    def is_own_thread(self) -> bool:
        """True in the thread of the loop. A blocking call there would deadlock."""
        return self._thread == self._thread_id()

    def run(self) -> None:
        """The thread's main function."""
        self._thread = self._thread_id()
        failure: BaseException = ClosedError(is_definite=True).for_callers()
        try:
            anyio.run(self._live, backend_options={"loop_factory": _Loop})
        except BaseException as error:
            failure = error
            if self.connected.is_set:
                raise
        finally:
            self._is_open, self._thread = False, 0
            for task in tuple(self._waiting):
                task.fail(ClosedError(is_definite=True))
            self.ended.set(None)
            self.connected.fail(failure)

    async def _live(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._closing = anyio.Event()
        async with self._make() as client:
            self._is_open = True
            self.connected.set(client)
            try:
                await self._closing.wait()
                await client._attached.finish(client._drain_timeout)  # handlers and loops still make calls
            finally:
                self._is_open = False
                await self._cancel_calls()

    async def _cancel_calls(self) -> None:
        for task in self._running:
            task.cancel()
        if self._running:
            with anyio.CancelScope(shield=True):
                await asyncio.wait(self._running.values())

    # for other threads, once it is connected

    def close(self) -> None:
        """Have the client drain, cancel the remaining calls, and close. Returns at once."""
        self.post(self._closing.set)

    def post(self, call: Callable[[], object]) -> None:
        """Have a function called in the loop, with the caller's context variables, if the loop still runs."""
        context = copy_context()
        context.run(say_asyncio)
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(call, context=context)

    def begin[T](self, call: Callable[[], Awaitable[T]], interim: Outcome[Any] | None = None) -> Task[T]:
        """Begin a call. If the client closes, the task fails with `ClosedError`."""
        task = Task[T](interim)
        self._waiting.add(task)
        if self._is_open and not self.is_own_thread:
            self.post(partial(self._spawn, task, call))
        else:
            self._refuse(task)
        return task

    def _refuse(self, task: Task[Any]) -> None:
        self._waiting.discard(task)
        task.fail(ClosedError(is_definite=True))

    def _spawn[T](self, task: Task[T], call: Callable[[], Awaitable[T]]) -> None:
        if self._is_open:
            self._waiting.discard(task)
            self._running[task] = self._loop.create_task(self._perform(task, call))
        else:
            self._refuse(task)

    async def _perform[T](self, task: Task[T], call: Callable[[], Awaitable[T]]) -> None:
        try:
            with anyio.CancelScope() as task.scope:
                if not task.is_cancelled:
                    task.set(await call())
        except anyio.get_cancelled_exc_class():
            raise
        except BaseException as error:  # also the `SystemExit` of a `with` block: it is the caller's
            task.fail(error)
        finally:
            del self._running[task]
            if not task.is_set:
                task.fail(ClosedError(is_definite=False))


async def elsewhere[T](start: Callable[[Callable[[], object]], object], work: Callable[[], T]) -> T:
    """Have a function run in the thread or greenlet that `start` gives it, and wait for it."""
    loop = asyncio.get_running_loop()
    outcome, is_over = Outcome[T](), asyncio.Event()

    def run() -> None:
        try:
            outcome.set(work())
        except BaseException as error:
            outcome.fail(error)
        with suppress(RuntimeError):  # the loop has ended
            loop.call_soon_threadsafe(is_over.set)

    start(partial(copy_context().run, run))
    await is_over.wait()
    return outcome.get()


class _Loop(asyncio.SelectorEventLoop):
    """An event loop that looks up names without a pool of threads: gevent would make greenlets of them."""

    async def getaddrinfo(self, host: Any, port: Any, **how: int) -> Any:
        """The addresses of a host."""
        return await elsewhere(start_thread, partial(unpatched("socket", "getaddrinfo"), host, port, **how))
