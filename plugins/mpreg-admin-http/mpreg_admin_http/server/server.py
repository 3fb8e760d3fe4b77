"""Binds and runs the HTTP server: uvicorn on asyncio, hypercorn on trio. It starts and stops with its task.

Neither was made to be embedded in a program. So the socket is bound here, before the service reports that it has
started. The server runs shielded, and cancelling its task only starts a shutdown of bounded time.
"""

import asyncio
import errno
import socket
from collections.abc import Awaitable, Callable

import anyio
from anyio.abc import TaskStatus

from mpreg_admin_http.asgi.guard import Guard
from mpreg_core import ConfigError, Endpoint, Tls, TransportError
from mpreg_core.sockets import not_inherited

GRACE_S = 0.4
"""Grace period for running requests once the service stops."""

BACKLOG = 256

HYPERCORN = "hypercorn[trio]>=0.19.2,<0.20"
"""The requirement of the extra `trio`."""


async def bind(endpoint: Endpoint, setting: str, *, dual_stack: bool = False) -> socket.socket:
    """Listen on the endpoint. `setting` is the configuration key that moves it. Raises `TransportError`.

    With `dual_stack`, `0.0.0.0` takes IPv6, too. `::` always takes IPv4.
    """
    host = "::" if dual_stack and endpoint.host == "0.0.0.0" else endpoint.host
    try:
        found = await anyio.getaddrinfo(host, endpoint.port, type=socket.SOCK_STREAM)
    except OSError as error:
        message = f"expected a host name or address of this machine, got {endpoint.host!r} ({error.strerror})"
        raise TransportError(message, where=setting) from None
    # A name such as `localhost` may resolve to both families. Prefer IPv4, which users expect.
    family, kind, protocol, _, address = min(found, key=lambda info: info[0] != socket.AF_INET)
    sock = not_inherited(socket.socket(family, kind, protocol))
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if address[0] == "::":
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        sock.bind(address)
        sock.listen(BACKLOG)
        sock.setblocking(False)
    except OSError as error:
        sock.close()
        hint = "stop the other program or set another" if error.errno == errno.EADDRINUSE else "correct"
        message = f"cannot listen on {endpoint}: {(error.strerror or str(error)).lower()}; {hint} {setting}"
        raise TransportError(message, where=setting) from None
    return sock


def endpoint_of(sock: socket.socket) -> Endpoint:
    """Return the endpoint on which a socket listens."""
    host, port = sock.getsockname()[:2]
    return Endpoint(host, port)


async def serve(
    app: Guard,
    sock: socket.socket,
    tls: Tls | None,
    stopping: anyio.Event,
    *,
    task_status: TaskStatus[None] = anyio.TASK_STATUS_IGNORED,
) -> None:
    """Serve until `stopping` is set or the task is cancelled; closes the socket. Ends within a second of it."""
    with sock:
        async with anyio.create_task_group() as group:
            ready = anyio.Event()
            group.start_soon(_run_shielded, app, sock, tls, stopping, ready)
            try:
                await ready.wait()
                task_status.started()
                await stopping.wait()
            finally:
                stopping.set()


async def _run_shielded(
    app: Guard, sock: socket.socket, tls: Tls | None, stopping: anyio.Event, ready: anyio.Event
) -> None:
    with anyio.CancelScope(shield=True):
        async with anyio.create_task_group() as group:
            group.start_soon(_end_requests, app, stopping)
            await server_for(_backend())(app, sock, tls, stopping, ready)
            group.cancel_scope.cancel()
    if not stopping.is_set():
        raise TransportError("the HTTP server stopped unexpectedly; see the log", where=str(endpoint_of(sock)))


async def _end_requests(app: Guard, stopping: anyio.Event) -> None:
    await stopping.wait()
    await anyio.sleep(GRACE_S)
    app.cancel_all()


def _backend() -> str:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return "trio"
    return "asyncio"


def server_for(backend: str) -> Callable[[Guard, socket.socket, Tls | None, anyio.Event, anyio.Event], Awaitable[None]]:
    """Return the server for an event loop. Raises `ConfigError` if it is not installed."""
    if backend == "asyncio":
        from mpreg_admin_http.server.asyncio_server import serve_asyncio

        return serve_asyncio
    try:
        from mpreg_admin_http.server.trio_server import serve_trio
    except ImportError:
        message = f"the trio backend needs hypercorn: install '{HYPERCORN}', or run with --backend asyncio"
        raise ConfigError(message) from None
    return serve_trio
