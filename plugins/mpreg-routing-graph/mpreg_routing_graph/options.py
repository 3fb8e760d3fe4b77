"""The options of the graph router."""

from typing import Annotated

from msgspec import Meta, Struct

from mpreg_routing_graph.messages import LINKS_MAX


class GraphOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What nodes tell about their links, and how readily the router changes its way.

    - `hysteresis`: a link gets a new cost at once only if its round trip changed by this share. 0.2 is a fifth. A
      rise must also exceed the link's jitter, twice in a row.
    - `margin`: a way over other members is taken at once only if it is cheaper than the direct link by this share. A
      way to a hub is then kept until the direct link is cheaper, or another way is cheaper by this share.
    - `settle_time`: after so long, a quarter of `margin` is enough for a way to a hub, and a quarter of `hysteresis`
      for a fall of a cost. 0 means never.
    - `max_links`: how many of its links a node tells the others: those to the hubs, the nearest ones, and some
      others.
    - `update_interval`: the shortest time between two reports of a node's links (MinLSInterval in RFC 2328). If
      nothing changes, the time doubles with each report.
    - `refresh_interval`: the longest time between two reports. It is longer in large pools, so that a member gets
      at most 100 reports a second.
    - `flood_direct`: in a pool of up to so many members, a node tells all of them directly.
    - `flood_fanout`: in a larger pool, each member passes a report on to so many others.
    - `max_graph_cache_size`: how many decisions are remembered for each policy.
    - `eject_after`: after so many failures in a row, the next node is avoided for a while.
    - `eject_time`: how long it is avoided the first time. The time grows if it fails again.
    - `eject_time_max`: how long it is avoided at most.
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
