"""Registers the balancer `prefix`."""

from collections.abc import Sequence

from msgspec import Struct

from mpreg_core import Balancer, BalancerContext, BalancerSpec, hookimpl


class PrefixOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """`prefix` has no options."""


def create(context: BalancerContext, options: PrefixOptions) -> Balancer:
    """Build the machine for one service."""
    from mpreg_balancer_prefix.machine import PrefixBalancer  # imported by the nodes that run it

    return PrefixBalancer(context)


SPEC: BalancerSpec[PrefixOptions] = BalancerSpec(
    name="prefix",
    summary="Takes the instance with the earliest expected first item, counting the prefixes that it has cached.",
    options=PrefixOptions,
    create=create,
    observes_calls=True,
    uses_affinity=True,
)


@hookimpl
def mpreg_balancers() -> Sequence[BalancerSpec[PrefixOptions]]:
    """The balancer `prefix`."""
    return (SPEC,)
