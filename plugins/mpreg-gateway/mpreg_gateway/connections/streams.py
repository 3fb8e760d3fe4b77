"""Byte streams over sockets, with back-pressure and timeouts, on any event loop.

A stream keeps watching its socket, so it notices a disconnect while its task waits for something else. One periodic
sweep checks all timeouts, because a timer for each wait would cost as much as the rest of a request.
"""

import socket
import struct
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from contextlib import suppress

import anyio

from mpreg_applications.egress import KEEPALIVE_S, SILENT_S
from mpreg_client.runtime.timers import OneShot, one_shots
from mpreg_core.sockets import WOULD_BLOCK, DropDetector, keep_alive, receive, running_asyncio_loop, send_all, tcp_state
from mpreg_core.sockets.keepalive import DROPPED
from mpreg_core.sockets.readiness import say_asyncio

READ_BYTES = 64 * 1024
"""The size of one read. A stream stops reading while it holds this much."""

SWEEP_S = 0.25

HELD_PER_FREE = 8
"""A service gets no more connections once it holds so many for each free one. Some are thus left for the others."""


class Streams:
    """The open streams of one owner, who calls `sweep` every `SWEEP_S`."""

    def __init__(self, start_soon: Callable[..., object], read_bytes: int = READ_BYTES) -> None:
        self.start_soon = start_soon
        self.read_bytes = read_bytes
        self.loop = running_asyncio_loop()
        self.one_shot = one_shots()
        self.open: set[Stream] = set()
        if self.loop is not None:
            say_asyncio()

    def sweep(self, now: float) -> None:
        """Time out the waits that are due."""
        for stream in self.open:
            stream.sweep(now)

    def close(self) -> None:
        """Close all streams."""
        for stream in list(self.open):
            stream.close()


class Stream(ABC):
    """A connection. Its calls raise `TimeoutError` after `timeout_s` without progress, and `OSError` if it breaks.

    `on_end` is called if the peer ends the stream.
    """

    def __init__(self, streams: Streams) -> None:
        self.is_ended = False
        self.on_end: Callable[[], object] | None = None
        self._streams = streams
        self._chunks: deque[bytes] = deque()
        self._size = 0
        self._error: OSError | None = None
        self._consume: Callable[[bytes], bool] | None = None
        self._refusal: Exception | None = None  # what `_consume` has raised
        self._waiter: OneShot[bool] | None = None
        self._timeout_s = self._since = 0.0
        streams.open.add(self)

    def is_idle(self) -> bool:
        """Return True unless the peer is known to have closed it, or to have sent unread bytes."""
        return not (self.is_ended or self._chunks)

    def on_reuse(self) -> None:  # noqa: B027
        """Note that the next bytes begin a request on a connection that was idle."""

    async def receive(self, timeout_s: float) -> bytes:
        """Return the next bytes, or none at the end. Sending on this stream restarts the timeout."""
        if not (self._chunks or self.is_ended):
            self._timeout_s, self._since = timeout_s, time.monotonic()
            self._waiter = waiter = self._streams.one_shot()
            if not await waiter and self.is_idle():
                raise TimeoutError
        chunks = self._chunks
        if not chunks:
            if self._error is not None:
                raise self._error
            return b""
        data = chunks[0] if len(chunks) == 1 else b"".join(chunks)
        chunks.clear()
        size, self._size = self._size, 0
        if size >= self._streams.read_bytes:
            self._on_drained()
        return data

    async def relay(self, consume: Callable[[bytes], bool], timeout_s: float) -> bool:
        """Give the next bytes to `consume`, for as long as that returns True. Return False at the end of the stream.

        The callback that gets the bytes calls `consume`, so they wake no task.
        """
        while self._chunks:
            if not consume(await self.receive(timeout_s)):
                return True
        if self.is_ended:
            return bool(await self.receive(timeout_s))
        self._consume, self._timeout_s, self._since = consume, timeout_s, time.monotonic()
        self._waiter = waiter = self._streams.one_shot()
        try:
            if not await waiter and self.is_idle():
                raise TimeoutError
        finally:
            self._consume = self._waiter = None
        if self._refusal is not None:
            raise self._refusal
        return True

    @abstractmethod
    def send_nowait(self, data: bytes) -> bytes:
        """Send what fits without a wait, and return the rest."""

    @abstractmethod
    async def send(self, data: bytes, timeout_s: float) -> None:
        """Send all of `data`, and wait while the peer has no room."""

    @abstractmethod
    async def send_eof(self) -> None:
        """End this direction."""

    def close(self) -> None:
        """Close it. No task may be waiting in it."""
        self._streams.open.remove(self)
        self.is_ended, self.on_end = True, None
        self._wake(in_time=True)

    def sweep(self, now: float) -> None:
        """Time out a wait."""
        if self._waiter is not None and now - self._since >= self._timeout_s:
            self._wake(in_time=False)

    def _on_data(self, data: bytes) -> None:
        if self._consume is None or self._waiter is None:
            self._chunks.append(data)
            self._size += len(data)
        else:
            self._since = time.monotonic()
            try:
                if self._consume(data):
                    return
            except Exception as error:  # the waiting task raises it
                self._refusal = error
        self._wake(in_time=True)

    @abstractmethod
    def _on_drained(self) -> None:
        """Go on after the stream has held as much as one read."""

    def _end(self, error: OSError | None) -> None:
        self.is_ended, self._error = True, error
        if self.on_end is not None:
            self.on_end()
        self._wake(in_time=True)

    def _wake(self, *, in_time: bool) -> None:
        waiter, self._waiter = self._waiter, None
        if waiter is not None and not waiter.done():
            waiter.set_result(in_time)


class SocketStream(Stream):
    """The stream of a non-blocking socket, which it owns."""

    def __init__(self, connected: socket.socket, streams: Streams) -> None:
        with suppress(OSError):  # the first read reports a reset
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        super().__init__(streams)
        self.socket = connected
        self._is_watched = self._has_read = self._had_read = False
        self._watch()

    def send_nowait(self, data: bytes) -> bytes:
        try:
            sent = self.socket.send(data)
        except OSError:  # `send` raises it, unless it only means that there is no room
            return data
        self._since = time.monotonic()
        return data[sent:]

    async def send(self, data: bytes, timeout_s: float) -> None:
        if rest := self.send_nowait(data):
            with anyio.fail_after(timeout_s):
                await send_all(self.socket, rest)
            self._since = time.monotonic()

    async def send_eof(self) -> None:
        with suppress(OSError):
            socket.socket.shutdown(self.socket, socket.SHUT_WR)  # `SSLSocket.shutdown` would drop the TLS state

    def close(self) -> None:
        if self in self._streams.open:
            super().close()
            self._unwatch()
            anyio.notify_closing(self.socket)
            self.socket.close()

    def reset_on_close(self) -> None:
        """Have `close` reset the connection, so that the peer cannot take it for the regular end of the bytes."""
        with suppress(OSError):
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    def sweep(self, now: float) -> None:
        """Also renew the watch of a silent socket: libuv drops it after a reset, which a read with data misses."""
        super().sweep(now)
        if self._had_read and not self._has_read and self._is_watched and self._streams.loop is not None:
            self._unwatch()
            self._watch()
        self._had_read, self._has_read = self._has_read, False

    def _on_drained(self) -> None:
        if not (self._is_watched or self.is_ended):
            self._watch()

    def _watch(self) -> None:
        self._is_watched = True
        if self._streams.loop is not None:
            self._streams.loop.add_reader(self.socket, self._read)
        else:
            self._streams.start_soon(self._wait_and_read)

    def _unwatch(self) -> None:
        if self._is_watched and self._streams.loop is not None:
            self._streams.loop.remove_reader(self.socket)
        self._is_watched = False

    async def _wait_and_read(self) -> None:
        with suppress(anyio.ClosedResourceError):
            while self._is_watched:
                await anyio.wait_readable(self.socket)
                if self._is_watched:
                    self._read()

    def _read(self) -> None:
        try:
            data = receive(self.socket, self._streams.read_bytes)
        except WOULD_BLOCK:
            return
        except OSError as error:
            self._end(error)
            return
        if not data:
            self._end(None)
            return
        self._has_read, is_awaited = True, self._waiter is not None
        self._on_data(data)
        if self._size >= self._streams.read_bytes and not is_awaited:
            self._unwatch()

    def _end(self, error: OSError | None) -> None:
        self._unwatch()
        super()._end(error)


class UpstreamSocket(SocketStream):
    """A connection to an application. It is kept alive, and it breaks if a firewall has dropped it."""

    def __init__(self, connected: socket.socket, streams: Streams) -> None:
        super().__init__(connected, streams)
        keep_alive(connected, KEEPALIVE_S, SILENT_S)
        self._is_tested = False

    def sweep(self, now: float) -> None:
        """Also test the connection if its request is not acknowledged. Later in a wait, keepalives do that."""
        super().sweep(now)
        is_due = self._waiter is not None and SWEEP_S <= now - self._since < KEEPALIVE_S and not self._is_tested
        if is_due and tcp_state(self.socket).missed:
            self._is_tested = True
            self._streams.start_soon(self._test)

    async def _test(self) -> None:
        if await DropDetector().is_dropped(self.socket) and not self.is_ended:
            self._end(ConnectionAbortedError(DROPPED))
        self._is_tested = False
