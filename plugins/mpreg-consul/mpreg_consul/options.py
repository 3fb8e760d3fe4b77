"""The options of `consul`."""

from msgspec import Struct


class ConsulOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The discovery part of Consul's HTTP API. It is off until `port` is set.

    The options `insecure`, `tls`, `audit_file` and `allowed_hosts` of `admin-http` apply to this port, too.

    - `port`: the port, usually 8500. 0 takes a free one.
    - `host`: the address to listen on. The default is that of the HTTP API. Without authentication it must be loopback.
    """

    port: int | None = None
    host: str | None = None

    def __post_init__(self) -> None:
        if self.port is not None and not 0 <= self.port <= 65_535:
            raise ValueError(f"expected a port of 0 to 65535, got {self.port}")
