"""All routes: the one table that serves, describes and guards the API."""

from functools import cache

from mpreg_admin_http import (
    dashboard,
    routes_admin,
    routes_backup,
    routes_consensus,
    routes_counters,
    routes_jobs,
    routes_locks,
    routes_messages,
    routes_node,
    routes_prometheus,
    routes_recorder,
    routes_registry,
    routes_security,
    routes_services,
    routes_state,
    routes_strategies,
    routes_traffic,
)
from mpreg_admin_http.call import Call
from mpreg_admin_http.messages import Nothing
from mpreg_admin_http.openapi import Schema, document
from mpreg_admin_http.route import AnyRoute, Route
from mpreg_admin_http.rules import NO_GRANT
from mpreg_core import Json

_API: tuple[AnyRoute, ...] = (
    *routes_node.ROUTES,
    *routes_consensus.ROUTES,
    *routes_state.ROUTES,
    *routes_services.ROUTES,
    *routes_traffic.ROUTES,
    *routes_registry.ROUTES,
    *routes_messages.ROUTES,
    *routes_locks.ROUTES,
    *routes_jobs.ROUTES,
    *routes_counters.ROUTES,
    *routes_prometheus.ROUTES,
    *routes_admin.ROUTES,
    *routes_security.ROUTES,
    *routes_backup.ROUTES,
    *routes_strategies.ROUTES,
    *routes_recorder.ROUTES,
)


@cache
def _document() -> Schema:
    return document((*_API, _OPENAPI))


async def openapi(call: Call[Nothing, Nothing]) -> Schema:
    return _document()


_OPENAPI: AnyRoute = Route(
    method="GET", path="/openapi.json", role="viewer", handler=openapi, query=Nothing, body=Nothing,
    response=dict[str, Json], summary="This API.", rule=NO_GRANT,
)  # fmt: skip
ROUTES: tuple[AnyRoute, ...] = (*_API, _OPENAPI, *dashboard.ROUTES)
