"""Connects to a registered endpoint, within the networks in which applications may be."""

import socket
import ssl
from collections.abc import Callable
from functools import lru_cache
from string import punctuation
from typing import NamedTuple
from urllib.parse import quote, urlsplit

import anyio

from mpreg_core import Endpoint
from mpreg_core.sockets import resolve, secure
from mpreg_core.sockets.dialer import ADDRESSES_MAX, alternate, race
from mpreg_gateway.connections.streams import SocketStream, Streams, UpstreamSocket

CONNECT_S, HANDSHAKE_S = 1.5, 5.0
"""Timeouts of the TCP connection, which allows one retransmission, and of the TLS handshake."""


class BaseUrl(NamedTuple):
    """A registered endpoint. `path` has no slash at its end. `authority` is its value for `Host`."""

    address: Endpoint
    is_secure: bool
    path: bytes
    query: bytes
    authority: bytes


@lru_cache(maxsize=4_096)
def base_url(endpoint: str) -> BaseUrl:
    """Split an endpoint. Raises `ValueError`."""
    parts = urlsplit(endpoint)
    is_secure = parts.scheme == "https"
    if not parts.hostname or parts.scheme not in ("http", "https"):
        raise ValueError("expected an http or https URL")
    path, query = (quote(text, safe=punctuation).encode() for text in (parts.path.rstrip("/"), parts.query))
    address = Endpoint(parts.hostname, parts.port or (443 if is_secure else 80))
    return BaseUrl(address, is_secure, path, query, parts.netloc.rpartition("@")[2].encode())


class Dialer:
    """Opens streams. An https endpoint needs a certificate for its host that the system trusts."""

    def __init__(self, streams: Streams) -> None:
        self._streams = streams
        self._tls: ssl.SSLContext | None = None

    async def connect(self, endpoint: str, allows: Callable[[str], bool], *, is_raw: bool = False) -> SocketStream:
        """Connect to an address of the endpoint that `allows` accepts. Raises `ConnectionError` with the reason.

        A connection that `is_raw` leaves TLS to the client.
        """
        try:
            url = base_url(endpoint)
            with anyio.fail_after(CONNECT_S):
                found = await resolve(url.address, socket.AF_UNSPEC, socket.SOCK_STREAM)
                allowed = [it for it in found if allows(str(it.address[0]))][:ADDRESSES_MAX]
                if not allowed:
                    raise ValueError("its address is not allowed: see hubs.application_networks in the configuration")
                connected = await race(alternate(allowed))
            if url.is_secure and not is_raw:
                connected = await self._secure(connected, url.address.host)
        except (OSError, ValueError) as error:
            reason = getattr(error, "strerror", None) or str(error) or "timed out"
            raise ConnectionError(f"cannot be reached: {reason.lower()}") from error
        return UpstreamSocket(connected, self._streams)

    async def _secure(self, connected: socket.socket, host: str) -> socket.socket:
        with connected, anyio.fail_after(HANDSHAKE_S):  # the handshake detaches the plain socket
            if self._tls is None:
                self._tls = await anyio.to_thread.run_sync(_client_context)
            return await secure(connected, self._tls, server_side=False, server_hostname=host)


def _client_context() -> ssl.SSLContext:
    context = ssl.create_default_context()
    context.set_alpn_protocols(["http/1.1"])
    return context
