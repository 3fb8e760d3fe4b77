"""Waiting until a socket may be read or written.

Input handlers are plain functions, so asyncio and uvloop call them directly. A permanent registration saves a system
call and a task switch per wake-up, which makes a datagram or frame two to three times cheaper. Every other backend
waits in a task.
"""

import asyncio
import select
import socket
import sys
from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from math import inf

import anyio
from anyio.abc import TaskGroup

from mpreg_core.sockets.secure import WOULD_BLOCK

CHECK_S = 0.1
"""libuv reports a reset once, and then stops polling the socket. A turn that reads data misses that reset. So the
socket is checked after a turn, but at most this often. Only a busy socket needs a timer for that."""


class Readiness:
    """Calls `turn` whenever a non-blocking socket may have something to read, until that returns True.

    A turn need not empty the socket: it is called again while something is left, after others had their turn.
    """

    def __init__(self, watched: socket.socket, turn: Callable[[], bool]) -> None:
        self._socket = watched
        self._turn = turn
        self._stopped = False
        self._needs_check = False
        self._checked_s = -inf
        self._loop: asyncio.AbstractEventLoop | None = None
        self._ended: asyncio.Future[None] | None = None

    async def run(self) -> None:
        """Run the callback whenever the socket is ready, until it returns True or raises, or `stop` is called."""
        self._loop = running_asyncio_loop()
        if self._loop is None:
            await self._wait_and_call()
        elif not self._stopped:
            say_asyncio()
            self._ended = self._loop.create_future()
            try:
                self._loop.add_reader(self._socket, self._call)
            except NotImplementedError:  # the default loop on Windows, for which anyio selects in a thread
                self._loop = None
                return await self._wait_and_call()
            self._needs_check = is_libuv(self._loop) and self._socket.type == socket.SOCK_STREAM
            try:
                await self._ended
            except BaseException:
                self.stop()
                raise

    def stop(self) -> None:
        """End `run` and all waits for the socket. Call it right before the socket is closed, also if `run` has ended.

        A write may have begun to wait since then. If a socket is closed while libuv watches it, libuv ends the process.
        """
        self._end()
        if self._socket.fileno() >= 0:
            anyio.notify_closing(self._socket)

    def _end(self) -> None:
        """End `run` alone. A write goes on waiting, because the reader may only pause."""
        if not self._stopped:
            self._stopped = True
            self._turn = bool  # gives False; the real one holds its owner, which holds this
            if self._loop is not None and self._ended is not None:
                self._loop.remove_reader(self._socket)
                if not self._ended.done():
                    self._ended.set_result(None)

    def renew(self) -> None:
        """Register the socket again after an error that leaves it in use, because libuv has stopped polling it."""
        if self._loop is not None and not self._stopped:
            self._loop.remove_reader(self._socket)
            self._loop.add_reader(self._socket, self._call)

    def _call(self) -> None:
        try:
            if self._turn():
                self._end()
            elif self._needs_check and (loop := self._loop) is not None:
                self._needs_check = False
                if loop.time() >= self._checked_s + CHECK_S:
                    loop.call_soon(self._check, loop)
                else:
                    loop.call_later(CHECK_S, self._check, loop)
        except BaseException as error:
            if self._ended is not None and not self._ended.done():
                self._ended.set_exception(error)
            self.stop()

    def _check(self, loop: asyncio.AbstractEventLoop) -> None:
        self._needs_check, self._checked_s = True, loop.time()
        if not self._stopped and _may_be_broken(self._socket):
            self.renew()

    async def _wait_and_call(self) -> None:
        try:
            while not self._stopped:
                await anyio.wait_readable(self._socket)
                if self._turn():
                    return
        except anyio.ClosedResourceError:
            pass  # by `stop`


def _may_be_broken(watched: socket.socket) -> bool:
    if not hasattr(select, "poll"):  # Windows
        return True
    poll = select.poll()
    poll.register(watched, select.POLLIN)
    return any(events & (select.POLLERR | select.POLLHUP) for _, events in poll.poll(0))


def is_libuv(loop: asyncio.AbstractEventLoop) -> bool:
    """True for a loop of uvloop, or of its port to Windows."""
    return any(kind.__module__.startswith(("uvloop", "winloop")) for kind in type(loop).__mro__)


def say_asyncio() -> None:
    """Tell sniffio that this task's callbacks run on asyncio. Under plain `asyncio.run`, it detects only tasks.

    Callbacks inherit this task's context, and anyio asks sniffio if that is installed.
    """
    sniffio = sys.modules.get("sniffio")
    if sniffio is not None:
        sniffio.current_async_library_cvar.set("asyncio")


def running_asyncio_loop() -> asyncio.AbstractEventLoop | None:
    """The loop whose task runs this; None on another backend, also where that is a guest of an asyncio loop."""
    try:
        return asyncio.get_running_loop() if asyncio.current_task() is not None else None
    except RuntimeError:
        return None


def end_of_turn(tasks: TaskGroup) -> Callable[[Callable[[], None]], object]:
    """Return a scheduler that calls a function after all tasks that are runnable now. On trio, it uses a task of
    `tasks`.
    """
    loop = running_asyncio_loop()
    if loop is not None:
        say_asyncio()
        return partial(loop.call_soon, context=copy_context())

    async def call(function: Callable[[], None]) -> None:
        function()

    return lambda function: tasks.start_soon(call, function)


def from_any_thread() -> Callable[..., object]:
    """Return a thread-safe scheduler that calls a function with arguments in the current event loop."""
    loop = running_asyncio_loop()
    if loop is not None:
        say_asyncio()
        return partial(loop.call_soon_threadsafe, context=copy_context())
    import trio

    return trio.lowlevel.current_trio_token().run_sync_soon


async def send_all(connected: socket.socket, data: bytes) -> None:
    """Write all of `data` to a non-blocking socket, waiting for room. Cancelled, it may have written a part.

    Raises `OSError` when the connection broke or was closed.
    """
    view = memoryview(data)
    while True:
        try:
            view = view[connected.send(view) :]
        except WOULD_BLOCK:
            pass
        if not view:
            return
        try:
            await anyio.wait_writable(connected)
        except anyio.ClosedResourceError as error:
            raise ConnectionAbortedError from error
