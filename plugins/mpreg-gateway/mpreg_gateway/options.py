"""The options of `gateway`."""

from ipaddress import ip_network
from typing import Annotated

from msgspec import Meta, Struct, structs

from mpreg_core import ProxyOptions

TIMEOUT_S_MAX, KEEP_ALIVE_S_MAX = 86_400, 300


class GatewayOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An HTTP gateway to registered applications. It is off until `port` is set.

    The options of `admin-http` apply to this port too, except `path_prefix`.

    - `port`: the TCP port, usually 8090. 0 takes a free one.
    - `host`: the address to listen on. The default is that of the HTTP API. Without authentication, it must be a
      loopback address.
    - `timeout`: the seconds that an application may take to begin its response. Then the client gets 504.
    - `idle_timeout`: the seconds after which a body, a WebSocket or a tunnel is closed if no byte has moved in either
      direction.
    - `keep_alive`: the seconds for which a connection to a far instance, and one slot of its `streams`, stay ready
      after a request. With 30, a request after a pause takes one round trip. The connection may occupy a thread of the
      server.
    - `trusted_proxies`: the addresses or networks, such as `10.0.0.0/24`, of proxies in front of the gateway. Only
      their `X-Forwarded-*`, `X-Real-Ip` and `Forwarded` headers reach applications.
    - `routes`: the ways to find a request's service, of which the first that matches decides. `host` takes it from
      `NAME.service.mpreg`, `path` from `/NAME/rest`, and `openai` from the `model` in the body.
    """

    port: int | None = None
    host: str | None = None
    timeout: float = 60.0
    idle_timeout: float = 300.0
    trusted_proxies: tuple[str, ...] = ()
    keep_alive: Annotated[float, Meta(extra={"unit": "seconds"})] = 0.0
    routes: tuple[str, ...] = ("host",)

    def __post_init__(self) -> None:
        if self.port is not None and not 0 <= self.port <= 65_535:
            raise ValueError(f"expected a port of 0 to 65535, got {self.port}")
        for name, seconds in (("timeout", self.timeout), ("idle_timeout", self.idle_timeout)):
            if not 0 < seconds <= TIMEOUT_S_MAX:
                raise ValueError(f"expected {name} above 0 and up to {TIMEOUT_S_MAX} seconds, got {seconds}")
        if not 0 <= self.keep_alive <= KEEP_ALIVE_S_MAX:
            raise ValueError(f"expected keep_alive of 0 to {KEEP_ALIVE_S_MAX} seconds, got {self.keep_alive}")
        if not self.routes:
            raise ValueError("expected at least one of routes, such as [host]")
        for text in self.trusted_proxies:
            try:
                ip_network(text)
            except ValueError as error:
                expected = "expected addresses or networks such as 10.0.0.0/24 as trusted_proxies"
                raise ValueError(f"{expected}: {error!s:.200}") from None

    def at(self, proxy: ProxyOptions | None) -> GatewayOptions:
        """Return the options that apply to an instance which has registered its own."""
        if proxy is None or (timeout := proxy.response_timeout) is None:
            return self
        return structs.replace(self, timeout=timeout, idle_timeout=max(timeout, self.idle_timeout))
