"""The options of `cheapest`."""

from typing import Annotated

from msgspec import Meta, Struct


class CheapestOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Options of the balancer.

    - `costs`: each region's cost, in any unit. A region without one is the most expensive.
    - `target_ms`: the highest mean time to a reply or first item, with the round trip.
    - `probe_interval_s`: how often a region that misses the target gets a request, to measure it again.
    """

    costs: dict[str, Annotated[float, Meta(ge=0)]] = {}
    target_ms: Annotated[float, Meta(gt=0, le=3_600_000)] = 250.0
    probe_interval_s: Annotated[float, Meta(gt=0, le=3_600)] = 5.0
