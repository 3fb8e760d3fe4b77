"""The link-state database, and the shortest paths that follow from it under each policy."""

from collections.abc import Iterable, Mapping
from itertools import pairwise

from msgspec import Struct

from mpreg_core import Member, NodeId, Policy, View
from mpreg_routing_graph.messages import LinkState
from mpreg_routing_graph.paths import ShortestPaths
from mpreg_routing_graph.policies import LOAD_STEPS, weight

BY_RECORD: tuple[Policy, ...] = ("balanced", "geographic")
"""Policies whose weights depend on a member's load or location, not only on advertised costs."""

NO_LINKS: Mapping[NodeId, int] = {}


class _Advertisement(Struct):
    """A member's newest advertised links."""

    started_ms: int
    seq: int
    links: dict[NodeId, int]


class Topology:
    """Links of members, one `ShortestPaths` for each policy that was asked for. No more origins than members."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._lsdb: dict[NodeId, _Advertisement] = {}
        self._paths: dict[Policy, ShortestPaths] = {"optimal": ShortestPaths(view.me)}
        self._own: Mapping[NodeId, int] = {}

    def __len__(self) -> int:
        return len(self._lsdb)

    def on_view(self, view: View, own: Mapping[NodeId, int]) -> None:
        """Adopt the view and this node's link costs, µs. Only transit members' links count.

        A member is not transit if it is gone, suspect or draining, or has restarted since its advertisement.
        """
        before, self._view = self._view, view
        by_record = [policy for policy in BY_RECORD if policy in self._paths]
        if by_record and any(_shape(before.members.get(m.id)) != _shape(m) for m in view.members.values()):
            for policy in by_record:  # built again when next asked for
                del self._paths[policy]
        for origin in [origin for origin in self._lsdb if origin not in view.members]:
            del self._lsdb[origin]
            self._apply(origin)
        for origin, lsa in self._lsdb.items():
            if _is_transit(before.members.get(origin), lsa) != _is_transit(view.members[origin], lsa):
                self._apply(origin)
        if own != self._own:
            self._own = own
            self._apply(view.me)

    def learn(self, state: LinkState) -> bool | None:
        """Install an advertisement. Return None if it is stale or foreign, else whether paths may have changed."""
        member, known = self._view.members.get(state.origin), self._lsdb.get(state.origin)
        if member is None or state.started_ms != member.started_ms or state.origin == self._view.me:
            return None
        if known is not None and known.started_ms == state.started_ms and known.seq >= state.seq:
            return None
        self._lsdb[state.origin] = _Advertisement(state.started_ms, state.seq, dict(state.links))
        return self._apply(state.origin)

    def paths(self, policy: Policy) -> ShortestPaths:
        """The paths from this node under a policy."""
        paths = self._paths.get(policy)
        if paths is None:
            paths = self._paths[policy] = ShortestPaths(self._view.me)
            for origin in (self._view.me, *self._lsdb):
                paths.set_links(origin, self._weights(policy, origin))
        return paths

    def cost_us(self, path: Iterable[NodeId], first_us: int) -> int:
        """Return the cost of a path whose first link costs `first_us`."""
        total = first_us
        for tail, head in pairwise(path):
            lsa = self._lsdb.get(tail)
            total += lsa.links.get(head, 0) if lsa is not None else 0
        return total

    def _apply(self, origin: NodeId) -> bool:
        """Bring an origin's links into all graphs. True when paths may have changed in one."""
        changed = False
        for policy, paths in self._paths.items():
            changed |= paths.set_links(origin, self._weights(policy, origin))
        return changed

    def _weights(self, policy: Policy, origin: NodeId) -> Mapping[NodeId, int]:
        members, lsa = self._view.members, self._lsdb.get(origin)
        if origin == self._view.me:
            links = self._own
        elif lsa is not None and _is_transit(members.get(origin), lsa):
            links = lsa.links
        else:
            return NO_LINKS
        if policy == "optimal":
            return links
        tail = members.get(origin)
        return {head: weight(policy, cost_us, tail, members.get(head)) for head, cost_us in links.items()}


def _is_transit(member: Member | None, lsa: _Advertisement) -> bool:
    return (
        member is not None and member.status == "alive" and not member.draining and member.started_ms == lsa.started_ms
    )


def _shape(member: Member | None) -> object:
    """Return the fields of a member that link weights depend on."""
    return None if member is None else (round(LOAD_STEPS * member.load), member.coordinates)
