"""A policy for keys that hold a span `[low, high]`: if two nodes write concurrently, the result covers both spans."""

from collections.abc import Sequence

from mpreg_core import MergePolicySpec, hookimpl


def wider(one: list[float], other: list[float]) -> list[float]:
    """The span that covers two spans."""
    return [min(one[0], other[0]), max(one[1], other[1])]


SPEC = MergePolicySpec(
    name="span",
    summary="The span that covers all that were written.",
    merge=wider,
    samples=([0, 1], [1, 5], [-2, 0], [3, 3]),
)


@hookimpl
def mpreg_merge_policies() -> Sequence[MergePolicySpec]:
    """Provide `span`. Keys choose it as `custom:span`."""
    return (SPEC,)
