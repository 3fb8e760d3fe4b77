"""Turns the candidates of a proxied request into picks: HTTP endpoints, and the hubs that lead to them."""

from typing import NamedTuple

from msgspec import structs

from mpreg_client.wire.frames import RequestEnvelope
from mpreg_core.api.clusters import RAW_TUNNELS, ProxyOptions
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.capacity.search import Search
from mpreg_node.features.requests.health.breakers import Backend
from mpreg_node.features.requests.lifecycle.frames import RequestFrame
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.lifecycle.requests import Requests
from mpreg_node.features.requests.proxies.messages import Ticket
from mpreg_node.features.requests.routing.locator import Candidate
from mpreg_node.features.requests.routing.next_hop import next_hop
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue

PROBE_NS = 2 * NS_PER_S
"""Another node may never use its pick of a half-open backend. After this time, the backend gets another probe."""

NAMES_NS = NS_PER_S

RouteState = RequestFrame
"""The route of a pick so far, for the next hub. It is opaque: hash it, compare it, or encode it with msgspec."""


class Pick(NamedTuple):
    """The backend `key` of a service: an `endpoint` registered here, or the next hub `to`, which gets `route`.

    `is_tracked`: the backend has a circuit breaker at this node. `concurrency` and `streams` are the limits that the
    endpoint has registered, or 0. A backend that `is_last_resort` is degraded or ejected. One that `is_abroad` is in
    another region. If it `needs_lease`, other nodes must not fetch picks in advance: the endpoint has a limit of
    `streams`, the balancer chooses for each request, or a slow call has found no room nearby. `proxy` is as the
    endpoint has registered it, and `is_http_only` as in `Ticket`.
    """

    service: str
    key: str
    is_tracked: bool
    endpoint: str = ""
    to: str = ""
    route: RouteState | None = None
    concurrency: int = 0
    is_last_resort: bool = False
    is_abroad: bool = False
    streams: int = 0
    needs_lease: bool = False
    proxy: ProxyOptions | None = None
    is_http_only: bool = False


class Picks:
    """The picks of one node. `listener` is always the name of the proxy."""

    def __init__(self, state: NodeState, requests: Requests) -> None:
        self._state, self._locator, self._scheduler = state, requests.locator, requests.scheduler
        self._balancers, self._new_id = requests.locator.planner.balancers, requests.new_id
        self.timers: TimerQueue[Backend] = TimerQueue(self._release_probes)
        self._names: dict[str, str] = {}  # the services with capital letters, by their lower case
        self._names_version = self._names_due_ns = -1

    def of(self, candidate: Candidate, request: PendingRequest, listener: str) -> Pick | str:
        """Return a candidate as a pick, or why it has no route."""
        flow, backend, local, plan = request.flow, candidate.backend, candidate.local, candidate.plan
        is_tracked, is_custom = backend is not None, plan is not None and not plan.follows_shares
        is_last = candidate.is_last_resort and is_tracked and not candidate.is_probe
        if not candidate.leads_to_http:
            return ""
        if local is not None:
            return Pick(
                flow.service, local.key, is_tracked, local.endpoint, "", None, local.concurrency, is_last, False,
                local.streams, is_custom or local.streams > 0, local.proxy, local.tags.get(RAW_TUNNELS) != "true",
            )  # fmt: skip
        hop = next_hop(self._state, flow, candidate, frozenset(request.path + request.search.tried))
        if isinstance(hop, str):
            return hop
        to = hop.member.id
        if hop.member.tier == "cluster":
            return ""
        route = RequestFrame.of(
            listener, hop.flow, RequestEnvelope(b"", 0, listener), request.path, hops_left=request.hops_left
        )
        is_abroad = candidate.region not in ("", self._state.settings.region)
        is_custom = is_custom or self._balancers.selected(flow.service).sees_all
        needs_lease = is_custom or (request.search.spillover is not None and _is_slow_surplus(backend))
        return Pick(flow.service, candidate.key or to, is_tracked, "", to, route, 0, is_last, is_abroad, 0, needs_lease)

    def best(self, request: PendingRequest, listener: str) -> tuple[Pick, Candidate] | str:
        """Return the pick of a new request that cannot wait, although it may have no room. Else say why not."""
        if request.flow.service in self._locator.splits.services:  # a retry must not add to a canary
            request.flow = self._locator.splits.assign(request.flow, is_largest=bool(request.search.tried))
        unreachable: list[Candidate] = []
        reason = ""
        while (found := self._scheduler.best(request, unreachable)) is not None:
            if not isinstance(pick := self.of(found, request, listener), str):
                return pick, found
            unreachable.append(found)
            reason = pick
        return self._locator.why_not(request.flow, reason)

    def ahead(self, route: RouteState, avoid: tuple[str, ...], count: int) -> list[Pick] | str:
        """Pick the backends for `count` later requests of another node, or return why there is none."""
        picks = []
        for _ in range(count):
            request = self.request_of(route, avoid)
            found = request if isinstance(request, str) else self.best(request, route.client)
            if isinstance(found, str):
                return found
            pick, backend = found[0], found[1].backend
            if backend is not None and backend.state == "half_open":
                backend.is_probed = True
                self.timers.set(backend, self._state.now_ns + PROBE_NS)
            picks.append(pick)
        return picks

    def ticket(self, pick: Pick, rtt_ms: int) -> Ticket:
        """Return the ticket of an endpoint of this node for another node, which must also have it `passed`."""
        it = self._state.settings
        return Ticket(
            pick.service, pick.key, pick.endpoint, it.id, it.address.host, it.application_networks,
            concurrency=pick.concurrency, streams=pick.streams, rtt_ms=rtt_ms, proxy=pick.proxy,
            is_http_only=pick.is_http_only,
        )  # fmt: skip

    def passed(self, ticket: Ticket, pick: Pick) -> Ticket:
        """Add this node's pick to a ticket for another node."""
        own = ((self._state.id, pick.service, pick.key),) if pick.is_tracked else ()
        return structs.replace(
            ticket,
            breakers=(*own, *ticket.breakers),
            is_last_resort=ticket.is_last_resort or pick.is_last_resort,
            needs_lease=ticket.needs_lease or pick.needs_lease,
        )

    def route_of(self, request: PendingRequest, pick: Pick, hub: Candidate) -> RouteState:
        """Describe one request for the hub of its pick, at which it may wait."""
        assert pick.route is not None
        now_ns = self._state.now_ns
        return RequestFrame.of(
            pick.route.id,
            pick.route.flow(),
            request.envelope,
            request.path,
            budget_ms=max(1, (request.deadline_ns - now_ns) // NS_PER_MS - request.transit_ms),
            hops_left=request.hops_left,
            may_spill=request.has_choice(hub.backend, expects_others=hub.expects_others),
            queued_ms=request.waited_ms(now_ns),
        )

    def request_of(self, route: RouteState, avoid: tuple[str, ...]) -> PendingRequest | str:
        """Return the request that a route stands for at this node, or why it cannot go on."""
        here, now_ns = self._state.id, self._state.now_ns
        if here in route.path or route.hops_left <= 0:
            return f"routing loop at {here}"
        return PendingRequest(
            self._new_id(),
            structs.replace(route.flow(), service=self.spelled(route.service), is_proxied=True),
            route.envelope(),
            path=(*route.path, here),
            started_ns=now_ns,
            deadline_ns=now_ns + route.budget_ms * NS_PER_MS if route.budget_ms else NEVER_NS,
            previous=route.path[-1] if route.path else None,
            hops_left=route.hops_left - bool(route.path),
            may_spill=route.may_spill,
            queued_ms=route.queued_ms,
            search=Search(avoid),
        )

    def spelled(self, service: str) -> str:
        """Return the registered spelling of a name. A host name has no case."""
        directory, now_ns = self._locator.directory, self._state.now_ns
        if directory.version != self._names_version and now_ns >= self._names_due_ns:
            names = directory.services()
            self._names = {name.lower(): name for name in sorted(names) if name.lower() not in names}
            self._names_version, self._names_due_ns = directory.version, now_ns + NAMES_NS
        return self._names.get(service, service)

    def _release_probes(self) -> None:
        for backend in self.timers.pop_due(self._state.now_ns):
            backend.is_probed = False


def _is_slow_surplus(hub: Backend | None) -> bool:
    """Return True if a hub is to see each request that spills to it. A shared limit bounds those anyway."""
    return hub is not None and hub.limiter.parallelism.is_slow and not hub.shared_limit
