"""Parses hosts and `host:port` endpoints in a configuration."""

import ipaddress
import re

from mpreg_core.names import Endpoint
from mpreg_node.config.decode import shown

_HOST_NAME = re.compile(r"(?=.{1,253}$)(\w[\w-]{0,62}\.)*(?!\d+$)\w[\w-]{0,62}", re.ASCII)
_ENDPOINT = re.compile(r"(?:\[(?P<v6>.+)\]|(?P<host>[^\s/@\[\]:]+))(?::(?P<port>[^:]*))?")


def parse_endpoint(text: str, default_port: int) -> Endpoint:
    """`host`, `host:port`, `address`, `[v6]:port` or `[v6]`. Raises `ValueError` with what was expected."""
    found = _ENDPOINT.fullmatch(f"[{text}]" if is_ipv6(text) else text)
    if found is None or (found["v6"] and not is_ipv6(found["v6"])):
        raise ValueError(f"expected host:port or [IPv6 address]:port, got {shown(text, False)}")
    port = str(default_port) if found["port"] is None else found["port"]
    if not re.fullmatch(r"[0-9]{1,5}", port) or not 1 <= int(port) <= 65_535:
        raise ValueError(f"expected a port from 1 to 65535 after the last colon, got {shown(text, False)}")
    return Endpoint(found["v6"] or found["host"], int(port))


def is_ipv6(text: str) -> bool:
    """True for an IPv6 address."""
    try:
        return ipaddress.ip_address(text).version == 6
    except ValueError:
        return False


def is_host(text: str) -> bool:
    """True for the name or the address of one machine."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return _HOST_NAME.fullmatch(text) is not None
    return not (address.is_unspecified or address.is_multicast or "%" in text)


def canonical_host(host: str) -> str:
    """Return the one spelling of a host name or an address."""
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        return "127.0.0.1" if host.lower() == "localhost" else host.lower().removesuffix(".")
