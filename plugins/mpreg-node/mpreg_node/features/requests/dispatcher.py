"""Dispatches a request to a local handler, or to the best next hop that has not been tried."""

from collections.abc import Iterator

from msgspec import structs

from mpreg_core.contracts.router import Forward, Target
from mpreg_core.ids import NodeId, PoolId
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.registry.instances import HANDLER
from mpreg_node.features.requests.frames import RequestFrame
from mpreg_node.features.requests.locator import Candidate, Locator
from mpreg_node.features.requests.request_state import HERE, Attempt, PendingRequest
from mpreg_node.kernel.actions import Invoke
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState, endpoint_of
from mpreg_node.wire.channels import REQUEST_CHANNEL

DRAINS = "the node is draining"

HEDGE_HUBS = 4
"""A node that forwards to a hub lets the hub hedge, and hedges itself only after this multiple of the delay."""


class ClientHandlers:
    """Handlers in connected client programs. This base class is for a node without clients."""

    def call(self, invoke: Invoke, key: str) -> None:
        """Send a request to the client handler with this key."""

    def finish(self, call: str) -> None:
        """Forget a call that has ended."""

    def cancel(self, call: str) -> None:
        """Cancel a call whose caller stopped waiting."""


class Dispatcher:
    """Starts the attempts of requests."""

    def __init__(self, state: NodeState, locator: Locator, programs: ClientHandlers) -> None:
        self._state = state
        self._locator = locator
        self._clients = programs

    def dispatch(self, pending: PendingRequest) -> str:
        """Start an attempt at the best remaining candidate. Return why there is none, or an empty string."""
        frame = pending.frame
        avoid = pending.tried.union(frame.path)
        reason = ""
        for candidate in self._locator.candidates(frame, avoid):
            if pending.error is not None and candidate.backend is None:  # a retry is for another known instance only
                continue
            if candidate.target is None:
                if pending.answer is None and self._state.refuses(frame.service):
                    return DRAINS
                self._run(pending, candidate)
                return ""
            hop = self._route(candidate.target, avoid, frame)
            if not isinstance(hop, str):
                self._forward(pending, candidate, *hop)
                return ""
            reason = hop
            pending.is_known = pending.is_known or candidate.is_known
        return self._locator.why_not(frame, reason)

    def routes(
        self, frame: RequestFrame, avoid: frozenset[NodeId]
    ) -> Iterator[tuple[Candidate, tuple[PoolStack, Forward] | str | None]]:
        """Yield each candidate, best first, with its next hop, the reason why it has none, or None if it is local."""
        for candidate in self._locator.candidates(frame, avoid):
            yield candidate, None if candidate.target is None else self._route(candidate.target, avoid, frame)

    def _run(self, pending: PendingRequest, candidate: Candidate) -> None:
        frame, local = pending.frame, candidate.local
        endpoint = local.endpoint if local is not None else ""
        invoke = Invoke(
            frame.id, frame.service, frame.payload, frame.path, pending.deadline_ns, endpoint, frame.client,
            frame.trace, frame.idempotent,
        )  # fmt: skip
        client = local.id if local is not None and local.kind == "client" else ""
        if client:
            self._clients.call(invoke, candidate.key)
        else:
            self._state.actions.append(invoke)
        pending.tried = pending.tried | {candidate.key or HANDLER}
        self._start_attempt(pending, HERE, "", candidate, local.id if local is not None and endpoint else "", client)

    def _start_attempt(
        self, pending: PendingRequest, to: NodeId, pool: PoolId, candidate: Candidate, cluster: str, client: str
    ) -> None:
        """Record a new attempt.

        The probe of a half-open backend gets only half of an idempotent request's remaining time, if another backend
        needs less than a quarter of it.
        """
        backend, now_ns, expires_ns = candidate.backend, self._state.now_ns, 0
        if backend is not None:
            if not backend.active:
                backend.progress_ns = now_ns
            backend.active += 1
            if backend.state == "half_open":
                backend.is_probed, left_ns = True, pending.deadline_ns - now_ns
                others = (it for it in backend.service.backends.values() if not it.is_ejected)
                if pending.frame.idempotent and any(0 < it.latency_ns < left_ns / 4 for it in others):
                    expires_ns = now_ns + left_ns // 2
        pending.attempts = (*pending.attempts, Attempt(to, pool, now_ns, cluster, client, backend, expires_ns))

    def _route(self, target: Target, avoid: frozenset[NodeId], frame: RequestFrame) -> tuple[PoolStack, Forward] | str:
        """Return the lowest pool whose router has a next hop, with that hop; else the last router's reason."""
        reason = "this node is in no pool"
        for stack in self._state.lowest_first():
            if stack.router.stopped:
                continue
            try:
                route = stack.router.machine.route(target, avoid, frame.policy)
            except Exception as error:  # a router's bug must not cost the request
                stack.router.raised("route", error)
                continue
            if isinstance(route, Forward):
                if route.next_hop not in avoid and stack.table.member(route.next_hop) is not None:
                    return stack, route
                self._state.count("mpreg_router_repeats_total", pool=stack.pool)
                reason = f"the router of {stack.pool} named {route.next_hop}, which was visited or is unknown"
            else:
                reason = getattr(route, "reason", "the router chose this node, but the service is not served here")
        return reason

    def _forward(self, pending: PendingRequest, candidate: Candidate, stack: PoolStack, route: Forward) -> None:
        member = stack.table.member(route.next_hop)
        assert member is not None
        assert candidate.target is not None
        now_ns, frame = self._state.now_ns, candidate.frame
        if (
            route.next_hop == stack.hub and route.next_hop != candidate.target.node
        ):  # that hub knows more, so it chooses
            frame = structs.replace(pending.frame, served_in=frame.served_in)
        is_to_hub = frame.node is None  # the hub knows more candidates, so it hedges first
        if is_to_hub or pending.hedge_ns <= now_ns:  # the first attempt, or held past the hedge delay
            pending.hedge_ns = now_ns + pending.hedge_ms * NS_PER_MS * (HEDGE_HUBS if is_to_hub else 1)
        sent = structs.replace(
            frame,
            budget_ms=(pending.deadline_ns - now_ns) // NS_PER_MS,
            hedge_ms=pending.hedge_ms if is_to_hub else 0,
            other_way=frame.other_way or bool(pending.attempts),
            is_retry=frame.is_retry or pending.error is not None,
        )
        self._start_attempt(pending, route.next_hop, stack.pool, candidate, "", "")
        pending.tried = pending.tried | {route.next_hop, candidate.key or route.next_hop}
        self._state.send_to((endpoint_of(member.address, "routing"),), REQUEST_CHANNEL, "routing", sent)
