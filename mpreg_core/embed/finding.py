"""Where services are, as one node knows."""

from collections.abc import Collection, Sequence

from msgspec import structs

from mpreg_client.clusters import Candidate, Cluster, Coordinates
from mpreg_client.names import BODY, PARTS
from mpreg_core.features.core import NodeCore
from mpreg_core.features.registry.selection import Caller
from mpreg_core.features.requests.locating import beginning
from mpreg_core.ids import LOWER_POOL, ClusterId, NodeId
from mpreg_core.units import seconds

HUBS_ASKED_MAX = 8
OUTSIDE = "in no region of its failover policy"


def discover_here(
    core: NodeCore, service: str, near: Coordinates | None, limit: int, told: Sequence[Cluster] = ()
) -> Sequence[Candidate]:
    """What this node knows of a service: clusters known in full, and the best ones of each hub's summary, one a region.

    They come in the order in which requests from here try them, unless `near` names another place. `told` are the
    clusters that the hub of a cluster node knows, in the hub's order.
    """
    known, notes, tellers = _known(core, service)
    known.update((cluster.id, cluster) for cluster in told if cluster.id not in known)

    def noted(each: Candidate) -> Candidate:
        why = f"{notes[each.cluster]}, {each.why}" if each.cluster in notes else each.why
        return structs.replace(each, why=why, age_seconds=_age_s(core, tellers.get(each.cluster, "")))

    if near is not None:
        return [*map(noted, Caller(near).rank(service, known.values(), limit))]
    state, locating = core.state, core.requests.locating
    order = locating.order(service, state.settings.region)
    policy = locating.failover(beginning(state.id, service))
    if policy is not None:
        allowed = policy.order({each.region for each in known.values()}, state.settings.region, lambda: 0.5)
        notes.update((name, OUTSIDE) for name, each in known.items() if each.region not in allowed and name != state.id)
    first, lost = _turns(core, service, [each.id for each in told])
    others = [each for each in known.values() if each.id not in first and each.id not in lost]
    found = [candidate for name in first if name in known for candidate in order([known[name]])]
    found += order(others, limit=max(0, limit - len(found)))
    for candidate in order([known[name] for name in lost if name in known]):
        why = f"no way leads there now, last known as {candidate.status}"
        found.append(structs.replace(candidate, status="unknown", why=why))
    return [*map(noted, found[:limit])]


def _age_s(core: NodeCore, teller: NodeId) -> float | None:
    """How long ago this node heard a teller. If that is in no pool here, its word comes by the hub above."""
    state = core.state
    by = teller if state.member(teller) is not None else state.parent or ""
    heard_ns = max((entry.heard_ns for stack in state.lowest_first() if (entry := stack.table.get(by))), default=-1)
    return 0.0 if teller == state.id else None if heard_ns < 0 else round(seconds(state.now_ns - heard_ns), 3)


def _turns(
    core: NodeCore, service: str, told: Sequence[ClusterId]
) -> tuple[Collection[ClusterId], Collection[ClusterId]]:
    """The clusters that a request from here would try, in its order; and those that no way leads to now."""
    core.hierarchy.refresh_views()
    frame, hubs = beginning(core.state.id, service), core.state.summaries()
    first: dict[ClusterId, None] = {}
    lost: dict[ClusterId, None] = {}
    for place, way in core.requests.sending.ways(frame, frozenset(frame.path)):
        name = place.cluster
        if place.target is None:
            name = name or core.state.id
        elif not name:
            hub = hubs.get(place.frame.hub) if place.frame.hub is not None else None
            offer = hub.offer(service, place.frame.served_in) if hub is not None else None
            if offer is None or told:  # the hub above chooses
                continue
            name = offer.id
        (lost if isinstance(way, str) else first)[name] = None
    first.update(dict.fromkeys(told))
    return first.keys(), lost.keys() - first.keys()


def named(services: Collection[str]) -> tuple[str, ...]:
    """The services without those that serve parts of bodies: only the client library asks for them."""
    return tuple(
        service
        for service in services
        if not service.startswith(PARTS) and not (service.startswith(BODY) and service.removeprefix(BODY) in services)
    )


def clusters_serving(core: NodeCore, service: str, near: Coordinates | None, limit: int) -> list[Cluster]:
    """The clusters that `discover_here` would name, if a way leads there."""
    known, *_ = _known(core, service)
    return [known[each.cluster] for each in discover_here(core, service, near, limit) if each.status != "unknown"]


def _known(core: NodeCore, service: str) -> tuple[dict[str, Cluster], dict[str, str], dict[str, NodeId]]:
    """Clusters by id; of those that stand for others in a hub's summary, for how many; and who tells of each."""
    known: dict[str, Cluster] = {each.id: each for each in core.registry.clusters() if service in each.services}
    summed_up: dict[str, str] = {}
    tellers = {name: name if each.node == name else core.state.id for name, each in known.items()}
    for hub in core.state.summaries().values():
        line = hub.services.services.get(service) if hub.services is not None and hub.is_present else None
        if line is None:
            continue
        offers = [hub.offer(service, region) for region in (None, *(each.region for each in line.elsewhere))]
        for offer in offers:
            if offer is None or offer.id in known:
                continue
            known[offer.id], tellers[offer.id] = offer, hub.hub
            if line.clusters > len(offers):
                where = f" in {offer.region}" if line.elsewhere else ""
                summed_up[offer.id] = f"best{where} of {line.clusters} below {hub.hub}"
    return known, summed_up, tellers


def may_know(core: NodeCore, service: str, *, below: bool) -> list[NodeId]:
    """Hubs to ask for a service that is not known here: their summary was cut. Only those below this node if wanted."""
    lower = LOWER_POOL[core.state.settings.tier]
    stacks = [stack for stack in core.state.lowest_first() if not below or stack.tier == lower]
    found = {
        hub.hub: None
        for stack in stacks
        for hub in stack.summaries.values()
        if hub.services is not None and hub.is_present and hub.services.may_have(service)
    }
    return [hub for hub in sorted(found) if hub != core.state.id][:HUBS_ASKED_MAX]
