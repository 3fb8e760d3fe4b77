"""Routers: which member of the pool gets a request next.

A router knows only its own pool. The core asks the routers of the node's pools, the lowest pool first, and takes the
first answer that is no refusal. The core also counts hops and time, and never lets a request visit a node twice. So a
bad router can make a request slow, but it cannot send it in circles.
"""

from collections.abc import Mapping
from typing import Literal, Protocol

from msgspec import Struct

from mpreg_core.contracts.effects import Effects
from mpreg_core.contracts.machine import Machine
from mpreg_core.contracts.members import Member
from mpreg_core.ids import NodeId, PoolTier, Region

Policy = Literal["optimal", "fastest", "balanced", "geographic"]
"""The routing metric: `optimal` is low latency, `fastest` few hops, `balanced` low load, `geographic` few km."""


class Target(Struct, frozen=True, cache_hash=True):
    """The destination of a request, as far as this node knows it: the node itself, the hub above it, or its region."""

    node: NodeId | None = None
    hub: NodeId | None = None
    region: Region | None = None


class View(Struct, frozen=True):
    """The router's view of its pool."""

    me: NodeId
    tier: PoolTier
    members: Mapping[NodeId, Member]
    rtts_ns: Mapping[NodeId, int]
    hub: NodeId | None
    below: Mapping[NodeId, frozenset[str]]


class Local(Struct, frozen=True):
    """This node is the target."""


class Forward(Struct, frozen=True):
    """Give the request to `next_hop`.

    `cost_ns` is for comparing routes. `alternatives` are other next hops, best first. `reason` is for people.
    """

    next_hop: NodeId
    cost_ns: int
    reason: str
    alternatives: tuple[NodeId, ...] = ()


class Refuse(Struct, frozen=True):
    """This pool has no route; `reason` is for people."""

    reason: str


Route = Local | Forward | Refuse


class Router[MessageT: Struct](Machine[MessageT], Protocol):
    """Emits `RouteChanged` if a next hop changes. `route` runs for every request, so microseconds matter."""

    def on_view(self, now_ns: int, view: View) -> Effects:
        """The pool changed: members, round trips, or nodes below a hub. Compute your tables here, not in `route`."""

    def route(self, target: Target, avoid: frozenset[NodeId], policy: Policy) -> Route:
        """Route to a target. Never name a node in `avoid`: the request has been there, or the node has failed it."""

    def on_outcome(self, now_ns: int, next_hop: NodeId, ok: bool, duration_ns: int) -> Effects:
        """A request that went to `next_hop` has ended."""
