"""The gateway's own error responses."""

from http import HTTPStatus
from math import ceil

import msgspec

STATUS_OF = {
    "malformed": 400,
    "unauthenticated": 401,
    "forbidden": 403,
    "client_timeout": 408,
    "wrong_host": 421,
    "head_too_large": 431,
    "unsupported": 501,
    "bad_gateway": 502,
    "no_route": 503,
    "overloaded": 503,
    "unavailable": 503,
    "timeout": 504,
    "loop": 508,
}
"""Error code -> status. The code is in the header `X-Mpreg-Error`, and is the label of the metric."""

_CHALLENGES = {401: b"WWW-Authenticate: Bearer\r\n", 407: b'Proxy-Authenticate: Basic realm="mpreg"\r\n'}


class RefusalError(Exception):
    """A request that gets no response from an application."""

    def __init__(self, code: str, message: str, status: int = 0, retry_after_s: float = 1.0) -> None:
        super().__init__(message)
        self.code = code
        self.retry_after_s = max(1, ceil(retry_after_s))
        self.status = status or STATUS_OF[code]

    def response(self, *, has_body: bool, connection: bytes) -> bytes:
        """Return the response. `connection` is its `Connection` line, or empty."""
        body = msgspec.json.encode({"error": {"code": self.code, "message": str(self)}}) + b"\n"
        head = (
            f"HTTP/1.1 {self.status} {HTTPStatus(self.status).phrase}\r\nContent-Type: application/json\r\n"
            f"Content-Length: {len(body)}\r\nX-Content-Type-Options: nosniff\r\nX-Mpreg-Error: {self.code}\r\n"
        ).encode()
        extra = b"Retry-After: %d\r\n" % self.retry_after_s if self.status == 503 else _CHALLENGES.get(self.status, b"")
        return b"".join((head, extra, connection, b"\r\n", body if has_body else b""))
