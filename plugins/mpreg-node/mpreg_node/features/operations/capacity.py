"""Findings about the limit of a hub's children: the hub is over it, or its children would find no room elsewhere."""

from collections.abc import Iterator, Sequence

from mpreg_core import Member
from mpreg_node.features.operations.finding import Finding, subjects
from mpreg_node.features.operations.kinds import finding_of
from mpreg_node.kernel.hierarchy.admission import children
from mpreg_node.kernel.hierarchy.known_hubs import hubs_in
from mpreg_node.kernel.hierarchy.overcommit import is_guest, room_for_orphans
from mpreg_node.kernel.state import NodeState

LIMIT_KEYS = {"global": "hubs.max_regional_hubs", "regional": "hubs.max_child_hubs", "local": "hubs.max_clusters"}


def capacity_findings(state: NodeState) -> Iterator[Finding]:
    """The findings of a hub about itself. Other nodes have none."""
    below = children(state)
    if below:
        yield from _over_limit(state, below)
        yield from _no_failover_room(state, below)


def _over_limit(state: NodeState, below: Sequence[Member]) -> Iterator[Finding]:
    """A hub that stands by is admitted also to a full pool, so it does not count."""
    capacity, count = state.settings.capacity, sum(each.stands_by_for is None for each in below)
    if capacity and count > capacity:
        homes = [each.home for each in below if each.home is not None and is_guest(state, each)]
        guests = f"; {len(homes)} of them belong to {', '.join(sorted({*homes}))}" if homes else ""
        also, key = subjects("node", homes), LIMIT_KEYS[state.settings.tier]
        yield finding_of(
            "over_limit", state.id, state.wall_ms, also, count=count, key=key, limit=capacity, guests=guests
        )


def _no_failover_room(state: NodeState, below: Sequence[Member]) -> Iterator[Finding]:
    """The other hubs of this tier would not take all children, not even above their limits.

    A hub without such siblings is the ordinary small federation. A hub that stands by takes over the whole pool, and so
    does another global hub.
    """
    tier, upper = state.settings.tier, state.upper_stack()
    if upper is None or tier == "global" or any(each.stands_by_for is not None for each in below):
        return
    siblings = [hub for hub in hubs_in(upper).values() if hub.tier == tier and hub.is_usable and hub.hub != state.id]
    room = sum(map(room_for_orphans, siblings))
    if siblings and all(hub.capacity for hub in siblings) and room < len(below):
        count, key = len(below), LIMIT_KEYS[tier]
        yield finding_of(
            "no_failover_room", state.id, state.wall_ms, tier=tier, pool=upper.pool, room=room, count=count, key=key
        )
