"""Registers the router `hub`."""

from collections.abc import Sequence

from msgspec import Struct

from mpreg_core import Router, RouterSpec, StrategyContext, hookimpl
from mpreg_routing_hub.messages import MESSAGES
from mpreg_routing_hub.options import HubOptions


def create(context: StrategyContext, options: HubOptions) -> Router[Struct]:
    """Build the machine for one pool."""
    from mpreg_routing_hub.machine import HubRouter  # imported by the nodes that run it

    return HubRouter(context, options)


SPEC: RouterSpec[HubOptions, Struct] = RouterSpec(
    name="hub",
    summary="Routes along the hub tree: up only as far as needed, across, and down.",
    options=HubOptions,
    messages=MESSAGES,
    create=create,
)


@hookimpl
def mpreg_routers() -> Sequence[RouterSpec[HubOptions, Struct]]:
    """The router `hub`."""
    return (SPEC,)
