"""Connections to applications, only at addresses that the egress filter allows."""

import ssl
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property
from ipaddress import ip_address
from pathlib import Path
from socket import SOCK_STREAM
from typing import NamedTuple

import anyio
from anyio.abc import ByteStream, SocketAttribute
from anyio.streams.tls import TLSStream

from mpreg_applications.egress import KEEPALIVE_S, SILENT_S, EgressFilter
from mpreg_core.sockets import keep_alive

CA_BUNDLES = (
    "/etc/ssl/cert.pem", "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", "/etc/pki/tls/cert.pem",
    "/etc/ssl/certs/ca-certificates.crt", "/etc/ssl/ca-bundle.pem",
)  # fmt: skip
"""Where distributions keep their authorities, for a Python that was built on another one."""

BROKEN = (OSError, anyio.BrokenResourceError, anyio.EndOfStream)
"""The errors of a connection."""


class ConnectError(OSError):
    """No connection was made, so nothing was sent."""


class Trust(NamedTuple):
    """Whether a server's certificate is verified, and for which name if not for its host."""

    is_verified: bool = True
    server_name: str = ""


VERIFIED = Trust()


class Network:
    """Opens connections within `networks`, such as `10.0.0.0/8`. Without networks: to all but link-local addresses."""

    def __init__(self, networks: Sequence[str]) -> None:
        self.allows = EgressFilter(networks).allows
        self._contexts: dict[tuple[str, bool], ssl.SSLContext] = {}  # by application protocol and verification

    async def connect(self, host: str, port: int, *, alpn: str = "", trust: Trust = VERIFIED) -> ByteStream:
        """Open a connection, with TLS if `alpn` names a protocol. Raises `ConnectError`."""
        if not alpn:
            return await self._connect_tcp(host, port)
        if (key := (alpn, trust.is_verified)) not in self._contexts:
            await anyio.to_thread.run_sync(self._load_context, key, limiter=self._loading)
        stream = await self._connect_tcp(host, port)
        try:
            return await TLSStream.wrap(
                stream, hostname=trust.server_name or host, ssl_context=self._contexts[key], standard_compatible=False
            )
        except BaseException as error:
            await anyio.aclose_forcefully(stream)
            if isinstance(error, BROKEN):
                raise ConnectError(text_of(error) or "the connection closed during the TLS handshake") from error
            raise

    @cached_property
    def _loading(self) -> anyio.CapacityLimiter:
        return anyio.CapacityLimiter(1)  # its own: handlers may have taken all shared threads

    def _load_context(self, key: tuple[str, bool]) -> None:
        if key not in self._contexts:
            alpn, is_verified = key
            context = _system_context() if is_verified else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            if not is_verified:
                context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            context.set_alpn_protocols([alpn])
            self._contexts[key] = context

    async def _connect_tcp(self, host: str, port: int) -> ByteStream:
        """Connect to the first address of the host that accepts."""
        addresses = await _resolve(host, port)
        why = f"this hub may not call {', '.join(addresses)}: see hubs.application_networks in its configuration"
        for address in filter(self.allows, addresses):
            try:
                stream = await anyio.connect_tcp(address, port)
                keep_alive(stream.extra(SocketAttribute.raw_socket), KEEPALIVE_S, SILENT_S)
                return stream
            except OSError as error:
                why = text_of(error)
        raise ConnectError(why)


async def _resolve(host: str, port: int) -> list[str]:
    with suppress(ValueError):  # an address does not wait for a resolver thread
        return [str(ip_address(host))]
    try:
        found = await anyio.getaddrinfo(host, port, type=SOCK_STREAM)
    except OSError as error:
        raise ConnectError(f"{host}: {(error.strerror or str(error)).lower()}") from error
    return list(dict.fromkeys(str(address[0]) for *_, address in found))


def _system_context() -> ssl.SSLContext:
    """Return a context that trusts the system's authorities. `SSL_CERT_FILE` often names only the federation's."""
    if sys.platform in ("darwin", "win32"):
        import truststore  # only these systems have a verifier of their own

        return truststore.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context, paths = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.get_default_verify_paths()
    bundle = next((it for it in (paths.openssl_cafile, *CA_BUNDLES) if Path(it).is_file()), None)
    context.load_verify_locations(bundle, paths.openssl_capath)
    return context


def reason_of(error: BaseException) -> str:
    """Return the type and the text of an error."""
    return f"{type(error).__name__}: {text_of(error)}".rstrip(": ")


def text_of(error: BaseException) -> str:
    """Return the text of an error, or that of its cause if it has none."""
    while not str(error) and (cause := error.__cause__ or error.__context__):
        error = cause
    return str(error)
