"""The headers of an HTTP request that its balancers see."""

import re

from mpreg_core import Affinity, InvalidInputError
from mpreg_core.api.affinity import HEADER
from mpreg_core.api.headers import HTTP_PREFIX, TRACE_HEADERS, encode_headers, from_http
from mpreg_gateway.http.rewrite import Routed
from mpreg_node import BalancerNeeds

AFFINITY = "x-mpreg-affinity"

_FOR_ALL = re.compile("|".join((HTTP_PREFIX, *TRACE_HEADERS)).encode(), re.IGNORECASE)


def balancer_headers(request: Routed, tunnel: Routed | None) -> dict[str, str] | None:
    """Return those of all balancers, and what the service's own one needs. Raises `InvalidInputError`.

    Without such needs, invalid ones are the application's to judge. With them, the request must not go on without.
    """
    if (needs := request.needs) is not None:
        return {**(_needed(tunnel, needs) if tunnel else {}), **_needed(request, needs)}
    if not any(map(_FOR_ALL.match, request.head.lines)):
        return None
    headers = from_http(_fields(request))
    try:
        encode_headers(headers)
    except InvalidInputError:
        return None
    return headers


def _needed(request: Routed, needs: BalancerNeeds) -> dict[str, str]:
    """A header's own name goes before `X-Mpreg-Header-*`, which a client could send past a proxy that sets it."""
    fields = _fields(request)
    headers = from_http(fields)
    for name in needs.http_headers:
        if name.encode() in request.head.options:  # it would have been removed
            raise InvalidInputError(f"expected a Connection header that does not name {name}, which the balancer reads")
        if values := [value for field, value in fields if field == name]:
            headers[name] = ",".join(values)
    if needs.uses_affinity and (text := ",".join(value for field, value in fields if field == AFFINITY)):
        Affinity.parse(text)
        headers[HEADER] = text
    elif needs.uses_affinity and request.affinity is not None:
        headers[HEADER] = str(request.affinity)
    return headers


def _fields(request: Routed) -> list[tuple[str, str]]:
    parts = (line.decode(errors="replace").partition(":") for line in request.head.lines)
    return [(name.lower(), value.strip()) for name, _, value in parts]
