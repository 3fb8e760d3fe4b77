"""Registers the router `graph`."""

from collections.abc import Sequence

from mpreg_core import Router, RouterSpec, StrategyContext, hookimpl
from mpreg_routing_graph.messages import MESSAGES, LinkState
from mpreg_routing_graph.options import GraphOptions


def create(context: StrategyContext, options: GraphOptions) -> Router[LinkState]:
    """Build the machine for one pool."""
    from mpreg_routing_graph.machine import GraphRouter  # imported by the nodes that run it

    return GraphRouter(context, options)


SPEC: RouterSpec[GraphOptions, LinkState] = RouterSpec(
    name="graph",
    summary="Link-state routing: the cheapest path over the pool's measured links, direct or via other members.",
    options=GraphOptions,
    messages=MESSAGES,
    create=create,
)


@hookimpl
def mpreg_routers() -> Sequence[RouterSpec[GraphOptions, LinkState]]:
    """The router `graph`."""
    return (SPEC,)
