"""Relays bytes in both directions, after an upgrade or `CONNECT`.

Many clients send plain HTTP/1 after `CONNECT`. As bytes, it would bypass the forwarded headers, the base URL, limits
and breakers. So a `ConnectRelay` stops at a request line, and the gateway handles those requests like all others.
An incomplete first line is relayed meanwhile, because a client of another protocol may be waiting for its response.
Some other first lines are requests to a lenient server. After one of those, a forwarded header breaks the tunnel.
Such a server also responds to the first line of HTTP/2's preface. It fails at the rest, so that must follow.
"""

import re
from collections.abc import Callable
from contextlib import suppress

import anyio

from mpreg_gateway.connections.streams import Stream
from mpreg_gateway.http.http1 import FORWARDING, HEAD_BYTES_MAX, Reader
from mpreg_gateway.tunnels.calls import RelayError

FIRST_REQUEST_S = 0.25
"""How long a `CONNECT` keeps its instance's slot for an HTTP request."""

_REQUEST_START = re.compile(rb"(?:GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS)[ \t]+(?:/|https?://)")
_REQUEST_END = re.compile(rb"\sHTTP/[\d.]+\s*\Z", re.IGNORECASE)
_HTTP2, _PREFACE = b"PRI * HTTP/2.0\r", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_LENIENT_REQUEST = re.compile(rb"[A-Z_-]++\s++\S++(?:\s++(?:RTSP|ICE)/\S++)?\s*+")
_METHOD = re.compile(rb"[\w!#$%&'*+.^`|~-]++(?:\s|\Z)")
_SPACES = bytes.maketrans(b"\x1c\x1d\x1e\x1f\x85\xa0", b" " * 6)  # `http.server` splits a request line at these, too
_FORWARDING_LINE = re.compile(rb"[\r\n](?:%b)" % FORWARDING.pattern, re.IGNORECASE)
_TAIL_BYTES = 32
"""More than a match of `_FORWARDING_LINE`, which may span several reads."""


class Relay:
    """Two connections, with the bytes that each has already sent. `is_broken` if one has failed.

    `fault` is the error of the instance's connection, if the client's last bytes had no response. A server that has
    said its last word, such as a WebSocket's Close, also resets if it closes with a ping unread.
    """

    def __init__(self, client: Reader, instance: Reader, idle_s: float) -> None:
        self._client = client
        self._instance = instance
        self._idle_s = idle_s
        self.is_broken = self._awaits_response = False
        self.fault: OSError | None = None

    async def run(self) -> None:
        """Relay until both directions have ended, one breaks, or both are idle."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._copy, self._client, self._instance.stream, tasks.cancel_scope)
            tasks.start_soon(self._copy, self._instance, self._client.stream, tasks.cancel_scope)

    def _passes(self, source: Reader, data: bytes) -> bool:
        """Return False to stop before these bytes."""
        return True

    async def _copy(self, source: Reader, target: Stream, both: anyio.CancelScope) -> None:
        data, source.buffer = source.buffer, b""
        try:
            data = data or await source.stream.receive(self._idle_s)
            while self._passes(source, data):
                self._awaits_response = bool(data) and source is self._client
                if not data:
                    await target.send_eof()
                    return
                try:
                    await target.send(data, self._idle_s)
                except TimeoutError, RelayError:
                    raise
                except OSError:  # the other direction still delivers what the target sent before it closed
                    return
                data = await source.stream.receive(self._idle_s)
        except OSError as error:
            self.is_broken = not isinstance(error, TimeoutError)
            is_of_instance = source is self._instance or isinstance(error, RelayError)
            if self.is_broken and is_of_instance and self._awaits_response:
                self.fault = error
        both.cancel()


class ConnectRelay(Relay):
    """The relay of a `CONNECT`. If it ends as `is_http`, all that the client sent is back in its buffer.

    `release` is called, perhaps twice, once no request is expected. `is_used`: the instance has got bytes.
    """

    def __init__(self, client: Reader, instance: Stream, idle_s: float, release: Callable[[], None]) -> None:
        super().__init__(client, Reader(instance), idle_s)
        self._release = release
        self._line: bytes | None = b""  # the client's first line so far; None once the protocol is another one
        self._tail: bytes | None = None  # the client's last bytes, if a server might take them for HTTP
        self._preface = b""  # the part that the client has yet to send
        self.is_http = self.is_used = False

    async def run(self) -> None:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._release_later)
            await super().run()
            tasks.cancel_scope.cancel()

    async def expect_http(self) -> None:
        """Relay nothing, and only wait a moment for the first request."""
        self.is_http, client = True, self._client
        with anyio.move_on_after(FIRST_REQUEST_S), suppress(OSError):
            client.buffer = client.buffer or await client.stream.receive(self._idle_s)
        if not client.buffer.strip():
            self._release()

    async def _release_later(self) -> None:
        await anyio.sleep(FIRST_REQUEST_S)
        self._release()

    def _passes(self, source: Reader, data: bytes) -> bool:
        if self._preface and source is self._client:
            return self._continues_preface(self._preface, data)
        if self._tail is not None and source is self._client:
            return self._lacks_forwarding(self._tail + data)
        if self._line is None or self.is_http:
            return not self.is_http
        if source is self._client and data:
            self._line = (self._line + data).lstrip()
            line, ended, _ = self._line.partition(b"\n")
            if _REQUEST_START.match(line) or (ended and line != _HTTP2 and _REQUEST_END.search(line)):
                self.is_http, source.buffer = True, self._line
                return False
            self.is_used = True
            if not ended and len(line) < HEAD_BYTES_MAX:
                return True
            if line == _HTTP2 and not self._continues_preface(_PREFACE, self._line):
                return False
            words = line.translate(_SPACES).lstrip()
            may_be_http = (line != _HTTP2 and b"HTTP/" in line) or (
                _LENIENT_REQUEST.fullmatch(words) if ended else _METHOD.match(words)
            )
            if may_be_http and not self._lacks_forwarding(self._line):
                return False
        self._line = None
        self._release()
        return True

    def _continues_preface(self, expected: bytes, data: bytes) -> bool:
        self._preface = expected[len(data) :]
        self.is_broken |= not expected.startswith(data[: len(expected)])
        return not self.is_broken

    def _lacks_forwarding(self, data: bytes) -> bool:
        self._tail = data[-_TAIL_BYTES:]
        self.is_broken |= bool(_FORWARDING_LINE.search(data))
        return not self.is_broken
