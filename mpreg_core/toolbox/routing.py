"""For routers: which members of a pool lead to a target, and how far away they are.

`Destinations` knows the rule of the tree: up only as far as needed, across, down. The router itself chooses among the
members that lead to a target. `Announcements` finds the next hops that have changed.
"""

from collections.abc import Callable, Iterable

from msgspec import Struct

from mpreg_core import (
    NS_PER_MS,
    Emit,
    Forward,
    Local,
    Member,
    NodeId,
    Refuse,
    Region,
    Route,
    RouteChanged,
    Target,
    View,
    great_circle_km,
)

RTT_NS_PER_KM = 10_007
"""The shortest possible round trip for each km: there and back at two thirds of the speed of light, as in fibre."""

RTT_NS_UNKNOWN = 100 * NS_PER_MS
"""Used if the round trip was neither measured nor can be estimated."""


WATCHED_HUBS_MAX = 64
"""Maximum number of hubs in a pool whose change of next hop is announced. Regions are always announced."""


class Ways(Struct, frozen=True):
    """The members that lead to a target.

    Any member in `exits` is good; they are sorted by id. If none of them can be reached, try `last_resort`, best first.
    `reason` explains the choice.
    """

    exits: tuple[NodeId, ...]
    last_resort: tuple[NodeId, ...]
    reason: str


class Destinations:
    """Finds the members of a pool that lead to a target. Call `update` for each view, then `ways`.

    Routes are loop-free: it goes up only to a hub that leads the pool, and such a hub never sends it up
    within the pool. It goes across only to a hub of the target's own region, and down only to a hub that claims the
    target. If claims contradict each other, a request may come back to a hub. Then `avoid` and the core's check of the
    path end it.
    """

    def __init__(self) -> None:
        self._view: View | None = None
        self._me: Member | None = None
        self._up: tuple[NodeId, ...] = ()
        self._claims: dict[NodeId, frozenset[str]] = {}
        self._owners: dict[str, tuple[NodeId, ...]] = {}
        self.hubs: tuple[NodeId, ...] = ()
        """The other hubs of the pool, by id."""
        self.regions: dict[Region, tuple[NodeId, ...]] = {}
        """Region -> its other regional hubs, by id. In the global pool alone."""

    def update(self, view: View) -> None:
        """Use a new view. It looks at each member once, and at the claims that have changed."""
        self._view = view
        self._me = view.members.get(view.me)
        others = sorted((m for m in view.members.values() if m.tier != "cluster" and m.id != view.me), key=_by_id)
        self.hubs = tuple(member.id for member in others)
        regions: dict[Region, list[NodeId]] = {}
        for member in others:
            if view.tier == "global" and member.tier == "regional":
                regions.setdefault(member.region, []).append(member.id)
        self.regions = {region: tuple(ids) for region, ids in regions.items()}
        self._up = self._hops_up(view, others)
        # What lies below a leader is this pool itself: its claims would only add a hop.
        present = {m.id: view.below[m.id] for m in others if m.tier != view.tier and m.id in view.below}
        for hub in sorted(present.keys() | self._claims.keys()):
            self._claim(hub, self._claims.get(hub, frozenset()), present.get(hub, frozenset()))
        self._claims = present

    def ways(self, target: Target) -> Ways | Local | Refuse:
        """The members that lead to `target`, or `Local`, or why this pool has none. Needs `update` first."""
        view = self._view
        if view is None:
            return Refuse("this router has not seen its pool yet")
        node, hub = target.node, target.hub
        if node == view.me or (node is None and hub == view.me):
            return Local()
        if node is not None:
            if node in view.members:
                return self._through((node,), f"{node} is a member of the pool")
            if owners := self._owners.get(node):
                return self._through(owners, f"{node} is below {', '.join(owners)}")
        if hub == view.me:
            return Refuse(f"{node} is not below {hub}, the hub that the request names")
        if hub is not None:
            if hub in view.members:
                return self._through((hub,), f"{hub}, the target's hub, is a member of the pool")
            if owners := self._owners.get(hub):
                return self._through(owners, f"{hub}, the target's hub, is below {', '.join(owners)}")
        return self._by_region(view, target)

    def _by_region(self, view: View, target: Target) -> Ways | Refuse:
        name = target.node or target.hub or target.region
        if name is None:
            return Refuse("the target names neither a node nor a hub nor a region")
        region = target.region
        if exits := self.regions.get(region or ""):
            return self._through(exits, f"{', '.join(exits)} {'lead' if exits[1:] else 'leads'} region {region}")
        sought = f"{name} is neither a member of the {view.tier} pool nor below one"
        if view.tier == "global" and region is not None:
            sought += f", and no other regional hub of {region} is a member"
            if self._me is not None and self._me.region == region:
                return Refuse(sought)
        if not self._up:
            return Refuse(f"{sought}, and there is no hub above")
        return Ways(self._up[:1], self._up[1:], f"up to {self._up[0]}: {sought}")

    def _through(self, exits: tuple[NodeId, ...], reason: str) -> Ways:
        return Ways(exits, tuple(hub for hub in self._up if hub not in exits), reason)

    def _hops_up(self, view: View, others: Iterable[Member]) -> tuple[NodeId, ...]:
        """The hub above, then the pool's other leaders. A leader has none: its route up is in the next pool."""
        if self._me is not None and self._me.leads(view.tier):
            return ()
        leaders = [member.id for member in others if member.leads(view.tier) and member.id != view.hub]
        named = [view.hub] if view.hub is not None and view.hub != view.me and view.hub in view.members else []
        return tuple(named + leaders)

    def _claim(self, hub: NodeId, before: frozenset[str], now: frozenset[str]) -> None:
        """Order does not matter here: the owners of each id are kept sorted."""
        if before == now:
            return
        for gone in before - now:
            rest = tuple(owner for owner in self._owners[gone] if owner != hub)
            if rest:
                self._owners[gone] = rest
            else:
                del self._owners[gone]
        alone = (hub,)
        for new in now - before:
            owners = self._owners.get(new)
            self._owners[new] = tuple(sorted((*owners, hub))) if owners else alone


class Announcements:
    """Finds the next hops towards regions and hubs that have changed, for `RouteChanged`."""

    def __init__(self) -> None:
        self._watched: dict[str, Target] = {}
        self._hops: dict[str, NodeId] = {}

    def changes(self, destinations: Destinations, route: Callable[[Target], Route]) -> list[Emit]:
        """The next hops that differ from last time. A lost route comes once: as None, or as the route up."""
        watched = {hub: Target(node=hub) for hub in destinations.hubs[:WATCHED_HUBS_MAX]}
        watched.update((region, Target(region=region)) for region in destinations.regions)
        targets, self._watched = self._watched | watched, watched
        announced, self._hops = self._hops, {}
        found: list[Emit] = []
        for name in sorted(targets):
            found_route = route(targets[name])
            hop = found_route.next_hop if isinstance(found_route, Forward) else None
            if hop != announced.get(name):
                found.append(Emit(RouteChanged(name, hop, reason_of(found_route))))
            if hop is not None and name in watched:
                self._hops[name] = hop
        return found


def reason_of(route: Route) -> str:
    """The reason for a route, for people."""
    return "this node is the target" if isinstance(route, Local) else route.reason


def distance_km(a: Member | None, b: Member | None) -> float | None:
    """The shortest distance on the globe between two members, in km. None if one place is not known."""
    if a is None or b is None or a.coordinates is None or b.coordinates is None:
        return None
    return great_circle_km(a.coordinates, b.coordinates)


def round_trip_ns(view: View, peer: NodeId) -> int:
    """The round trip to a member: measured, else estimated from coordinates or distance, else `RTT_NS_UNKNOWN`."""
    measured = view.rtts_ns.get(peer)
    if measured is not None:
        return measured
    me, member = view.members.get(view.me), view.members.get(peer)
    if me is not None and member is not None and me.network is not None and member.network is not None:
        return me.network.round_trip_ns(member.network)
    km = distance_km(me, member)
    return RTT_NS_UNKNOWN if km is None else round(km * RTT_NS_PER_KM)


def standing(member: Member | None) -> int:
    """Rank a member as a next hop: 0 alive, 1 suspect, 2 draining, 3 both, 4 unknown."""
    if member is None:
        return 4
    return (member.status != "alive") + 2 * member.draining


def _by_id(member: Member) -> NodeId:
    return member.id
