"""Egress filter for connections to applications, against server-side request forgery (SSRF).

Whoever may register an application names the URL that a hub then calls. So a hub must not connect to link-local
addresses, where clouds serve the secrets of a machine, or to anything that its operator did not allow. The resolved
address is checked, not the name, because a name may get another address at any time (DNS rebinding).
"""

from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

KEEPALIVE_S, SILENT_S = 2, 20.0
"""Keepalives hold a firewall open while an application works on a request. After this much silence, the call fails."""


class EgressFilter:
    """Allows the addresses within `networks`, such as `10.0.0.0/8`. Without networks: all but link-local addresses."""

    def __init__(self, networks: Sequence[str]) -> None:
        self._networks = [ip_network(text) for text in networks]

    def allows(self, address: str) -> bool:
        """True if an application may be at this address."""
        found: IPv4Address | IPv6Address = ip_address(address.partition("%")[0])
        found = getattr(found, "ipv4_mapped", None) or found
        return any(found in network for network in self._networks) or not (self._networks or found.is_link_local)
