"""The HTTP server on trio: hypercorn's connections under a nursery of our own.

hypercorn's documented `serve` accepts the connections itself, so it allows no limit on them, and no certificate that
is renewed. It also writes in a shielded scope, so one client that does not read would keep it from ever ending.
The classes used here are not documented. Therefore the extra `trio` names the releases that were tested.
"""

import logging
import socket
from functools import partial
from typing import Any, cast

import anyio
import trio
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.config import Config
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext
from hypercorn.utils import ClientDisconnectedError

from mpreg_admin_http import bounds
from mpreg_admin_http.asgi.guard import Guard
from mpreg_core import Tls
from mpreg_core.sockets import HANDSHAKE, certificate_of

_log = logging.getLogger("mpreg_admin_http.trio_server")


def _keep_record(record: logging.LogRecord) -> bool:
    """Give a log record of hypercorn its event name. Return False if any client can cause the record.

    If junk comes after a request, hypercorn closes the stream while it still writes to it. A response to a client that
    has left raises `ClientDisconnectedError`.
    """
    record.event = "HttpBroke"
    if not (record.exc_info and (error := record.exc_info[1])):
        return True
    _, others = BaseExceptionGroup("", [error]).split((trio.BusyResourceError, ClientDisconnectedError))
    return others is not None


_request_log = logging.getLogger(f"{__name__}.requests")  # hypercorn's own one may be in use by the program
_request_log.addFilter(_keep_record)


async def serve_trio(
    app: Guard, sock: socket.socket, tls: Tls | None, stopping: anyio.Event, ready: anyio.Event
) -> None:
    """Serve from a listening socket until `stopping` is set; sets `ready` once it does. Must not be cancelled."""
    connections = _Server(app, tls)
    listener = trio.SocketListener(trio.socket.from_stdlib_socket(sock))
    async with trio.open_nursery() as open_ones:
        async with trio.open_nursery() as accepting:
            accepting.start_soon(
                partial(trio.serve_listeners, connections.serve, [listener], handler_nursery=open_ones)
            )
            ready.set()
            await stopping.wait()
            accepting.cancel_scope.cancel()
        await connections.end()
        open_ones.cancel_scope.cancel()


class _NoHalfClose:
    """A stream that reports the end of its input as a lost client, as uvicorn does.

    hypercorn takes it for a half-close. A response that streams would then hold its subscription until a write fails.
    """

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    async def receive_some(self, max_bytes: int) -> bytes | bytearray:
        if received := await self._stream.receive_some(max_bytes):
            return received
        raise trio.BrokenResourceError("the client has closed the connection")


class _Server:
    """The open connections of one listener."""

    def __init__(self, app: Guard, tls: Tls | None) -> None:
        self._tls = tls
        self._limiter = app.connections
        self._config = _config()
        self._app = ASGIWrapper(cast("Any", app))  # hypercorn's own types for ASGI are stricter than Starlette's
        self._context = WorkerContext(None)
        self._streams: set[trio.SocketStream] = set()
        self._idle = trio.Event()

    async def serve(self, stream: trio.SocketStream) -> None:
        """Serve one connection to its end. Whatever goes wrong in it stays in it."""
        self._streams.add(stream)
        try:
            address = stream.socket.getpeername()[:2]
            bounds.end_if_unread(cast("socket.socket", stream.socket))
            with self._limiter.hold(address, stream.socket.close):
                state: Any = {"certificate": None}
                secured: trio.SocketStream | trio.SSLStream[trio.SocketStream] = stream
                with trio.fail_after(bounds.HEAD_S):
                    if self._tls is not None and await stream.socket.recv(1, socket.MSG_PEEK) == HANDSHAKE:
                        secured = trio.SSLStream(stream, self._tls.incoming("routing"), server_side=True)
                        await secured.do_handshake()
                        state["certificate"] = certificate_of(secured._ssl_object)
                await TCPServer(self._app, self._config, self._context, state, cast("Any", _NoHalfClose(secured)))
        except OSError, trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError:
            # The client has disconnected, was evicted, or failed the handshake.
            await trio.aclose_forcefully(stream)
        except Exception:
            _log.warning("a connection broke", exc_info=True, extra={"event": "HttpBroke"})
        finally:
            self._streams.discard(stream)
            if not self._streams:
                self._idle.set()

    async def end(self) -> None:
        """Close idle connections now, let busy ones finish for `STOP_S`, and then close the rest."""
        await self._context.terminated.set()
        with trio.move_on_after(bounds.STOP_S):
            while self._streams:
                self._idle = trio.Event()
                await self._idle.wait()
        for stream in tuple(self._streams):
            stream.socket.close()


def _config() -> Config:
    config = Config()
    config.errorlog = _request_log
    config.loglevel = "WARNING"
    config.include_server_header = False
    config.keep_alive_timeout = bounds.KEEP_ALIVE_S
    config.h11_max_incomplete_size = bounds.HEADER_BYTES_MAX
    return config
