"""Sends the head of a request together with its body. httpcore2 sends them one by one, and etcd would wake up twice."""

import ssl
from collections.abc import Iterable

import httpcore2

END_OF_HEAD = b"\r\n\r\n"


class WholeRequests(httpcore2.AnyIOBackend):
    """Network backend whose streams coalesce a request's head and body."""

    async def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[httpcore2.SOCKET_OPTION] | None = None,
    ) -> httpcore2.AsyncNetworkStream:
        return _Stream(await super().connect_tcp(host, port, timeout, local_address, socket_options))


class _Stream(httpcore2.AsyncNetworkStream):
    """Every request of the gateway has a body, and JSON never ends like a head."""

    def __init__(self, stream: httpcore2.AsyncNetworkStream) -> None:
        self._stream = stream
        self._head = b""
        self.read, self.aclose, self.get_extra_info = stream.read, stream.aclose, stream.get_extra_info  # type: ignore[method-assign]

    async def write(self, buffer: bytes, timeout: float | None = None) -> None:
        if buffer.endswith(END_OF_HEAD):
            self._head = buffer
        elif buffer:
            head, self._head = self._head, b""
            await self._stream.write(head + buffer, timeout)

    async def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, timeout: float | None = None
    ) -> httpcore2.AsyncNetworkStream:
        return _Stream(await self._stream.start_tls(ssl_context, server_hostname, timeout))
