"""Entry point: the spec of `plumtree`."""

from collections.abc import Sequence

from mpreg_core import GossipContext, GossipSpec, GossipStrategy, hookimpl
from mpreg_gossip_plumtree.messages import MESSAGES, PROTOCOL, WIRE, PlumtreeMessage
from mpreg_gossip_plumtree.options import PlumtreeOptions


def create(context: GossipContext, options: PlumtreeOptions) -> GossipStrategy[PlumtreeMessage]:
    """Build the machine for one pool."""
    from mpreg_gossip_plumtree.machine import Plumtree  # imported by the nodes that run it

    return Plumtree(context, options)


SPEC: GossipSpec[PlumtreeOptions, PlumtreeMessage] = GossipSpec(
    name=PROTOCOL,
    summary="Broadcasts along a spanning tree, so that a member gets each item about once: for large pools.",
    options=PlumtreeOptions,
    messages=MESSAGES,
    create=create,
    wire=(WIRE, WIRE),
)


@hookimpl
def mpreg_gossip_strategies() -> Sequence[GossipSpec[PlumtreeOptions, PlumtreeMessage]]:
    """Provide `plumtree`."""
    return (SPEC,)
