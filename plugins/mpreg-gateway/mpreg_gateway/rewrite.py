"""Finds the service of a request, and makes the head that its application gets."""

import re
from functools import lru_cache
from random import getrandbits
from urllib.parse import unquote_to_bytes

from mpreg_core import INTERNAL
from mpreg_core.limits import NAME_CHARACTERS_MAX
from mpreg_gateway.dialer import BaseUrl
from mpreg_gateway.http1 import CHUNKED, TIMEOUT, Head, shown
from mpreg_gateway.refusal import RefusalError

GATEWAYS_MAX = 8
"""A request that has passed this many gateways is in a loop."""

_HOST = re.compile(rb"([\w.~-]+)\.service\.mpreg\.?(?::\d{0,5})?", re.IGNORECASE)
_ABSOLUTE = re.compile(rb"http://([^/?#]*)(.*)", re.IGNORECASE)
_TRACEPARENT = re.compile(rb"(?!ff)[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}(-.*)?")
_PARENT_SEGMENT = re.compile(rb"[/\\]\.\.(?:[/\\;#]|$)")
_BY = b"by=_mpreg"


class Routed:
    """A request for a service. `peer` is the client's address, and `scheme` that of the port. Raises `RefusalError`.

    `timeout_ms` is the timeout that the client has stated, or None.
    """

    __slots__ = ("_fields", "head", "is_websocket", "service", "target", "timeout_ms")

    def __init__(self, head: Head, peer: str, scheme: bytes) -> None:
        noted, target = head.noted, head.target
        hosts = noted.get(b"host", ())
        if len(hosts) > 1 or (not hosts and head.is_modern):  # RFC 9112, section 3.2
            raise RefusalError("malformed", f"expected one Host header, got {len(hosts)}")
        host = hosts[0] if hosts else b""
        if absolute := None if target.startswith(b"/") else _ABSOLUTE.fullmatch(target):  # section 3.2.2
            host, target = absolute[1], b"/" + absolute[2].removeprefix(b"/")
            head.drop((b"host",))
            head.lines.insert(0, b"Host: %b\r\n" % host)
        elif not target.startswith(b"/") and (head.method, target) != (b"OPTIONS", b"*"):
            raise RefusalError("malformed", f"expected a path or an http URL, got {shown(target)}")
        self.head, self.target, self.service = head, target, _service_of(host)
        if b"forwarded" in noted and b",".join(noted[b"forwarded"]).count(_BY) >= GATEWAYS_MAX:
            why = f"the request has passed {GATEWAYS_MAX} gateways: check the endpoints of {self.service!r}"
            raise RefusalError("loop", why)
        self._fields = _forwarded(peer, host, scheme)
        self.timeout_ms: int | None = None
        if TIMEOUT in noted:
            digits = b",".join(noted[TIMEOUT])
            if len(digits) > 18 or not digits.isdigit():
                raise RefusalError("malformed", f"expected a whole number as {TIMEOUT.decode()}, got {shown(digits)}")
            self.timeout_ms = int(digits)
            head.drop((TIMEOUT,))
        traces = noted.get(b"traceparent", ())
        if len(traces) != 1 or not _TRACEPARENT.fullmatch(traces[0]):  # W3C Trace Context, section 4.3
            if traces:
                head.drop((b"traceparent", b"tracestate"))
            self._fields += b"traceparent: 00-%032x-%016x-01\r\n" % (getrandbits(128) or 1, getrandbits(64) or 1)
        # Other upgrades are ignored (RFC 9110, section 7.8): after h2c, a client's requests would bypass the gateway.
        is_upgrade = b"upgrade" in head.options and head.is_modern and not head.length
        self.is_websocket = is_upgrade and b",".join(noted.get(b"upgrade", ())).lower() == b"websocket"
        if self.is_websocket:
            self._fields += b"Connection: Upgrade\r\nUpgrade: websocket\r\n"
        elif head.length == CHUNKED:
            self._fields += b"Transfer-Encoding: chunked\r\n"

    def head_for(self, url: BaseUrl, left_ms: int) -> bytes:
        """Return the head for an instance. Raises `RefusalError` if the path could leave the instance's base URL."""
        target = self.target
        fields = b"%b%b: %d\r\n" % (self._fields, TIMEOUT, left_ms) if self.timeout_ms else self._fields
        if (url.path or url.query) and target != b"*":
            path, _, query = target.partition(b"?")
            if url.path and _PARENT_SEGMENT.search(unquote_to_bytes(path)):
                raise RefusalError("malformed", f"expected a path without the segment '..', got {shown(path)}")
            target = url.path + target
            if url.query:
                target = b"%b%b?%b" % (url.path, path, b"&".join(filter(None, (url.query, query))))
        return b"%b %b HTTP/1.1\r\n%b%b\r\n" % (self.head.method, target, b"".join(self.head.lines), fields)


@lru_cache(maxsize=1_024)
def _service_of(host: bytes) -> str:
    found = _HOST.fullmatch(host)
    service = found[1].decode().lower() if found else ""
    if not service or len(service) > NAME_CHARACTERS_MAX or service.startswith(INTERNAL):
        raise RefusalError("wrong_host", f"expected the host NAME.service.mpreg, got {shown(host)}")
    return service


@lru_cache(maxsize=1_024)
def _forwarded(peer: str, host: bytes, scheme: bytes) -> bytes:
    """Return this hop's `Forwarded` line (RFC 7239). It follows those that the client sent."""
    peer = peer.removeprefix("::ffff:").partition("%")[0]
    client = f'"[{peer}]"' if ":" in peer else peer
    return b'Forwarded: for=%b;host="%b";proto=%b;%b\r\n' % (client.encode(), host, scheme, _BY)
