"""Builds the load balancer's plans from the service directory, and caches them."""

from collections.abc import Hashable, Iterable, Iterator, Sequence
from functools import lru_cache, partial
from math import inf
from typing import Literal

from msgspec import Struct, structs

from mpreg_core.api.models import HASHED_MODEL, MODEL, models_in
from mpreg_core.contracts.members import Member, great_circle_km
from mpreg_core.contracts.router import Target
from mpreg_core.ids import Region
from mpreg_core.names import PARTS
from mpreg_core.units import NEVER_NS, NS_PER_MS
from mpreg_node.features.registry.directory import Advertisement, Directory
from mpreg_node.features.registry.instances import HANDLER, LocalInstance
from mpreg_node.features.requests.balancing.balancers import Balancers
from mpreg_node.features.requests.balancing.plan import BackendChoice, BalancerPlan, Priority
from mpreg_node.features.requests.capacity.subset_loads import SubsetLoad
from mpreg_node.features.requests.health.breakers import FORGET_NS, Backend, CircuitBreakers, SharedLimit
from mpreg_node.features.requests.routing.rendezvous import contenders
from mpreg_node.features.requests.routing.slow_start import Size, SlowStart, Source
from mpreg_node.features.requests.routing.subsets import Selection
from mpreg_node.features.shared.bounded_cache import BoundedCache
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round
from mpreg_node.wire.directory_rows import Dimensions, InstanceGroup, total

PLAN_NS = 250 * NS_PER_MS
"""Lifetime of a cached plan. Round-trip times and slow-start weights change without an event."""

SILENT_NS = 500 * NS_PER_MS

PLANS_MAX = 16_384
"""Bound on services with cached plans, and on plans of one service. Reaching it clears the cache."""

RTT_NS_PER_KM = 15_000
"""Estimate until a round trip is measured: light in fibre, over 1.5 times the direct distance."""

LOAD_BIAS = 0.75
"""Fraction of its weight that a fully loaded application loses against idle ones at the same hub."""

OWN, ZONE, REGION, ABROAD, SEEN = range(5)
"""The ranks of priorities. `SEEN` are the members that the node before has considered already."""

type InstanceScope = Literal["own", "all", "beyond", "below", "here"]
"""The instances that a request may go to.

- `all`: any. `own`: the same, but this node's own handler comes first, because the node's own program asks.
- `beyond`: any, but a local hub has given the members of its pool their share already.
- `below`: those at and below this hub, which another node has chosen. `here`: those at this node.
"""

_cached_total = lru_cache(maxsize=256)(total)
"""Plans expire far more often than the members' rows change. A breakdown by dimensions is too large to keep."""


class Demand(Struct, frozen=True, gc=False):
    """A kind of request. `region` and `zone` come first; if `is_confined`, no other region may serve it.

    If it `fails_open`, unhealthy instances count as healthy. `selection` is the `kind` of the request's.
    """

    scope: InstanceScope
    region: Region
    zone: str = ""
    is_confined: bool = False
    fails_open: bool = False
    selection: Selection | None = None

    @property
    def is_sticky(self) -> bool:
        return self.selection is not None and self.selection.key != 0

    @property
    def dimensions(self) -> Dimensions:
        return () if self.selection is None else self.selection.dimensions

    def selected(self, groups: Iterable[InstanceGroup]) -> list[InstanceGroup]:
        """Return the groups that may serve this demand, as they count for it."""
        if (it := self.selection) is not None:
            groups = (group for group in groups if it.has(group.labels))
        return [self._counted(group) for group in groups]

    def confined(self, region: Region) -> Demand:
        return structs.replace(self, region=region, is_confined=True)

    def _counted(self, group: InstanceGroup) -> InstanceGroup:
        if not (self.fails_open and group.unhealthy):
            return group
        weight = group.weight + group.capacity * group.unhealthy / group.instances
        return structs.replace(group, healthy=group.healthy + group.unhealthy, unhealthy=0, weight=weight)


class Planner:
    """The plans by service and demand, and the circuit breakers that shape them."""

    def __init__(self, state: NodeState, directory: Directory, balancers: Balancers) -> None:
        self.balancers = balancers
        balancers.observers.append(self._on_service)
        self._state = state
        self._directory = directory
        directory.observers.append(self._on_service)
        self.breakers = CircuitBreakers(state, self._on_breaker, self._on_unused)
        self._plans: dict[str, dict[Demand, BalancerPlan]] = {}
        self._prune_ns = 0
        self._starts: BoundedCache[str, SlowStart] = BoundedCache(PLANS_MAX)
        self._expiring = Round(state, lambda: FORGET_NS if self.breakers.services else NEVER_NS, self._expire)
        self.timed = (self.breakers.due, self.breakers.queues.timers, self._expiring)

    def plan(self, service: str, demand: Demand) -> BalancerPlan:
        """Return the plan for a request that is about to be sent."""
        now_ns, plans = self._state.now_ns, self._plans.get(service)
        known = plans.get(demand) if plans is not None else None
        if known is not None and known.until_ns > now_ns:
            return known
        if now_ns >= self._prune_ns:
            self._prune(now_ns)
        self.track(service)
        plan = self._make(service, demand, is_used=True)
        if plan.health is not None:
            balancer, here = self.balancers.of(service), self._state.settings.region
            busy = [it for it in plan.health.backends.values() if it.active or it.streaming]
            _note_silence(busy, now_ns)
            _note_slow_streams([it for it in busy if it.streaming])
            plan.use(balancer, here, now_ns, follows_shares=self.balancers.follows_shares(service))
        if len(self._plans) >= PLANS_MAX or (plans is not None and len(plans) >= PLANS_MAX):
            self._drop(*self._plans)
        plan.until_ns = now_ns + PLAN_NS
        self._plans.setdefault(service, {})[demand] = plan
        self._expiring.hurry(now_ns + FORGET_NS)
        return plan

    def preview(self, service: str, demand: Demand) -> BalancerPlan:
        """Return a plan for a dry run, without caching it or creating breakers."""
        return self._make(service, demand, is_used=False)

    def local_backend(self, service: str, local: LocalInstance) -> Backend:
        """Return the backend of a local instance, with its limit. What continues an open call is never shed."""
        backend = self.breakers.backend(service, local.key, local.id, is_local=True)
        if not service.startswith(PARTS):
            backend.limiter.configure(local.concurrency, is_adaptive=local.is_adaptive, streams=local.calls_max)
            self.breakers.shared_limits.assign(backend, local.key, local.shared_limit)
        return backend

    def on_ticket(self, service: str, hub: str, limit: SharedLimit) -> None:
        """Note the kind of limit that an instance behind a member has."""
        backend = self.breakers.find(service, hub)
        if limit != (backend.shared_limit if backend is not None else ""):
            self.breakers.backend(service, hub, hub, is_local=False).shared_limit = limit
            self._drop(service)

    def find(self, service: str, key: str) -> Backend | None:
        """Return the backend of a local instance, or that of a member if it is in use."""
        local = next((it for it in self._directory.instances.of(service) if it.key == key), None)
        return self.breakers.find(service, key) if local is None else self.local_backend(service, local)

    def track(self, service: str) -> None:
        """Record that a service is in use, so that instances which join it start slowly."""
        now_ns = self._state.now_ns
        start = self._starts.get(now_ns, service) or SlowStart(now_ns)
        self._starts.keep(now_ns, service, start, now_ns + FORGET_NS)
        if start.changed_ns is not None:
            start.update({source: size for source, size in self._sizes(service) if size.capacity}, start.changed_ns)

    def _sizes(self, service: str) -> Iterator[tuple[Source, Size]]:
        for local in self._directory.instances.of(service):
            yield local.key, Size(1, local.capacity)
        for _, member, groups in self._directory.offers(service):
            for group in groups:
                yield (member.id, group.region, group.zone), Size(group.instances, group.capacity)

    def _ramp(self, service: str, source: Source) -> float:
        start = self._starts.get(self._state.now_ns, service)
        return start.share(source, self._state.now_ns) if start is not None else 1.0

    def _on_service(self, service: str | None) -> None:
        """Invalidate the plans of a changed service, and drop the breakers of backends that are gone."""
        if service is None:
            self._drop(*self._plans)
            return
        self._drop(service)
        if (start := self._starts.get(self._state.now_ns, service)) is not None and start.changed_ns is None:
            start.changed_ns = self._state.now_ns
        health = self.breakers.services.get(service)
        for backend in list(health.backends.values()) if health is not None else ():
            if not self._directory.has_backend(service, backend.key):
                self.breakers.forget(backend)
        if health is None and self.balancers.has_observers:
            self._on_unused(service)

    def _on_unused(self, service: str) -> None:
        """Drop the balancer of an idle service. One that learns from calls stays while the service has instances."""
        if not (self.balancers.selected(service).binding.observes_calls and self._directory.groups(service)):
            self.balancers.forget(service)

    def _on_breaker(self, backend: Backend) -> None:
        self._drop(backend.service.name)
        self._directory.eject(backend.service.name, backend.key, is_ejected=backend.state == "open")

    def _expire(self) -> None:
        self._drop(*self._plans)
        self._starts.expire(self._state.now_ns)
        self.breakers.expire()

    def _prune(self, now_ns: int) -> None:
        """Free the expired plans. Those of thousands of services would lengthen each garbage collection."""
        self._prune_ns = now_ns + PLAN_NS
        self._plans = {
            service: plans
            for service, plans in self._plans.items()
            if any(it.until_ns > now_ns for it in plans.values())
        }

    def _drop(self, *services: str) -> None:
        for service in services:
            for plan in self._plans.pop(service, {}).values():
                plan.until_ns = 0

    # making a plan

    def _make(self, service: str, demand: Demand, *, is_used: bool) -> BalancerPlan:
        state, selection = self._state, demand.selection or Selection()
        offers = [] if demand.scope == "here" else self._directory.offers(service, demand.dimensions)
        if demand.scope == "below":
            offers = [offer for offer in offers if offer.stack.tier == state.lower and not offer.is_uplink]
        choices = list(self._local(service, demand))
        members = [choice for offer in offers for choice in self._remote(service, offer, demand)]
        fallbacks = list(_unresolved(offers, demand)) if selection.has_tags_or_key else []
        is_partial = selection.has_tags_or_key and any(_lacks_labels(it, demand) for row in offers for it in row.groups)
        parent = state.parent if demand.scope not in ("here", "below") and not demand.is_confined else None
        up = [] if parent is None else [self._default_route(parent, demand)]
        is_leaf = state.upper == "local"
        if is_leaf:  # its hub knows all instances, and its pool only matters if the hub is gone
            choices, fallbacks = [*choices, *up], [choice for choice in members if choice.is_live]
            if up and selection.key and not selection.is_returned:  # only the hub knows whose key it is
                up[0].priority = (OWN - 1, 0.0, 0.0)
        else:
            choices, fallbacks = [*choices, *members], [*fallbacks, *up]
        if demand.is_confined:
            choices = [choice for choice in choices if choice.region == demand.region]
        if selection.key and not is_leaf:
            _level_regions(choices)
        has_other_plans = (selection.subset is not None or demand.is_confined or is_partial) and not is_leaf
        is_asked = not is_leaf and self.balancers.selected(service).sees_all
        if len(choices) > 1 or has_other_plans or is_asked or any(self._has_limit(service, it) for it in choices):
            for choice in choices:
                self._attach_backend(service, choice, selection, is_used=is_used)
            if is_used and (selection.tags or selection.subset):
                _attach_subsets(choices, (selection.tags, selection.subset))
        no_spill = is_leaf or demand.is_sticky or demand.scope in ("here", "below", "own")
        return BalancerPlan(choices, fallbacks, state.now_ns, no_spill=no_spill, is_partial=is_partial and not is_leaf)

    def _has_limit(self, service: str, choice: BackendChoice) -> bool:
        """Return True if requests may wait at this node even if this is their only choice."""
        backend = self.breakers.find(service, choice.key)
        return choice.local is not None or (backend is not None and backend.shared_limit == "lent")

    def _attach_backend(self, service: str, choice: BackendChoice, selection: Selection, *, is_used: bool) -> None:
        if not is_used:
            choice.backend = self.breakers.find(service, choice.key)
            return
        if choice.local is not None:
            choice.backend = self.local_backend(service, choice.local)
        else:
            choice.backend = self.breakers.backend(service, choice.key, choice.key, is_local=False)
        choice.backend.locality = _locality(choice, selection)

    def _local(self, service: str, demand: Demand) -> Iterator[BackendChoice]:
        region, found = self._state.settings.region, self._directory.instances.of(service)
        found = [local for local in found if local.takes_requests]
        groups: dict[str, InstanceGroup] = {}  # by key
        if dimensions := demand.dimensions:
            instances = self._directory.instances
            selected = {it.labels: it for it in demand.selected(instances.groups(service, (), dimensions))}
            groups = {it.key: group for it in found if (group := selected.get(instances.labels(it, dimensions)))}
            found = [local for local in found if local.key in groups]
        if demand.fails_open:
            found = [structs.replace(it, status="healthy") if it.status == "unhealthy" else it for it in found]
        healthy = [local for local in found if local.status == "healthy"]
        biased = {local.key: local.weight * (1 - LOAD_BIAS * min(local.load, 1.0)) for local in healthy}
        scale = sum(local.weight for local in healthy) / (sum(biased.values()) or 1.0)
        start = self._starts.get(self._state.now_ns, service)
        for local in found:
            is_own = self._state.upper == "local" or (demand.scope == "own" and local.key == HANDLER)
            yield BackendChoice(
                local.key,
                (OWN, 0.0, 0.0) if is_own else _priority(demand, region, local.zone, 0.0, 0.0),
                region,
                local.zone,
                local.capacity,
                biased.get(local.key, 0.0) * scale,
                local=local,
                is_degraded=local.status == "degraded",
                is_live=local.status != "unhealthy",
                ramp=1.0 if start is None else start.share(local.key, self._state.now_ns),
                contenders=contenders((groups[local.key],)) if demand.is_sticky else (),
                tags=self._directory.instances.tags_of(local),
                load=partial(self._directory.instances.load_of, service, local.key),
            )

    def _remote(self, service: str, offer: Advertisement, demand: Demand) -> Iterator[BackendChoice]:
        """One choice for each region behind a member, and for each zone if that matters to the caller."""
        stack, member, groups = offer
        by_locality: dict[tuple[Region, str], list[InstanceGroup]] = {}
        for group in demand.selected(groups):
            is_zoned = bool(demand.zone) and group.region == demand.region
            if group.capacity:
                by_locality.setdefault((group.region, group.zone if is_zoned else ""), []).append(group)
        is_farthest = offer.is_uplink or member.id in self._state.paths.faulty
        rtt_ns, km = (inf, inf) if is_farthest else self._distance(stack, member)
        for (region, zone), parts in by_locality.items():
            group = total(parts) if demand.dimensions else _cached_total(tuple(parts))
            priority = _priority(demand, region, zone, rtt_ns, km)
            if demand.scope == "beyond" and stack.tier == self._state.lower:
                priority = (SEEN, *priority[1:])
            withheld = sum(it.capacity * (1 - self._ramp(service, (member.id, region, it.zone))) for it in parts)
            yield BackendChoice(
                member.id,
                priority,
                region,
                zone,
                group.capacity,
                group.weight,
                target=_target(offer),
                is_uplink=offer.is_uplink,
                is_degraded=group.degraded > 0,
                is_live=group.live > 0,
                ramp=1 - withheld / sum(it.capacity for it in parts),
                contenders=contenders(parts) if demand.is_sticky else (),
                rtt_ns=self._rtt_ns(offer, region) if is_farthest else rtt_ns,
                tags=dict(group.tags),
                load=group.means,
            )

    def _rtt_ns(self, offer: Advertisement, region: Region) -> float:
        """Estimate the round trip to a region behind a member. Beyond the hub above, only coordinates tell it."""
        rtt_ns, state = self._distance(offer.stack, offer.member)[0], self._state
        if not offer.is_uplink or region == offer.member.region:
            return rtt_ns
        here = offer.member.coordinates or state.settings.coordinates
        places = (it.coordinates for it in state.summaries().values() if it.region == region)
        return rtt_ns + min((great_circle_km(here, it) for it in places if here and it), default=inf) * RTT_NS_PER_KM

    def _distance(self, stack: PoolStack, member: Member) -> tuple[float, float]:
        """Return the round-trip time and the distance in km."""
        here, entry = self._state.settings.coordinates, stack.table.get(member.id)
        km = great_circle_km(here, member.coordinates) if here and member.coordinates else inf
        return entry.usual_rtt_ns if entry and entry.rtt_ns is not None else km * RTT_NS_PER_KM, km

    def _default_route(self, parent: str, demand: Demand) -> BackendChoice:
        """Return the parent hub: the only route of a node in a local pool, and the last resort of other hubs."""
        is_leaf, target = self._state.upper == "local", Target(node=parent)
        weight = 1.0 if is_leaf else 0.0
        return BackendChoice(
            parent, (SEEN, inf, inf), "", "", weight, weight, target=target, is_uplink=True, is_known=False,
            rtt_ns=inf,
        )  # fmt: skip


def _locality(choice: BackendChoice, selection: Selection) -> str:
    """Return the same for backends whose latencies compare. Models differ, and those behind a member are not known."""
    if choice.priority[0] == ABROAD or choice.is_uplink:
        return choice.key
    if not any(name.startswith((MODEL, HASHED_MODEL)) for name, _ in selection.tags):
        return ""
    return choice.key if choice.local is None else repr(sorted(models_in(choice.local.tags)))


def _attach_subsets(choices: Iterable[BackendChoice], subset: Hashable) -> None:
    for it in choices:
        if it.local is None and it.backend is not None:
            it.subset = it.backend.subsets[subset] = it.backend.subsets.get(subset) or SubsetLoad(
                it.backend.limiter.queue
            )


def _note_silence(backends: Iterable[Backend], now_ns: int) -> None:
    """Tell the limiters of backends that answer none of their calls. Those that stopped together learn it together."""
    silent = [it for it in backends if it.active and now_ns - it.progress_ns > SILENT_NS / 2]
    if any(now_ns - it.progress_ns > SILENT_NS for it in silent):
        for backend in silent:
            backend.limiter.on_silence()


def _note_slow_streams(backends: Sequence[Backend]) -> None:
    """Tell the limiters of backends with streams if those of one have turned out to be slow."""
    if any(it.limiter.parallelism.is_slow for it in backends):
        for backend in backends:
            backend.limiter.on_slow_peer()


def _target(offer: Advertisement) -> Target:
    member = offer.member
    if offer.is_uplink or member.tier in ("cluster", "global") or member.stands_by_for is not None:
        return Target(node=member.id, hub=member.parent if member.tier == "cluster" else None)
    return Target(hub=member.id, region=member.region)


def _unresolved(offers: Iterable[Advertisement], demand: Demand) -> Iterator[BackendChoice]:
    """Yield the members with instances whose labels are unknown here. Each of them knows more."""
    for offer in offers:
        regions = (it.region for it in offer.groups if _lacks_labels(it, demand))
        if region := next((it for it in regions if not demand.is_confined or it == demand.region), None):
            yield BackendChoice(
                offer.member.id, (SEEN, inf, inf), region, target=_target(offer), is_uplink=offer.is_uplink
            )


def _lacks_labels(group: InstanceGroup, demand: Demand) -> bool:
    return group.live > 0 and len(group.labels) < len(demand.dimensions)


def _level_regions(choices: Sequence[BackendChoice]) -> None:
    """Give all members of another region the distance of the nearest, so that a key has one instance there."""
    nearest: dict[Region, Priority] = {}
    for choice in sorted((it for it in choices if it.priority[0] == ABROAD), key=lambda it: it.priority):
        choice.priority = nearest.setdefault(choice.region, choice.priority)


def _priority(demand: Demand, region: Region, zone: str, rtt_ns: float, km: float) -> Priority:
    if region != demand.region:
        return ABROAD, rtt_ns, km
    return (ZONE if not demand.zone or zone == demand.zone else REGION), 0.0, 0.0
