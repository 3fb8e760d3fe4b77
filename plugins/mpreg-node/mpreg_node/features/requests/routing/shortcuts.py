"""Shortcuts of a hub: steady flows go straight to the hubs of their instances, and the tree is the fallback.

The first hub of a request still picks the candidate. If the next hop is a regional or global hub, the request belongs
to a flow, whose route `route_queries.py` resolves. The flow takes the first of these whose paths all work:

1. Directly to each exit.
2. Along the tree, but spread over each regional hub and its standby hubs, if there are any.
3. Along the tree, hop by hop.

Only the first attempt of a request takes a shortcut. `docs/decisions/0017-shortcuts.md` has the reasons.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import count
from math import lcm
from typing import NamedTuple

from msgspec import structs

from mpreg_client.shortcuts.flow import LEASE_NS, REVIEW_NS, Flow, Upstream
from mpreg_core.ids import NodeId
from mpreg_core.limits import FLOWS_MAX, SHORTCUTS_MAX
from mpreg_core.names import INTERNAL
from mpreg_node.features.requests.lifecycle.frames import Exit, FlowKey, RouteFound, TreePath, Waypoint
from mpreg_node.features.requests.routing.locator import Locator
from mpreg_node.features.requests.routing.next_hop import NextHop
from mpreg_node.features.requests.routing.route_queries import RouteQueries
from mpreg_node.features.requests.routing.shortcut_paths import ShortcutPaths, SourceRoute
from mpreg_node.kernel.state import NodeState

WHOLE = 1 - 1e-9
"""The sum of all shares, less rounding errors."""


class ExitScope(NamedTuple):
    """The key of a flow as its exit gets it, and the `path` along the tree to there."""

    flow: FlowKey
    path: tuple[NodeId, ...]


HubUpstream = Upstream[SourceRoute, ExitScope]


class HubFlow(Flow[SourceRoute, ExitScope]):
    """A flow that begins at this hub. `exits` is its route until `until_ns`. Clients use it until `offered_ns`."""

    def __init__(self, now_ns: int) -> None:
        super().__init__(now_ns)
        self.exits: Sequence[Exit] = ()
        self.offered_ns = self.query_ns = 0  # the latter: the earliest time of the next query
        self.is_resolved = False  # the tree has responded to a query


class OpenQuery(NamedTuple):
    """A query of this hub, and the exits that have reported so far."""

    flow: HubFlow
    sent_ns: int
    exits: list[Exit]


class Shortcuts:
    """The flows of this hub. `on_lost` gets each path that goes down."""

    def __init__(self, state: NodeState, locator: Locator, on_lost: Callable[[SourceRoute], None]) -> None:
        self._state = state
        self._on_lost = on_lost
        self.queries = RouteQueries(state, locator, self._on_found)
        self.paths = ShortcutPaths(state, self._on_path)
        self._flows: dict[tuple[NodeId, FlowKey], HubFlow] = {}  # by next hop and key
        self._open: dict[int, OpenQuery] = {}  # the oldest first
        self._numbers = count(1)
        self._sweep_ns = 0

    def find(self, hop: NextHop) -> HubFlow | None:
        """Return the flow of the requests that go to a next hop, if there is one."""
        return self._flows.get(_key(hop))

    def pick(self, hop: NextHop, path: tuple[NodeId, ...]) -> tuple[HubFlow, HubUpstream] | None:
        """Count a request that has come along `path`. Return its flow and upstream if it takes a shortcut."""
        tier = self._state.settings.tier
        is_first_hub = tier == "local" or (len(path) == 1 and tier != "cluster")
        if not is_first_hub or hop.member.tier in ("cluster", "local") or hop.flow.service.startswith(INTERNAL):
            return None
        flow, now_ns = self._flows.get(_key(hop)) or self._begin(hop), self._state.now_ns
        if flow is None:
            return None
        if now_ns >= flow.review_ns and flow.review(now_ns, is_steady=now_ns < flow.offered_ns):
            self._query(flow, hop)
        upstream = flow.pick(now_ns)
        return None if upstream is None else (flow, upstream)

    def resolve(self, hop: NextHop) -> HubFlow | None:
        """Return the flow to a next hop for a client with steady traffic, and keep its route fresh."""
        flow, now_ns = self.find(hop) or self._begin(hop), self._state.now_ns
        if flow is not None:
            flow.offered_ns = now_ns + 2 * REVIEW_NS
            self._query(flow, hop)
        return flow

    def suspend(self, service: str, reason: str) -> None:
        """Leave the flows of a service to the circuit breakers."""
        for flow in self._flows.values():
            if flow.exits and flow.exits[0].request.service == service:
                flow.suspend(self._state.now_ns, reason)

    def _begin(self, hop: NextHop) -> HubFlow | None:
        if len(self._flows) >= FLOWS_MAX and self._state.now_ns >= self._sweep_ns:
            self.clean()
        if len(self._flows) >= FLOWS_MAX:
            return None
        flow = self._flows[_key(hop)] = HubFlow(self._state.now_ns)
        return flow

    def clean(self) -> None:
        """Forget the flows without recent traffic."""
        now_ns = self._state.now_ns
        self._sweep_ns = now_ns + REVIEW_NS
        self._flows = {
            key: it for key, it in self._flows.items() if max(it.review_ns + REVIEW_NS, it.offered_ns) > now_ns
        }
        self._expire_queries()

    def _expire_queries(self) -> None:
        for number, query in tuple(self._open.items()):
            if self._state.now_ns - query.sent_ns < LEASE_NS:
                return
            del self._open[number]

    # routes

    def _query(self, flow: HubFlow, hop: NextHop) -> None:
        state = self._state
        if state.now_ns < max(flow.query_ns, flow.resume_ns):
            return
        flow.query_ns = state.now_ns + REVIEW_NS // 2
        if objection := self.queries.objection(hop):
            flow.is_resolved = True
            flow.drop(objection)
            return
        self._expire_queries()
        number = next(self._numbers)
        self._open[number] = OpenQuery(flow, state.now_ns, [])
        self.queries.send(number, hop, (state.id,), 1.0, TreePath())

    def _on_found(self, found: RouteFound) -> None:
        query = self._open.get(found.number)
        if query is None:
            return
        flow, sent_ns, exits = query
        if found.exit is not None and len(exits) < SHORTCUTS_MAX:
            exits.append(found.exit)
            if sum(it.share for it in exits) < WHOLE:
                return
        del self._open[found.number]
        flow.is_resolved = True
        if sent_ns < flow.resume_ns:  # suspended meanwhile
            return
        if sum(it.share for it in exits) < WHOLE:
            flow.drop(found.reason or f"more than {SHORTCUTS_MAX} hubs share its requests")
            return
        flow.exits = sorted(exits, key=lambda it: (it.request.path, it.request.zone))
        flow.until_ns, flow.has_others = sent_ns + LEASE_NS, any(it.tree.has_others for it in exits)
        self._choose(flow)

    def _on_path(self, path: SourceRoute) -> None:
        for flow in self._flows.values():
            if self._state.now_ns < flow.until_ns:
                self._choose(flow)
        if path.state == "down":
            self._state.count("mpreg_shortcuts_lost_total")
            self._on_lost(path)

    def _choose(self, flow: HubFlow) -> None:
        """Take the best form of the route whose paths all work. A part of one would upset the shares."""
        exits = flow.exits
        if not any(it.tree.relays for it in exits):
            flow.use_tree("the next hop serves it")
            return
        forbidden_by = next((it.tree.forbidden_by for it in exits if it.tree.forbidden_by), "")
        if forbidden_by:
            reason = f"{forbidden_by} has network.shortcuts off"
        else:
            reason = self._use(flow, [(it, (it.hub,), it.share) for it in exits], is_direct=True)
        if not reason:
            return
        is_shared = any(len(by) > 1 for it in exits for by in it.tree.relays)
        if not is_shared or self._use(flow, [way for it in exits for way in _relayed(it)], is_direct=False):
            flow.use_tree(reason)
        flow.reason = reason

    def _use(self, flow: HubFlow, ways: Sequence[tuple[Exit, tuple[Waypoint, ...], float]], *, is_direct: bool) -> str:
        """Send a flow over these waypoints, in these shares. Return why that is not possible, or an empty string."""
        upstreams, objection = [], ""
        for exit, waypoints, share in ways:
            path = self.paths.want(waypoints)
            if path is None:
                return f"{self._state.id} is at its limit of {SHORTCUTS_MAX} shortcuts"
            tree_rtt_ns = exit.tree.rtt_us * 1000 if is_direct else path.rtt_ns
            objection = objection or path.objection(exit.hub.id, tree_rtt_ns)
            scope = ExitScope(exit.request.flow(), exit.request.path)
            upstreams.append(HubUpstream(exit.hub.id, exit.region, share, path, scope))
        if not objection:
            flow.use(upstreams)
        return objection


def _key(hop: NextHop) -> tuple[NodeId, FlowKey]:
    """Return the next hop, and the key as it arrives there."""
    return hop.member.id, structs.replace(hop.flow, is_own=False) if hop.flow.is_own else hop.flow


def _relayed(exit: Exit) -> Iterator[tuple[Exit, tuple[Waypoint, ...], float]]:
    """Yield routes to an exit that load all relays of each region equally. The ends of a route relay nothing."""
    ends: set[NodeId] = {exit.request.path[0], exit.hub.id}
    choices = [usable for relays in exit.tree.relays if (usable := [it for it in relays if it.id not in ends])]
    routes = lcm(*map(len, choices))
    for number in range(routes):
        yield exit, (*(relays[number % len(relays)] for relays in choices), exit.hub), exit.share / routes
