"""Errors in OpenAI's form. An SDK takes the class of its exception from the status, and obeys `X-Should-Retry`."""

import msgspec

from mpreg_core import GatewayFailure, GatewayResponse

_RETRIED = frozenset((408, 502, 503, 504))
"""The gateway's statuses after which another attempt may succeed."""

_CODES = {"unauthenticated": "invalid_api_key"}


class ApiError(Exception):
    """A request that the route refuses. `param` is the field of the body that is at fault."""

    def __init__(self, status: int, code: str, message: str, param: str | None = None) -> None:
        super().__init__(message)
        self.status, self.code, self.param = status, code, param

    def response(self, *, is_definite: bool = True) -> GatewayResponse:
        """Return the response. Unless it `is_definite`, a server may have started, so a retry would repeat its work."""
        kind = "server_error" if self.status >= 500 else "invalid_request_error"
        error = {"message": str(self), "type": kind, "param": self.param, "code": self.code}
        retry = "true" if is_definite and self.status in _RETRIED else "false"
        body = msgspec.json.encode({"error": error}) + b"\n"
        return GatewayResponse(self.status, body, headers=(("X-Should-Retry", retry),))


def invalid(message: str, param: str | None = None) -> ApiError:
    """Return the error for a body that cannot be routed."""
    return ApiError(400, "invalid_body", message, param)


def rendered(error: GatewayFailure) -> GatewayResponse:
    """Return an error of the gateway. The SDKs know no 407, which a client gets if it takes the gateway as a proxy."""
    message, status = error.message, error.status
    if error.code == "unauthenticated":
        message, status = f"{message}, or as the API key", 401
    return ApiError(status, _CODES.get(error.code, error.code), message).response(is_definite=error.is_definite)
