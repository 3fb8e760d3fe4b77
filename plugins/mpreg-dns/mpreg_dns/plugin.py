"""Plugin that registers the service `dns`. Without a port, it imports nothing else."""

from collections.abc import Mapping, Sequence
from ipaddress import ip_address

import anyio
from anyio.abc import TaskStatus

from mpreg_core import ConfigError, Endpoint, ServiceContext, ServicePlan, ServiceSpec, hookimpl
from mpreg_dns.options import DnsOptions


async def run(context: ServiceContext, options: DnsOptions, task_status: TaskStatus[Mapping[str, Endpoint]]) -> None:
    """Serve DNS until cancelled, if a port is set."""
    if options.port is None:
        task_status.started({})
        await anyio.sleep_forever()
    else:
        from mpreg_dns.server import serve

        await serve(context, options, options.port, task_status)


def check(plan: ServicePlan, options: DnsOptions) -> None:
    """Raise `ConfigError` if other machines could query it, and the operator has not named them."""
    if options.port is None or options.host is None or options.allow or ip_address(options.host).is_loopback:
        return
    raise ConfigError(
        f"expected a loopback address, because DNS has no authentication, got {options.host}: listen on 127.0.0.1, or "
        "list the networks that may query in plugins.options.dns.allow",
        where="plugins.options.dns.host",
    )


SPEC = ServiceSpec(
    name="dns",
    summary="DNS for the service catalog.",
    options=DnsOptions,
    run=run,
    check=check,
    listens=lambda options: options.port is not None,
)


@hookimpl
def mpreg_services() -> Sequence[ServiceSpec[DnsOptions]]:
    """Provide `dns`."""
    return (SPEC,)
