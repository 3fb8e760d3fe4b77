"""The network backend of the HTTP client: it connects only to addresses that the egress filter allows."""

from collections.abc import Iterable, Sequence
from socket import SOCK_STREAM

import anyio
import httpcore2

from mpreg_applications.egress import EgressFilter


class Network(httpcore2.AnyIOBackend):
    """Opens connections within `networks`, such as `10.0.0.0/8`. Without networks: to all but link-local addresses."""

    def __init__(self, networks: Sequence[str]) -> None:
        self.allows = EgressFilter(networks).allows

    async def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[httpcore2.SOCKET_OPTION] | None = None,
    ) -> httpcore2.AsyncNetworkStream:
        """Connect to the first address of the host that accepts. Raises `httpcore2.ConnectError`."""
        try:
            found = await anyio.getaddrinfo(host, port, type=SOCK_STREAM)
        except OSError as error:
            raise httpcore2.ConnectError(f"{host}: {(error.strerror or str(error)).lower()}") from error
        addresses = list(dict.fromkeys(str(address[0]) for *_, address in found))
        why = f"this hub may not call {', '.join(addresses)}: see hubs.application_networks in its configuration"
        failure = httpcore2.ConnectError(why)
        for address in filter(self.allows, addresses):
            try:
                return await super().connect_tcp(address, port, timeout, local_address, socket_options)
            except httpcore2.ConnectError as error:
                failure = error
        raise failure
