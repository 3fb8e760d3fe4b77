"""All routes: the one table that serves, describes and guards the API."""

from functools import cache

from mpreg_admin_http import dashboard
from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.openapi import Schema, document
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import NO_GRANT
from mpreg_admin_http.messages import Nothing
from mpreg_admin_http.routes import (
    admin,
    backup,
    consensus,
    counters,
    jobs,
    locks,
    messages,
    node,
    prometheus,
    recorder,
    registry,
    security,
    services,
    state,
    strategies,
    traffic,
)
from mpreg_core import Json

_API: tuple[AnyRoute, ...] = (
    *node.ROUTES,
    *consensus.ROUTES,
    *state.ROUTES,
    *services.ROUTES,
    *traffic.ROUTES,
    *registry.ROUTES,
    *messages.ROUTES,
    *locks.ROUTES,
    *jobs.ROUTES,
    *counters.ROUTES,
    *prometheus.ROUTES,
    *admin.ROUTES,
    *security.ROUTES,
    *backup.ROUTES,
    *strategies.ROUTES,
    *recorder.ROUTES,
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
