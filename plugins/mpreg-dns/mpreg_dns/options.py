"""The options of `dns`."""

import re
from ipaddress import ip_address, ip_network

from msgspec import Struct

TTL_S_MAX = 86_400


class DnsOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An authoritative DNS server for the catalog. It is off until `port` is set.

    - `port`: the UDP and TCP port, usually 8600. 0 takes a free one.
    - `host`: the address to listen on. The default is loopback, also if the node has authentication, because DNS has
      no tokens. Any other address needs `allow`.
    - `allow`: the networks that may query, such as `10.0.0.0/8`. They can read the addresses of all services and
      nodes. Loopback is always allowed.
    - `domain`: the zone. With `consul`, the server answers Consul's names.
    - `ttl`: the seconds that resolvers may cache an answer, also a negative one. A failover takes that much longer.
    """

    port: int | None = None
    host: str | None = None
    allow: tuple[str, ...] = ()
    domain: str = "mpreg"
    ttl: int = 0

    def __post_init__(self) -> None:
        if self.port is not None and not 0 <= self.port <= 65_535:
            raise ValueError(f"expected a port of 0 to 65535, got {self.port}")
        if not 0 <= self.ttl <= TTL_S_MAX:
            raise ValueError(f"expected a ttl of 0 to {TTL_S_MAX} seconds, got {self.ttl}")
        if not _is_domain(self.domain):
            raise ValueError(f"expected a domain such as mpreg or sd.example.com, got {self.domain!r}")
        for network in self.allow:
            try:
                ip_network(network)
            except ValueError:
                raise ValueError(f"expected allow as networks such as 10.0.0.0/8, got {network!r}") from None
        if self.host is not None:
            try:
                ip_address(self.host)
            except ValueError:
                raise ValueError(f"expected host as an IP address, got {self.host!r}") from None


def _is_domain(text: str) -> bool:
    return len(text) <= 128 and re.fullmatch(r"[\w-]{1,63}(\.[\w-]{1,63})*\.?", text, re.ASCII) is not None
