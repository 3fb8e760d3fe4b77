"""Failover policies: which regions serve a service, in which order, and in which shares.

A policy is a replicated key of the whole federation, `mpreg.failover/<service>`, so that it is one for all callers, as
a prepared query of Consul's is. Its value names groups of regions; the first with a live instance is used:

    {"groups": [{"local": 1}, {"eu-west": 9, "us-east": 1}]}

`local` is the region of the hub that decides. Within a group a region gets requests by its weight.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Annotated

from msgspec import Meta, Struct

from mpreg_core.ids import Region

LOCAL = "local"

type _Name = Annotated[Region, Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$")]
type _Weight = Annotated[float, Meta(gt=0, le=1e6)]
type RegionWeights = Annotated[dict[_Name, _Weight], Meta(min_length=1, max_length=64)]


class Failover(Struct, frozen=True, forbid_unknown_fields=True):
    """The value of a policy."""

    groups: Annotated[tuple[RegionWeights, ...], Meta(min_length=1, max_length=8)]

    def regions(self, here: Region) -> set[Region]:
        """Return all regions that the policy allows."""
        return {here if region == LOCAL else region for group in self.groups for region in group}

    def order(self, alive: Collection[Region], here: Region, draw: Callable[[Region], float]) -> Sequence[Region]:
        """Return the live regions in the order to try: by group, and within a group by weighted random draw.

        `draw` returns a uniform number in [0, 1). Sorting by u^(1/weight) is weighted sampling without replacement
        (Efraimidis and Spirakis 2006, "Weighted random sampling with a reservoir").
        """
        found: list[Region] = []
        for group in self.groups:
            named = {here if region == LOCAL else region: weight for region, weight in sorted(group.items())}
            drawn = [(draw(region) ** (1 / weight), region) for region, weight in named.items() if region in alive]
            found += [region for _, region in sorted(drawn, reverse=True) if region not in found]
        return found

    def shares(self, alive: Collection[Region], here: Region) -> dict[Region, float]:
        """Return the probability with which each live region is the first of `order`."""
        for group in self.groups:
            named = {here if region == LOCAL else region: weight for region, weight in sorted(group.items())}
            if weights := {region: weight for region, weight in named.items() if region in alive}:
                return {region: weight / sum(weights.values()) for region, weight in weights.items()}
        return {}
