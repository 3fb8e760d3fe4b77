"""Lists the candidates that can serve a request, best first.

The load balancer (`balancer.py`) orders the candidates of a service. If it picks another hub, the request is narrowed
to that hub, which picks among the instances behind it. A request with an explicit target goes to that target.
"""

from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import NamedTuple

from msgspec import Struct, structs

from mpreg_core.contracts.router import Policy, Target
from mpreg_core.ids import ZONE, NodeId, Region
from mpreg_core.limits import HOPS_MAX
from mpreg_core.names import INTERNAL
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.registry.failover import PREFIX, Failover
from mpreg_node.features.registry.instances import HANDLER, LocalInstance
from mpreg_node.features.requests.balancer import BackendChoice, BalancerPlan
from mpreg_node.features.requests.breakers import Backend
from mpreg_node.features.requests.frames import RequestFrame
from mpreg_node.features.requests.planner import Demand, InstanceScope, Planner
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.uplink import Uplink
from mpreg_node.wire.directory_rows import unavailable


class Candidate(Struct, frozen=True, gc=False):
    """A destination to try. If `target` is None, it is local: the instance `local`, or else this node's handler.

    `frame` is the request narrowed to this destination. `is_known` is false for the default route to the parent hub.
    `key` identifies the candidate in `PendingRequest.tried`. `backend` tracks its health.
    """

    frame: RequestFrame
    target: Target | None = None
    local: LocalInstance | None = None
    is_known: bool = True
    key: str = ""
    backend: Backend | None = None


class Shares(NamedTuple):
    """The first candidates of many equal requests, each with its fraction. `has_others`: there is a choice."""

    picks: list[tuple[Candidate, float]]
    has_others: bool


POLICY_NS = 100 * NS_PER_MS
POLICIES_MAX = 1_024


class Locator:
    """Finds candidates in the service directory, the member tables and the hub summaries."""

    def __init__(
        self, state: NodeState, directory: Directory, uplink: Uplink, policy_of: Callable[[str], Failover | None]
    ) -> None:
        self._state = state
        self._policy = lru_cache(POLICIES_MAX)(lambda service, moment: policy_of(service))
        self._uplink = uplink
        self._directory = directory
        self.planner = Planner(state, directory)

    def candidates(self, frame: RequestFrame, avoid: frozenset[NodeId]) -> Iterator[Candidate]:
        """Yield candidates, best first, except those in `avoid`. A frame without an id is a dry run."""
        return self._to_service(frame, avoid) if self._is_balanced(frame) else self._to_target(frame, avoid)

    def shares(self, frame: RequestFrame) -> Shares | str:
        """Return how the balancer splits requests like a dry run, or why that cannot be fixed in advance."""
        if not self._is_balanced(frame):
            first = next(self._to_target(frame, frozenset(frame.path)), None)
            return Shares([(first, 1.0)], False) if first is not None else self.why_not(frame)
        demand, policy = self._demand(frame), self.failover(frame)
        plan = self._plan(frame, demand)
        plans = [(demand, plan, 1.0)]
        if policy is not None:
            usable = {group.region for group in self._directory.groups(frame.service) if group.healthy}
            here = self._state.settings.region
            regions = {frame.served_in: 1.0} if frame.served_in is not None else policy.shares(usable, here)
            confined = ((Demand(demand.scope, it, demand.zone, is_confined=True), by) for it, by in regions.items())
            plans = [(each, self._plan(frame, each), share) for each, share in confined]
        if not plans or not all(each.picks for _, each, _ in plans):
            return f"{self._state.id} knows no healthy instance"
        if any(each.is_probing for _, each, _ in plans):
            return f"a circuit breaker of {self._state.id} is half-open"
        if plan.health is not None and plan.health.has_suspect(self._state.now_ns):
            return f"the circuit breakers of {self._state.id} are watching an outlier"
        picks = [
            (self.candidate(frame, choice, wanted), share * part)
            for wanted, each, share in plans
            for choice, part in zip(each.picks, each.shares, strict=True)
        ]
        return Shares(picks, plan.has_others)

    def plan_of(self, frame: RequestFrame) -> tuple[BalancerPlan, Demand] | None:
        """Return the plan from which `candidates` takes all requests like this one, if there is a single one."""
        if self._is_balanced(frame) and self.failover(frame) is None:
            demand = self._demand(frame)
        elif frame.node == self._state.id and frame.climb is None and not frame.service.startswith(INTERNAL):
            demand = Demand("here", self._state.settings.region)
        else:
            return None
        return self._plan(frame, demand), demand

    def _is_balanced(self, frame: RequestFrame) -> bool:
        """Return True if this node chooses among the instances of the request's service."""
        is_open = frame.node is None and frame.cluster is None and frame.climb is None
        is_mine = frame.hub == self._state.id or (frame.hub is None and frame.region is None)
        return is_open and is_mine and not frame.service.startswith(INTERNAL)

    def why_not(self, frame: RequestFrame, reason: str = "") -> str:
        """Explain why a request has no candidate, or no route to one. `reason` is that of the last router."""
        is_open = frame.node is None and frame.cluster is None and frame.climb is None
        if is_open and (why := unavailable(self._directory.groups(frame.service))):
            return f"{frame.service!r} cannot be served: {why}"
        if reason:
            return f"no route to an instance of {frame.service!r}: {reason}" if is_open else reason
        if frame.node is not None:
            return f"no route to node {frame.node}"
        if frame.cluster is not None:
            return f"no route to cluster {frame.cluster}"
        if frame.climb is not None:
            return f"this node has no hub towards the {frame.climb} pool"
        if regions := self.regions(frame.service):
            where = f"{frame.service!r} is served in {', '.join(regions)}"
            if self.failover(frame) is not None:
                return f"{where}, and its failover policy ({PREFIX}{frame.service}) allows no live cluster there"
            if not any(group.capacity for group in self._directory.groups(frame.service) if group.live):
                return f"{frame.service!r} is registered without an endpoint, so it takes no requests"
            return f"{where}, but no remaining instance can take the request"
        return f"no known instance of {frame.service!r}"

    def regions(self, service: str) -> list[Region]:
        """Return the regions with live instances. An instance counts in its own region, whichever hub it is below."""
        return sorted({group.region for group in self._directory.groups(service) if group.live})

    def failover(self, frame: RequestFrame) -> Failover | None:
        """Return the service's failover policy, unless the request is already narrowed to a cluster or hub.

        A node that has lost all hubs above it ignores the policy: any reachable cluster is better than none.
        """
        if frame.cluster is not None or frame.hub is not None:
            return None
        policy = self._policy(frame.service, self._state.now_ns // POLICY_NS)
        return policy if policy is None or self._is_top() or self._uplink.attached() else None

    def _is_top(self) -> bool:
        return self._state.upper == "global" or self._state.parent is None

    # to a target

    def _to_target(self, frame: RequestFrame, avoid: frozenset[NodeId]) -> Iterator[Candidate]:
        me = self._state.id
        if frame.climb is not None:
            if self._state.stack_of(frame.climb) is not None:
                yield from self._here(frame, avoid)
            elif self._state.parent is not None:
                yield Candidate(frame, Target(node=self._state.parent))
        elif frame.node == me:
            yield from self._here(frame, avoid)
        elif frame.node is not None:
            if not frame.service.startswith(INTERNAL) and self._directory.is_instance(frame.node):
                yield from self._to_instance(structs.replace(frame, node=None, cluster=frame.node), avoid)
            else:
                yield from self._to_node(frame, frame.node)
        elif frame.hub is not None and frame.hub != me:
            yield Candidate(frame, Target(hub=frame.hub, region=frame.region))
        elif frame.hub is None and frame.region is not None:
            yield Candidate(frame, Target(region=frame.region))
        elif frame.cluster is not None and frame.cluster != me:
            yield from self._to_instance(frame, avoid)
        else:
            yield from self._here(frame, avoid)

    def _here(self, frame: RequestFrame, avoid: frozenset[NodeId]) -> Iterator[Candidate]:
        """Yield the local candidates of a request that names this node. The driver reports a missing handler."""
        if frame.service.startswith(INTERNAL) or not self._directory.instances.of(frame.service):
            if HANDLER not in avoid:
                yield Candidate(frame, key=HANDLER)
        else:
            yield from self._planned(frame, avoid, self._plan(frame, Demand("here", self._state.settings.region)))

    def _to_node(self, frame: RequestFrame, node: NodeId) -> Iterator[Candidate]:
        for hub in self._state.summaries().values():
            if hub.status == "left":  # its nodes appear in the summaries of their new hubs
                continue
            if node in hub.ids and hub.hub != self._state.id:
                yield Candidate(frame, Target(node=node, hub=hub.hub, region=hub.region))
            elif hub.hub == node:
                yield Candidate(frame, Target(node=node, hub=node, region=hub.region))
        yield Candidate(frame, Target(node=node))

    def _to_instance(self, frame: RequestFrame, avoid: frozenset[NodeId]) -> Iterator[Candidate]:
        """Yield the candidates for a named instance. An application qualifies whatever its services and health."""
        state, name = self._state, frame.cluster or ""
        for service, local in self._directory.instances.named(name):
            is_asked = service == frame.service or local.kind == "application"
            if is_asked and local.takes_requests and local.key not in avoid and not frame.service.startswith(INTERNAL):
                breakers = self.planner.breakers
                is_counted = frame.id and service == frame.service
                backend = breakers.backend(service, local.key, name, is_local=True) if is_counted else None
                yield _local_candidate(frame, local, backend)
        is_narrowed = frame.hub == state.id
        for stack, member, _ in self._directory.holders(name):
            if member.id in avoid or (is_narrowed and stack.tier != state.lower):
                continue
            if member.id == name:
                yield Candidate(structs.replace(frame, node=name), Target(node=name), key=name)
            else:
                target = Target(hub=member.id, region=member.region)
                yield Candidate(structs.replace(frame, hub=member.id, region=member.region), target, key=member.id)
        if state.parent is not None and not is_narrowed:
            yield Candidate(frame, Target(node=state.parent), is_known=False)

    # to a service

    def _to_service(self, frame: RequestFrame, avoid: frozenset[NodeId]) -> Iterator[Candidate]:
        demand, policy = self._demand(frame), self.failover(frame)
        if policy is None:
            return self._planned(frame, avoid, self._plan(frame, demand), demand)
        return self._with_policy(frame, avoid, demand, policy)

    def _demand(self, frame: RequestFrame) -> Demand:
        state = self._state
        scope: InstanceScope = "all"
        if frame.hub is not None:
            scope = "below"
        elif frame.beyond_pool:
            scope = "beyond"
        elif len(frame.path) == 1 and not frame.client and self._directory.instances.has(frame.service, HANDLER):
            scope = "own"
        zone = frame.zone or (state.settings.tags.get(ZONE, "") if scope != "below" else "")
        return Demand(scope, frame.served_in or state.settings.region, zone)

    def _with_policy(
        self, frame: RequestFrame, avoid: frozenset[NodeId], demand: Demand, policy: Failover
    ) -> Iterator[Candidate]:
        """Yield candidates under a failover policy. The first hub picks the region, and the hubs above keep it."""
        state, scope, zone, here = self._state, demand.scope, demand.zone, self._state.settings.region
        if state.upper == "local":  # it serves its own callers, and its hub decides for the rest
            candidates = self._planned(frame, avoid, self._plan(frame, demand), demand)
            yield from (candidate for candidate in candidates if candidate.target is None or not candidate.is_known)
        else:
            if scope == "own" and HANDLER not in avoid:
                candidates = self._planned(frame, avoid, self._plan(frame, Demand("here", here)))
                yield from (candidate for candidate in candidates if candidate.key == HANDLER)
            for region in self._by_policy(frame, policy):
                confined = Demand(scope, region, zone, is_confined=True)
                yield from self._planned(frame, avoid, self._plan(frame, confined), confined)
            if not self._is_top():  # the hub above may know of more
                yield Candidate(frame, Target(node=state.parent), is_known=False)

    def _by_policy(self, frame: RequestFrame, policy: Failover) -> list[Region]:
        """The regions to try. Those in which all instances are ejected come last."""
        state, groups = self._state, self._directory.groups(frame.service)
        draw = state.rng.random if frame.id else lambda: 0.5
        live = {group.region for group in groups if group.live}
        usable = {group.region for group in groups if group.healthy or group.degraded}
        chosen = [frame.served_in] if frame.served_in in live else []
        order = sorted(policy.order(live, state.settings.region, draw), key=lambda region: region not in usable)
        return list(dict.fromkeys((*chosen, *order)))

    def _plan(self, frame: RequestFrame, demand: Demand) -> BalancerPlan:
        return self.planner.plan(frame.service, demand) if frame.id else self.planner.preview(frame.service, demand)

    def _planned(
        self, frame: RequestFrame, avoid: frozenset[NodeId], plan: BalancerPlan, demand: Demand | None = None
    ) -> Iterator[Candidate]:
        for choice in plan.choices((frame.path[0], frame.client) if frame.id else None, self._state.now_ns):
            if choice.key not in avoid:
                yield self.candidate(frame, choice, demand)

    def candidate(self, frame: RequestFrame, choice: BackendChoice, demand: Demand | None) -> Candidate:
        """Return a choice of the plan for `demand` as a candidate."""
        if choice.local is not None:
            return _local_candidate(frame, choice.local, choice.backend)
        assert demand is not None, "other plans have only the instances here"
        sent = self._narrowed(frame, choice, demand)
        return Candidate(sent, choice.target, None, choice.is_known, choice.key, choice.backend)

    def _narrowed(self, frame: RequestFrame, choice: BackendChoice, demand: Demand) -> RequestFrame:
        """Return the request with this node's choice filled in for the next hop."""
        target = choice.target
        assert target is not None
        if choice.is_uplink:
            served_in = choice.region if choice.region == demand.region else frame.served_in
            return structs.replace(
                frame, served_in=served_in, zone=demand.zone, beyond_pool=self._state.upper != "local"
            )
        if target.node is not None:
            return structs.replace(frame, node=target.node)
        return structs.replace(frame, hub=target.hub, region=target.region, served_in=choice.region, zone=choice.zone)


def _local_candidate(frame: RequestFrame, local: LocalInstance, backend: Backend | None) -> Candidate:
    if local.node:
        sent = structs.replace(frame, node=local.node, cluster=None)
        return Candidate(sent, Target(node=local.node), local, True, local.key, backend)
    return Candidate(frame, None, local, True, local.key, backend)


def beginning(me: NodeId, service: str, policy: Policy = "optimal") -> RequestFrame:
    """Return a request without an id, for a dry run of routing from this node."""
    return RequestFrame(
        id="", service=service, payload=b"", path=(me,), hops_left=HOPS_MAX, budget_ms=0, policy=policy
    )  # fmt: skip
