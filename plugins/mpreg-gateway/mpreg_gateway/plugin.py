"""Entry point: the service `gateway` has the port, and the feature `gateway` relays for any node's port."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from mpreg_core import (
    AnyGatewayRouteSpec,
    ConfigError,
    Endpoint,
    GatewayRequest,
    GatewayRoute,
    GatewayRouteSpec,
    ServiceContext,
    ServicePlan,
    ServiceSpec,
    did_you_mean,
    hookimpl,
)
from mpreg_gateway.options import GatewayOptions

if TYPE_CHECKING:
    from anyio.abc import TaskStatus

    from mpreg_gateway.api import GatewayApi
    from mpreg_gateway.counters import Counters
    from mpreg_node import FeatureSpec

NAME = "gateway"


def _host(*_: object) -> GatewayRoute:
    from mpreg_gateway.routes.built_in import HostRoute

    return HostRoute()


def _path(*_: object) -> GatewayRoute:
    from mpreg_gateway.routes.built_in import PathRoute

    return PathRoute()


HOST: GatewayRouteSpec[None] = GatewayRouteSpec(
    name="host",
    summary="Sends a request for the host NAME.service.mpreg to NAME.",
    create=_host,
    samples=(GatewayRequest("GET", "/orders/7", "shop.service.mpreg"),),
)
PATH: GatewayRouteSpec[None] = GatewayRouteSpec(
    name="path",
    summary="Sends /NAME/rest to NAME, as /rest.",
    create=_path,
    samples=(GatewayRequest("GET", "/shop/orders/7?full=1", "hub:8090"),),
)


async def run(
    context: ServiceContext, options: GatewayOptions, task_status: "TaskStatus[Mapping[str, Endpoint]]"
) -> None:
    """Serve until cancelled, if a port is set."""
    import anyio  # a node has it already, and `mpreg --help` does not need it

    api: GatewayApi = context.node.feature(NAME)
    if options.port is None:
        api.report_health(None)
        task_status.started({})
        await anyio.sleep_forever()
    else:
        from mpreg_gateway.server import serve

        plan = api.access.in_force()[0]
        routes = [(it, it.options and plan.resolved.services[it.name]) for it in _routes(plan.services, options)]
        await serve(context, api, options, routes, task_status)


def check(plan: ServicePlan, options: GatewayOptions) -> None:
    """Raise `ConfigError` for an unknown route, a port of the HTTP API, or one that unauthenticated peers reach."""
    _routes(plan, options)
    if options.port is not None:
        from mpreg_admin_http import check_http

        check_http(plan, NAME, options.host, options.port)


def _routes(plan: ServicePlan, options: GatewayOptions) -> list[AnyGatewayRouteSpec]:
    known = {HOST.name: HOST, PATH.name: PATH, **plan.gateway_routes}
    for name in options.routes:
        if name not in known:
            why = f"expected one of {', '.join(sorted(known))}, got {name!r:.80}{did_you_mean(name, list(known))}"
            raise ConfigError(f"{why}; `mpreg plugins list` shows the plugins", where="plugins.options.gateway.routes")
    return [known[name] for name in options.routes]


SPEC = ServiceSpec(
    name=NAME,
    summary="An HTTP gateway to the nearest healthy instance of a service.",
    options=GatewayOptions,
    run=run,
    check=check,
    listens=lambda options: options.port is not None,
)


@hookimpl
def mpreg_services() -> Sequence[ServiceSpec[GatewayOptions]]:
    """Provide the service `gateway`."""
    return (SPEC,)


@hookimpl
def mpreg_gateway_routes() -> Sequence[AnyGatewayRouteSpec]:
    """Provide the routes `host` and `path`."""
    return HOST, PATH


@hookimpl
def mpreg_features() -> "Sequence[FeatureSpec[Counters]]":
    """Provide the feature `gateway`."""
    from mpreg_gateway.api import GatewayApi
    from mpreg_gateway.counters import Counters
    from mpreg_node import FeatureSpec

    summary = "Relays the connections of HTTP gateways."
    return (FeatureSpec(name=NAME, summary=summary, create=Counters, api=GatewayApi),)
