"""The routes of one port. A route that raises or breaks its contract fails only that request."""

import logging
import time
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any

from mpreg_admin_http import HttpPort, host_name
from mpreg_core import (
    AnyGatewayRouteSpec,
    GatewayContext,
    GatewayFailure,
    GatewayRequest,
    GatewayResponse,
    NodeApi,
    RouteResult,
)
from mpreg_core.errors import in_words, place_of
from mpreg_gateway.http.http1 import AUTHORITY, shown
from mpreg_gateway.http.refusal import RefusalError
from mpreg_node import CachedService, Listener, check_route_response, check_route_result, listening

_log = logging.getLogger(__name__)

LOG_S = 10.0
"""A route's failures are logged at most so often. The metric counts each."""


class GuardedRoute:
    """A route by its `name`. Its methods raise only `RefusalError`."""

    def __init__(self, name: str, machine: Any) -> None:
        self.name, self.machine = name, machine
        self._log_at = 0.0

    def route(self, request: GatewayRequest) -> RouteResult:
        try:
            result: RouteResult = self.machine.route(time.monotonic_ns(), request)
            check_route_result(request, result)
        except Exception as error:
            raise self.failure(error) from None
        return result

    def render(self, error: GatewayFailure) -> GatewayResponse | None:
        """Return an error in the route's own form, if it has one that works."""
        if hasattr(self.machine, "render_error"):
            try:
                return check_route_response(self.machine.render_error(error))
            except Exception as failure:
                self.failure(failure)
        return None

    def failure(self, error: Exception) -> RefusalError:
        """Log what the route has raised, and return the error for its client."""
        if (now := time.monotonic()) >= self._log_at:
            self._log_at = now + LOG_S
            text = "the gateway's route %s failed: %s (%s)"
            _log.error(text, self.name, in_words(error), place_of(error), extra={"event": "HttpFailed"})
        return RefusalError("route_failed", f"the gateway's route {self.name} failed: the log of its node says why")


class RouteTable:
    """The routes in their order. `hosts` are the only names beside those of services that a client may use, or None."""

    def __init__(self, hosts: Collection[str] | None) -> None:
        self.routes: list[GuardedRoute] = []
        self.listener: Listener | None = None
        self._hosts = hosts
        self._told: Mapping[str, CachedService] = {}

    def matching(self, request: GatewayRequest) -> GuardedRoute:
        """Return the first route that matches. Raises `RefusalError`."""
        for it in self.routes:
            try:
                if it.machine.matches(request):
                    return it
            except Exception as error:
                raise it.failure(error) from None
        names, host = [it.name for it in self.routes], shown(request.host.encode("latin-1"))
        expected, got = "the host NAME.service.mpreg", host
        if names != ["host"]:
            expected, got = "a request that a route matches", f"{shown(request.path.encode('latin-1'))} at {host}"
        routes = f"the gateway's option `routes` is [{', '.join(names)}]"
        raise RefusalError("wrong_host", f"expected {expected}, got {got}; {routes}")

    def check_host(self, name: str) -> None:
        """Raise `RefusalError` unless a client may use a host that names no service."""
        host = name.encode("latin-1")
        if host and not AUTHORITY.fullmatch(host):
            raise RefusalError("malformed", f"expected a host and an optional port as Host, got {shown(host)}")
        if host and self._hosts is not None and host_name(name) not in self._hosts:
            expected = f"expected a request to one of {', '.join(sorted(self._hosts))}, got {shown(host)}"
            raise RefusalError("wrong_host", f"{expected}: add its name to plugins.options.admin-http.allowed_hosts")

    def is_catalog_complete(self) -> bool:
        it = self.listener
        return it is not None and it.is_node_ready and not (it.catalog.is_stale or it.catalog.unreachable)

    def on_catalog(self, _: Collection[str] | None = None) -> None:
        """Tell the routes that follow the catalog what has changed."""
        assert self.listener is not None
        before, after, now_ns = self._told, dict(self.listener.catalog.services), time.monotonic_ns()
        changed = sorted(name for name in before.keys() | after.keys() if before.get(name) is not after.get(name))
        self._told = after
        for it in self.observers:
            for name in changed:
                try:
                    it.machine.on_service(now_ns, name, after[name].instances if name in after else ())
                except Exception as error:
                    it.failure(error)

    @property
    def observers(self) -> list[GuardedRoute]:
        return [it for it in self.routes if hasattr(it.machine, "on_service")]


@asynccontextmanager
async def route_table(
    node: NodeApi, chosen: Sequence[tuple[AnyGatewayRouteSpec, Any]], port: HttpPort, *, is_authenticated: bool
) -> AsyncIterator[RouteTable]:
    """Make routes from their specs and options. The node follows the catalog only if one of them does."""
    table = RouteTable(None if is_authenticated else port.hosts)
    context = GatewayContext(table.is_catalog_complete)
    table.routes = [GuardedRoute(spec.name, spec.create(context, options)) for spec, options in chosen]
    if not table.observers:
        yield table
        return
    async with listening(node, "gateway") as listener:
        table.listener, listener.endpoint = listener, port.endpoint
        table.on_catalog()
        listener.catalog.observers.append(table.on_catalog)
        try:
            yield table
        finally:
            listener.catalog.observers.remove(table.on_catalog)
