"""The gateway's own responses: its errors, and those of its routes."""

from http.client import responses
from math import ceil

import msgspec

from mpreg_core import GatewayFailure, GatewayResponse
from mpreg_core.api.clusters import RAW_TUNNELS

STATUS_OF = {
    "malformed": 400,
    "unauthenticated": 401,
    "forbidden": 403,
    "forbidden_origin": 403,
    "client_timeout": 408,
    "too_large": 413,
    "wrong_host": 421,
    "head_too_large": 431,
    "route_failed": 500,
    "unsupported": 501,
    "bad_gateway": 502,
    "no_route": 503,
    "overloaded": 503,
    "unavailable": 503,
    "timeout": 504,
    "loop": 508,
}
"""Error code -> status. The code is in the header `X-Mpreg-Error`, and is the label of the metric."""

REFUSED = "refused"
"""The code of a route's own response with a status from 400 on."""

_CHALLENGES = {401: {"WWW-Authenticate": "Bearer"}, 407: {"Proxy-Authenticate": 'Basic realm="mpreg"'}}


class RefusalError(Exception):
    """A request that gets no response from an application. If it `is_definite`, none has received it."""

    def __init__(self, code: str, message: str, status: int = 0, retry_after_s: float = 1.0) -> None:
        super().__init__(message)
        self.code = code
        self.retry_after_s = max(1, ceil(retry_after_s))
        self.status = status or STATUS_OF[code]
        self.is_definite = True

    def described(self) -> GatewayFailure:
        """Return it as a route sees it."""
        return GatewayFailure(self.status, self.code, str(self), self.is_definite)

    def response(self) -> GatewayResponse:
        """Return it in the gateway's own form."""
        return GatewayResponse(
            self.status, msgspec.json.encode({"error": {"code": self.code, "message": str(self)}}) + b"\n"
        )


def encoded(it: GatewayResponse, refusal: RefusalError | None, further: bytes, *, has_body: bool = True) -> bytes:
    """Return the response of a route, or that for a `refusal`. It also gets the `further` lines."""
    has_content = it.status not in (204, 304)  # RFC 9112, section 6.3
    fields: dict[str, object] = {"Content-Type": it.content_type, "Content-Length": len(it.body)} if has_content else {}
    fields["X-Content-Type-Options"] = "nosniff"
    if refusal is not None or it.status >= 400:
        fields["X-Mpreg-Error"] = REFUSED if refusal is None else refusal.code
    if refusal is not None:
        fields |= {"Retry-After": refusal.retry_after_s} if refusal.status == 503 else _CHALLENGES.get(it.status, {})
    lines = "".join(f"{name}: {value}\r\n" for name, value in (*fields.items(), *it.headers))
    head = f"HTTP/1.1 {it.status} {responses.get(it.status, '')}\r\n{lines}".encode()
    return b"".join((head, further, b"\r\n", it.body if has_body and has_content else b""))


def unread_protocol(service: str) -> RefusalError:
    """Return the refusal of bytes that the gateway would pass on unread, from a caller that it has authenticated."""
    return RefusalError(
        "forbidden",
        f"expected HTTP/1 or WebSocket for {service!r}, got another protocol, in which a caller could claim to be "
        "anybody: if the application checks its callers itself, register it without a path, and with the tag "
        f"{RAW_TUNNELS}=true",
    )
