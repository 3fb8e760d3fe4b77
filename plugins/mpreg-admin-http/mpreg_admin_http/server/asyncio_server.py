"""The HTTP server on asyncio: an accept loop of our own around uvicorn's protocol.

`uvicorn.Server` takes the signals of the process, exits the process when a port is in use, leaves its listener open
when its task is cancelled (its issue 1579), and cannot renew a certificate. So connections are accepted here, and each
is a task that ends with the server.
"""

import asyncio
import logging
import socket
from typing import Self

import anyio
import uvicorn
from uvicorn.server import ServerState

from mpreg_admin_http import bounds
from mpreg_admin_http.asgi.guard import Guard
from mpreg_admin_http.server.protocol import Dispatcher, HttpConnection
from mpreg_core import Tls
from mpreg_core.sockets import begins_handshake

_log = logging.getLogger("mpreg_admin_http.asyncio_server")

ACCEPT_RETRY_S = 0.05
"""Delay before the next accept if the system has no file or memory left for a new connection."""


class TaskScope:
    """Cancel scope of a request that has its own task. An `anyio.CancelScope` costs much of a short request's time."""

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
        """Cancel the request. `Guard` then sends the client an error."""
        self._is_cancelled = True
        self._task.cancel()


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
        self._dispatcher = Dispatcher(app, app.on_malformed)
        self._config = _Config(
            self._dispatcher,
            http=HttpConnection,
            ws="none",
            lifespan="off",
            interface="asgi3",
            proxy_headers=False,
            server_header=False,
            timeout_keep_alive=bounds.KEEP_ALIVE_S,
        )
        self._config.load()

    async def accept(self, connections: anyio.abc.TaskGroup) -> None:
        """Accept connections until cancelled. Each is a task of `connections`."""
        while True:
            try:
                accepted, address = await self._loop.sock_accept(self._sock)
            except OSError:  # the client has disconnected, or there are too many open files
                self._app.connections.evict()
                await anyio.sleep(ACCEPT_RETRY_S)
            else:
                connections.start_soon(self._serve, accepted, address[:2])

    async def _serve(self, accepted: socket.socket, address: tuple[str, int]) -> None:
        """Serve one connection to its end. Whatever goes wrong in it stays in it."""
        with anyio.CancelScope() as scope, self._app.connections.hold(address, scope.cancel):
            if scope.cancel_called:  # the connection limit is reached
                accepted.close()
                return
            connection = HttpConnection(self._config, self.state, self._dispatcher)
            try:
                bounds.end_if_unread(accepted)
                with anyio.fail_after(bounds.HEAD_S):
                    tls = self._tls if self._tls is not None and await begins_handshake(accepted) else None
                transport, _ = await self._loop.connect_accepted_socket(
                    lambda: connection,
                    accepted,
                    ssl=tls.incoming("routing") if tls else None,  # the certificate may be renewed
                    ssl_handshake_timeout=bounds.HEAD_S if tls else None,
                )
            except Exception as error:
                if not isinstance(error, OSError):  # an OSError is a disconnect, or a failed handshake
                    _log.warning("a connection broke", exc_info=True, extra={"event": "HttpBroke"})
                error.__traceback__ = None  # breaks a cycle that holds asyncio's TLS buffer of 256 KB
                accepted.close()
                return
            except BaseException:  # it was evicted before its first byte
                accepted.close()
                raise
            try:
                await connection.lost
            finally:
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
