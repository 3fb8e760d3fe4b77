"""The addresses and the models to which a role's applications are limited."""

import re
from collections.abc import Iterable
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import NamedTuple

from mpreg_core.names import Endpoint, is_address

_PATTERN = re.compile(r"(?:\[(?P<v6>[^]]+)\]|(?P<host>[^:\[\]]+))(?::(?P<port>\d{1,5}))?|(?P<bare>[^\[\]]+)")
_NAME = re.compile(r"(\*\.)?([a-z0-9_-]+\.)*[a-z_-][a-z0-9_-]*")


class AddressPattern(NamedTuple):
    """A network, or a host name that may begin with `*.`. The `port` 0 is any."""

    host: IPv4Network | IPv6Network | str
    port: int

    def matches(self, address: Endpoint) -> bool:
        """A name never matches a network, because its owner can change what it resolves to."""
        if self.port not in (0, address.port):
            return False
        if isinstance(self.host, str):
            return _has_form(self.host, address.host)
        return is_address(address.host) and ip_address(address.host.partition("%")[0]) in self.host


def parse_address(text: str) -> AddressPattern:
    """Parse `HOST` or `HOST:PORT`, where the host is an address, a network or a name. Raises `ValueError`."""
    found = _PATTERN.fullmatch(text.lower())
    if found is None or int(found["port"] or 0) > 65_535:
        raise ValueError("expected HOST or HOST:PORT")
    host = found["v6"] or found["host"] or found["bare"]
    return AddressPattern(host if _NAME.fullmatch(host) else ip_network(host), int(found["port"] or 0))


class Limits:
    """Without any pattern of a kind, all is allowed."""

    def __init__(self, addresses: Iterable[str] = (), models: Iterable[str] = ()) -> None:
        self.addresses, self.models = tuple(sorted(addresses)), tuple(sorted(models))
        self._addresses = [*map(parse_address, self.addresses)]

    def allows(self, claim: Endpoint | str) -> bool:
        """True if an application may have this address, or this model."""
        if isinstance(claim, Endpoint):
            return not self.addresses or any(it.matches(claim) for it in self._addresses)
        return not self.models or any(_has_form(it, claim) for it in self.models)


def _has_form(pattern: str, name: str) -> bool:
    return re.fullmatch(".*".join(map(re.escape, pattern.split("*"))), name) is not None
