"""The headers that tell an application who its client is: `X-Forwarded-*`, `X-Real-Ip` and `Forwarded` (RFC 7239).

Applications believe them, because they come from the gateway's address. So only a trusted proxy may send its own.
Nobody may send the headers with the verified caller.
"""

import re
from collections.abc import Sequence
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_address
from typing import NamedTuple, Self

from mpreg_gateway.http.http1 import AUTHORITY, FORWARDING, IDENTITY, Head
from mpreg_gateway.http.refusal import RefusalError

GATEWAYS_MAX = 8
"""A request that has passed this many gateways is in a loop."""

_PREFIX = re.compile(rb"^X-Forwarded-Prefix: ([^\r]*)\r\n", re.MULTILINE)

_BY = re.compile(rb"by=_mpreg([1-9]?)")
"""A gateway's mark in `Forwarded`. If it has removed earlier marks, the digit counts them and its own."""


class Origin(NamedTuple):
    """The client of a connection. `scheme` is `https` if that has TLS."""

    address: bytes
    scheme: bytes
    is_trusted: bool

    @classmethod
    def of(cls, peer: str, scheme: bytes, trusted: Sequence[IPv4Network | IPv6Network]) -> Self:
        """Return the origin at a socket's address."""
        peer = peer.removeprefix("::ffff:").partition("%")[0]
        address = ip_address(peer) if trusted else None
        return cls(peer.encode(), scheme, address is not None and any(address in it for it in trusted))


def replace_forwarded(head: Head, origin: Origin, host: str) -> bytes:
    """Remove these fields from a head, and return the lines that the application gets. Raises `RefusalError`."""
    if not any(map(FORWARDING.match, head.lines)):
        return _first_hop(origin, host, 0)
    lines, head.lines = head.lines, []
    claimed: dict[bytes, list[bytes]] = {}
    for line in lines:
        if not FORWARDING.match(line):
            head.lines.append(line)
            continue
        name, _, value = line.partition(b":")
        # a proxy passes its client's X_Forwarded_For unchecked
        if b"_" not in name and b"." not in name and not IDENTITY.match(line) and (value := value.strip()):
            claimed.setdefault(name.title(), []).append(value)
    fields = {name: b", ".join(values) for name, values in claimed.items()}
    passed = sum(int(digit or 1) for digit in _BY.findall(fields.get(b"Forwarded", b"")))
    if passed >= GATEWAYS_MAX:
        why = f"the request has passed {GATEWAYS_MAX} gateways: check the endpoints of {host}"
        raise RefusalError("loop", why)
    return _lines(fields, origin, host.encode(), 0) if origin.is_trusted else _first_hop(origin, host, passed)


def with_prefix(lines: bytes, prefix: bytes) -> tuple[bytes, bytes]:
    """Add a stripped prefix to `X-Forwarded-Prefix`, after that of a trusted proxy. Return the lines, and its value."""
    if found := _PREFIX.search(lines):
        lines, prefix = lines.replace(found[0], b""), found[1].rstrip(b"/") + prefix
    return b"%bX-Forwarded-Prefix: %b\r\n" % (lines, prefix), prefix


@lru_cache(maxsize=1_024)
def _first_hop(origin: Origin, host: str, removed: int) -> bytes:
    return _lines({}, origin, host.encode(), removed)


def _lines(fields: dict[bytes, bytes], origin: Origin, host: bytes, removed: int) -> bytes:
    """Add this hop to the `fields` of earlier ones. `removed` counts the marks of gateways that they lack."""
    clients = fields.get(b"X-Forwarded-For", b"")
    fields[b"X-Forwarded-For"] = b"%b, %b" % (clients, origin.address) if clients else origin.address
    first_host = fields.setdefault(b"X-Forwarded-Host", host).partition(b",")[0]
    first_scheme = fields.setdefault(b"X-Forwarded-Proto", origin.scheme).partition(b",")[0]
    scheme = b"https" if first_scheme.lower() in (b"https", b"wss") else b"http"
    authority = AUTHORITY.fullmatch(first_host)
    fields.setdefault(b"X-Forwarded-Port", (authority and authority[1]) or (b"443" if scheme == b"https" else b"80"))
    fields.setdefault(b"X-Real-Ip", origin.address)
    hops = [fields[b"Forwarded"]] if b"Forwarded" in fields else []
    if not hops and (clients or (first_host, scheme) != (host, origin.scheme)):
        hops = [_for(it.strip()) for it in clients.split(b",")]  # section 7.4; some frameworks prefer `Forwarded`
        hops[0] += b';host="%b";proto=%b' % (first_host if authority else host, scheme)
    count = b"%d" % (removed + 1) if removed else b""
    hops.append(b'%b;host="%b";proto=%b;by=_mpreg%b' % (_for(origin.address), host, origin.scheme, count))
    fields[b"Forwarded"] = b", ".join(hops)
    return b"".join([b"%b: %b\r\n" % it for it in fields.items()])


def _for(address: bytes) -> bytes:
    if address.count(b":") > 1 and not address.startswith(b"["):
        address = b"[%b]" % address
    if not AUTHORITY.fullmatch(address):
        return b"for=unknown"
    return b'for="%b"' % address if b":" in address else b"for=" + address
