"""Plugin that registers the service `consul`. Without a port, it imports nothing else."""

from collections.abc import Mapping, Sequence

import anyio
from anyio.abc import TaskStatus

from mpreg_consul.options import ConsulOptions
from mpreg_core import Endpoint, ServiceContext, ServicePlan, ServiceSpec, hookimpl


async def run(context: ServiceContext, options: ConsulOptions, task_status: TaskStatus[Mapping[str, Endpoint]]) -> None:
    """Serve Consul's API until cancelled, if a port is set."""
    if options.port is None:
        task_status.started({})
        await anyio.sleep_forever()
    else:
        from mpreg_admin_http import serving_http
        from mpreg_consul.app import ConsulApi

        async with serving_http(context, "consul", options.host, options.port, ConsulApi) as endpoint:
            task_status.started({"consul": endpoint})
            await anyio.sleep_forever()


def check(plan: ServicePlan, options: ConsulOptions) -> None:
    """Raise `ConfigError` if unauthenticated peers could reach it."""
    if options.port is not None:
        from mpreg_admin_http import check_http

        check_http(plan, "consul", options.host, options.port)


SPEC = ServiceSpec(
    name="consul",
    summary="The discovery part of Consul's HTTP API.",
    options=ConsulOptions,
    run=run,
    check=check,
    listens=lambda options: options.port is not None,
)


@hookimpl
def mpreg_services() -> Sequence[ServiceSpec[ConsulOptions]]:
    """Provide `consul`."""
    return (SPEC,)
