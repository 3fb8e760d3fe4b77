"""Where a request can be served, as far as this node knows: candidate places, best first.

A request for a service goes where the load balancer says (`balancer.py`). If that is another hub, the request is
narrowed to that hub, which chooses among the instances behind it. A request with a target goes there.
"""

from collections.abc import Callable, Iterator
from functools import lru_cache

from msgspec import Struct, structs

from mpreg_core.contracts.router import Policy, Target
from mpreg_core.ids import ZONE, NodeId, Region
from mpreg_core.limits import HOPS_MAX
from mpreg_core.names import INTERNAL
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.registry.failover import PREFIX, Failover
from mpreg_node.features.registry.instances import HANDLER, Local
from mpreg_node.features.registry.rows import unavailable
from mpreg_node.features.requests.balancer import Choice, Plan
from mpreg_node.features.requests.breakers import Backend
from mpreg_node.features.requests.frames import RequestFrame
from mpreg_node.features.requests.planner import Demand, Planner, Scope
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.uplink import Uplink


class Place(Struct, frozen=True, gc=False):
    """A place to try. `target` None means here: at the instance `local`, or else by this node's handler.

    `frame` is the request as it goes there, narrowed to what is known: nothing, if it only goes up to ask further.
    `key` names the place among those that a request has tried. `backend` keeps account of it.
    """

    frame: RequestFrame
    target: Target | None = None
    local: Local | None = None
    is_known: bool = True
    key: str = ""
    backend: Backend | None = None


POLICY_NS = 100 * NS_PER_MS
POLICIES_MAX = 1_024


class Locating:
    """Answers from the directory, the pools' tables and the summaries."""

    def __init__(
        self, state: NodeState, directory: Directory, uplink: Uplink, policy_of: Callable[[str], Failover | None]
    ) -> None:
        self._state = state
        self._policy = lru_cache(POLICIES_MAX)(lambda service, moment: policy_of(service))
        self._uplink = uplink
        self._directory = directory
        self.planner = Planner(state, directory)

    def places(self, frame: RequestFrame, avoid: frozenset[NodeId]) -> Iterator[Place]:
        """Candidates, best first; none that `avoid` names. For a frame without an id, nothing changes here."""
        is_open = frame.node is None and frame.cluster is None and frame.climb is None
        is_mine = frame.hub == self._state.id or (frame.hub is None and frame.region is None)
        if is_open and is_mine and not frame.service.startswith(INTERNAL):
            return self._to_service(frame, avoid)
        return self._to_target(frame, avoid)

    def why_not(self, frame: RequestFrame, reason: str = "") -> str:
        """Why there was no place; or if there was one, why there was no way to it: `reason` is the last router's."""
        is_open = frame.node is None and frame.cluster is None and frame.climb is None
        if is_open and (why := unavailable(self._directory.groups(frame.service))):
            return f"{frame.service!r} cannot be served: {why}"
        if reason:
            return f"no way to a cluster that serves {frame.service!r}: {reason}" if is_open else reason
        if frame.node is not None:
            return f"no way to node {frame.node} is known here"
        if frame.cluster is not None:
            return f"no way to cluster {frame.cluster} is known here"
        if frame.climb is not None:
            return f"this node has no hub towards the {frame.climb} pool"
        if regions := self.regions(frame.service):
            where = f"{frame.service!r} is served in {', '.join(regions)}"
            if self.failover(frame) is not None:
                return f"{where}, and its failover policy ({PREFIX}{frame.service}) allows no live cluster there"
            if not any(group.capacity for group in self._directory.groups(frame.service) if group.live):
                return f"{frame.service!r} is registered without an endpoint, so it takes no requests"
            return f"{where}, but no instance that is left can take the request"
        return f"nobody serves {frame.service!r}, as far as this node knows"

    def regions(self, service: str) -> list[Region]:
        """Where instances serve it: an instance is in its own region, whatever hub it is below."""
        return sorted({group.region for group in self._directory.groups(service) if group.live})

    def failover(self, frame: RequestFrame) -> Failover | None:
        """The policy of the service, for a request that is not sent anywhere in particular yet.

        None at a node that has lost all hubs above it: any cluster that it can reach is better than none.
        """
        if frame.cluster is not None or frame.hub is not None:
            return None
        policy = self._policy(frame.service, self._state.now_ns // POLICY_NS)
        return policy if policy is None or self._is_top() or self._uplink.attached() else None

    def _is_top(self) -> bool:
        return self._state.upper == "global" or self._state.parent is None

    # to a target

    def _to_target(self, frame: RequestFrame, avoid: frozenset[NodeId]) -> Iterator[Place]:
        me = self._state.id
        if frame.climb is not None:
            if self._state.stack_of(frame.climb) is not None:
                yield Place(frame)
            elif self._state.parent is not None:
                yield Place(frame, Target(node=self._state.parent))
        elif frame.node == me:
            yield from self._here(frame, avoid)
        elif frame.node is not None:
            if not frame.service.startswith(INTERNAL) and self._directory.is_instance(frame.node):
                yield from self._to_instance(structs.replace(frame, node=None, cluster=frame.node), avoid)
            else:
                yield from self._to_node(frame, frame.node)
        elif frame.hub is not None and frame.hub != me:
            yield Place(frame, Target(hub=frame.hub, region=frame.region))
        elif frame.hub is None and frame.region is not None:
            yield Place(frame, Target(region=frame.region))
        elif frame.cluster is not None and frame.cluster != me:
            yield from self._to_instance(frame, avoid)
        else:
            yield from self._here(frame, avoid)

    def _here(self, frame: RequestFrame, avoid: frozenset[NodeId]) -> Iterator[Place]:
        """The request names this node. If nobody serves it here, the driver says so."""
        if frame.service.startswith(INTERNAL) or not self._directory.instances.of(frame.service):
            if HANDLER not in avoid:
                yield Place(frame, key=HANDLER)
        else:
            yield from self._planned(frame, avoid, self._plan(frame, Demand("here", self._state.settings.region)))

    def _to_node(self, frame: RequestFrame, node: NodeId) -> Iterator[Place]:
        for hub in self._state.summaries().values():
            if hub.status == "left":  # what is below it is found by its news elsewhere
                continue
            if node in hub.ids and hub.hub != self._state.id:
                yield Place(frame, Target(node=node, hub=hub.hub, region=hub.region))
            elif hub.hub == node:
                yield Place(frame, Target(node=node, hub=node, region=hub.region))
        yield Place(frame, Target(node=node))

    def _to_instance(self, frame: RequestFrame, avoid: frozenset[NodeId]) -> Iterator[Place]:
        """An application gets any request that names it, whatever its services and its health are."""
        state, name = self._state, frame.cluster or ""
        for service, local in self._directory.instances.named(name):
            is_asked = service == frame.service or local.kind == "application"
            if is_asked and local.takes_requests and local.key not in avoid and not frame.service.startswith(INTERNAL):
                breakers = self.planner.breakers
                is_counted = frame.id and service == frame.service
                backend = breakers.backend(service, local.key, name, is_local=True) if is_counted else None
                yield _local_place(frame, local, backend)
        is_narrowed = frame.hub == state.id
        for stack, member, _ in self._directory.holders(name):
            if member.id in avoid or (is_narrowed and stack.tier != state.lower):
                continue
            if member.id == name:
                yield Place(structs.replace(frame, node=name), Target(node=name), key=name)
            else:
                target = Target(hub=member.id, region=member.region)
                yield Place(structs.replace(frame, hub=member.id, region=member.region), target, key=member.id)
        if state.parent is not None and not is_narrowed:
            yield Place(frame, Target(node=state.parent), is_known=False)

    # to a service

    def _to_service(self, frame: RequestFrame, avoid: frozenset[NodeId]) -> Iterator[Place]:
        state = self._state
        here, policy = state.settings.region, self.failover(frame)
        scope: Scope = "all"
        if frame.hub is not None:
            scope = "below"
        elif frame.beyond_pool:
            scope = "beyond"
        elif len(frame.path) == 1 and not frame.client and self._directory.instances.has(frame.service, HANDLER):
            scope = "own"
        zone = frame.zone or (state.settings.tags.get(ZONE, "") if scope != "below" else "")
        demand = Demand(scope, frame.served_in or here, zone)
        if policy is None:
            return self._planned(frame, avoid, self._plan(frame, demand), demand)
        return self._with_policy(frame, avoid, demand, policy)

    def _with_policy(
        self, frame: RequestFrame, avoid: frozenset[NodeId], demand: Demand, policy: Failover
    ) -> Iterator[Place]:
        """The first hub on the way decides on the region; the hubs above it keep to that."""
        state, scope, zone, here = self._state, demand.scope, demand.zone, self._state.settings.region
        if state.upper == "local":  # it serves its own callers, and its hub decides for the rest
            places = self._planned(frame, avoid, self._plan(frame, demand), demand)
            yield from (place for place in places if place.target is None or not place.is_known)
        else:
            if scope == "own" and HANDLER not in avoid:
                places = self._planned(frame, avoid, self._plan(frame, Demand("here", here)))
                yield from (place for place in places if place.key == HANDLER)
            for region in self._by_policy(frame, policy):
                confined = Demand(scope, region, zone, is_confined=True)
                yield from self._planned(frame, avoid, self._plan(frame, confined), confined)
            if not self._is_top():  # the hub above may know of more
                yield Place(frame, Target(node=state.parent), is_known=False)

    def _by_policy(self, frame: RequestFrame, policy: Failover) -> list[Region]:
        """The regions to try. Those in which all instances are ejected come last."""
        state, groups = self._state, self._directory.groups(frame.service)
        draw = state.rng.random if frame.id else lambda: 0.5
        live = {group.region for group in groups if group.live}
        usable = {group.region for group in groups if group.healthy or group.degraded}
        chosen = [frame.served_in] if frame.served_in in live else []
        order = sorted(policy.order(live, state.settings.region, draw), key=lambda region: region not in usable)
        return list(dict.fromkeys((*chosen, *order)))

    def _plan(self, frame: RequestFrame, demand: Demand) -> Plan:
        return self.planner.plan(frame.service, demand) if frame.id else self.planner.preview(frame.service, demand)

    def _planned(
        self, frame: RequestFrame, avoid: frozenset[NodeId], plan: Plan, demand: Demand | None = None
    ) -> Iterator[Place]:
        for choice in plan.choices((frame.path[0], frame.client) if frame.id else None, self._state.now_ns):
            if choice.key in avoid:
                continue
            if choice.local is not None:
                yield _local_place(frame, choice.local, choice.backend)
            else:
                assert demand is not None, "other plans have only the instances here"
                sent = self._narrowed(frame, choice, demand)
                yield Place(sent, choice.target, None, choice.is_known, choice.key, choice.backend)

    def _narrowed(self, frame: RequestFrame, choice: Choice, demand: Demand) -> RequestFrame:
        """The request as the next node needs it to go on with this node's choice."""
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


def _local_place(frame: RequestFrame, local: Local, backend: Backend | None) -> Place:
    if local.node:
        sent = structs.replace(frame, node=local.node, cluster=None)
        return Place(sent, Target(node=local.node), local, True, local.key, backend)
    return Place(frame, None, local, True, local.key, backend)


def beginning(me: NodeId, service: str, policy: Policy = "optimal") -> RequestFrame:
    """A request that begins here, to see where it would go."""
    return RequestFrame(
        id="", service=service, payload=b"", path=(me,), hops_left=HOPS_MAX, budget_ms=0, policy=policy
    )  # fmt: skip
