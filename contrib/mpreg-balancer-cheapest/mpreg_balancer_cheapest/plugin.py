"""Registers the balancer `cheapest`."""

from collections.abc import Sequence

from mpreg_balancer_cheapest.machine import CheapestBalancer
from mpreg_balancer_cheapest.options import CheapestOptions
from mpreg_core import BalancerSpec, hookimpl

SPEC = BalancerSpec(
    name="cheapest",
    summary="Sends each request to the cheapest region that meets a latency target.",
    options=CheapestOptions,
    create=CheapestBalancer,
)


@hookimpl
def mpreg_balancers() -> Sequence[BalancerSpec[CheapestOptions]]:
    """The balancer `cheapest`."""
    return (SPEC,)
