"""The options of the graph router."""

from typing import Annotated

from msgspec import Meta, Struct

from mpreg_routing_graph.messages import LINKS_MAX


class GraphOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Link-state advertisements, route damping and outlier ejection.

    - `hysteresis`: a link's cost changes immediately only if its round trip changed by this fraction. 0.2 is 20 %. A
      rise must also exceed the link's jitter, twice in a row.
    - `margin`: a route via other members is taken immediately only if it is cheaper than the direct link by this
      fraction. A route to a hub is then kept until the direct link is cheaper, or another route is cheaper by this
      fraction.
    - `settle_time`: after this time, a quarter of `margin` is enough for a route to a hub, and a quarter of
      `hysteresis` for a drop in cost. 0 means never.
    - `max_links`: how many of its links a node advertises: those to the hubs, the nearest ones, and some others.
    - `update_interval`: the minimum time between two advertisements of a node (MinLSInterval in RFC 2328). If nothing
      changes, the time doubles with each advertisement.
    - `refresh_interval`: the maximum time between two advertisements. It is longer in large pools, so that a member
      receives at most 100 a second.
    - `flood_direct`: in a pool of up to this many members, a node sends its advertisement to all directly.
    - `flood_fanout`: in a larger pool, each member forwards an advertisement to this many others.
    - `max_graph_cache_size`: entries in the route cache of each policy.
    - `eject_after`: consecutive failures after which a next hop is ejected.
    - `eject_time`: the duration of the first ejection. It grows if the hop fails again.
    - `eject_time_max`: the maximum duration of an ejection.
    """

    hysteresis: Annotated[float, Meta(ge=0.0, le=0.9)] = 0.2
    margin: Annotated[float, Meta(ge=0.0, le=0.9)] = 0.2
    settle_time: Annotated[float, Meta(ge=0.0, le=3600.0)] = 10.0
    max_links: Annotated[int, Meta(ge=1, le=LINKS_MAX)] = 32
    update_interval: Annotated[float, Meta(ge=0.01, le=3600.0)] = 1.0
    refresh_interval: Annotated[float, Meta(gt=0.0, le=86_400.0)] = 30.0
    flood_direct: Annotated[int, Meta(ge=1, le=256)] = 32
    flood_fanout: Annotated[int, Meta(ge=1, le=32)] = 8
    max_graph_cache_size: Annotated[int, Meta(ge=1, le=1_000_000)] = 1_000
    eject_after: Annotated[int, Meta(ge=1, le=1000)] = 5
    eject_time: Annotated[float, Meta(gt=0.0, le=3600.0)] = 10.0
    eject_time_max: Annotated[float, Meta(gt=0.0, le=86_400.0)] = 300.0

    def __post_init__(self) -> None:
        for low, high in (("eject_time", "eject_time_max"), ("update_interval", "refresh_interval")):
            if getattr(self, low) > getattr(self, high):
                raise ValueError(
                    f"{low} ({getattr(self, low)} s) is over {high} ({getattr(self, high)} s): raise {high}"
                )
