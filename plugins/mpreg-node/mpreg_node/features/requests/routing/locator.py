"""Lists the candidates that can serve a request, best first.

A plan (`balancing/plan.py`) orders the candidates of a service. If another hub is chosen, the request is narrowed
to that hub, which picks among the instances behind it. A request with an explicit target goes to that target.

The route cache saves the steps from a `FlowKey` to its plan, and from a pick to its candidate. Routing sees nothing
else of a request, so the cache holds nothing else, and each request is still balanced on its own. Sticky requests that
differ only in their keys share a plan.
"""

from collections.abc import Callable, Iterator
from functools import lru_cache, partial
from typing import Any, Literal, NamedTuple

from msgspec import Struct, structs

from mpreg_client.wire.selectors import Tags, stable_hash
from mpreg_core.contracts.router import Target
from mpreg_core.ids import ZONE, NodeId, Region
from mpreg_core.names import INTERNAL
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.registry.failover import Failover
from mpreg_node.features.registry.instances import HANDLER, LocalInstance
from mpreg_node.features.registry.policies import (
    FAILOVER,
    SERVICE_POLICY,
    PolicyKind,
    ServicePolicy,
)
from mpreg_node.features.requests.balancing.balancers import Balancers
from mpreg_node.features.requests.balancing.plan import BackendChoice, BalancerPlan
from mpreg_node.features.requests.balancing.views import Routed
from mpreg_node.features.requests.capacity.limiter import Limiter
from mpreg_node.features.requests.capacity.subset_loads import SubsetLoad
from mpreg_node.features.requests.health.breakers import Backend
from mpreg_node.features.requests.lifecycle.frames import FlowKey
from mpreg_node.features.requests.routing.planner import Demand, InstanceScope, Planner
from mpreg_node.features.requests.routing.rendezvous import by_key, uniform
from mpreg_node.features.requests.routing.splits import Splits
from mpreg_node.features.requests.routing.subsets import EVERY_INSTANCE, Selection
from mpreg_node.kernel.hierarchy.uplink import Uplink
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.directory_rows import InstanceGroup, Labels, unavailable


class Candidate(Struct, frozen=True):
    """A destination to try. If `target` is None, it is local: the instance `local`, or else this node's handler.

    `flow` is the key narrowed to this destination. `is_known` is false for the default route to the parent hub.
    `key` identifies the candidate in `Search.tried`. `backend` tracks its health. One that `is_last_resort` is
    degraded, ejected or a fallback.
    """

    flow: FlowKey
    target: Target | None = None
    local: LocalInstance | None = None
    is_known: bool = True
    key: str = ""
    backend: Backend | None = None
    is_last_resort: bool = False
    region: str = ""
    """Empty if it is not known."""
    plan: BalancerPlan | None = None
    choice: BackendChoice | None = None
    subset: SubsetLoad | None = None
    limiter: Limiter | None = None
    """That of the `subset`, or else of the backend."""
    needs_placement: bool = False
    """True if the scheduler must ask the balancer, even if this candidate is the first in the list."""

    @property
    def has_room(self) -> bool:
        """True if a new request may start here without a search."""
        load = self.subset or self.backend
        return not self.needs_placement and (load is None or load.active < load.room)

    @property
    def expects_others(self) -> bool:
        """True while other hubs have yet to report whether they have instances with the request's tags."""
        return self.plan is not None and self.plan.is_partial

    @property
    def leads_to_http(self) -> bool:
        """False for a handler, a client, another kind of endpoint, or a node that is no hub."""
        if self.local is not None:
            return self.local.endpoint.startswith(("http://", "https://"))
        return self.target is not None and not (self.target.node and self.target.hub)

    @property
    def is_probe(self) -> bool:
        """True if its backend is half-open, and waits for a request."""
        return self.backend is not None and self.backend.state == "half_open" and not self.backend.is_probed


type Purpose = Routed | Literal["listing"] | None
"""A request gets its pick first. A listing asks no balancer. None is a dry run, which changes nothing."""


class Shares(NamedTuple):
    """The first candidates of many equal requests, each with its fraction. `has_others`: there is a choice."""

    picks: list[tuple[Candidate, float]]
    has_others: bool


class CachedRoute(Struct, frozen=True):
    """The plan of a flow, and the candidates of the choices that it has picked so far."""

    plan: BalancerPlan
    demand: Demand
    candidate: Callable[[BackendChoice], Candidate]
    picked: dict[BackendChoice, Candidate] = {}

    def cached(self, choice: BackendChoice) -> Candidate:
        return self.picked.get(choice) or self.picked.setdefault(choice, self.candidate(choice))


CACHE_NS = 100 * NS_PER_MS
"""Interval at which cached routes and policies are dropped. A route also ends with its plan."""

POLICIES_MAX = 1_024
LABELS_SHOWN = 8

BREAKDOWN_NS = 2 * NS_PER_S
"""Requests wait for the breakdowns of other hubs until this long after the first one that needed them."""


class Locator:
    """Finds candidates in the service directory, the member tables and the hub summaries."""

    def __init__(
        self,
        state: NodeState,
        directory: Directory,
        uplink: Uplink,
        splits: Splits,
        policy_of: Callable[[PolicyKind[Any], str], Any],
        balancers: Balancers,
    ) -> None:
        self._state = state
        self._policy = lru_cache(POLICIES_MAX)(lambda kind, service, moment: policy_of(kind, service))
        self._uplink = uplink
        self.splits = splits
        self.directory = directory
        self.planner = Planner(state, directory, balancers)
        self._routes: dict[FlowKey, CachedRoute] = {}
        self._routes_until_ns = 0
        self._settled: set[tuple[str, Tags, bool]] = set()  # service, tags, has a key: their leases are old and renewed

    def first(self, flow: FlowKey, request: Routed) -> Candidate | None:
        """Return the first of `candidates`."""
        now_ns, route = self._state.now_ns, self._routes.get(flow) if flow.selection is None else None
        if route is None or now_ns >= self._routes_until_ns or now_ns >= route.plan.until_ns:
            return next(self.candidates(flow, request), None)
        choice = route.plan.pick(request, now_ns) or route.plan.picks[0]
        return route.picked.get(choice) or route.cached(choice)

    def candidates(self, flow: FlowKey, purpose: Purpose, *, is_exact: bool = False) -> Iterator[Candidate]:
        """Yield the candidates of a flow, best first. A pick comes again in its own place.

        Unless it `is_exact`, the other shares of a split stand in for the request's own.
        """
        now_ns, selection = self._state.now_ns, flow.selection
        if selection is not None and selection.subset is not None and not is_exact:
            return self._by_subsets(flow, selection, purpose)
        if now_ns >= self._routes_until_ns:
            self._routes, self._routes_until_ns = {}, now_ns - now_ns % CACHE_NS + CACHE_NS
            self._settled.clear()
        route = self._routes.get(flow if selection is None else flow.kind)
        if route is None or purpose is None or now_ns >= route.plan.until_ns:
            return self._to_service(flow, purpose) if self._is_balanced(flow) else self._to_target(flow, purpose)
        if selection is not None and selection.key:
            return map(partial(self._sticky_candidate, flow, route), self._choices(route.plan, selection.key, purpose))
        return map(route.cached, self._choices(route.plan, 0, purpose))

    def _choices(self, plan: BalancerPlan, key: int, purpose: Purpose) -> Iterator[BackendChoice]:
        request = None if isinstance(purpose, str) else purpose
        if key:
            for ranked in by_key(plan, key):
                if request is not None:
                    yield plan.pick_among(ranked, request, self._state.now_ns)
                yield from ranked
            return
        if request is not None and (pick := plan.pick(request, self._state.now_ns)) is not None:
            yield pick
        yield from plan.in_order()

    def _by_subsets(self, flow: FlowKey, selection: Selection, purpose: Purpose) -> Iterator[Candidate]:
        """Yield the healthy candidates of each share in turn, and then all others.

        The first share that has one takes the request. The later ones are a last resort, so its surplus spares them.
        """
        is_taken, is_leaf = False, self._state.upper == "local"
        for subset in self.splits.preferences(flow.service, selection.subset or EVERY_INSTANCE):
            narrowed, is_spare = structs.replace(flow, selection=structs.replace(selection, subset=subset)), is_taken
            for it in self.candidates(narrowed, purpose, is_exact=True):
                is_usable = (
                    (not it.is_last_resort or it.is_probe)
                    if it.is_known
                    else is_leaf and (is_taken or not selection.is_returned)
                )
                if is_usable or subset == EVERY_INSTANCE:
                    is_taken = True
                    yield structs.replace(it, is_last_resort=True) if is_spare else it

    def lacks_breakdowns(self, flow: FlowKey) -> bool:
        """Ask the other hubs for what a request's tags and key need. Return True if it should wait for that."""
        state, directory, selection = self._state, self.directory, flow.selection
        if selection is None:
            return False
        wanted = flow.service, selection.tags, selection.key != 0
        if wanted in self._settled and state.now_ns < self._routes_until_ns:
            return False
        if not selection.has_tags_or_key or state.upper == "local" or flow.hub or not flow.is_open:
            return False
        if flow.service not in directory.dimensions.leased and not directory.groups(flow.service):
            return False
        asked = selection.asked
        if state.now_ns >= directory.dimensions.lease(flow.service, asked) + BREAKDOWN_NS:
            self._settled.add(wanted)
            return False
        groups, here = directory.groups(flow.service, selection.dimensions), state.settings.region
        unknown = {it.region for it in groups if it.instances and not dict(it.labels).keys() >= set(asked)}
        is_served_here = any(it.healthy and it.region == here and selection.has(it.labels) for it in groups)
        may_leave = self.failover(flow) is not None or self.planner.balancers.selected(flow.service).is_gate
        return here in unknown if is_served_here and not may_leave else bool(unknown)

    def shares(self, flow: FlowKey, path: tuple[NodeId, ...]) -> Shares | str:
        """Return how the balancer splits a flow that came along `path`, or why that cannot be fixed in advance."""
        if flow.selection is None and flow.is_open and flow.service in self.splits.services:
            return "it has a split, which the first hub applies to each request"
        if flow.is_open and not self.planner.balancers.follows_shares(flow.service):
            return f"the balancer of {self._state.id} chooses for each request"
        if not self._is_balanced(flow):
            first = next((it for it in self._to_target(flow, None) if it.key not in path), None)
            return Shares([(first, 1.0)], False) if first is not None else self.why_not(flow)
        demand, policy = self._demand(flow), self.failover(flow)
        self.planner.track(flow.service)
        plan = self.planner.preview(flow.service, demand)
        plans = [(demand, plan, 1.0)]
        if policy is not None:
            if self._defers(demand, policy):
                return f"{self._state.id} knows no healthy instance"
            usable = {group.region for group in self._groups(flow.service, demand) if group.healthy}
            here = self._state.settings.region
            regions = {flow.served_in: 1.0} if flow.served_in is not None else policy.shares(usable, here)
            confined = ((demand.confined(it), by) for it, by in regions.items())
            plans = [(each, self.planner.preview(flow.service, each), share) for each, share in confined]
        if not plans or not all(each.picks for _, each, _ in plans):
            return f"{self._state.id} knows no healthy instance"
        if any(each.is_probing for _, each, _ in plans):
            return f"a circuit breaker of {self._state.id} is half-open"
        if plan.health is not None and plan.health.has_suspect(self._state.now_ns):
            return f"the circuit breakers of {self._state.id} are watching an outlier"
        if plan.health is not None and any(it.limiter.is_saturated for it in plan.health.backends.values()):
            return f"a backend of {self._state.id} is at its limit"
        picks = [
            (self._candidate(flow, wanted, each, choice), share * part)
            for wanted, each, share in plans
            for choice, part in zip(each.picks, each.shares, strict=True)
        ]
        return Shares(picks, plan.has_others)

    def _is_balanced(self, flow: FlowKey) -> bool:
        """Return True if this node chooses among the instances of the request's service."""
        is_mine = flow.hub == self._state.id or (flow.hub is None and flow.region is None)
        return flow.is_open and is_mine and not flow.service.startswith(INTERNAL)

    def why_not(self, flow: FlowKey, reason: str = "") -> str:
        """Explain why a request has no candidate, or no route to one. `reason` is that of the last router."""
        known = [it for it in self.candidates(flow, "listing") if it.is_known] if flow.is_proxied else ()
        if known and not any(it.leads_to_http for it in known):
            return f"no healthy instance of {flow.service!r} has an HTTP endpoint"
        if flow.is_open and (why := unavailable(self.directory.groups(flow.service))):
            return f"{flow.service!r} cannot be served: {why}"
        if flow.selection is not None and flow.selection.tags and (why := self._unmatched(flow, flow.selection)):
            return why
        if reason:
            return f"no route to an instance of {flow.service!r}: {reason}" if flow.is_open else reason
        if flow.node is not None:
            return f"no route to node {flow.node}"
        if flow.instance is not None:
            return f"no route to instance {flow.instance}"
        if flow.climb is not None:
            return f"this node has no hub towards the {flow.climb} pool"
        if regions := self.regions(flow.service):
            where = f"{flow.service!r} is served in {', '.join(regions)}"
            if self.failover(flow) is not None:
                return (
                    f"{where}, and its failover policy ({FAILOVER.prefix}{flow.service}) allows no live instance there"
                )
            if not any(group.capacity for group in self.directory.groups(flow.service) if group.live):
                return f"{flow.service!r} is registered without an endpoint, so it takes no requests"
            return f"{where}, but no remaining instance can take the request"
        return f"no known instance of {flow.service!r}"

    def _unmatched(self, flow: FlowKey, selection: Selection) -> str:
        """Say if a service has instances, but none that is live and has the request's tags."""
        wanted = Selection(selection.tags)
        groups = self.directory.groups(flow.service, wanted.dimensions)
        if not groups or any(len(it.labels) < len(wanted.tags) for it in groups if it.live):
            return ""
        if matching := [it for it in groups if wanted.has(it.labels)]:
            why = unavailable(matching)
            return why and f"{flow.service!r} cannot be served with {_as_text(wanted.tags)}: {why}"
        others = "; ".join(sorted({_as_text(it.labels) for it in groups if it.instances})[:LABELS_SHOWN])
        return f"no instance of {flow.service!r} has {_as_text(wanted.tags)}; its instances have {others}"

    def regions(self, service: str) -> list[Region]:
        """Return the regions with live instances. An instance counts in its own region, whichever hub it is below."""
        return sorted({group.region for group in self.directory.groups(service) if group.live})

    def failover(self, flow: FlowKey) -> Failover | None:
        """Return the service's failover policy, unless the request is already narrowed to an instance or hub.

        A node that has lost all hubs above it ignores the policy: any reachable instance is better than none.
        """
        if flow.instance is not None or flow.hub is not None:
            return None
        policy: Failover | None = self._policy(FAILOVER, flow.service, self._state.now_ns // CACHE_NS)
        return policy if policy is None or self._is_top() or self._uplink.attached() else None

    def _is_top(self) -> bool:
        return self._state.upper == "global" or self._state.parent is None

    # to a target

    def _to_target(self, flow: FlowKey, purpose: Purpose) -> Iterator[Candidate]:
        me = self._state.id
        if flow.climb is not None:
            if self._state.stack_of(flow.climb) is not None:
                yield from self._here(flow, purpose)
            elif self._state.parent is not None:
                yield Candidate(flow, Target(node=self._state.parent))
        elif flow.node == me:
            yield from self._here(flow, purpose)
        elif flow.node is not None:
            if not flow.service.startswith(INTERNAL) and self.directory.is_instance(flow.node):
                yield from self._to_instance(structs.replace(flow, node=None, instance=flow.node), purpose)
            else:
                yield from self._to_node(flow, flow.node)
        elif flow.hub is not None and flow.hub != me:
            yield Candidate(flow, Target(hub=flow.hub, region=flow.region))
        elif flow.hub is None and flow.region is not None:
            yield Candidate(flow, Target(region=flow.region))
        elif flow.instance is not None and flow.instance != me:
            yield from self._to_instance(flow, purpose)
        else:
            yield from self._here(flow, purpose)

    def _here(self, flow: FlowKey, purpose: Purpose) -> Iterator[Candidate]:
        """Yield the local candidates of a request that names this node. The driver reports a missing handler."""
        if flow.service.startswith(INTERNAL) or not self.directory.instances.of(flow.service):
            yield Candidate(flow, key=HANDLER)
        else:
            region, kind = self._state.settings.region, flow.selection and flow.selection.kind
            demand = Demand("here", region, flow.zone if flow.key else "", False, self._fails_open(flow), kind)
            yield from self._planned(flow, purpose, demand, is_whole_route=flow.climb is None)

    def _to_node(self, flow: FlowKey, node: NodeId) -> Iterator[Candidate]:
        for hub in self._state.summaries().values():
            if hub.status == "left":  # its nodes appear in the summaries of their new hubs
                continue
            if node in hub.ids and hub.hub != self._state.id:
                yield Candidate(flow, Target(node=node, hub=hub.hub, region=hub.region))
            elif hub.hub == node:
                yield Candidate(flow, Target(node=node, hub=node, region=hub.region))
        yield Candidate(flow, Target(node=node))

    def _to_instance(self, flow: FlowKey, purpose: Purpose) -> Iterator[Candidate]:
        """Yield the candidates for a named instance. An application qualifies whatever its services and health.

        With grants, it gets only requests for its own services: the caller was authorized for that name.
        """
        takes_any = not self._state.settings.authorization.roles
        state, name = self._state, flow.instance or ""
        for service, local in self.directory.instances.named(name):
            is_asked = service == flow.service or (takes_any and local.kind == "application")
            if is_asked and local.takes_requests and not flow.service.startswith(INTERNAL):
                is_counted = purpose is not None and service == flow.service
                backend = self.planner.local_backend(service, local) if is_counted else None
                yield _local_candidate(flow, local, backend)
        is_narrowed = flow.hub == state.id
        if not (takes_any or is_narrowed) and self.directory.is_node(name):
            # The hub below knew only an instance of this name. Any team can choose one, so the node comes first.
            yield from self._to_node(structs.replace(flow, node=name, instance=None), name)
        for stack, member, _ in self.directory.holders(name):
            if is_narrowed and stack.tier != state.lower:
                continue
            if member.id == name:
                yield Candidate(structs.replace(flow, node=name), Target(node=name), key=name)
            else:
                target = Target(hub=member.id, region=member.region)
                yield Candidate(structs.replace(flow, hub=member.id, region=member.region), target, key=member.id)
        if state.parent is not None and not is_narrowed:
            yield Candidate(flow, Target(node=state.parent), is_known=False)

    # to a service

    def _to_service(self, flow: FlowKey, purpose: Purpose) -> Iterator[Candidate]:
        demand, policy = self._demand(flow), self.failover(flow)
        if policy is None:
            return self._planned(flow, purpose, demand, is_whole_route=True)
        return self._with_policy(flow, purpose, demand, policy)

    def _demand(self, flow: FlowKey) -> Demand:
        state = self._state
        scope: InstanceScope = "all"
        if flow.hub is not None:
            scope = "below"
        elif flow.beyond_pool:
            scope = "beyond"
        elif flow.is_own and not flow.key and self.directory.instances.has(flow.service, HANDLER):
            scope = "own"
        is_zone_final = scope == "below" or (scope == "beyond" and flow.key)
        zone = flow.zone or ("" if is_zone_final else state.settings.tags.get(ZONE, ""))
        kind = flow.selection and flow.selection.kind
        fails_open = state.upper != "local" and self._fails_open(flow)  # only a hub knows all instances
        return Demand(scope, flow.served_in or state.settings.region, zone, fails_open=fails_open, selection=kind)

    def _fails_open(self, flow: FlowKey) -> bool:
        """Return True if the service asks for it, and its failover policy leaves no healthy or degraded instance."""
        moment, here = self._state.now_ns // CACHE_NS, self._state.settings.region
        policy: ServicePolicy | None = self._policy(SERVICE_POLICY, flow.service, moment)
        if policy is None or not policy.fail_open:
            return False
        tagged = flow.selection and Selection(flow.selection.tags)
        groups = self._groups(flow.service, Demand("all", here, selection=tagged))
        usable = {it.region for it in groups if it.capacity and (it.healthy or it.degraded)}
        failover: Failover | None = self._policy(FAILOVER, flow.service, moment)
        return not usable or (failover is not None and usable.isdisjoint(failover.regions(here)))

    def _groups(self, service: str, demand: Demand) -> list[InstanceGroup]:
        return demand.selected(self.directory.groups(service, demand.dimensions))

    def _with_policy(self, flow: FlowKey, purpose: Purpose, demand: Demand, policy: Failover) -> Iterator[Candidate]:
        """Yield candidates under a failover policy. The first hub picks the region, and the hubs above keep it."""
        state, scope, here = self._state, demand.scope, self._state.settings.region
        if state.upper == "local":  # it serves its own callers, and its hub decides for the rest
            candidates = self._planned(flow, purpose, demand)
            yield from (candidate for candidate in candidates if candidate.target is None or not candidate.is_known)
        else:
            if scope == "own":
                candidates = self._planned(flow, purpose, Demand("here", here, selection=demand.selection))
                yield from (candidate for candidate in candidates if candidate.key == HANDLER)
            if self._defers(demand, policy):
                yield Candidate(flow, Target(node=state.parent), is_known=False)
            regions = self._by_policy(flow, purpose, demand, policy)
            if purpose is not None and len(regions) > 1:  # its backends show that a request has another choice
                self.planner.plan(flow.service, demand.confined(regions[1]))
            for region in regions:
                yield from self._planned(flow, purpose, demand.confined(region))
            if not self._is_top():  # the hub above may know of more
                yield Candidate(structs.replace(flow, beyond_pool=True), Target(node=state.parent), is_known=False)

    def _defers(self, demand: Demand, policy: Failover) -> bool:
        """Return True if the hub above must pick the region: only it knows the unhealthy instances of other regions."""
        here = self._state.settings.region
        return demand.fails_open and not self._is_top() and here not in policy.shares(policy.regions(here), here)

    def _by_policy(self, flow: FlowKey, purpose: Purpose, demand: Demand, policy: Failover) -> list[Region]:
        """The regions to try. Those in which all instances are ejected come last."""
        state, groups = self._state, self._groups(flow.service, demand)

        def draw(region: Region) -> float:
            if flow.key:
                return uniform(flow.key, stable_hash(f"region {region}"))
            return state.rng.random() if purpose is not None else 0.5

        live = {group.region for group in groups if group.live}
        usable = {group.region for group in groups if group.healthy or group.degraded}
        chosen = [flow.served_in] if flow.served_in in live else []
        order = sorted(policy.order(live, state.settings.region, draw), key=lambda region: region not in usable)
        return list(dict.fromkeys((*chosen, *order)))

    def _planned(
        self, flow: FlowKey, purpose: Purpose, demand: Demand, *, is_whole_route: bool = False
    ) -> Iterator[Candidate]:
        """Yield the candidates of one plan. If the flow has no others, cache it."""
        plan = (self.planner.preview if purpose is None else self.planner.plan)(flow.service, demand)
        candidate = partial(self._candidate, flow, demand, plan)
        if is_whole_route and purpose is not None and plan.picks:
            self._routes[flow.kind] = CachedRoute(plan, demand, candidate)
        return map(candidate, self._choices(plan, flow.key, purpose))

    def _sticky_candidate(self, flow: FlowKey, route: CachedRoute, choice: BackendChoice) -> Candidate:
        """As `_candidate`. All keys share that of a local instance, because no next hop reads its flow."""
        if (found := route.picked.get(choice)) is None:
            found = self._candidate(flow, route.demand, route.plan, choice)
            if found.target is None:
                route.picked[choice] = found
        return found

    def _candidate(self, flow: FlowKey, demand: Demand, plan: BalancerPlan, choice: BackendChoice) -> Candidate:
        """Return a choice of the plan for `demand` as a candidate."""
        backend, local, target, view = choice.backend, choice.local, choice.target, choice.view
        if local is None:
            flow = self._narrowed(flow, choice, demand)
            if choice.is_uplink and choice.region and not plan.follows_shares:
                flow = structs.replace(flow, served_in=choice.region)  # the hub above may have another balancer
        elif local.node:
            flow, target = _at_its_node(flow, local)
        return Candidate(
            flow, target, local, choice.is_known, choice.key, backend,
            is_last_resort=view is None and (not choice.weight or backend is None or backend.is_ejected),
            region=choice.region,
            plan=plan,
            choice=choice,
            subset=choice.subset,
            limiter=None if backend is None else (choice.subset or backend).limiter,
            needs_placement=view is not None and not (plan.follows_shares and view.share),
        )  # fmt: skip

    def _narrowed(self, flow: FlowKey, choice: BackendChoice, demand: Demand) -> FlowKey:
        """Return the key with this node's choice filled in for the next hop."""
        target = choice.target
        assert target is not None
        if choice.is_uplink:
            served_in = choice.region if choice.region == demand.region else flow.served_in
            return structs.replace(
                flow, served_in=served_in, zone=demand.zone, beyond_pool=self._state.upper != "local"
            )
        if target.node is not None:
            return structs.replace(flow, node=target.node, zone=choice.zone if flow.key else flow.zone)
        return structs.replace(flow, hub=target.hub, region=target.region, served_in=choice.region, zone=choice.zone)


def _as_text(labels: Labels) -> str:
    return ", ".join(f"no {name}" if value is None else f"{name}={value!r}" for name, value in labels)


def _local_candidate(flow: FlowKey, local: LocalInstance, backend: Backend | None) -> Candidate:
    sent, target = _at_its_node(flow, local) if local.node else (flow, None)
    return Candidate(sent, target, local, key=local.key, backend=backend, limiter=backend.limiter if backend else None)


def _at_its_node(flow: FlowKey, local: LocalInstance) -> tuple[FlowKey, Target]:
    """Return the key and the target for an application that a member serves."""
    return structs.replace(flow, node=local.node, instance=None), Target(node=local.node)
