"""Checks what a gateway route returns, because it becomes a part of requests and responses."""

import re
from functools import lru_cache

from mpreg_client.wire.instance_checks import RESPONSE_TIMEOUT_S_MAX
from mpreg_client.wire.selectors import selector_of
from mpreg_core.api.affinity import Affinity
from mpreg_core.contracts.gateway_route import Destination, GatewayRequest, GatewayResponse, ReadBody
from mpreg_core.errors import ContractViolationError
from mpreg_core.limits import NAME_CHARACTERS_MAX
from mpreg_core.names import INTERNAL

_SERVICE = re.compile(rf"(?!{re.escape(INTERNAL)})[\w.~-]{{1,{NAME_CHARACTERS_MAX}}}", re.ASCII | re.IGNORECASE)
_FIELD_NAME, _FIELD_VALUE = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII), re.compile(r"[\t -~]*")
_OWN_FIELDS = ("connection", "content-length", "content-type", "transfer-encoding", "x-mpreg-error")


def check_route_result(request: GatewayRequest, result: object) -> None:
    """Raise `ContractViolationError` or `InvalidInputError` unless a route may return this for a request."""
    if isinstance(result, Destination):
        _check_service(result.service)
        if result.tags is not None or result.key is not None or result.affinity is not None:
            selector_of(result.tags, result.key, None)
            _expect(isinstance(result.affinity, Affinity | None), "an Affinity or None", result.affinity)
        if (wait_s := result.queue_timeout) is not None:
            _expect(
                isinstance(wait_s, int | float) and 0 < wait_s <= RESPONSE_TIMEOUT_S_MAX, "seconds up to a day", wait_s
            )
        if prefix := result.strip_prefix:
            is_whole = prefix.startswith("/") and f"{request.path}/".startswith(f"{prefix}/")
            _expect(is_whole and not prefix.endswith("/"), "the first segments of the path as strip_prefix", prefix)
    elif isinstance(result, ReadBody):
        _expect(request.body is None, "a Destination or a GatewayResponse once the body is read", result)
    else:
        _expect(isinstance(result, GatewayResponse), "a Destination, a ReadBody or a GatewayResponse", result)
        check_route_response(result)


def check_route_response(response: object) -> GatewayResponse:
    """Return a route's response. Raises `ContractViolationError` unless the gateway can send it."""
    _expect(isinstance(response, GatewayResponse), "a GatewayResponse", response)
    assert isinstance(response, GatewayResponse)
    _expect(isinstance(response.status, int) and 200 <= response.status <= 599, "200 to 599", response.status)
    _expect(isinstance(response.body, bytes), "bytes as the body", response.body)
    for name, value in (("Content-Type", response.content_type), *response.headers):
        is_plain = _FIELD_NAME.fullmatch(name) and _FIELD_VALUE.fullmatch(value)
        _expect(is_plain, "a header of printable ASCII", (name, value))
    for name, _ in response.headers:
        _expect(name.lower() not in _OWN_FIELDS, "no header that the gateway sets itself", name)
    return response


@lru_cache(maxsize=1_024)
def _check_service(name: str) -> None:
    _expect(isinstance(name, str) and _SERVICE.fullmatch(name), "the name of a service", name)


def _expect(holds: object, expected: str, got: object) -> None:
    if not holds:
        raise ContractViolationError(f"expected {expected}, got {got!r:.100}")
