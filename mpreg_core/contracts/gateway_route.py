"""Routes of the HTTP gateway: how it finds the service of a request.

The gateway asks its routes in the configured order. The first that `matches` a request has it, and is asked to `route`
it once the caller is authenticated. Grants, queues, retries and the response are the gateway's business.

A route is a pure machine. It runs in the node's event loop, so it must not block, and its time must not grow faster
than the body. If it raises, that request gets 500.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from msgspec import Struct

from mpreg_core.api.affinity import Affinity
from mpreg_core.api.catalog import Instance
from mpreg_core.api.identity import Principal


def _no_header(name: str) -> str | None:
    return None


def _any_service(service: str) -> bool:
    return True


class GatewayRequest(Struct, frozen=True):
    """An HTTP request, as a route sees it. Its text is decoded as Latin-1.

    - `target`: the path and the query, as they were sent. That of `CONNECT` is the host and the port.
    - `host`: the header `Host`, with its port.
    - `header`: gives the value of a header by its name in lower case, or None. Commas join its repeats.
    - `caller`: the verified caller. None without authentication, and in `matches`.
    - `may_call`: True if the caller has the grant `call` for a service. The gateway enforces that in any case. A route
      asks in order to hide what exists.
    - `body`: None until the route has returned `ReadBody`.
    """

    method: str
    target: str
    host: str = ""
    header: Callable[[str], str | None] = _no_header
    caller: Principal | None = None
    may_call: Callable[[str], bool] = _any_service
    body: bytes | None = None

    @property
    def path(self) -> str:
        """The target without its query."""
        return self.target.partition("?")[0]


class Destination(Struct, frozen=True):
    """The request goes to an instance of `service`.

    - `tags`: the instance must have these, and those of the client's `X-Mpreg-Tags` with other names. The limit of
      a request's tags holds for both together.
    - `key`, `affinity`: they count unless the client has sent `X-Mpreg-Key` or `X-Mpreg-Affinity`.
    - `strip_prefix`: whole segments at the start of the path, which the application gets in `X-Forwarded-Prefix`
      instead. The gateway adds them to a `Location` that does not begin with them, or not twice if the path did so.
    - `queue_timeout`: the seconds for which it may wait for a free slot, instead of the gateway's `timeout`.
    """

    service: str
    tags: Mapping[str, str] | None = None
    key: str | None = None
    affinity: Affinity | None = None
    strip_prefix: str = ""
    queue_timeout: float | None = None


class ReadBody(Struct, frozen=True):
    """The gateway is to read the whole body, and to call `route` again. The application gets the body unchanged."""


class GatewayResponse(Struct, frozen=True):
    """A response of the route itself, with a status from 200 to 599. The gateway adds the framing."""

    status: int
    body: bytes = b""
    content_type: str = "application/json"
    headers: tuple[tuple[str, str], ...] = ()


class GatewayFailure(Struct, frozen=True):
    """An error of the gateway. `code` is that of `X-Mpreg-Error`. If `is_definite`, no instance has got the request."""

    status: int
    code: str
    message: str
    is_definite: bool = True


RouteResult = Destination | ReadBody | GatewayResponse


class GatewayRoute(Protocol):
    """A route. It may also have the method of `CatalogObserver`, and that of `ErrorRenderer`."""

    def matches(self, request: GatewayRequest) -> bool:
        """Return True if the request is this route's. Anybody may have sent it."""

    def route(self, now_ns: int, request: GatewayRequest) -> RouteResult:
        """Decide on a request that has matched, and whose caller is authenticated."""


class CatalogObserver(Protocol):
    """A route that follows the federation's catalog. Its node then keeps a copy, as for DNS."""

    def on_service(self, now_ns: int, service: str, instances: Sequence[Instance]) -> None:
        """Called for each service at the start, and after each change. One that is gone has no instances."""


class ErrorRenderer(Protocol):
    """A route whose clients expect errors in a form of their own."""

    def render_error(self, error: GatewayFailure) -> GatewayResponse:
        """Return the response for an error of a request that has matched."""


@dataclass(frozen=True, slots=True)
class GatewayContext:
    """The context of a route. While `is_catalog_complete` returns False, a missing service or instance may exist."""

    is_catalog_complete: Callable[[], bool] = lambda: True


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayRouteSpec[OptionsT: Struct | None]:
    """A route, which `plugins.options.gateway.routes` selects by its `name`.

    - `summary`: one line for `mpreg plugins list`.
    - `create`: builds the route for one gateway. It gets None unless it has `options`.
    - `options`: as those of a service. The configuration has them under `plugins.options.<name>`.
    - `samples`: requests that it matches. The conformance kit varies them.
    """

    name: str
    summary: str
    create: Callable[[GatewayContext, OptionsT], GatewayRoute]
    options: type[OptionsT] | None = None
    samples: tuple[GatewayRequest, ...] = ()


AnyGatewayRouteSpec = GatewayRouteSpec[Any]
