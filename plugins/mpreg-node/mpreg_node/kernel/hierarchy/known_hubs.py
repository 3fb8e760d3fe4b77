"""The hubs that a node knows: its candidates for joining, also after a restart.

A node learns of hubs from the members and summaries of its pools, and from `Welcome` and `Refused`. The pools have the
current state. The rest is in a bounded cache, the book, for the case that the node's own hub is gone.
"""

from collections.abc import Iterable, Sequence
from heapq import nsmallest

from msgspec import structs

from mpreg_core.contracts.members import Address, Member, great_circle_km
from mpreg_core.ids import PARENT_TIER, TIERS, ZONE, NodeId, Tier
from mpreg_core.limits import HUBS_REMEMBERED_MAX, SIBLING_HUBS_MAX
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.hub_summary import HubSummary, bare_member

NAMED_NS = NS_PER_S
"""Time for which a hub caches the list of hubs that it names to joiners."""


class KnownHubs:
    """Merged view of the hubs in the book and in the node's pools."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._book = {hub.hub: hub for hub in state.remembered.hubs}
        self._named: Sequence[HubSummary] = ()
        self._usable_until_ns = 0

    def __len__(self) -> int:
        return len(self._book)

    @property
    def _wanted(self) -> Tier:
        """The tier of the hubs that could admit this node."""
        return self._state.parent_tier or "global"

    def learn(self, hubs: Iterable[HubSummary]) -> bool:
        """Store hubs that another hub named. Return True if one is new, has a new address, or is present again."""
        is_news = False
        for hub in tuple(hubs)[:SIBLING_HUBS_MAX]:
            if hub.hub == self._state.id or not hub.is_credible(self._state.wall_ms):
                continue
            held = self._book.get(hub.hub)
            is_news |= held is None or held.address != hub.address or (hub.is_present and not held.is_present)
            self._book[hub.hub] = hub.bare()
        self._bound()
        return is_news

    def remember(self) -> tuple[HubSummary, ...]:
        """Copy the pools' hubs into the book, and return it for the journal, without the fields that change often."""
        self._book = {name: hub.bare() for name, hub in self._known().items()}
        self._bound()
        return tuple(
            structs.replace(self._book[name], incarnation=0, sequence=0, children=0) for name in sorted(self._book)
        )

    def in_pools(self) -> dict[NodeId, HubSummary]:
        """The hubs that the node's pools know now, by summary or as members; without this node."""
        known: dict[NodeId, HubSummary] = {}
        for stack in self._state.lowest_first():
            if (stack.tier, self._state.lower) != ("local", "local"):  # it has no other hub than this node
                known.update(hubs_in(stack))
        known.update(self._state.summaries())
        known.pop(self._state.id, None)
        return known

    def named_to(self, member: Member) -> tuple[HubSummary, ...]:
        """Return the hubs to name to a joiner: its home hub, hubs that could admit it, and guides."""
        wanted = member.tier if member.stands_by_for is not None else PARENT_TIER[member.tier] or "global"

        def order(hub: HubSummary) -> tuple[bool, int, bool]:
            return hub.hub != member.home, -TIERS.index(hub.tier), hub.region != member.region

        tiers = TIERS[: TIERS.index(wanted) + 1]
        fitting = (hub for hub in self._usable() if hub.tier in tiers and hub.hub != member.id)
        return tuple(nsmallest(SIBLING_HUBS_MAX, fitting, key=order))

    def _usable(self) -> Sequence[HubSummary]:
        """Return the usable hubs of the pools, best first. The list is cached, because many nodes may join at once."""
        if self._usable_until_ns <= self._state.now_ns:
            usable = [hub.bare() for hub in self.in_pools().values() if hub.is_usable]
            self._usable_until_ns, self._named = self._state.now_ns + NAMED_NS, self._best_first(usable)
        return self._named

    def addresses_of(self, hub: NodeId | None, configured: Address | None) -> tuple[Address, ...]:
        """Return the addresses of a configured hub. If it has moved, the pools or the book may have the new one."""
        if hub is None or configured is None:
            return ()
        found = [configured, *(known[hub].address for known in (self.in_pools(), self._book) if hub in known)]
        return tuple({(each.host, each.membership): each for each in reversed(found)}.values())[::-1]

    def to_join(self) -> list[HubSummary]:
        """Return the hubs that could admit this node, best first. Those not known to be usable are last."""
        state = self._state
        is_bound = state.stands_by and state.upper == "regional"
        return self._best_first(
            hub
            for hub in self._known().values()
            if hub.tier == self._wanted and (not is_bound or hub.region == state.settings.region)
        )

    def guides(self) -> list[HubSummary]:
        """Return the hubs that cannot admit this node but may know one that can, best first.

        A hub knows those one tier below. Above the regional hubs there is only the global pool, and each of its members
        may admit others to it.
        """
        tiers = ("regional",) if self._wanted == "global" else TIERS[: TIERS.index(self._wanted)]
        found = self._best_first(hub for hub in self._known().values() if hub.tier in tiers)
        return sorted(found, key=lambda hub: (not hub.is_usable, -TIERS.index(hub.tier)))

    def _known(self) -> dict[NodeId, HubSummary]:
        """All hubs. If a pool says that a hub runs, the book does not count. Else the newer summary wins."""
        known = dict(self._book)
        for name, hub in self.in_pools().items():
            if name not in known or hub.is_usable or hub.incarnation >= known[name].incarnation:
                known[name] = hub
        return known

    def _best_first(self, hubs: Iterable[HubSummary]) -> list[HubSummary]:
        """Sort hubs by these keys in order: usable, not full, same region, same zone, distance, load."""
        settings = self._state.settings
        zone, here = settings.tags.get(ZONE, ""), settings.coordinates

        def order(hub: HubSummary) -> tuple[bool, bool, bool, bool, float, float, str]:
            is_abroad, is_away = hub.region != settings.region, bool(zone) and hub.zone != zone
            far_km = great_circle_km(here, hub.coordinates) if here and hub.coordinates else 0.0
            return not hub.is_usable, hub.load >= 1.0, is_abroad, is_away, far_km, hub.load, hub.hub

        return sorted(hubs, key=order)

    def _bound(self) -> None:
        """Trim the book. Keep the home hub, and equal numbers of candidates and guides."""
        if len(self._book) <= HUBS_REMEMBERED_MAX:
            return
        ordered = sorted(self._best_first(self._book.values()), key=lambda hub: hub.hub != self._state.home_hub)
        fitting = [hub for hub in ordered if hub.tier == self._wanted]
        others = [hub for hub in ordered if hub.tier != self._wanted]
        half = HUBS_REMEMBERED_MAX // 2
        self._book = {hub.hub: hub for hub in fitting[:half] + others[:half]}


def hubs_in(stack: PoolStack) -> dict[NodeId, HubSummary]:
    """Return the hubs that a pool knows, from summaries or member records. Some publish no summary there."""
    others = (entry.member for entry in stack.table if entry.member.id not in stack.summaries)
    places = {each.id: bare_member(each) for each in others if each.tier != "cluster" and not each.stands_by_for}
    return places | stack.summaries
