"""Failure tolerance: pure functions from the layout to the cost of losing each node, zone and region.

They follow the rules of failover. A standby takes over if its pool keeps a quorum. Otherwise the pool's members join
any other hub of the same tier. A local pool then ends, and a regional one decides while its own voters have a quorum.
A loss looks only at the pools and services that it touches.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from difflib import get_close_matches
from itertools import accumulate

from mpreg_core import BODY, PARTS, LossView, NodeId, NotFoundError, ToleranceView
from mpreg_core.api.tolerance import FailureDomain
from mpreg_node.features.operations.layout import InstancePlace, Layout, NodePlace, PoolLayout

type Part = tuple[FailureDomain, str]

DOMAINS: tuple[FailureDomain, ...] = ("region", "zone", "node")


def tolerated(pool: PoolLayout) -> dict[FailureDomain, int]:
    """Return how many nodes, zones and regions a pool can lose at once, if those with the most voters go first.

    Zones count if a voter names one. The voters of a region that name none are taken to share one.
    """
    if not pool.quorum:
        return {}
    ids = {*pool.voters}
    voters, spare = [it for it in pool.members if it.id in ids], len(ids) - pool.quorum
    votes: dict[FailureDomain, Counter[str]] = {"node": Counter(ids)}
    if any(it.zone for it in voters):
        votes["zone"] = Counter(it.zone or it.region for it in voters)
    if pool.tier == "global":
        votes["region"] = Counter(it.region for it in voters)
    return {
        domain: sum(lost <= spare for lost in accumulate(sorted(counts.values(), reverse=True)))
        for domain, counts in votes.items()
    }


def assess(layouts: Iterable[Layout], unchecked: Sequence[NodeId] = (), without: str = "") -> ToleranceView:
    """Check every single loss, or the one named by `without`. Raises `NotFoundError` if that is unknown."""
    topology = Topology(layouts)
    losses = [topology.cost(part) for part in (topology.named(without) if without else topology.parts)]
    losses = [it for it in losses if without or it.pools or it.services or it.nodes]
    losses.sort(key=lambda it: ("global" not in it.pools, not it.services, DOMAINS.index(it.domain), it.name))
    top = topology.pools.get("global")
    return ToleranceView(tolerated(top) if top is not None else {}, losses, sorted(unchecked))


def _leads(node: NodePlace, pool: PoolLayout) -> bool:
    return node.tier == pool.tier and not node.is_standby


class Topology:
    """The joined layouts. `parts` has the nodes of each node, zone and region. The first report of a pool counts."""

    def __init__(self, layouts: Iterable[Layout]) -> None:
        self.pools: dict[str, PoolLayout] = {}
        self._services: dict[str, list[InstancePlace]] = defaultdict(list)
        for layout in layouts:
            for pool in layout.pools:
                self.pools.setdefault(pool.id, pool)
            for service, places in layout.services.items():
                self._services[service] += places
        self.parts: dict[Part, set[NodeId]] = defaultdict(set)
        self._hubs: dict[str, set[NodeId]] = defaultdict(set)  # by tier
        self._pools_of: dict[NodeId, set[str]] = defaultdict(set)  # those that it leads, or votes in
        self._services_of: dict[Part, set[str]] = defaultdict(set)
        for pool in self.pools.values():
            self._index(pool)
        for service, places in self._services.items():
            if service.startswith(PARTS) or (service.startswith(BODY) and service[len(BODY) :] in self._services):
                continue  # the client library's own
            for place in places:
                for part in _parts(place.region, place.zone, place.nodes):
                    self.parts.setdefault(part, {part[1]} if part[0] == "node" else set())
                    self._services_of[part].add(service)

    def _index(self, pool: PoolLayout) -> None:
        for node in pool.members:
            for part in _parts(node.region, node.zone, [node.id]):
                self.parts[part].add(node.id)
            if not node.is_standby:
                self._hubs[node.tier].add(node.id)
            if _leads(node, pool) or node.id in pool.voters:
                self._pools_of[node.id].add(pool.id)

    def named(self, name: str) -> list[Part]:
        """Return all parts with a name. A zone may be given without its region."""
        found = [it for it in self.parts if name == it[1] or (it[0] == "zone" and name == it[1].partition("/")[2])]
        if not found:
            close = get_close_matches(name[:100], [known for _, known in self.parts], 1)
            hint = f"did you mean {close[0]!r}?" if close else "`mpreg topology` lists them"
            raise NotFoundError(f"expected a node, zone or region that is reachable, got {name[:100]!r}; {hint}")
        return found

    def cost(self, part: Part) -> LossView:
        """Return what works now, and would not without a part."""
        lost = self.parts[part]
        pools = [self.pools[name] for name in sorted({name for node in lost for name in self._pools_of[node]})]
        stalled = {it.id for it in pools if len({*it.voters} - lost) < it.quorum}
        left = {it.id: [node for node in it.members if node.id not in lost] for it in pools}
        led = {
            it.id: it.tier
            for it in pools
            if any(node.tier == it.tier and not (node.is_standby and it.id in stalled) for node in left[it.id])
        }
        no_quorum, own, orphans = [], [], list[NodePlace]()
        for pool in pools:
            can_move = pool.tier in led.values() or not self._hubs[pool.tier] <= lost
            loses_hub = pool.id not in led and any(_leads(node, pool) for node in pool.members)
            if loses_hub:
                orphans += (node for node in left[pool.id] if node.is_standby or not can_move)
            disperses = loses_hub and can_move
            if (pool.tier != "global" and not left[pool.id]) or (pool.tier == "local" and disperses):
                own.append(pool.id)
            elif (pool.id in stalled or (disperses and not pool.quorum)) and len(pool.voters) >= pool.quorum:
                no_quorum.append(pool.id)
        gone = lost | {node.id for node in orphans if node.tier == "cluster"}
        touched = self._services_of[part].union(*(self._services_of["node", node] for node in gone))
        services = [name for name in touched if all(_is_lost(it, part, gone) for it in self._services[name])]
        return LossView(*part, no_quorum, sorted(services), sorted(node.id for node in orphans), own)


def _parts(region: str, zone: str, nodes: Iterable[NodeId]) -> list[Part]:
    parts: list[Part] = [("region", region), ("zone", zone), *(("node", node) for node in nodes)]
    return [part for part in parts if part[1]]


def _is_lost(place: InstancePlace, part: Part, nodes: set[NodeId]) -> bool:
    return part in (("region", place.region), ("zone", place.zone)) or nodes.issuperset(place.nodes)
