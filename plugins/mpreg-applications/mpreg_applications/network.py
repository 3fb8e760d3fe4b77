"""Egress filter for connections to applications, against server-side request forgery (SSRF).

Whoever may register an application names the URL that a hub then calls. So a hub must not connect to link-local
addresses, where clouds serve the secrets of a machine, or to anything that its operator did not allow. The resolved
address is checked, not the name, because a name may get another address at any time (DNS rebinding).
"""

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from socket import SOCK_STREAM

import anyio
import httpcore2


class Network(httpcore2.AnyIOBackend):
    """Opens connections within `networks`, such as `10.0.0.0/8`. Without networks: to all but link-local addresses."""

    def __init__(self, networks: Sequence[str]) -> None:
        self._networks = [ip_network(text) for text in networks]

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

    def allows(self, address: str) -> bool:
        """True if an application may be at this address."""
        found: IPv4Address | IPv6Address = ip_address(address.partition("%")[0])
        found = getattr(found, "ipv4_mapped", None) or found
        return any(found in network for network in self._networks) or not (self._networks or found.is_link_local)
