"""uvicorn's httptools protocol, with the limits that a port for unauthenticated clients needs.

httptools (llhttp) parses, and uvicorn runs the ASGI application and writes the responses. Neither limits the size of a
head, the time that it takes to arrive, or the number of pipelined requests. `HttpConnection` adds these limits by
choosing which bytes the parser gets, and when:

    state      the parser gets                                       next state
    HEAD       bytes up to the empty line, if no request is running  BODY, CHUNKED, or HEAD if there is no body
    BODY       the bytes that `Content-Length` announced             HEAD
    CHUNKED    bytes up to the next empty line                       HEAD after the last chunk

Only the parser's callbacks change the state. So uvicorn has one request of a connection at a time, and pipelined
requests wait as bytes: first in a small buffer, then in TCP.

The class overrides methods of `asyncio.Protocol` and callbacks of `httptools.HttpRequestParser`. It learns from the
ASGI application that a request has ended, and does not touch uvicorn's flow control. Only `respond_now` touches its
request cycle.
"""

import asyncio
import logging
import re
import weakref
from collections.abc import Callable, Mapping
from email.utils import formatdate
from enum import Enum, auto
from functools import lru_cache
from http import HTTPStatus
from time import time
from typing import Any, cast

import uvicorn
from starlette.types import ASGIApp, Message, Receive, Scope, Send
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol
from uvicorn.server import ServerState

from mpreg_admin_http import bounds
from mpreg_admin_http.asgi.call import BODY_RECEIVED, HEADERS_BY_NAME, headers_of
from mpreg_core.sockets import certificate_of

PIPELINED_BYTES_MAX = 64 * 1024
"""A connection stops reading if more bytes of later requests wait. Below that it reads on, to see a disconnect."""

LOG_REPEAT_S = 60
"""The shortest time between two equal warnings about requests."""

_EMPTY_LINE = b"\r\n\r\n"

# llhttp takes the body of a request with `Upgrade` for bytes of the new protocol. A server may ignore the header (RFC
# 9110, section 7.8), and clients that offer h2c rely on that. So the parser gets it under another name.
_UPGRADE = re.compile(rb"\r\n(?i:upgrade):")
_IGNORED_UPGRADE = b"\r\nx-ignored-upgrade:"


class LogThrottle(logging.Filter):
    """Drops repeated warnings of uvicorn, which any client can cause, and gives each record its event name.

    Records with an exception pass, unless a stopping server has cancelled the request.
    """

    def __init__(self) -> None:
        super().__init__()
        self.logged_at: dict[str, float] = {}  # message without its arguments -> wall time, s

    def filter(self, record: logging.LogRecord) -> bool:
        """See `logging.Filter`."""
        record.event = "HttpBroke"
        if record.exc_info is None:
            if 0 <= record.created - self.logged_at.get(record.msg, 0) < LOG_REPEAT_S:
                return False
            self.logged_at[record.msg] = record.created
        return not (record.exc_info and isinstance(record.exc_info[1], asyncio.CancelledError))


LOG_THROTTLE = LogThrottle()
_request_log = logging.getLogger(f"{__name__}.requests")  # the program may use uvicorn's own logger
_request_log.addFilter(LOG_THROTTLE)


@lru_cache(maxsize=1)
def _date_header(now_s: int) -> list[tuple[bytes, bytes]]:
    return [(b"date", formatdate(now_s, usegmt=True).encode())]


class _State(Enum):
    HEAD = auto()
    BODY = auto()
    CHUNKED = auto()


_HEAD, _BODY, _CHUNKED = _State


class _MutedTransport:
    """The transport of a request that has had its response: it discards what is written."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self.close, self.is_closing = transport.close, transport.is_closing

    def write(self, data: bytes) -> None:
        """Discard the data."""


class Dispatcher:
    """The ASGI application that uvicorn calls: lets health checks go first, and reports the end of each request."""

    def __init__(self, app: ASGIApp, on_malformed: Callable[[], None] = lambda: None) -> None:
        self._app = app
        self.on_malformed = on_malformed
        self.health_checks_waiting = 0  # parsed, and their tasks have not started

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Run one request."""
        connection: HttpConnection | None = scope["state"]["connection"]()
        try:
            if scope["path"] in bounds.HEALTH_PATHS:
                self.health_checks_waiting -= 1
            elif self.health_checks_waiting:
                await asyncio.sleep(0)
            if scope["http_version"] == "1.0" and scope["method"] != "HEAD" and connection is not None:
                await connection.run_without_chunks(self._app, scope, receive, send)
            else:
                await self._app(scope, receive, send)
        finally:
            if connection is not None:
                connection.on_request_ended()


class HttpConnection(HttpToolsProtocol):
    """One HTTP/1.1 connection. The client's certificate reaches the application in the scope's `state`."""

    def __init__(self, config: uvicorn.Config, server_state: ServerState, dispatcher: Dispatcher) -> None:
        self._asgi_state: dict[str, Any] = {"connection": weakref.ref(self)}  # weak, so that no garbage cycle is left
        super().__init__(config, server_state, self._asgi_state)
        self.access_log = False
        self.logger = _request_log
        self.lost: asyncio.Future[None] = self.loop.create_future()
        self.buffer = b""  # received, and not yet given to the parser
        self._dispatcher = dispatcher
        self._state = _HEAD
        self._body_bytes_left = 0  # in state BODY
        self._header_bytes = 0  # parsed of this head; in state CHUNKED, since the last data of a chunk
        self._is_request_running = False  # from the end of its head until the application returns
        self._method = ""  # of the latest request
        self._is_long_poll = self._has_eof = False
        self._is_writing_paused = False
        self._resumed: asyncio.Event | None = None  # wakes a response without chunks
        self._head_timer: asyncio.TimerHandle | None = None
        self._checked_headers: object = None  # of the previous request; most clients send the same ones again
        self._headers_by_name: Mapping[str, str] = {}

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Note the client's certificate, and start the timer for the first head."""
        super().connection_made(transport)
        secured = transport.get_extra_info("ssl_object")
        self._asgi_state["certificate"] = certificate_of(secured) if secured is not None else None
        self._start_head_timer()

    def data_received(self, data: bytes | memoryview) -> None:
        """Give the parser as much as it may have now, and keep the rest."""
        self.server_state.default_headers = _date_header(int(time()))
        data, start = self.buffer + data, 0
        while start < len(data) and not self.transport.is_closing():
            if self._state is _BODY:
                end = min(len(data), start + self._body_bytes_left)
                self._body_bytes_left -= end - start
                super().data_received(data[start:end])
            else:
                must_wait = self._state is _HEAD and (self._is_request_running or self._is_writing_paused)
                if must_wait or (end := self._parse_to_empty_line(data, start)) == start:
                    break
            start = end
        self.buffer = data[start:]
        if len(self.buffer) > PIPELINED_BYTES_MAX and not self.transport.is_closing():
            self.transport.pause_reading()
        if not (self._is_request_running or self._is_writing_paused):
            self._start_head_timer()

    def eof_received(self) -> bool:  # type: ignore[override]
        """Keep a half-closed connection open if a whole write request runs: its client must learn the outcome."""
        if not self._is_request_running or self._state is not _HEAD or self.transport.get_extra_info("ssl_object"):
            return False
        self.shutdown()
        self._has_eof = True
        return self._method in ("PUT", "POST", "DELETE") and not self._is_long_poll

    def begin_long_poll(self) -> None:
        """Take the end of the client's stream for a disconnect during this request. A close looks no different."""
        self._is_long_poll = True
        if self._has_eof:
            self.transport.close()

    def pause_writing(self) -> None:
        """Start no further request while the client does not read its responses."""
        super().pause_writing()
        self._is_writing_paused = True

    def resume_writing(self) -> None:
        """Go on with pipelined requests."""
        super().resume_writing()
        self._is_writing_paused = False
        if self._resumed is not None:
            self._resumed.set()
        if self.buffer:
            self.loop.call_soon(self._parse_buffer)

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the timers, and resolve `lost`."""
        super().connection_lost(None)  # after an error, uvicorn's keep-alive timer would hold the connection's memory
        self.buffer = b""
        self.resume_writing()
        self._cancel_head_timer()
        if not self.lost.done():
            self.lost.set_result(None)

    # Callbacks of httptools. If one raises, uvicorn responds with 400 and closes the connection.

    def on_headers_complete(self) -> None:
        """Check the head, note how the body is framed, and have uvicorn start the request."""
        scope = cast("Scope", self.scope)
        if scope["headers"] != self._checked_headers:
            self._check_headers(scope)
        headers = scope[HEADERS_BY_NAME] = self._headers_by_name  # so trailers never count as headers
        if "host" not in headers and self.parser.get_http_version() != "1.0":
            raise ValueError("expected a Host header")  # RFC 9112, section 3.2
        if self.parser.should_upgrade():
            raise ValueError("expected another method than CONNECT")
        if "transfer-encoding" in headers:
            self._state = _CHUNKED
        elif "content-length" in headers:
            self._state, self._body_bytes_left = _BODY, int(headers["content-length"])
        super().on_headers_complete()
        self._method, self._header_bytes, self._is_request_running = scope["method"], 0, True
        self._is_long_poll = False
        if scope["path"] in bounds.HEALTH_PATHS:
            self._dispatcher.health_checks_waiting += 1
        if self._head_timer is not None:
            self._cancel_head_timer()

    def on_body(self, body: bytes) -> None:
        """Pass on a part of the body."""
        self._header_bytes = 0
        super().on_body(body)

    def on_message_complete(self) -> None:
        """Expect the next head."""
        self._state, self._header_bytes = _HEAD, 0
        cast("Scope", self.scope)[BODY_RECEIVED] = True
        super().on_message_complete()

    def send_400_response(self, msg: str) -> None:
        """Close the connection, with a 400 unless the malformed request has had its response."""
        if self._state is _HEAD or self._is_request_running:
            self._dispatcher.on_malformed()
            super().send_400_response(msg)
        else:
            self.transport.close()

    # For `listener.py`

    def respond_now(self, response: bytes) -> None:
        """Write a whole response to the running request, and discard the one that the application sends later.

        Does nothing if the response would need other headers or could not be written without waiting.
        """
        cycle, transport = self.cycle, self.transport
        is_plain = cycle.keep_alive and not cycle.response_started and cycle.transport is transport
        if is_plain and not (self._is_writing_paused or transport.is_closing()):
            transport.write(response)
            cycle.transport = cast("asyncio.Transport", _MutedTransport(transport))

    # For `Dispatcher`

    async def run_without_chunks(self, app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
        """Run an HTTP/1.0 request. A response of unknown length is written here, and ends with the connection.

        uvicorn would send it in chunks, which HTTP/1.0 does not have (RFC 9112, section 6.1).
        """
        is_streaming = False

        async def send_or_write(message: Message) -> None:
            nonlocal is_streaming
            if message["type"] == "http.response.start" and b"content-length" not in dict(message["headers"]):
                is_streaming, status = True, HTTPStatus(message["status"])
                headers = [*_date_header(int(time())), *message["headers"], (b"connection", b"close")]
                lines = b"".join(b"%b: %b\r\n" % header for header in headers)
                await self._write(b"HTTP/1.1 %d %b\r\n%b\r\n" % (status, status.phrase.encode(), lines))
            elif is_streaming:
                await self._write(message.get("body", b""))
            else:
                await send(message)

        try:
            await app(scope, receive, send_or_write)
        finally:
            if is_streaming:
                self.transport.close()
                await asyncio.shield(self.lost)  # from then on, uvicorn expects no response

    async def _write(self, data: bytes) -> None:
        if self._is_writing_paused:
            self._resumed = asyncio.Event()
            await self._resumed.wait()
        if not self.transport.is_closing():
            self.transport.write(data)

    def on_request_ended(self) -> None:
        """Go on with pipelined requests, once uvicorn has dealt with the end of this one."""
        self._is_request_running = False
        if self.buffer:
            self.loop.call_soon(self._parse_buffer)

    def _parse_buffer(self) -> None:
        if self.buffer and not self._is_request_running and not self.transport.is_closing():
            self.transport.resume_reading()
            self.data_received(b"")

    def _parse_to_empty_line(self, data: bytes, start: int) -> int:
        """Parse a head or a chunked body from `start`, at most to the next empty line. Return where parsing stopped.

        Both end with an empty line, so the parser never gets a byte of the next request. Bytes that may begin an empty
        line are held back, and so is an incomplete header line.
        """
        is_head = self._state is _HEAD
        limit = start + bounds.HEADER_BYTES_MAX - self._header_bytes
        end = data.find(_EMPTY_LINE, start, limit)
        if end >= 0:
            end += len(_EMPTY_LINE)
        elif len(data) >= limit and (is_head or limit - start < len(_EMPTY_LINE)):
            self.logger.warning("Request head or trailers too large.")
            self.send_400_response("Invalid HTTP request received.")
            return len(data)
        elif not is_head or (end := data.rfind(b"\r\n", start)) < 0:
            end = min(len(data), limit)
            end -= next((n for n in (3, 2, 1) if data.endswith(_EMPTY_LINE[:n], start, end)), 0)
        if end > start:
            self._header_bytes += end - start
            super().data_received(_UPGRADE.sub(_IGNORED_UPGRADE, data[start:end]) if is_head else data[start:end])
        return end

    def _check_headers(self, scope: Scope) -> None:
        """Raise `ValueError` for what llhttp accepts, and a proxy in front might read in another way."""
        headers = headers_of(scope)
        if sum(name == b"host" for name, _ in scope["headers"]) > 1:
            raise ValueError("expected one Host header")
        codings = [value.strip().lower() for name, value in scope["headers"] if name == b"transfer-encoding"]
        if codings not in ([], [b"chunked"]):
            raise ValueError("expected no other transfer coding than chunked")
        self._checked_headers, self._headers_by_name = list(scope["headers"]), headers

    def _start_head_timer(self) -> None:
        if self._head_timer is None:
            self._head_timer = self.loop.call_later(bounds.HEAD_S, self.transport.close)

    def _cancel_head_timer(self) -> None:
        if self._head_timer is not None:
            self._head_timer.cancel()
            self._head_timer = None
