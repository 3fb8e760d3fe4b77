"""Error responses: one table from an error's code to its HTTP status, and one JSON shape for all."""

import math
from collections.abc import Mapping

import msgspec
from starlette.responses import Response

from mpreg_core import HandlerError, MpregError
from mpreg_core.errors import ServiceError

STATUS_OF: Mapping[str, int] = {
    "invalid": 400,
    "invalid_configuration": 400,
    "protocol": 400,
    "unknown_strategy": 400,
    "unauthenticated": 401,
    "forbidden": 403,
    "forbidden_origin": 403,
    "not_found": 404,
    "method_not_allowed": 405,
    "body_timeout": 408,
    "conflict": 409,
    "exists": 409,
    "compacted": 410,
    "payload_too_large": 413,
    "wrong_host": 421,
    "internal": 500,
    "budget_spent": 502,
    "handler_failed": 502,
    "reply_type": 502,
    "request_failed": 502,
    "transport": 502,
    "no_quorum": 503,
    "no_receivers": 503,
    "no_route": 503,
    "overloaded": 503,
    "proposal_failed": 503,
    "storage": 503,
    "unavailable": 503,
    "timeout": 504,
}
"""The HTTP status of each error code. Any other code is a bug, and gets 500."""

HEADERS = {
    "cache-control": "no-store",
    "x-content-type-options": "nosniff",
    "cross-origin-resource-policy": "same-origin",
}
"""Headers of every response: no caching, because a node's state is soon stale, and no use by other sites' pages."""


class HttpError(MpregError):
    """An error of the HTTP layer. The request had no effect, unless `definite` is set to false."""

    def __init__(self, code: str, message: str, *, where: str = "", headers: Mapping[str, str] | None = None) -> None:
        super().__init__(message, where=where)
        self.code = code
        self.headers = headers or {}


def error_body(error: MpregError) -> bytes:
    """Return the JSON body for an error."""
    detail: dict[str, object] = {
        "code": error.code,
        "message": error.message,
        "where": error.where,
        "retryable": error.retryable,
        "definite": error.definite,
    }
    if isinstance(error, ServiceError):
        detail |= {"name": error.error_name, "fields": error.body}
    elif isinstance(error, HandlerError) and error.status:
        detail |= {"status": error.status, "body_base64" if isinstance(error.body, bytes) else "body": error.body}
        if error.retry_after_s:
            detail["retry_after_s"] = error.retry_after_s
    return msgspec.json.encode({"error": detail})


def error_response(error: MpregError) -> Response:
    """Return the response for an error."""
    status = error.status if isinstance(error, ServiceError) else STATUS_OF.get(error.code, 500)
    headers = HEADERS | dict(error.headers if isinstance(error, HttpError) else {})
    if status == 401:
        headers["www-authenticate"] = "Bearer"
    if status == 503 and error.retryable:
        headers["retry-after"] = str(max(1, math.ceil(error.retry_after_s)))  # whole seconds: RFC 9110, 10.2.3
    return Response(error_body(error), status, headers, "application/json")
