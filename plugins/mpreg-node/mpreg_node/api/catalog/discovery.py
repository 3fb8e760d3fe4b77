"""Service instances from a node's local state, and their order for `discover`."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from msgspec import structs

from mpreg_core.api.catalog import NO_TRAFFIC, Instance, InstanceStatus, Traffic, sum_traffic
from mpreg_core.api.clusters import Candidate, Cluster, Coordinates, Registrant
from mpreg_core.api.credentials import redacted_address
from mpreg_core.api.models import models_in, with_models
from mpreg_core.contracts.members import Member
from mpreg_core.ids import ZONE, NodeId
from mpreg_core.names import BODY, PARTS
from mpreg_core.units import NS_PER_MS, seconds
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.registry.directory import Advertisement
from mpreg_node.features.registry.instances import LocalInstance
from mpreg_node.features.registry.selection import CallerLocation
from mpreg_node.features.requests.capacity.limiter import concurrency_of
from mpreg_node.features.requests.health.breakers import Backend
from mpreg_node.features.requests.lifecycle.frames import FlowKey
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.wire.directory_rows import SERVICE, InstanceGroup, decode_groups

OUTSIDE = "in no region of its failover policy"


def instances_here(core: NodeCore, service: str) -> list[Instance]:
    """The instances at this node. An application is one instance, whatever its endpoints."""
    entries: dict[tuple[str, str], list[LocalInstance]] = {}
    for local in core.directory.instances.of(service):
        entries.setdefault((local.id, "" if local.kind == "application" else local.key), []).append(local)
    return [_instance(core, service, locals_) for locals_ in entries.values()]


def lost_here(core: NodeCore, service: str) -> list[Instance]:
    """The instances that this node has lost."""
    lost = core.directory.instances.lost.get(service, {}).values()
    return [_described(core, service, each.local) for each in lost]


def lost_elsewhere(core: NodeCore) -> Iterator[tuple[PoolStack, Member, str, InstanceGroup]]:
    """Yield the groups with lost instances that live members advertise, each with its service."""
    for stack in core.state.lowest_first():
        for member, rows in core.directory.tables(stack):
            for key, row in rows.items():
                if member.status != "failed" and key.startswith(SERVICE):
                    yield from ((stack, member, key.removeprefix(SERVICE), it) for it in decode_groups(row) if it.lost)


def with_id(core: NodeCore, name: str) -> tuple[list[Instance], list[Instance]]:
    """Return the present and the lost instances with an id here, without details. Replicated registrations count."""
    store, instances = core.registrations, core.directory.instances
    copies = [it.instance for it in store.copies(name) if not store.is_tombstoned(name, it.home, it.version)]
    registered = [store.get(name)] if name in store.held_keys() else copies
    found = [_described(core, *entry) for entry in instances.named(name) if entry[1].kind != "application"]
    for it in registered:
        local, tags = LocalInstance(name, name, "application"), with_models(reserved_tags(it.tags), models_in(it.tags))
        found += (structs.replace(_described(core, service, local), tags=tags) for service in it.services)
    lost = [_described(core, service, each[name].local) for service, each in instances.lost.items() if name in each]
    return found, lost


def reserved_tags(tags: Mapping[str, str]) -> dict[str, str]:
    """Return the tags by which Consul's API and DNS know an instance's id and node."""
    return {name: tags[name] for name in ("consul.id", "consul.agent", "consul.node") if name in tags}


def _instance(core: NodeCore, service: str, entries: Sequence[LocalInstance]) -> Instance:
    """An application's breaker is that of its best endpoint."""
    instance, breakers = _described(core, service, entries[0]), core.requests.locator.planner.breakers
    if instance.kind == "application":
        instance = _as_registered(instance, core.registrations.get(instance.id))
    instance = structs.replace(instance, traffic=sum_traffic(_traffic(core, service, it) for it in entries))
    backends = [backend for local in entries if (backend := breakers.find(service, local.key)) is not None]
    if not backends:
        return instance
    failures = [it.why_failing(core.state.now_ns) for it in backends]
    if all(failures) and instance.status == "healthy" and not any(it.is_ejected for it in backends):
        instance = structs.replace(instance, is_failing=True, output=failures[0])
    return behind(instance, min(backends, key=lambda it: (it.is_ejected, it.state != "closed")), core.state.id)


def owned_here(core: NodeCore) -> Iterator[Instance]:
    """The applications of a node of the tier `cluster`. They are not in its directory, but in that of its hub."""
    for it in core.registrations.owned.values() if core.state.settings.tier == "cluster" else ():
        local = LocalInstance(it.id, it.id, "application", status=it.status, load=it.load, reason=it.check_error)
        yield from (_as_registered(_described(core, service, local), it) for service in it.services)


def _as_registered(instance: Instance, registered: Cluster) -> Instance:
    registered = registered.redacted()
    return structs.replace(
        instance,
        endpoints=registered.endpoints,
        tags=registered.tags,
        coordinates=registered.coordinates or instance.coordinates,
        capacity=registered.capacity,
        check=registered.check,
        owner=registered.owner,
        checks=registered.checks,
        registrant=registered.registrant or Registrant(),
    )


def _traffic(core: NodeCore, service: str, local: LocalInstance) -> Traffic:
    backend = core.requests.locator.planner.breakers.find(service, local.key)
    limit = min(filter(None, (local.concurrency, local.streams)), default=0)
    traffic = NO_TRAFFIC if backend is None else backend.traffic(core.state.now_ns)
    in_force = traffic.concurrency or concurrency_of(limit, is_adaptive=local.is_adaptive)
    if local.kind == "application" and in_force.limit == limit:  # an adaptive limit counts only while it is lower
        in_force = structs.replace(in_force, kind="set")
    return structs.replace(traffic, concurrency=in_force)


def _described(core: NodeCore, service: str, local: LocalInstance) -> Instance:
    state, settings = core.state, core.state.settings
    return Instance(
        service=service,
        id=local.id,
        kind=local.kind,
        node=state.id,
        hub=state.id if settings.tier != "cluster" else state.parent or state.id,
        region=settings.region,
        status=local.status,
        endpoints=(redacted_address(local.endpoint),) if local.endpoint else (),
        tags={} if local.kind == "application" else dict(core.directory.instances.tags_of(local)),
        zone=local.zone,
        coordinates=settings.coordinates,
        load=local.load,
        reported_load=dict(local.reported),
        output=local.reason,
        rtt_ms=0.0,
    )


def behind(instance: Instance, backend: Backend | None, at: NodeId) -> Instance:
    """Add this node's circuit breaker for the route to an instance, unless the instance's own is open or half open."""
    if backend is None or backend.state == "closed" or instance.breaker in ("open", "half_open"):
        return instance
    return structs.replace(instance, breaker=backend.state, breaker_reason=f"{backend.reason}, seen by {at}")


def through(core: NodeCore, member: NodeId, instances: Iterable[Instance]) -> Iterator[Instance]:
    """Add this node's round trips, faulty links and circuit breakers to the instances that a member has reported."""
    state, breakers = core.state, core.requests.locator.planner.breakers
    rtts_ms = {
        entry.member.id: entry.rtt_ns / NS_PER_MS
        for stack in state.lowest_first()
        for entry in stack.table
        if entry.rtt_ns is not None and entry.member.status in ("alive", "suspect")
    }
    for instance in instances:
        near = next((node for node in (instance.node, instance.hub) if state.member(node) is not None), member)
        first_ms, rest_ms = rtts_ms.get(near), instance.rtt_ms if near == member else 0.0
        rtt_ms = None if first_ms is None or rest_ms is None else round(first_ms + rest_ms, 3)
        seen = structs.replace(instance, rtt_ms=rtt_ms)
        if near in state.paths.faulty and seen.status == "healthy" and seen.region != state.settings.region:
            # The report may have taken a detour, which a client that connects to the endpoint does not have.
            seen = structs.replace(seen, status="degraded", output=f"the link from {state.id} to {near} is faulty")
        yield behind(seen, breakers.find(instance.service, near), state.id)


def samples(service: str, offer: Advertisement, *, is_reached: bool = True) -> Iterator[tuple[InstanceGroup, Instance]]:
    """Yield one instance of each group, for a member that is not queried for details, or does not respond."""
    member = offer.member
    for group in offer.groups:
        status: InstanceStatus = "healthy" if group.healthy else "degraded" if group.live else "unhealthy"
        is_node = group.sample == member.id
        instance = Instance(
            service=service,
            id=group.sample,
            kind="node" if is_node else "application",
            node=member.id if is_node or member.tier == "cluster" else group.hub,
            hub=group.hub,
            region=group.region,
            status=status if is_reached else "unknown",
            tags=dict(member.tags) if is_node else {},
            zone=group.zone,
            coordinates=member.coordinates,
            output=group.reason if is_reached else f"no route to it now, last known as {status}",
            rtt_ms=0.0,
        )
        if group.sample:
            yield group, instance


def caller_of(core: NodeCore, near: Coordinates | None = None) -> CallerLocation:
    """A caller at this node, or at another place."""
    settings = core.state.settings
    return (
        CallerLocation(near)
        if near is not None
        else CallerLocation(settings.coordinates, settings.region, settings.tags.get(ZONE, ""))
    )


def discover_here(
    core: NodeCore, service: str, near: Coordinates | None, limit: int, instances: Sequence[Instance]
) -> Sequence[Candidate]:
    """The best `limit` of the instances, in the order in which requests from here prefer them, or from `near`."""
    caller, state = caller_of(core, near), core.state
    ranked, notes = caller.rank(instances), {}
    policy = core.requests.locator.failover(FlowKey(service)) if near is None else None
    if policy is not None:
        order = policy.order({it.region for it in ranked}, state.settings.region, lambda _: 0.5)
        turns = {region: turn for turn, region in enumerate(order)}
        ranked.sort(key=lambda it: (it.region not in turns, not it.is_available, turns.get(it.region, 0)))
        notes = {it.id: OUTSIDE for it in ranked if it.region not in turns and it.id != state.id}
    if near is None:  # a node's own handler answers the node's own program
        ranked.sort(key=lambda it: not (it.id == it.node == state.id and it.is_available))
    return [caller.candidate(it, _age_s(core, it), notes.get(it.id, "")) for it in ranked[:limit]]


def _age_s(core: NodeCore, instance: Instance) -> float | None:
    """Return the time since the last frame from the first node on the route to an instance."""
    state = core.state
    if instance.node == state.id:
        return 0.0
    by = next((node for node in (instance.node, instance.hub) if state.member(node) is not None), state.parent or "")
    heard_ns = max((entry.heard_ns for stack in state.lowest_first() if (entry := stack.table.get(by))), default=-1)
    return None if heard_ns < 0 else round(seconds(state.now_ns - heard_ns), 3)


def named(services: Collection[str]) -> tuple[str, ...]:
    """The services without those that continue streams and bodies: only the client library asks for them."""
    return tuple(
        service
        for service in services
        if not service.startswith(PARTS) and not (service.startswith(BODY) and service.removeprefix(BODY) in services)
    )
