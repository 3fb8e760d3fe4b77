"""Dispatches a request to a local handler, or to the best next hop that has not been tried."""

from collections.abc import Iterator, Mapping

from mpreg_client.wire import outcomes
from mpreg_client.wire.frames import Call, CancelCall
from mpreg_client.wire.reasons import Reason
from mpreg_core.frames.codec import CLIENT_CHANNEL
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.requests.admission import AdmissionControl
from mpreg_node.features.requests.attempt import HERE, Attempt, ConnectedClient
from mpreg_node.features.requests.frames import CancelFrame, FlowKey, ReplyFrame, RequestFrame, Waypoint
from mpreg_node.features.requests.locator import Candidate, Locator
from mpreg_node.features.requests.next_hop import NextHop, next_hop
from mpreg_node.features.requests.request_state import PendingRequest
from mpreg_node.features.requests.shortcuts import Shortcuts
from mpreg_node.kernel.actions import Abandon, Invoke
from mpreg_node.kernel.state import NodeState, endpoint_of
from mpreg_node.wire.channels import REQUEST_CHANNEL

HEDGE_HUBS = 4
"""A node that forwards to a hub lets the hub hedge, and hedges itself only after this multiple of the delay."""


class Dispatcher:
    """Starts and cancels the attempts of requests. `clients` are those that serve, by the key of their instances."""

    def __init__(
        self,
        state: NodeState,
        locator: Locator,
        clients: Mapping[str, ConnectedClient],
        shortcuts: Shortcuts,
        admission: AdmissionControl,
    ) -> None:
        self._state = state
        self._locator = locator
        self._clients = clients
        self._shortcuts = shortcuts
        self._admission = admission

    def dispatch(self, pending: PendingRequest) -> ReplyFrame | None:
        """Start an attempt at the best remaining candidate. Return the refusal if there is none."""
        if pending.route:
            return self._relay(pending)
        flow, caller = pending.flow, (pending.path[0], pending.envelope.client)
        if flow.instance is None and not pending.is_retry:
            pending.sample = caller
        avoid, reason = pending.path + pending.tried, ""
        for candidate in self._locator.candidates(flow, caller):
            if candidate.key in avoid or (pending.error is not None and candidate.backend is None):
                continue  # after a handler's error, only another known instance will do
            if candidate.target is None:
                if pending.previous is not None and self._state.refuses(flow.service):
                    self._set_timer(pending)
                    return self._draining(pending)
                attempt = self._run(pending, candidate)
            elif isinstance(hop := next_hop(self._state, flow, candidate, frozenset(avoid)), str):
                reason = hop
                pending.is_known = pending.is_known or candidate.is_known
                continue
            else:
                attempt = self._take_shortcut(pending, candidate, hop) or self._forward(pending, candidate, hop)
            attempt.begin(len(pending.envelope.payload))
            pending.attempts += (attempt,)
            if pending.idempotent:  # no other request may get a second attempt while this one runs
                attempt.limit_probe(pending.deadline_ns)
                self._set_timer(pending)
            return None
        self._set_timer(pending)
        return pending.refusal(self._state.id, outcomes.NO_WAY, self._locator.why_not(flow, reason))

    def _set_timer(self, pending: PendingRequest) -> None:
        """Schedule the hedged request, or after that the end of a probe."""
        if pending.hedge_ms:
            if pending.hedge_ns > self._state.now_ns:
                self._admission.schedule(pending, pending.hedge_ns)
        elif pending.attempts and pending.attempts[-1].expires_ns:
            self._admission.schedule(pending, pending.attempts[-1].expires_ns)

    def cancel(self, attempt: Attempt) -> None:
        """Tell the destination of an attempt that nobody waits for it."""
        state = self._state
        if attempt.client is not None:
            state.send_to((attempt.client.source,), CLIENT_CHANNEL, "routing", CancelCall(attempt.id))
        elif attempt.to == HERE:
            state.actions.append(Abandon(attempt.id))
        elif (address := attempt.endpoint or state.address_of(attempt.to)) is not None:
            state.send((address,), REQUEST_CHANNEL, "routing", CancelFrame(attempt.id))

    def routes(self, flow: FlowKey) -> Iterator[tuple[Candidate, NextHop | str | None]]:
        """Yield each candidate, best first, with its next hop, the reason why it has none, or None if it is local."""
        avoid = frozenset((self._state.id,))
        for candidate in self._locator.candidates(flow, None):
            if candidate.key not in avoid:
                yield candidate, None if candidate.target is None else next_hop(self._state, flow, candidate, avoid)

    def _run(self, pending: PendingRequest, candidate: Candidate) -> Attempt:
        """Call a local instance: a client, an application, or this node's own handler."""
        state, local, service = self._state, candidate.local, pending.flow.service
        pending.tried += (candidate.key,)
        if local is not None and local.kind == "client":
            client, budget_ms = self._clients[candidate.key], (pending.deadline_ns - state.now_ns) // NS_PER_MS
            call = Call.of(pending.id, service, pending.envelope, pending.path, budget_ms)
            state.send_to((client.source,), CLIENT_CHANNEL, "routing", call)
            return Attempt(pending.id, state.now_ns, candidate.backend, local.id, client)
        instance, url = (local.id, local.endpoint) if local is not None and local.endpoint else ("", "")
        invoke = Invoke.of(
            pending.id, service, pending.envelope, pending.path, pending.deadline_ns, url, idempotent=pending.idempotent
        )
        state.actions.append(invoke)
        return Attempt(pending.id, state.now_ns, candidate.backend, instance)

    def _forward(self, pending: PendingRequest, candidate: Candidate, hop: NextHop) -> Attempt:
        now_ns, member = self._state.now_ns, hop.member
        is_to_hub = hop.flow.node is None  # the hub knows more candidates, so it hedges first
        if pending.hedge_ms and (is_to_hub or pending.hedge_ns <= now_ns):  # the first attempt, or held past the delay
            pending.hedge_ns = now_ns + pending.hedge_ms * NS_PER_MS * (HEDGE_HUBS if is_to_hub else 1)
        pending.tried += (member.id, candidate.key or member.id)
        self._send(
            pending, endpoint_of(member.address, "routing"), hop.flow, hedge_ms=pending.hedge_ms if is_to_hub else 0
        )
        return Attempt(pending.id, now_ns, candidate.backend, to=member.id, pool=hop.stack.pool)

    def _take_shortcut(self, pending: PendingRequest, candidate: Candidate, hop: NextHop) -> Attempt | None:
        """Send the first attempt at a request's first hub over the shortcut of its flow, if it has one.

        The candidate does not count as tried, so the next attempt may reach it along the tree.
        """
        is_first = not (pending.tried or pending.holds or pending.failed or pending.is_retry or pending.is_hedge)
        if not is_first or pending.hedge_ms or (shortcut := self._shortcuts.pick(hop, pending.path)) is None:
            return None
        _, upstream = shortcut
        path, now_ns = upstream.path, self._state.now_ns
        self._send(pending, path.endpoint, upstream.scope.flow, route=path.rest, is_shortcut=True)
        return Attempt(pending.id, now_ns, candidate.backend, to=path.first, endpoint=path.endpoint, shortcut=shortcut)

    def _relay(self, pending: PendingRequest) -> ReplyFrame | None:
        """Send a source-routed request to its next waypoint. There is no second attempt: the first hub retries."""
        state, to = self._state, pending.route[0]
        if state.refuses(pending.flow.service):
            return self._draining(pending)
        if pending.failed is not None or to.id in pending.path:
            return pending.refusal(state.id, outcomes.NO_WAY, f"{to.id} cannot be reached from {state.id}")
        endpoint = Endpoint(to.host, to.port)
        self._send(pending, endpoint, pending.flow, route=pending.route[1:])
        attempt = Attempt(pending.id, state.now_ns, to=to.id, endpoint=endpoint)
        attempt.begin()
        pending.attempts += (attempt,)
        return None

    def _send(
        self,
        pending: PendingRequest,
        to: Endpoint,
        flow: FlowKey,
        *,
        hedge_ms: int = 0,
        route: tuple[Waypoint, ...] = (),
        is_shortcut: bool = False,
    ) -> None:
        """Send a request to another node, with the key `flow`."""
        frame = RequestFrame.of(
            pending.id,
            flow,
            pending.envelope,
            pending.path,
            budget_ms=(pending.deadline_ns - self._state.now_ns) // NS_PER_MS,
            hops_left=pending.hops_left,
            idempotent=pending.idempotent,
            hedge_ms=hedge_ms,
            is_hedge=pending.is_hedge or len(pending.attempts) > 0,
            is_retry=pending.is_retry,
            route=route,
            is_shortcut=pending.is_shortcut or is_shortcut,
        )
        self._state.send_to((to,), REQUEST_CHANNEL, "routing", frame)

    def _draining(self, pending: PendingRequest) -> ReplyFrame:
        return pending.refusal(self._state.id, outcomes.DRAINING, Reason.DRAINING.value)
