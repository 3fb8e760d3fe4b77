"""Dispatches a request to a local handler, or to the best next hop that has not been tried."""

from collections.abc import Iterator

from msgspec import structs

from mpreg_client.wire import outcomes
from mpreg_client.wire.reasons import Reason
from mpreg_core.ids import NodeId
from mpreg_core.names import INTERNAL, Endpoint
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.registry.instances import HANDLER
from mpreg_node.features.requests.frames import ReplyFrame, RequestFrame
from mpreg_node.features.requests.locator import Candidate, Locator
from mpreg_node.features.requests.next_hop import NextHop, next_hop
from mpreg_node.features.requests.request_state import HERE, Attempt, PendingRequest
from mpreg_node.features.requests.shortcuts import Shortcuts
from mpreg_node.kernel.actions import Invoke
from mpreg_node.kernel.state import NodeState, endpoint_of
from mpreg_node.wire.channels import REQUEST_CHANNEL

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

    def __init__(self, state: NodeState, locator: Locator, programs: ClientHandlers, shortcuts: Shortcuts) -> None:
        self._state = state
        self._locator = locator
        self._clients = programs
        self._shortcuts = shortcuts

    def dispatch(self, pending: PendingRequest) -> ReplyFrame | None:
        """Start an attempt at the best remaining candidate. Return the refusal if there is none."""
        frame = pending.frame
        if frame.route:
            return self._relay(pending)
        avoid = pending.tried.union(frame.path)
        reason = ""
        for candidate in self._locator.candidates(frame, avoid):
            if pending.error is not None and candidate.backend is None:  # a retry is for another known instance only
                continue
            if candidate.target is None:
                if pending.answer is None and self._state.refuses(frame.service):
                    return pending.refusal(self._state.id, outcomes.DRAINING, Reason.DRAINING.value)
                self._run(pending, candidate)
                return None
            hop = next_hop(self._state, frame, candidate, avoid)
            if not isinstance(hop, str):
                if not self._take_shortcut(pending, candidate, hop):
                    self._forward(pending, candidate, hop)
                return None
            reason = hop
            pending.is_known = pending.is_known or candidate.is_known
        return pending.refusal(self._state.id, outcomes.NO_WAY, self._locator.why_not(frame, reason))

    def routes(self, frame: RequestFrame, avoid: frozenset[NodeId]) -> Iterator[tuple[Candidate, NextHop | str | None]]:
        """Yield each candidate, best first, with its next hop, the reason why it has none, or None if it is local."""
        for candidate in self._locator.candidates(frame, avoid):
            yield candidate, None if candidate.target is None else next_hop(self._state, frame, candidate, avoid)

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
        cluster, now_ns = local.id if local is not None and endpoint else "", self._state.now_ns
        expires_ns = self._acquire(pending, candidate)
        pending.attempts += (Attempt(HERE, "", now_ns, cluster, client, candidate.backend, expires_ns),)

    def _acquire(self, pending: PendingRequest, candidate: Candidate) -> int:
        """Count a new attempt at its backend, and return its per-try deadline, or 0.

        The probe of a half-open backend gets only half of an idempotent request's remaining time, if another backend
        needs less than a quarter of it.
        """
        backend, now_ns = candidate.backend, self._state.now_ns
        if backend is not None:
            if not backend.active:
                backend.progress_ns = now_ns
            backend.active += 1
            if backend.state == "half_open":
                backend.is_probed, left_ns = True, pending.deadline_ns - now_ns
                others = (it for it in backend.service.backends.values() if not it.is_ejected)
                if pending.frame.idempotent and any(0 < it.latency_ns < left_ns / 4 for it in others):
                    return now_ns + left_ns // 2
        return 0

    def _forward(self, pending: PendingRequest, candidate: Candidate, hop: NextHop) -> None:
        now_ns, (stack, _, member, frame) = self._state.now_ns, hop
        is_to_hub = frame.node is None  # the hub knows more candidates, so it hedges first
        if is_to_hub or pending.hedge_ns <= now_ns:  # the first attempt, or held past the hedge delay
            pending.hedge_ns = now_ns + pending.hedge_ms * NS_PER_MS * (HEDGE_HUBS if is_to_hub else 1)
        sent = structs.replace(
            frame,
            budget_ms=(pending.deadline_ns - now_ns) // NS_PER_MS,
            hedge_ms=pending.hedge_ms if is_to_hub else 0,
            is_hedge=frame.is_hedge or bool(pending.attempts),
            is_retry=frame.is_retry or pending.error is not None,
        )
        expires_ns = self._acquire(pending, candidate)
        pending.attempts += (Attempt(member.id, stack.pool, now_ns, "", "", candidate.backend, expires_ns),)
        pending.tried = pending.tried | {member.id, candidate.key or member.id}
        self._state.send_to((endpoint_of(member.address, "routing"),), REQUEST_CHANNEL, "routing", sent)

    def _take_shortcut(self, pending: PendingRequest, candidate: Candidate, hop: NextHop) -> bool:
        """Send the first attempt at a request's first hub over the shortcut of its flow. Return False if it has none.

        The candidate does not count as tried, so the next attempt may reach it along the tree.
        """
        state, frame = self._state, pending.frame
        is_first_try = not (pending.tried or pending.holds or frame.is_retry or frame.is_hedge) and not pending.failed
        if not is_first_try or frame.hedge_ms or frame.service.startswith(INTERNAL):
            return False
        picked = self._shortcuts.pick(hop, frame.path)
        if picked is None:
            return False
        flow, upstream = picked
        path, scope = upstream.path, upstream.scope
        sent = structs.replace(
            frame, budget_ms=(pending.deadline_ns - state.now_ns) // NS_PER_MS, route=path.rest, node=scope.node,
            cluster=scope.cluster, hub=scope.hub, region=scope.region, served_in=scope.served_in, zone=scope.zone,
            is_shortcut=True,
        )  # fmt: skip
        upstream.acquire(len(frame.payload))
        expires_ns, backend = self._acquire(pending, candidate), candidate.backend
        pending.attempts += (
            Attempt(path.first, "", state.now_ns, "", "", backend, expires_ns, path.endpoint, flow, upstream),
        )
        state.send_to((path.endpoint,), REQUEST_CHANNEL, "routing", sent)
        return True

    def _relay(self, pending: PendingRequest) -> ReplyFrame | None:
        """Send a source-routed request to its next waypoint. There is no second attempt: the first hub retries."""
        state, frame = self._state, pending.frame
        if state.refuses(frame.service):
            return pending.refusal(self._state.id, outcomes.DRAINING, Reason.DRAINING.value)
        to = frame.route[0]
        if pending.failed is not None or to.id in frame.path:
            return pending.refusal(self._state.id, outcomes.NO_WAY, f"{to.id} cannot be reached from {state.id}")
        endpoint = Endpoint(to.host, to.port)
        pending.attempts += (Attempt(to.id, sent_ns=state.now_ns, endpoint=endpoint),)
        budget_ms = (pending.deadline_ns - state.now_ns) // NS_PER_MS
        sent = structs.replace(frame, budget_ms=budget_ms, hedge_ms=0, route=frame.route[1:])
        state.send_to((endpoint,), REQUEST_CHANNEL, "routing", sent)
        return None
