"""Registers the balancer `nearest`."""

from collections.abc import Sequence

from msgspec import Struct

from mpreg_core import Balancer, BalancerContext, BalancerSpec, hookimpl


class NearestOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """`nearest` has no options."""


def create(context: BalancerContext, options: NearestOptions) -> Balancer:
    """Build the machine for one service."""
    from mpreg_balancer_nearest.machine import NearestBalancer  # imported by the nodes that run it

    return NearestBalancer(context)


SPEC: BalancerSpec[NearestOptions] = BalancerSpec(
    name="nearest",
    summary="Sends each request to the nearest instance with a free slot, or waits for the first one that frees.",
    options=NearestOptions,
    create=create,
    follows_shares=True,
)


@hookimpl
def mpreg_balancers() -> Sequence[BalancerSpec[NearestOptions]]:
    """The balancer `nearest`."""
    return (SPEC,)
