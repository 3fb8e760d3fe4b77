"""Connections to etcd: TLS with the current certificate files, and one write for each request.

httpcore2 sends the head and the body of a request one by one, and etcd would wake up twice.
"""

import ssl
from collections.abc import Iterable

import anyio
import httpcore2

from mpreg_consensus_etcd.options import EtcdOptions
from mpreg_core.sockets import bound_retransmission, check_pem_sizes, keep_alive

END_OF_HEAD = b"\r\n\r\n"


class Network(httpcore2.AnyIOBackend):
    """Network backend of the gateway. `connects` counts the connections that it has opened."""

    def __init__(self, options: EtcdOptions) -> None:
        self._options = options
        self.connects = 0

    async def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[httpcore2.SOCKET_OPTION] | None = None,
    ) -> httpcore2.AsyncNetworkStream:
        stream = await super().connect_tcp(host, port, timeout, local_address, socket_options)
        self.connects += 1
        connected = stream.get_extra_info("socket")  # a watch only reads, so nothing else would show that it is dropped
        keep_alive(connected, 1, self._options.timeout)
        bound_retransmission(connected, self._options.timeout)
        return _Stream(stream, self._options)


class _Stream(httpcore2.AsyncNetworkStream):
    """Every request of the gateway has a body, and JSON never ends like a head."""

    def __init__(self, stream: httpcore2.AsyncNetworkStream, options: EtcdOptions) -> None:
        self._stream = stream
        self._options = options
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
        """Read the files for each connection, so that a renewed certificate needs no restart."""
        try:
            context = await anyio.to_thread.run_sync(_tls_context, self._options)
        except BaseException:
            with anyio.CancelScope(shield=True):
                await self._stream.aclose()
            raise
        return _Stream(await self._stream.start_tls(context, server_hostname, timeout), self._options)


def _tls_context(options: EtcdOptions) -> ssl.SSLContext:
    files = f"ca_file {options.ca_file}"
    try:
        check_pem_sizes(options.ca_file)
        context = ssl.create_default_context(cafile=options.ca_file or None)
        if options.cert_file:
            files = f"cert_file {options.cert_file} and key_file {options.key_file}"
            check_pem_sizes(options.cert_file, options.key_file)
            context.load_cert_chain(options.cert_file, options.key_file, password="")  # never prompt
    except OSError as error:
        raise httpcore2.ConnectError(f"cannot load {files}: {error}") from error
    return context
