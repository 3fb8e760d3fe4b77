"""Plugin that registers the service `admin-http`."""

from collections.abc import Mapping, Sequence

from anyio.abc import TaskStatus

from mpreg_admin_http.options import AdminHttpOptions
from mpreg_core import Endpoint, ServiceContext, ServicePlan, ServiceSpec, hookimpl


async def run(
    context: ServiceContext, options: AdminHttpOptions, task_status: TaskStatus[Mapping[str, Endpoint]]
) -> None:
    """See `service.run`."""
    from mpreg_admin_http import service  # imported by the nodes that run it

    await service.run(context, options, task_status)


def check(plan: ServicePlan, options: AdminHttpOptions) -> None:
    """Raise `ConfigError` if unauthenticated peers could reach it, or if the event loop's server is missing."""
    from mpreg_admin_http.asgi.exposure import refuse_plan
    from mpreg_admin_http.server.server import server_for

    server_for(plan.backend)
    refuse_plan(plan, options)


SPEC = ServiceSpec(
    name="admin-http",
    summary="The HTTP API, the health checks and the metrics.",
    options=AdminHttpOptions,
    run=run,
    check=check,
)


@hookimpl
def mpreg_services() -> Sequence[ServiceSpec[AdminHttpOptions]]:
    """Provide `admin-http`."""
    return (SPEC,)
