"""Entry point: the service `gateway` has the port, and the feature `gateway` relays for any node's port."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from mpreg_core import Endpoint, ServiceContext, ServicePlan, ServiceSpec, hookimpl
from mpreg_gateway.options import GatewayOptions

if TYPE_CHECKING:
    from anyio.abc import TaskStatus

    from mpreg_gateway.api import GatewayApi
    from mpreg_gateway.counters import Counters
    from mpreg_node import FeatureSpec

NAME = "gateway"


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

        await serve(context, api, options, task_status)


def check(plan: ServicePlan, options: GatewayOptions) -> None:
    """Raise `ConfigError` if the port is one of the HTTP API, or if unauthenticated peers could reach it."""
    if options.port is not None:
        from mpreg_admin_http import check_http

        check_http(plan, NAME, options.host, options.port)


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
def mpreg_features() -> "Sequence[FeatureSpec[Counters]]":
    """Provide the feature `gateway`."""
    from mpreg_gateway.api import GatewayApi
    from mpreg_gateway.counters import Counters
    from mpreg_node import FeatureSpec

    summary = "Relays the connections of HTTP gateways."
    return (FeatureSpec(name=NAME, summary=summary, create=Counters, api=GatewayApi),)
