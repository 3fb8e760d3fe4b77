"""A client in an event loop of its own, in a thread of its own, for callers in other threads.

A process that forks has no such thread in its child. So a child forgets it, and its first call starts another one, with
a connection of its own. When the program ends, all clients that are still connected are closed.
Daemon threads that use a client then end without a word.
"""

import atexit
import os
import threading
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, closing, suppress
from contextvars import ContextVar
from functools import cache, partial
from math import inf
from types import TracebackType
from typing import Any
from weakref import WeakSet

import anyio
from anyio import to_thread

from mpreg_client.client import Client
from mpreg_client.runtime.nesting import enter_thread
from mpreg_client.runtime.signatures import check_plain_handler, is_streaming, taking_requests
from mpreg_client.streams.producer import Emit, Producer
from mpreg_client.sync.generators import before_cleanup, interruptible
from mpreg_client.sync.green import Outcome, greenlet_starter, join_threads, start_thread, unpatched
from mpreg_client.sync.portal import ClosedError, Portal, Task, elsewhere
from mpreg_core.api.messages import Handler, Request
from mpreg_core.errors import InvalidInputError, MpregError

SERVICE_THREADS = 40

type _Error = tuple[type[BaseException] | None, BaseException | None, TracebackType | None]


class ClientThread:
    """`make` makes the client, in this process and in its children."""

    def __init__(self, make: Callable[[], Client]) -> None:
        self._make = make
        self._portal: Portal | None = None
        self.forget()
        _all.add(self)

    def __getstate__(self) -> Callable[[], Client]:
        """Pickle only what the child of a fork keeps."""
        return self._make

    def __setstate__(self, make: Callable[[], Client]) -> None:
        ClientThread.__init__(self, make)

    def forget(self) -> None:
        """The process has no thread for this client."""
        self._portal = None
        self._lock = unpatched("_thread", "allocate_lock")()  # never held across a blocking call

    @property
    def client(self) -> Client:
        """The client of this process."""
        return self.start()[1]

    @property
    def takes_calls(self) -> bool:
        """False if the client is closed, and in its own thread, where the garbage collector may run a finalizer."""
        portal = self._running()
        return portal is not None and not portal.is_own_thread

    def _running(self) -> Portal | None:
        portal = self._portal
        if (
            portal is not None and portal.process != os.getpid()
        ):  # C code has forked without running Python's fork hooks
            self.forget()
            return None
        return None if portal is None or portal.ended.is_set else portal

    def start(self) -> tuple[Portal, Client]:
        """Connect, if that is not done yet. Raises as entering the client does."""
        portal = self._running()
        if portal is None:
            _end_daemon_at_exit()
            made = Portal(self._make)
            with self._lock:
                portal = self._portal = self._running() or made
            if portal is made:
                try:
                    start_thread(made.run)
                except RuntimeError as error:  # the system allows no more threads
                    made.ended.set(None)
                    made.connected.fail(error)
                _connected.difference_update([each for each in tuple(_connected) if each.ended.is_set])
                _connected.add(made)
        return portal, portal.connected.get()

    def stop(self) -> None:
        """Leave the client's context, and end the thread."""
        portal = self._running()
        if portal is not None:
            _stop(portal)

    def run[T](self, call: Callable[[Client], Awaitable[T]]) -> T:
        """Wait for a call. If that is interrupted, as by Ctrl-C, the call is cancelled."""
        portal, client = self.start()
        task = portal.begin(partial(call, client))
        return _wait(portal, task, task)

    def run_in[T](self, process: int, call: Callable[[Client], Awaitable[T]]) -> T:
        """Wait for a call about what a process has, by its id. Raises `InvalidInputError` in a child of the process.

        There, the call would need the connection of the parent.
        """
        if process != os.getpid():
            raise InvalidInputError(
                "a child process cannot use the jobs, messages and events of its parent:"
                " use them in the parent, or ask for others in the child"
            )
        return self.run(call)

    def post(self, call: Callable[[], object]) -> None:
        """Have something done in the client's thread, if it runs, and do not wait."""
        portal = self._running()
        if portal is not None and portal.connected.is_set:
            portal.post(call)

    def entered[T](self, opened: Callable[[Client], AbstractAsyncContextManager[T]]) -> AbstractContextManager[T]:
        """An async context as a plain one. If the process forks inside, only the parent leaves the async context."""
        portal, client = self.start()
        return _Entered(portal, opened(client))

    def adapt(self, function: Callable[..., Any]) -> Handler | Producer:
        """As `handlers.adapt`, for a plain function. A generator runs in one thread from its start to its end."""
        check_plain_handler(function)
        call = taking_requests(function)
        if not is_streaming(function):
            return in_worker(call)
        portal, _ = self.start()

        def produce(request: Request, emit: Emit) -> None:
            with closing(call(request)) as items, suppress(ClosedError, GeneratorExit):
                for item in items:
                    if not portal.begin(partial(emit, item)).get():
                        before_cleanup()
                        break

        return Producer(partial(interruptible, in_worker(produce)))


class _Entered[T](AbstractContextManager[T]):
    """An async context in one task. If the wait in `__enter__` is interrupted, as by Ctrl-C, nothing stays open."""

    def __init__(self, portal: Portal, context: AbstractAsyncContextManager[T]) -> None:
        self._portal = portal
        self._context = context
        self._entered = Outcome[T]()
        self._error: _Error = (None, None, None)  # that of the block

    async def _live(self) -> bool | None:
        self._left = anyio.Event()
        self._entered.set(await self._context.__aenter__())
        try:
            await self._left.wait()
        finally:
            result = await self._context.__aexit__(*self._error)
        return result

    def __enter__(self) -> T:
        self._ended = self._portal.begin(self._live, self._entered)
        return _wait(self._portal, self._entered, self._ended)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        if self._portal.process != os.getpid():
            return None
        self._error = (kind, error, trace)
        self._portal.post(self._left.set)
        if not self._portal.is_own_thread:  # the garbage collector may end a block there
            with suppress(ClosedError):  # the client has left the context when it closed
                return self._ended.get()
        return None


def _stop(portal: Portal) -> None:
    with suppress(MpregError):  # its attempt to connect has failed
        portal.connected.get()
        portal.close()
    if not portal.is_own_thread:
        portal.ended.get()
    _connected.discard(portal)


def _wait[T](portal: Portal, answer: Outcome[T], task: Task[Any]) -> T:
    """Wait for what a task gives. Raises `UnavailableError` if the client closes. An interruption cancels the task."""
    try:
        return answer.get()
    except ClosedError as closed:
        _end_daemon_at_exit()
        raise closed.for_callers() from None
    except BaseException:
        if not task.is_set:
            portal.post(task.cancel)
        raise


def default_threads() -> int:
    """Return the number of threads of a service without a `concurrency`. It is 0 with gevent, which needs none."""
    return SERVICE_THREADS if greenlet_starter() is None else 0


def in_worker[T](handler: Callable[..., T]) -> Callable[..., Awaitable[T]]:
    """A plain handler as an async one. Each call has a thread, or with gevent a greenlet in the current thread."""
    start = greenlet_starter()
    limiter = cache(partial(anyio.CapacityLimiter, inf))  # made in the event loop; `Slots` limit the threads

    def run(*args: Any) -> T:
        enter_thread()
        _runs_handler.set(True)
        return handler(*args)

    async def handle(*args: Any) -> T:
        if start is None:
            return await to_thread.run_sync(run, *args, limiter=limiter())
        with anyio.CancelScope(shield=True):  # as a thread, it is not interrupted
            answer = await elsewhere(start, partial(run, *args))
        return answer

    return handle


def _end_daemon_at_exit() -> None:
    """If the program ends, a daemon thread ends, too, unless it runs a handler. Python prints nothing for this."""
    if is_exiting() and threading.current_thread().daemon and not _runs_handler.get():
        raise SystemExit


_all: WeakSet[ClientThread] = WeakSet()
_connected: set[Portal] = set()
_inherited: list[Portal] = []
"""The event loops of the parent process. If they were collected, their tasks would run their `finally` blocks here."""
_exiting = Outcome[None]()
_runs_handler = ContextVar("runs_handler", default=False)


def is_exiting() -> bool:
    """True if the program ends."""
    return _exiting.is_set


def _after_fork() -> None:
    _inherited.extend(_connected)
    _connected.clear()
    for each in _all:
        each.forget()


def _at_exit() -> None:
    _exiting.set(None)
    for each in tuple(_connected):
        if each.process == os.getpid() and not each.ended.is_set:
            _stop(each)
    join_threads()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
atexit.register(_at_exit)
