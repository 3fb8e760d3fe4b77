"""uvicorn's HTTP protocol, without its server.

That one takes the signals of the process, exits the process when a port is in use, leaves its listener open when its
task is cancelled (its issue 1579), and does not know how to renew a certificate. So connections are accepted here, and
each is a task that ends with the server.
"""

import asyncio
import logging
import socket
import sys
from contextlib import suppress
from email.utils import formatdate
from functools import lru_cache
from time import time
from typing import Any, Self
from urllib.parse import unquote

import anyio
import h11
import uvicorn
from uvicorn._types import HTTPScope
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.server import ServerState

from mpreg_admin_http import bounds, plain
from mpreg_admin_http.flow import Flow
from mpreg_admin_http.guard import Guard
from mpreg_core import Tls
from mpreg_core.sockets import certificate_of

_log = logging.getLogger(__name__)

REPEAT_S = 60
"""How often the same warning about requests is logged, at most."""

ACCEPT_AGAIN_S = 0.05
"""How long to wait if the system has no file or memory left for a new connection."""


class Seldom(logging.Filter):
    """Drops a warning that was logged a moment ago: strangers cause them, and must not fill the log.

    Errors with an exception pass. uvicorn's lines get an event here. Its advice to install WebSockets is left out.
    """

    def __init__(self) -> None:
        super().__init__()
        self.said: dict[str, float] = {}  # message without its arguments -> when, in s

    def filter(self, record: logging.LogRecord) -> bool:
        """See `logging.Filter`."""
        record.event = "HttpBroke"
        if "WebSocket library" in record.msg:
            return False
        if record.exc_info is None:
            if 0 <= record.created - self.said.get(record.msg, 0) < REPEAT_S:
                return False
            self.said[record.msg] = record.created
        return True


SELDOM = Seldom()
_of_requests = logging.getLogger(f"{__name__}.requests")  # uvicorn's own one may be in use by the program
_of_requests.addFilter(SELDOM)


@lru_cache(maxsize=1)
def _date(now_s: int) -> list[tuple[bytes, bytes]]:
    return [(b"date", formatdate(now_s, usegmt=True).encode())]


class TaskScope:
    """Ends a request that has a task of its own. An `anyio.CancelScope` takes a quarter of a short request's time."""

    __slots__ = ("_is_cancelled", "_task")

    def __enter__(self) -> Self:
        task = asyncio.current_task()
        assert task is not None
        self._task, self._is_cancelled = task, False
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: object) -> bool:
        if not (self._is_cancelled and kind is asyncio.CancelledError):
            return False
        return self._task.uncancel() == 0  # else the whole server ends

    def cancel(self) -> None:
        """End it: whoever asked hears why."""
        self._is_cancelled = True
        self._task.cancel()


class _Connection(H11Protocol):
    """uvicorn waits for the head of a request for ever, so silent connections could take all places.

    Plain requests are answered here. After the first other request, h11 has the connection to its end.

    The client's certificate comes to the application in the scope's `state`, as does the body of a plain request.
    """

    flow: Flow

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.access_log = False
        self.logger = _of_requests
        self.lost: asyncio.Future[None] = self.loop.create_future()
        self._late: asyncio.TimerHandle | None = None
        self._task: asyncio.Task[None] | None = None  # of the latest plain request
        self._is_plain = True
        self._answered_at = 0.0
        self._next = b""  # what came while a plain request is answered

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self.flow = Flow(transport, self._ahead, lambda: len(self.cycle.body) if self.cycle else 0, self._give_up)
        secured = transport.get_extra_info("ssl_object")
        self.app_state["certificate"] = certificate_of(secured) if secured is not None else None
        self._expect_head()

    def _ahead(self) -> int:
        """How many bytes of later requests have come."""
        return len(self._next) + len(self.conn._receive_buffer)  # `trailing_data` would copy them

    def _give_up(self) -> None:
        """If an answer could not even begin, the connection is of no use any more."""
        if not self.cycle.response_started:
            self.cycle.disconnected = True
            self.transport.abort()

    def eof_received(self) -> bool:  # type: ignore[override]
        """True if the connection stays for an answer: a client that has sent its write must hear how it ended."""
        cycle = self.cycle
        if cycle is None or cycle.more_body or cycle.response_started or self.scheme == "https":
            return False
        cycle.keep_alive = False
        return cycle.scope["method"] in ("PUT", "POST", "DELETE")

    def shutdown(self) -> None:
        """Close it after its answer. h11 refuses that if the client has broken the protocol."""
        try:
            super().shutdown()
        except h11.LocalProtocolError:
            self.transport.close()

    def data_received(self, data: bytes) -> None:
        self.server_state.default_headers = _date(int(time()))
        if self._is_plain:
            if self.cycle is not None and not self.cycle.response_complete:
                self._next += data
                self.flow.pause_reading()
                return
            request = plain.read(data)
            if request is not None:
                self._answer(*request)
                return
            self._is_plain = False
        super().data_received(data)
        if self.cycle is None or self.cycle.response_complete:
            self._expect_head()
        else:
            self._expect_nothing()

    def _answer(self, method: bytes, target: bytes, headers: plain.Headers, body: bytes) -> None:
        """Answer a plain request, as uvicorn does with others."""
        if self._late is not None:
            self._expect_nothing()
        path, _, query = target.partition(b"?")
        scope: HTTPScope = {
            "type": "http",
            "asgi": {"version": self.asgi_version, "spec_version": "2.3"},
            "http_version": "1.1",
            "server": self.server,
            "client": self.client,
            "scheme": self.scheme or "http",
            "method": method.decode(),
            "root_path": "",
            "path": unquote(path.decode()) if b"%" in path else path.decode(),
            "raw_path": path,
            "query_string": query,
            "headers": headers.raw,
            "mpreg.headers": headers.by_name,  # type: ignore[typeddict-unknown-key]
            "state": {**self.app_state, "body": body},
            "extensions": {bounds.WHOLE: {}},
        }
        self.cycle = plain.Cycle(self, scope, body)
        answering = self.cycle.run_asgi(self.app)
        if scope["path"] in bounds.AT_ONCE and not self.flow.write_paused:
            with suppress(StopIteration):  # a task would stand behind those of all other requests
                answering.send(None)
            return
        self._task = self.loop.create_task(answering)

    def leave_task(self) -> None:
        """The connection has ended. If its request goes on, the server has its task from now on."""
        if self._task is not None and not self._task.done():
            self.tasks.add(self._task)
            self._task.add_done_callback(self.tasks.discard)

    def send_400_response(self, msg: str) -> None:
        """End the connection. If its request has an answer, that was the last one; if not, this is its answer."""
        if (error := sys.exception()) is not None:
            error.__traceback__ = error.__context__ = None  # h11's frames hold it, and with it the whole connection
        try:
            super().send_400_response(msg)
        except h11.LocalProtocolError:
            self.transport.close()
        if self.cycle is not None:
            self.cycle.disconnected = True

    def on_response_complete(self) -> None:
        self._answered_at = self.loop.time()
        if self._is_plain and self.timeout_keep_alive_task is not None:  # a timer for each request takes too long
            self.flow.resume_reading()
        else:
            super().on_response_complete()
        if self._next and not self.transport.is_closing():
            data, self._next = self._next, b""
            self.data_received(data)

    def timeout_keep_alive_handler(self) -> None:
        """End the connection, unless it has had requests since the timer was set."""
        self.timeout_keep_alive_task = None
        if self.cycle.response_complete:
            left_s = self._answered_at + self.timeout_keep_alive - self.loop.time()
            if left_s > 0:
                self.timeout_keep_alive_task = self.loop.call_later(left_s, self.timeout_keep_alive_handler)
            else:
                self.shutdown()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.flow.end()
        self._unset_keepalive_if_required()
        self._expect_nothing()
        if not self.lost.done():
            self.lost.set_result(None)

    def _expect_head(self) -> None:
        if self._late is None:
            self._late = self.loop.call_later(bounds.HEAD_S, self.transport.close)

    def _expect_nothing(self) -> None:
        if self._late is not None:
            self._late.cancel()
            self._late = None


class _Config(uvicorn.Config):
    def configure_logging(self) -> None:
        """Leave the loggers to the program, which may have a uvicorn of its own."""


class _Server:
    def __init__(self, app: Guard, sock: socket.socket, tls: Tls | None) -> None:
        self.state = ServerState()
        self._app = app
        app.running = TaskScope
        self._tls = tls
        self._sock = sock
        self._loop = asyncio.get_running_loop()
        self._config = _Config(
            app,
            http=_Connection,
            ws="none",
            lifespan="off",
            interface="asgi3",
            proxy_headers=False,
            server_header=False,
            timeout_keep_alive=bounds.KEEP_ALIVE_S,
            h11_max_incomplete_event_size=bounds.HEADER_BYTES_MAX,
        )
        self._config.load()

    async def accept(self, connections: anyio.abc.TaskGroup) -> None:
        """Take connections until cancelled. Each is a task of `connections`."""
        while True:
            try:
                accepted, address = await self._loop.sock_accept(self._sock)
            except OSError:  # it is gone already, or there are too many open files
                self._app.connections.make_room()
                await anyio.sleep(ACCEPT_AGAIN_S)
            else:
                connections.start_soon(self._serve, accepted, address[:2])

    async def _serve(self, accepted: socket.socket, address: tuple[str, int]) -> None:
        """Serve one connection to its end. Whatever goes wrong in it stays in it."""
        with anyio.CancelScope() as scope, self._app.connections.hold(address, scope.cancel):
            if scope.cancel_called:  # there is no room
                accepted.close()
                return
            connection = _Connection(self._config, self.state, {})
            try:
                bounds.end_if_unread(accepted)
                transport, _ = await self._loop.connect_accepted_socket(
                    lambda: connection,
                    accepted,
                    ssl=self._tls.incoming("routing") if self._tls else None,  # anew, as it may have been renewed
                    ssl_handshake_timeout=bounds.HEAD_S if self._tls else None,
                )
            except Exception as error:
                if not isinstance(error, OSError):  # that one is gone already, or does not speak TLS
                    _log.warning("a connection broke", exc_info=True, extra={"event": "HttpBroke"})
                error.__traceback__ = None  # its frames hold it, and with it 256 KB of asyncio's TLS
                accepted.close()
                return
            try:
                await connection.lost
            finally:
                connection.leave_task()
                with suppress(AttributeError):  # Python 3.11.2 raises it if the transport was closed twice
                    transport.abort()


async def serve_asyncio(
    app: Guard, sock: socket.socket, tls: Tls | None, stopping: anyio.Event, ready: anyio.Event
) -> None:
    """Serve from a listening socket until `stopping` is set; sets `ready` once it does. Must not be cancelled."""
    server = _Server(app, sock, tls)
    async with anyio.create_task_group() as connections:
        async with anyio.create_task_group() as accepting:
            accepting.start_soon(server.accept, connections)
            ready.set()
            await stopping.wait()
            accepting.cancel_scope.cancel()
        sock.close()
        for connection in tuple(server.state.connections):
            connection.shutdown()
        connections.cancel_scope.deadline = anyio.current_time() + bounds.STOP_S
    for task in server.state.tasks:
        task.cancel()
    await anyio.lowlevel.checkpoint()  # lets the loop close what was aborted
