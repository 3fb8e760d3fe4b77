"""The limit of a hub's children, and its bounded overcommit during a failover.

A guest is a child whose home hub is another hub. An orphan is a guest whose home hub is gone or drains. A hub knows
only the hubs of its pools and those above. It takes a home hub that it does not know for gone.

Orphans do not count against the limit, so they take no room from the hub's own children. A node names its home hub
itself, and may be wrong or lie. So a hub never admits more than `OVERCOMMIT_MAX` times its limit, and guests get only
the part above the limit.

The orphans of one hub spread without talking to each other. They know the same members and the same hubs, so each one
computes the same placement, and takes the place of its own rank.
"""

from collections.abc import Callable, Mapping, Sequence
from heapq import heapify, heapreplace

from mpreg_core.contracts.members import Member
from mpreg_core.ids import NodeId, Region
from mpreg_core.limits import OVERCOMMIT_MAX
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.hub_summary import HubSummary


def is_guest(state: NodeState, child: Member) -> bool:
    """True if a child's home hub is neither this hub nor the one that this hub stands in for."""
    return child.home not in (None, state.id, state.settings.stands_by_for)


def guests_max(capacity: int) -> int:
    """The number of guests that a hub with this limit admits."""
    return (OVERCOMMIT_MAX - 1) * capacity


def room_for_orphans(hub: HubSummary) -> int:
    """The most orphans that a hub with a limit still admits. It is fewer if guests are among those within its limit."""
    return max(0, guests_max(hub.capacity) - max(0, hub.children - hub.capacity))


class ChildLimit:
    """The admission check of a hub. `hubs` gives the hubs that its pools know.

    `_orphans` are the children that came as orphans. They stay exempt between the return of their hub and their own.
    """

    def __init__(self, state: NodeState, hubs: Callable[[], Mapping[NodeId, HubSummary]]) -> None:
        self._state = state
        self._hubs = hubs
        self._orphans: set[NodeId] = set()

    def refusal(self, member: Member, children: Sequence[Member]) -> str:
        """The reason why there is no room for one more child. Empty if there is room."""
        state, capacity = self._state, self._state.settings.capacity
        if not capacity or len(children) < capacity:
            return ""
        full = f"{state.id} is full: it has {len(children)} child nodes"
        if len(children) >= OVERCOMMIT_MAX * capacity:
            return f"{full}, and takes at most {OVERCOMMIT_MAX * capacity} during a failover"
        hubs = self._hubs()
        if not is_guest(state, member):
            counted = sum(each.id not in self._orphans and not self._is_orphan(each, hubs) for each in children)
            return full if counted >= capacity else ""
        if not self._is_orphan(member, hubs):
            return full
        if sum(is_guest(state, each) for each in children) >= guests_max(capacity):
            return f"{full}, and takes at most {guests_max(capacity)} of other hubs"
        return ""

    def admit(self, member: Member, children: Sequence[Member]) -> None:
        """Note that a node joins these children, or is one of them already.

        A guest that comes straight from its home hub is an orphan, also if this hub does not know of the loss yet.
        """
        self._orphans.intersection_update(each.id for each in children)
        if is_guest(self._state, member) and (member.parent == member.home or self._is_orphan(member, self._hubs())):
            self._orphans.add(member.id)

    def _is_orphan(self, child: Member, hubs: Mapping[NodeId, HubSummary]) -> bool:
        home = hubs.get(child.home or "")
        return is_guest(self._state, child) and (home is None or not home.is_usable)


def placement(hubs: Sequence[HubSummary], rank: int, region: Region) -> HubSummary | None:
    """The hub for the orphan of a rank, from 0. `hubs` are usable, and the best is first. None if none has room.

    The orphans first fill the hubs up to their limits, in order. Each further one goes to the hub that is least over
    its limit, in proportion. Hubs of the orphans' `region` come before others.
    """
    for hub in hubs:
        free = max(0, hub.capacity - hub.children)
        if not hub.capacity or rank < free:
            return hub
        rank -= free
    for near in (True, False):
        group = [hub for hub in hubs if (hub.region == region) == near]
        room = sum(max(0, room_for_orphans(hub) - max(0, hub.capacity - hub.children)) for hub in group)
        if rank < room:
            return _least_loaded(group, rank)
        rank -= room
    return None


def _least_loaded(hubs: Sequence[HubSummary], rank: int) -> HubSummary:
    """The hub for the orphan of a rank among those above the limits. The hubs have room for it."""

    def entry(at: int, children: int) -> tuple[bool, float, int, int]:
        hub = hubs[at]
        return children - hub.children >= room_for_orphans(hub), (children + 1) / hub.capacity, at, children

    heap = [entry(at, max(hub.children, hub.capacity)) for at, hub in enumerate(hubs)]
    heapify(heap)
    for _ in range(rank):
        at, children = heap[0][2:]
        heapreplace(heap, entry(at, children + 1))
    return hubs[heap[0][2]]
