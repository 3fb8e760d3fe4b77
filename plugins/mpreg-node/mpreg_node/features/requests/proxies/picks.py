"""Turns the candidates of a request into picks for a listener: HTTP endpoints, and the hubs that lead to them."""

from typing import NamedTuple, TypeAlias

from mpreg_client.wire.frames import RequestEnvelope
from mpreg_client.wire.outcomes import too_old
from mpreg_node.compat.peers import has_metadata
from mpreg_node.features.requests.capacity.chooser import Chooser, Constraints
from mpreg_node.features.requests.lifecycle.frames import RequestFrame
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.routing.locator import Candidate, Locator
from mpreg_node.features.requests.routing.next_hop import next_hop
from mpreg_node.kernel.state import NodeState

RouteState: TypeAlias = RequestFrame
"""The route of a pick so far, for the next hub. It is opaque: hash it, compare it, or encode it with msgspec."""


class Pick(NamedTuple):
    """The backend `key` of a service: an `endpoint` registered here, or the next hub `to`, which gets `route`.

    `is_tracked`: the backend has a circuit breaker at this node. `concurrency` and `streams` are the limits that the
    endpoint has registered, or 0. A backend that `is_last_resort` is degraded or ejected. One that `is_abroad` is in
    another region. If it `needs_lease`, other nodes must not fetch picks in advance: the endpoint has a limit of
    `streams`, the balancer chooses for each request, or a slow call has found no room nearby.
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


class Picks:
    """The picks of one node."""

    def __init__(self, state: NodeState, locator: Locator, chooser: Chooser) -> None:
        self._state, self._locator, self._chooser = state, locator, chooser

    def direct(self, request: PendingRequest, listener: str) -> tuple[Pick, Candidate] | None:
        """Return the pick of a new request, if that is its first candidate, and has room."""
        if request.flow.service in self._locator.splits.services:  # a retry must not add to a canary
            request.flow = self._locator.splits.assign(request.flow, is_largest=bool(request.search.tried))
        first = self._locator.first(request.flow, request)
        if first is None or first.needs_placement or first.key in request.path or request.search.tried:
            return None
        if (load := first.subset or first.backend) is not None and load.active >= load.room:
            return None
        pick = self.of(first, request, listener)
        return None if isinstance(pick, str) else (pick, first)

    def best(self, request: PendingRequest, listener: str) -> tuple[Pick, Candidate] | str:
        """Return the pick of a new request that cannot wait, although it may have no room. Else say why not."""
        if (direct := self.direct(request, listener)) is not None:
            return direct
        within, reason = Constraints(leads_to_http), ""
        while True:
            found = self._chooser.search(request, within)
            request.search.spillover = None
            if not isinstance(found, Candidate) and not (found := next(self._chooser.eligible(request, within), None)):
                return self.why_not(request, reason)
            if not isinstance(pick := self.of(found, request, listener), str):
                return pick, found
            within.unreachable.append(found)
            reason = pick

    def of(self, candidate: Candidate, request: PendingRequest, listener: str) -> Pick | str:
        """Return a candidate as a pick, or why it has no route."""
        flow, backend, local, plan = request.flow, candidate.backend, candidate.local, candidate.plan
        is_tracked, is_custom = backend is not None, plan is not None and not plan.follows_shares
        is_last = candidate.is_last_resort and is_tracked and not candidate.is_probe
        if not leads_to_http(candidate):
            return ""
        if local is not None:
            return Pick(
                flow.service, local.key, is_tracked, local.endpoint, "", None, local.concurrency, is_last, False,
                local.streams, is_custom or local.streams > 0,
            )  # fmt: skip
        hop = next_hop(self._state, flow, candidate, frozenset(request.path + request.search.tried))
        if isinstance(hop, str):
            return hop
        to = hop.member.id
        if hop.member.tier == "cluster":
            return ""
        if flow.selection is not None and flow.selection.feature and not has_metadata(hop.member):
            return too_old(f"the node {to}", flow.selection.feature)
        route = RequestFrame.of(
            listener, hop.flow, RequestEnvelope(b"", 0, listener), request.path, hops_left=request.hops_left
        )
        is_abroad = candidate.region not in ("", self._state.settings.region)
        is_slow_surplus = request.search.spillover is not None and backend and backend.limiter.parallelism.is_slow
        needs_lease = is_custom or bool(is_slow_surplus)
        return Pick(flow.service, candidate.key or to, is_tracked, "", to, route, 0, is_last, is_abroad, 0, needs_lease)

    def why_not(self, request: PendingRequest, reason: str) -> str:
        """Explain why a request has no pick. `reason` is that of the last candidate without a route."""
        if any(not leads_to_http(it) for it in self._chooser.eligible(request, Constraints(bool))):
            return f"no healthy instance of {request.flow.service!r} has an HTTP endpoint"
        return self._locator.why_not(request.flow, reason)


def leads_to_http(candidate: Candidate) -> bool:
    """Return False for a handler, a client, another kind of endpoint, or a node that is no hub."""
    if candidate.local is not None:
        return candidate.local.endpoint.startswith(("http://", "https://"))
    return candidate.target is not None and not (candidate.target.node and candidate.target.hub)
