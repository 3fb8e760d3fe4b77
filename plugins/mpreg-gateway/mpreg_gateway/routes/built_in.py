"""The routes `host` and `path`, which take the service from a name in the URL."""

import re
from functools import lru_cache

from mpreg_core import INTERNAL, Destination, GatewayRequest
from mpreg_core.limits import NAME_CHARACTERS_MAX

_HOST = re.compile(r"([\w.~-]+)\.service\.mpreg\.?(?::\d{0,5})?", re.IGNORECASE | re.ASCII)
_FIRST_SEGMENT = re.compile(r"/(\w[\w.~-]{0,255})(?=[/?]|\Z)", re.ASCII)


@lru_cache(maxsize=1_024)
def service_in(host: str) -> str:
    """Return the service that a host names, in lower case, or an empty string."""
    found = _HOST.fullmatch(host)
    service = found[1].lower() if found else ""
    return "" if len(service) > NAME_CHARACTERS_MAX or service.startswith(INTERNAL) else service


@lru_cache(maxsize=1_024)
def _destination_of(host: str) -> Destination:
    return Destination(service_in(host))


class HostRoute:
    """Sends a request for the host `NAME.service.mpreg` to `NAME`."""

    def matches(self, request: GatewayRequest) -> bool:
        return service_in(request.host) != ""

    def route(self, now_ns: int, request: GatewayRequest) -> Destination:
        return _destination_of(request.host)


class PathRoute:
    """Sends `/NAME/rest` to `NAME`, as `/rest`."""

    def matches(self, request: GatewayRequest) -> bool:
        found = _FIRST_SEGMENT.match(request.target)
        return found is not None and service_in(f"{found[1]}.service.mpreg") != ""

    def route(self, now_ns: int, request: GatewayRequest) -> Destination:
        found = _FIRST_SEGMENT.match(request.target)
        assert found is not None
        return Destination(found[1], strip_prefix=found[0])
