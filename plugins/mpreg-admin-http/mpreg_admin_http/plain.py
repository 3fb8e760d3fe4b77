"""Short requests without h11, which takes most of the time that they need.

A request is plain if it came whole, as nearly all programs send it. uvicorn and h11 have all others: those in parts,
with an `Expect` or `Upgrade`, with a chunked body, and whatever is malformed.
"""

import asyncio
import re
from collections.abc import Mapping
from functools import lru_cache
from http import HTTPStatus
from types import MappingProxyType
from typing import Any, NamedTuple

from uvicorn._types import HTTPScope
from uvicorn.protocols.http.h11_impl import H11Protocol, RequestResponseCycle

from mpreg_admin_http.bounds import HEADER_BYTES_MAX

_NAME = rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]++"  # RFC 9110, section 5.6.2
_HEADER = re.compile(rb"(%b):([\t -~\x80-\xff]*+)\r\n" % _NAME)
_FIRST = re.compile(rb"(GET|HEAD|PUT|POST|DELETE) (/[!-~]*+) HTTP/1\.1\r\n")
_HEADERS = re.compile(rb"(?:%b:[\t -~\x80-\xff]*+\r\n)++" % _NAME)
_UNUSUAL = {"transfer-encoding", "expect", "upgrade", "te", "trailer"}

REMEMBERED_BYTES_MAX = 1024
"""A program sends the same headers again and again. If they are no longer than this, they are read once."""


class Headers(NamedTuple):
    """As ASGI has them, by their lower-case names, and the length of the body."""

    raw: tuple[tuple[bytes, bytes], ...]
    by_name: Mapping[str, str]
    length: int


def read(data: bytes) -> tuple[bytes, bytes, Headers, bytes] | None:
    """Method, target, headers and body of a request; None if it is not plain."""
    first, end = _FIRST.match(data), data.find(b"\r\n\r\n", 0, HEADER_BYTES_MAX)
    if first is None or end < 0:
        return None
    lines, body = data[first.end() : end + 2], data[end + 4 :]
    headers = _headers(lines) if len(lines) <= REMEMBERED_BYTES_MAX else _headers.__wrapped__(lines)
    return (first[1], first[2], headers, body) if headers is not None and headers.length == len(body) else None


@lru_cache(maxsize=256)
def _headers(lines: bytes) -> Headers | None:
    if _HEADERS.fullmatch(lines) is None:
        return None
    raw = tuple((name.lower(), value.strip(b" \t")) for name, value in _HEADER.findall(lines))
    by_name = {name.decode(): value.decode("latin-1") for name, value in raw}
    length = by_name.get("content-length", "0")
    if (
        len(by_name) < len(raw)  # which of two `Host` or `Content-Length` counts is for h11 to say
        or "host" not in by_name
        or not _UNUSUAL.isdisjoint(by_name)
        or by_name.get("connection", "keep-alive").lower() != "keep-alive"
        or not (length.isascii() and length.isdigit() and len(length) < 10)
    ):
        return None
    return Headers(raw, MappingProxyType(by_name), int(length))


@lru_cache(maxsize=512)
def _begin(status: int, headers: tuple[tuple[bytes, bytes], ...]) -> tuple[bytes, bool, bool]:
    """The head of an answer but for its date; whether the body goes in chunks; whether the connection ends."""
    lines = b"".join(b"%b: %b\r\n" % header for header in headers)
    assert lines.count(b"\n") == len(headers), "a header would have begun another one"
    names = {name.lower(): value for name, value in headers}
    is_chunked = b"content-length" not in names and status not in (204, 304)
    if is_chunked:
        lines += b"transfer-encoding: chunked\r\n"
    begin = b"HTTP/1.1 %d %b\r\n%b" % (status, HTTPStatus(status).phrase.encode(), lines)
    return begin, is_chunked, names.get(b"connection") == b"close"


class Cycle(RequestResponseCycle):
    """A plain request and its answer, which is written at once with its head."""

    _head = b""
    _is_chunked = _closes = False
    _news: asyncio.Event | None = None
    keep_alive = True
    disconnected = waiting_for_100_continue = more_body = response_started = response_complete = False

    def __init__(self, connection: H11Protocol, scope: HTTPScope, body: bytes) -> None:
        """It takes only what a plain request needs."""
        self.scope, self.body = scope, bytearray(body)
        self.transport, self.flow, self.logger = connection.transport, connection.flow, connection.logger
        self.default_headers = connection.server_state.default_headers
        self.on_response = connection.on_response_complete

    @property
    def message_event(self) -> asyncio.Event:  # type: ignore[override]
        """It is set if `receive` has something to tell. Only streams need it, so it is made late."""
        if self._news is None:
            self._news = asyncio.Event()
            self._news.set()
        return self._news

    async def send(self, message: Any) -> None:
        """See uvicorn. What starts an answer may have its whole body: `bounds.WHOLE`."""
        if self.flow.write_paused and not self.disconnected:
            await self.flow.drain()
        if self.disconnected:
            return
        if message["type"] == "http.response.start":
            assert not self.response_started
            self.response_started = True
            begin, self._is_chunked, self._closes = _begin(message["status"], tuple(message["headers"]))
            self._head = b"%b%b: %b\r\n\r\n" % (begin, *self.default_headers[0])
            if "body" not in message:
                return
        else:
            assert message["type"] == "http.response.body"
        assert self.response_started
        assert not self.response_complete
        body, is_last = message.get("body", b""), not message.get("more_body", False)
        if self.scope["method"] == "HEAD":
            body = b""
        elif self._is_chunked:
            body = b"%x\r\n%b\r\n" % (len(body), body) if body else b""
            if is_last:
                body += b"0\r\n\r\n"
        self.transport.write(self._head + body)
        self._head = b""
        if is_last:
            self.response_complete = True
            if self._news is not None:
                self._news.set()
            if self._closes or not self.keep_alive:
                self.transport.close()
            self.on_response()
