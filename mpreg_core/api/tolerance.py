"""Failure tolerance: what the loss of a node, a zone or a region would cost."""

from typing import Literal

from msgspec import Struct

FailureDomain = Literal["node", "zone", "region"]


class LossView(Struct, frozen=True):
    """The cost of losing one node, zone or region. A zone's `name` is `REGION/ZONE`.

    `pools` would lose their quorum, `services` their last instance, and `nodes` their last hub. `own_pools` end with
    the lost part: no member is left, or the leaves of a local hub join another one.
    """

    domain: FailureDomain
    name: str
    pools: list[str]
    services: list[str]
    nodes: list[str]
    own_pools: list[str]


class ToleranceView(Struct, frozen=True):
    """The failures that the federation tolerates now.

    - `tolerated`: how many nodes, zones or regions may fail at once, whichever they are, while the global pool keeps
      its quorum. It is empty if an external system decides for that pool, or if its voters are unknown here.
    - `losses`: each single loss that has a cost, the worst first, or the one that was asked for.
    - `unchecked`: the hubs that did not respond. Their pools and instances are left out.
    """

    tolerated: dict[FailureDomain, int]
    losses: list[LossView]
    unchecked: list[str]
