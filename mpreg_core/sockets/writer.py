"""The write buffer of a non-blocking socket."""

import socket
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

import anyio

from mpreg_core.sockets.secure import WOULD_BLOCK

Task = Callable[[], Coroutine[Any, Any, None]]
StartSoon = Callable[[Task], object]


class Writer:
    """Writes bytes in order, and keeps the `buffered_bytes` that the socket does not take.

    It `is_blocked` until the socket has taken them, and for good after an `error`. It calls `on_writable` each time
    that the socket has made room.
    """

    def __init__(
        self,
        connected: socket.socket,
        start_soon: StartSoon,
        on_writable: Callable[[], None],
        on_error: Callable[[OSError], None],
    ) -> None:
        self.socket = connected
        self.buffered_bytes = 0
        self.is_blocked = self._is_waiting = False
        self.error: OSError | None = None
        self._start_soon, self._on_writable, self._on_error = start_soon, on_writable, on_error
        self._head: bytes | memoryview = b""  # of a write that did not fit
        self._tail: list[bytes] = []
        self._drained: anyio.Event | None = None

    def write(self, data: bytes, *, may_refuse: bool = False) -> bool:
        """Write at once. Return False if nothing was taken: after an error, or if a full socket `may_refuse`."""
        sent = 0
        if not self.is_blocked:
            try:
                if (sent := self.socket.send(data)) == len(data):
                    return True
            except WOULD_BLOCK as error:
                if may_refuse and isinstance(error, BlockingIOError):  # OpenSSL requires a retry with the same bytes
                    return False
            except OSError as error:
                self.fail(error)
        if self.error is not None:
            return False
        if self.buffered_bytes:
            self._tail.append(data)
        else:
            self._head = memoryview(data)[sent:]
        self.buffered_bytes += len(data) - sent
        if self.is_blocked or not self._write_buffer():  # TLS takes one record at a time
            self.block()
        return True

    def block(self) -> None:
        """Be blocked until the socket reports that it is writable."""
        self.is_blocked = True
        if not self._is_waiting and self.error is None:
            self._is_waiting = True
            self._start_soon(self._wait)

    def poll(self) -> None:
        """Write what the socket takes now. An owner whose tasks have ended calls this itself."""
        if self.error is None and self._write_buffer():
            self.is_blocked = False
            self._wake()
        self._on_writable()

    async def drain(self) -> None:
        """Wait until the socket has taken all that was written so far. Raises the `error`."""
        if self.buffered_bytes:
            self._drained = self._drained or anyio.Event()
            await self._drained.wait()
        if self.error is not None:
            raise self.error

    def close(self) -> None:
        """Drop the buffer and the callbacks. The owner closes the socket."""
        self.error, self.is_blocked, self.buffered_bytes = self.error or ConnectionAbortedError(), True, 0
        self._on_writable, self._on_error = lambda: None, lambda error: None
        self._head, self._tail = b"", []
        self._wake()

    def _write_buffer(self) -> bool:
        while self.buffered_bytes:
            if not self._head:
                self._head, self._tail = memoryview(b"".join(self._tail)), []
            try:
                sent = self.socket.send(self._head)
            except WOULD_BLOCK:
                return False
            except OSError as error:
                self.fail(error)
                return False
            self.buffered_bytes -= sent
            self._head = self._head[sent:] or b""
        return True

    async def _wait(self) -> None:
        with suppress(anyio.ClosedResourceError):
            while self.is_blocked and self.error is None:
                await anyio.wait_writable(self.socket)
                self.poll()
        self._is_waiting = False

    def _wake(self) -> None:
        if self._drained is not None:
            self._drained.set()
            self._drained = None

    def fail(self, error: OSError) -> None:
        """Stop writing, and tell the owner why."""
        self.error, on_error = error.with_traceback(None), self._on_error
        self.close()
        on_error(error)
