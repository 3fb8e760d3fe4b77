"""A client in an event loop of its own, in a thread of its own, for callers in other threads.

A process that forks has no such thread in its child. So a child forgets it, and its first call starts another one, with
a connection of its own. When the program ends, all clients that are still connected are closed.
Daemon threads that use a client then end without a word.
"""

import atexit
import os
from collections.abc import Awaitable, Callable
from concurrent.futures import CancelledError, Future
from contextlib import AbstractAsyncContextManager, AbstractContextManager, suppress
from threading import Event, Lock, Thread, current_thread, local
from types import TracebackType
from typing import Any, TypeAlias, TypeVar
from weakref import WeakSet

import anyio
from anyio.from_thread import BlockingPortal

from mpreg_client.client import Client
from mpreg_client.errors import InvalidInputError, UnavailableError

T = TypeVar("T")
_Error: TypeAlias = tuple[type[BaseException] | None, BaseException | None, TracebackType | None]


class ClientThread:
    """`make` makes the client, in this process and in its children."""

    def __init__(self, make: Callable[[], Client]) -> None:
        self._make = make
        self.forget()
        _all.add(self)

    def forget(self) -> None:
        """The process has no thread for this client."""
        self._lock = Lock()
        self._thread: Thread | None = None
        self._running: tuple[BlockingPortal, Client] | None = None

    @property
    def client(self) -> Client:
        """The client of this process."""
        return self.start()[1]

    def start(self) -> tuple[BlockingPortal, Client]:
        """Connect, if that is not done yet. Raises as entering the client does."""
        running = self._running
        if running is not None:
            return running  # without the lock: `stop` has the lock while it waits for watches and handlers
        with self._lock:
            if self._running is None:
                _end_daemon_at_exit()
                ready: Future[tuple[BlockingPortal, Client]] = Future()
                self._thread = Thread(target=anyio.run, args=(_live, self._make, ready), daemon=True, name="mpreg")
                self._thread.start()
                self._running = ready.result()
                _connected.add(self)
            return self._running

    def stop(self) -> None:
        """Leave the client's context, and end the thread."""
        with self._lock:
            if self._running is not None and self._thread is not None:
                portal, _ = self._running
                portal.call(portal.stop, True)
                self._thread.join()
                self._running = self._thread = None
                _connected.discard(self)

    def run(self, call: Callable[[Client], Awaitable[T]]) -> T:
        """Wait for a call. If that is interrupted, as by Ctrl-C, the call is cancelled."""
        portal, client = self.start()
        answer = _begin(portal, call, client)
        return _wait(answer, answer)

    def run_in(self, process: int, call: Callable[[Client], Awaitable[T]]) -> T:
        """Wait for a call about what a process has, by its id. Raises `InvalidInputError` in a child of the process.

        There, the call would write to the connection of the parent.
        """
        if process != os.getpid():
            raise InvalidInputError(
                "a child process cannot use the jobs, messages and events of its parent:"
                " use them in the parent, or ask for others in the child"
            )
        return self.run(call)

    def post(self, call: Callable[[], object]) -> None:
        """Have something done in the client's thread, if it runs, and do not wait."""

        async def do() -> None:
            call()

        if self._running is not None:
            with suppress(RuntimeError):  # this is that thread, or it has just ended
                self._running[0].start_task_soon(do)

    def entered(self, opened: Callable[[Client], AbstractAsyncContextManager[T]]) -> AbstractContextManager[T]:
        """An async context as a plain one. If the process forks inside, only the parent leaves the async context."""
        portal, client = self.start()
        return _Entered(portal, opened(client))


class _Entered(AbstractContextManager[T]):
    """As anyio's portal has it. But if the wait in `__enter__` is interrupted, as by Ctrl-C, nothing stays open."""

    def __init__(self, portal: BlockingPortal, context: AbstractAsyncContextManager[T]) -> None:
        self._portal = portal
        self._context = context
        self._process = os.getpid()
        self._entered: Future[T] = Future()
        self._error: _Error = (None, None, None)  # that of the block

    async def _live(self) -> bool | None:
        self._left = anyio.Event()
        try:
            value = await self._context.__aenter__()
        except anyio.get_cancelled_exc_class():
            self._entered.cancel()
            raise
        except BaseException as error:
            self._entered.set_exception(error)
            raise
        self._entered.set_result(value)
        try:
            await self._left.wait()
        finally:
            result = await self._context.__aexit__(*self._error)
        return result

    def __enter__(self) -> T:
        self._ended = _begin(self._portal, self._live)
        return _wait(self._entered, self._ended)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        if self._process != os.getpid():
            return None
        self._error = (kind, error, trace)
        try:
            self._portal.call(self._left.set)
        except RuntimeError:  # the client has closed, and has left the context then
            return None
        with suppress(CancelledError):  # it does so just now
            return self._ended.result()
        return None


def _begin(portal: BlockingPortal, call: Callable[..., Awaitable[T]], *args: object) -> Future[T]:
    """Have the client's thread begin a call. Raises `UnavailableError` if the client closes."""
    try:
        return portal.start_task_soon(call, *args)
    except RuntimeError:
        _end_daemon_at_exit()
        raise _closed(definite=True) from None


def _wait(answer: Future[T], task: Future[Any]) -> T:
    """Wait for what a task gives. Raises `UnavailableError` if the client closes. An interruption cancels the task."""
    try:
        return answer.result()
    except CancelledError:
        _end_daemon_at_exit()
        raise _closed(definite=False) from None
    except BaseException:
        task.cancel()
        raise


def _closed(*, definite: bool) -> UnavailableError:
    error = UnavailableError("the client was closed during this call: close it after its last call", definite=definite)
    error.retryable = False  # a retry would open it again
    return error


def run_handler(handler: Callable[[Any], T], payload: Any) -> T:
    """Run a handler in this thread. The thread is a daemon, but the end of the program waits for its answer."""
    _this_thread.runs_handlers = True
    return handler(payload)


def _end_daemon_at_exit() -> None:
    """If the program ends, a daemon thread ends, too. Python prints nothing for this exception."""
    if _exiting.is_set() and current_thread().daemon and not hasattr(_this_thread, "runs_handlers"):
        raise SystemExit


async def _live(make: Callable[[], Client], ready: Future[tuple[BlockingPortal, Client]]) -> None:
    try:
        async with make() as client, BlockingPortal() as portal:
            ready.set_result((portal, client))
            await portal.sleep_until_stopped()
    except BaseException as error:
        if ready.done():
            raise
        ready.set_exception(error)


_all: WeakSet[ClientThread] = WeakSet()
_connected: set[ClientThread] = set()
_exiting = Event()
is_exiting = _exiting.is_set
_this_thread = local()


def _after_fork() -> None:
    _connected.clear()
    for each in _all:
        each.forget()


def _at_exit() -> None:
    _exiting.set()
    for each in tuple(_connected):
        each.stop()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
atexit.register(_at_exit)
