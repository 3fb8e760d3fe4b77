"""Reads what a request asks of the gateway, and makes the head that its application gets."""

import re
from urllib.parse import unquote, unquote_to_bytes

from mpreg_core import Affinity, Destination, GatewayRequest
from mpreg_core.limits import PRIORITY_MAX
from mpreg_gateway.connections.dialer import BaseUrl
from mpreg_gateway.http.forwarded import Origin, replace_forwarded, with_prefix
from mpreg_gateway.http.http1 import (
    AUTHORITY,
    CHUNKED,
    KEY,
    PRIORITY,
    SERVICE,
    TAGS,
    TIMEOUT,
    WAIT_FOR_READY,
    Head,
    shown,
)
from mpreg_gateway.http.refusal import RefusalError
from mpreg_gateway.routes.built_in import service_in
from mpreg_node import BalancerNeeds

_ABSOLUTE = re.compile(rb"http://(?:[^/?#@]*@)?([^/?#]*)(.*)", re.IGNORECASE)
_WITH_HOST = re.compile(rb"(?:https?:)?//([^/?#]*)(.*)", re.IGNORECASE)
_CARRIES_HTTP = re.compile(rb"\b(?:h2c?|http|tls)\b", re.IGNORECASE)
_CHUNKED = b"Transfer-Encoding: chunked\r\n"
_PARENT_SEGMENT = re.compile(rb"[/\\]\.\.(?:[/\\;#]|$)")


class Routed:
    """A request for a service. `tunnel` is the `CONNECT` that it follows, if any. Raises `RefusalError`.

    Its constructor reads the target, and `read_fields` the rest. Until a route has it `sent_to` a destination,
    `service` is the one that its host names, if any. `for_routes` is what routes see before authentication.

    `timeout_ms` is the timeout that the client has stated, or None. `upgrade` has the protocols that it asks for.
    `key` and `tags` select its instance. `priority` and `wait_for_ready` say how it waits for one. `needs` are those
    of its balancer, and `affinity` and `queue_timeout` those of its route, which may have removed a `prefix`.
    """

    __slots__ = (
        "_fields",
        "_url",
        "affinity",
        "for_routes",
        "head",
        "host",
        "is_connect",
        "key",
        "needs",
        "prefix",
        "priority",
        "queue_timeout",
        "service",
        "tags",
        "target",
        "timeout_ms",
        "upgrade",
        "wait_for_ready",
    )

    def __init__(self, head: Head, tunnel: Routed | None) -> None:
        noted, target = head.noted, head.target
        self.is_connect = head.method == b"CONNECT"
        hosts = (target,) if self.is_connect else noted.get(b"host", ())
        if len(hosts) > 1 or (not hosts and head.is_modern):  # RFC 9112, section 3.2
            raise RefusalError("malformed", f"expected one Host header, got {len(hosts)}")
        host = hosts[0] if hosts else tunnel.target if tunnel else b""
        if self.is_connect:
            if tunnel is not None:
                raise RefusalError("unsupported", "CONNECT in a tunnel is not supported: open another connection")
            head.length = 0  # RFC 9110, section 9.3.6
        elif absolute := None if target.startswith(b"/") else _ABSOLUTE.fullmatch(target):  # section 3.2.2
            host, target = absolute[1], b"/" + absolute[2].removeprefix(b"/")
            head.drop((b"host",))
            head.lines.insert(0, b"Host: %b\r\n" % host)
        elif not target.startswith(b"/") and (head.method, target) != (b"OPTIONS", b"*"):
            raise RefusalError("malformed", f"expected a path or an http URL, got {shown(target)}")
        if tunnel is not None and not AUTHORITY.fullmatch(host):
            raise RefusalError("malformed", f"expected a host and an optional port as Host, got {shown(host)}")
        if not hosts and target is head.target:
            head.lines.insert(0, b"Host: %b\r\n" % host)
        self.head = head
        self.needs: BalancerNeeds | None = None
        self.target: bytes = target
        self.affinity: Affinity | None = None
        self.prefix = b""
        self.queue_timeout: float | None = None
        self.host: str = host.decode("latin-1")
        self.service: str = service_in(self.host) if tunnel is None else tunnel.service
        self.for_routes = GatewayRequest(head.method.decode(), target.decode("latin-1"), self.host, head.header)

    def read_fields(self, origin: Origin, tunnel: Routed | None) -> None:
        """Read the gateway's own headers, and replace the forwarded ones."""
        head, noted = self.head, self.head.noted
        self._fields = replace_forwarded(head, origin, self.host)
        self.timeout_ms: int | None = None
        if TIMEOUT in noted:
            digits = b",".join(noted[TIMEOUT])
            if len(digits) > 18 or not digits.isdigit():
                raise RefusalError("malformed", f"expected a whole number as {TIMEOUT.decode()}, got {shown(digits)}")
            self.timeout_ms = int(digits)
            head.drop((TIMEOUT,))
        self.key: str | None = _key_in(noted[KEY]) if KEY in noted else tunnel.key if tunnel else None
        self.tags: dict[str, str] | None = _tags_in(noted[TAGS]) if TAGS in noted else tunnel.tags if tunnel else None
        self.priority: int = _priority_in(noted[PRIORITY]) if PRIORITY in noted else tunnel.priority if tunnel else 0
        if self.priority:
            self._fields += b"X-Mpreg-Priority: %d\r\n" % self.priority
        self.wait_for_ready: bool = (
            _waits(noted[WAIT_FOR_READY]) if WAIT_FOR_READY in noted else tunnel is not None and tunnel.wait_for_ready
        )
        if b"te" in noted and b"trailers" in head.tokens(b"te"):
            self._fields += b"TE: trailers\r\n"
        self.upgrade = b""
        if b"upgrade" in head.options and head.is_modern and not head.length:
            asked = b", ".join(noted.get(b"upgrade", ()))
            # An upgrade may be ignored (RFC 9110, section 7.8). After h2c, requests would bypass the gateway.
            if not _CARRIES_HTTP.search(asked):
                self.upgrade = b"websocket" if asked.lower() == b"websocket" else asked
        if self.upgrade:
            self._fields += b"Connection: Upgrade\r\nUpgrade: %b\r\n" % self.upgrade
        elif head.length == CHUNKED:
            self._fields += _CHUNKED

    def on_body_read(self, size: int) -> None:
        """Frame the request by its length, and drop the expectation that the gateway has met."""
        self.head.drop((b"expect", b"trailer"))
        if self.head.length == CHUNKED:
            self.head.length, self._fields = size, self._fields.replace(b"\n" + _CHUNKED, b"\n")
            self.head.lines.append(b"Content-Length: %d\r\n" % size)

    def sent_to(self, it: Destination) -> None:
        """Apply a route's decision.

        The application's `Host` always names the service. One with several services on a port may tell them apart so.
        """
        if it.service != self.service:
            self.service, self.host = it.service, f"{it.service}.service.mpreg"
            self.head.lines = _with_host(self.head.lines, self.host.encode())
        if it.tags:
            self.tags = {**(self.tags or {}), **it.tags}
        self.key, self.affinity, self.queue_timeout = self.key or it.key, it.affinity, it.queue_timeout
        if it.strip_prefix:
            stripped = it.strip_prefix.encode("latin-1")
            self.target = b"/" + self.target.removeprefix(stripped).removeprefix(b"/")
            self._fields, self.prefix = with_prefix(self._fields, stripped)

    def add_fields(self, lines: bytes) -> None:
        """Add lines of the gateway's own, which the client's `Connection` cannot remove."""
        self._fields += lines

    def claimed_services(self) -> set[str]:
        """Return the values of `X-Mpreg-Service`."""
        return {unquote(line.partition(b":")[2].strip()) for line in filter(SERVICE.match, self.head.lines)}

    def head_for(self, url: BaseUrl, left_ms: int, *, rewrites_host: bool) -> bytes:
        """Return the head for an instance. Raises `RefusalError` if the path could leave the instance's base URL."""
        target, self._url = self.target, url
        fields = b"%b%b: %d\r\n" % (self._fields, TIMEOUT, left_ms) if self.timeout_ms else self._fields
        if (url.path or url.query) and target != b"*":
            path, _, query = target.partition(b"?")
            if url.path and _PARENT_SEGMENT.search(unquote_to_bytes(path)):
                raise RefusalError("malformed", f"expected a path without the segment '..', got {shown(path)}")
            target = url.path + target
            if url.query:
                target = b"%b%b?%b" % (url.path, path, b"&".join(filter(None, (url.query, query))))
        lines = _with_host(self.head.lines, url.authority) if rewrites_host else self.head.lines
        return b"%b %b HTTP/1.1\r\n%b%b\r\n" % (self.head.method, target, b"".join(lines), fields)

    def relocate(self, response: Head) -> None:
        """Add the `prefix` to a `Location` in the application, which would otherwise name another service."""
        if (location := response.header("location")) is None:
            return
        origin, path = b"", location.encode("latin-1")
        if absolute := _WITH_HOST.fullmatch(path):
            host = absolute[1].decode("latin-1").lower()
            if host == self.for_routes.host.lower():
                origin = path[: absolute.start(2)]
            elif service_in(host) != self.service.lower() and absolute[1].lower() != self._url.authority.lower():
                return
            path = b"/" + absolute[2].removeprefix(b"/")
        if not path.startswith(b"/"):
            return
        if not _is_below(path, self.prefix * (2 if _is_below(self.target, self.prefix) else 1)):  # or its own path
            path = self.prefix + (path.removeprefix(self._url.path) if _is_below(path, self._url.path) else path)
        response.drop((b"location",))
        response.lines.append(b"Location: %b%b\r\n" % (origin, path))


def _is_below(target: bytes, prefix: bytes) -> bool:
    return target.startswith(prefix) and target[len(prefix) : len(prefix) + 1] in b"/?#"


def _with_host(lines: list[bytes], host: bytes) -> list[bytes]:
    return [b"Host: %b\r\n" % host, *(line for line in lines if line[:5].lower() != b"host:")]


def _key_in(values: list[bytes]) -> str | None:
    """An empty key is none, as from a proxy that copies a cookie which the client lacks."""
    if len(values) > 1:
        raise RefusalError("malformed", f"expected one {KEY.decode()} header, got {len(values)}")
    return values[0].strip().decode(errors="surrogateescape") or None


def _priority_in(values: list[bytes]) -> int:
    text = b",".join(values) or b"0"
    if not re.fullmatch(rb"[+-]?\d{1,9}", text) or abs(int(text)) > PRIORITY_MAX:
        expected = f"one integer from -{PRIORITY_MAX} to {PRIORITY_MAX} as {PRIORITY.decode()}"
        raise RefusalError("malformed", f"expected {expected}, got {shown(text)}")
    return int(text)


def _waits(values: list[bytes]) -> bool:
    text = b",".join(values)
    if text.lower() not in (b"true", b"1", b"false", b"0", b""):
        raise RefusalError("malformed", f"expected true or false as {WAIT_FOR_READY.decode()}, got {shown(text)}")
    return text.lower() in (b"true", b"1")


def _tags_in(values: list[bytes]) -> dict[str, str]:
    tags: dict[str, str] = {}
    for pair in filter(bytes.strip, b",".join(values).split(b",")):
        name, equals, value = (unquote(it.strip()) for it in pair.partition(b"="))
        if not (name and equals) or tags.setdefault(name, value) != value:
            expected = f"{TAGS.decode()} such as `version=2, zone=a`, with each name once"
            raise RefusalError("malformed", f"expected {expected}, got {shown(pair.strip())}")
    return tags
