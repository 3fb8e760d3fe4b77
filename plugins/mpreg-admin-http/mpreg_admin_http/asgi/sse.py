"""Server-sent events (WHATWG HTML, 9.2): a response that lasts until the client, its source or the node ends."""

import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager

import anyio
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from mpreg_admin_http.asgi.errors import HEADERS, error_body, error_response
from mpreg_core import MpregError, UnauthenticatedError

HEARTBEAT_S = 15.0
"""A comment this often keeps proxies from closing a quiet stream, and finds clients that are gone."""

TOKEN_CHECK_S = 5.0
"""Interval of the check whether a token has expired, because the wall clock may jump."""

GRANTS_CHECK_S = 2.0
"""Interval at which streams and long polls look for a revocation and a reload of the roles."""

DRAIN_S = 0.2
"""Timeout for ending the stream of a client that does not read."""

BATCH_BYTES = 16 * 1024


def frame(data: bytes, *, id: str = "", event: str = "") -> bytes:
    """Encode one event. `data` is JSON, which has no raw line ends; `id` and `event` are trusted."""
    head = (f"id: {id}\n" if id else "") + (f"event: {event}\n" if event else "")
    return head.encode() + b"data: " + data + b"\n\n"


Turn = Callable[[], Awaitable[None]]
"""Waits until this stream may do the next part of its work."""


class Sink:
    """The writing end of a stream. It blocks while the client is slow (backpressure), so a source needs no queue."""

    def __init__(self, send: Send, turn: Turn = anyio.lowlevel.checkpoint) -> None:
        self._send = send
        self._turn = turn
        self._lock = anyio.Lock()
        self.opened = False

    async def open(self) -> None:
        """Send the headers. Until then, an error of the source can still become an error response."""
        if not self.opened:
            self.opened = True
            headers = {**HEADERS, "content-type": "text/event-stream", "x-accel-buffering": "no"}
            raw = [(name.encode(), value.encode()) for name, value in headers.items()]
            await self._send({"type": "http.response.start", "status": 200, "headers": raw})
            await self.write(b": open\n\n")

    async def write(self, chunk: bytes, *, more: bool = True) -> None:
        """Send one whole frame."""
        async with self._lock:
            await self._send({"type": "http.response.body", "body": chunk, "more_body": more})

    async def write_all(self, frames: Iterable[bytes]) -> None:
        """Send whole frames, many at once if they are small: each call takes far longer than a frame.

        To make them may take long, too, so each part waits for its turn.
        """
        waiting, size = [], 0
        for each in frames:
            waiting.append(each)
            size += len(each)
            if size >= BATCH_BYTES:
                await self.write(b"".join(waiting))
                await self._turn()
                waiting, size = [], 0
        if waiting:
            await self.write(b"".join(waiting))


Source = Callable[[Sink], Awaitable[None]]


class Streams:
    """The open event streams of a service, to end them together. A waiting task in each would take 5 kB."""

    def __init__(self) -> None:
        self._scopes: set[anyio.CancelScope] = set()
        self.ended = False

    def end(self) -> None:
        """Cancel all streams, and any later one at once."""
        self.ended = True
        for scope in tuple(self._scopes):
            scope.cancel()

    @contextmanager
    def hold(self, scope: anyio.CancelScope) -> Iterator[None]:
        """Register the cancel scope of a stream while it is open."""
        self._scopes.add(scope)
        if self.ended:
            scope.cancel()
        try:
            yield
        finally:
            self._scopes.discard(scope)


class EventStream(Response):
    """Runs `source` until it returns, the client goes, or all `streams` end: then the last event is `drain`.

    At `expires_ms` of the wall clock, unless that is 0, the client's token has expired: the last event is an error. It
    also is if `authorize` raises, as it does after a revocation.
    """

    def __init__(
        self,
        source: Source,
        streams: Streams,
        expires_ms: int = 0,
        turn: Turn = anyio.lowlevel.checkpoint,
        authorize: Callable[[], Awaitable[None]] | None = None,
        credential: str = "token",
    ) -> None:
        self._credential = credential
        self._authorize = authorize
        self._turn = turn
        self._source = source
        self._streams = streams
        self._expires_ms = expires_ms
        self._failure: MpregError | None = None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the stream, as an ASGI application."""
        sink = Sink(send, self._turn)
        async with anyio.create_task_group() as group:
            with self._streams.hold(group.cancel_scope):
                group.start_soon(_heartbeat, receive, sink, group.cancel_scope)
                if self._expires_ms:
                    group.start_soon(self._end_with_token, group.cancel_scope)
                if self._authorize is not None:
                    group.start_soon(self._end_with_grants, self._authorize, group.cancel_scope)
                if scope["method"] != "HEAD":
                    await self._run(sink)
            group.cancel_scope.cancel()
        if self._failure is not None and not sink.opened:
            await error_response(self._failure)(scope, receive, send)
            return
        with anyio.move_on_after(DRAIN_S):
            await sink.open()
            if self._failure is not None:
                await sink.write(frame(error_body(self._failure), event="error"))
            elif self._streams.ended:
                await sink.write(frame(b"{}", event="drain"))
            await sink.write(b"", more=False)

    async def _end_with_token(self, scope: anyio.CancelScope) -> None:
        while (left_s := self._expires_ms / 1000 - time.time()) > 0:
            await anyio.sleep(min(left_s, TOKEN_CHECK_S))
        self._failure = UnauthenticatedError(f"the {self._credential} has expired; get another")
        scope.cancel()

    async def _end_with_grants(self, authorize: Callable[[], Awaitable[None]], scope: anyio.CancelScope) -> None:
        self._failure = await until_refused(authorize)
        scope.cancel()

    async def _run(self, sink: Sink) -> None:
        try:
            await self._source(sink)
        except MpregError as error:
            self._failure = error


async def until_refused(authorize: Callable[[], Awaitable[None]]) -> MpregError:
    """Authorize an open call again and again, and return the first error."""
    while True:
        await anyio.sleep(GRANTS_CHECK_S)
        try:
            await authorize()
        except MpregError as error:
            return error


async def _heartbeat(receive: Receive, sink: Sink, scope: anyio.CancelScope) -> None:
    """Send heartbeats, and cancel the stream when the client disconnects."""
    while True:
        with anyio.move_on_after(HEARTBEAT_S) as rest:
            while (await receive())["type"] != "http.disconnect":
                pass
        if not rest.cancelled_caught:
            scope.cancel()
            return
        if sink.opened:
            await sink.write(b": alive\n\n")
