"""Starts the attempts that the scheduler decides on: at a local handler, at a next hop, or through a proxy."""

from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from mpreg_client.calls.states import TRANSITIONS
from mpreg_client.wire import outcomes
from mpreg_client.wire.frames import Call, CancelCall
from mpreg_client.wire.reasons import Reason
from mpreg_core.frames.codec import CLIENT_CHANNEL
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.registry.instances import HANDLER
from mpreg_node.features.requests.capacity.scheduler import Refuse, Scheduler, Start
from mpreg_node.features.requests.lifecycle.admission import AdmissionControl
from mpreg_node.features.requests.lifecycle.attempt import HERE, Attempt, ConnectedClient
from mpreg_node.features.requests.lifecycle.frames import CancelFrame, FlowKey, ReplyFrame, RequestFrame, Waypoint
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.routing.locator import Candidate, Locator
from mpreg_node.features.requests.routing.next_hop import NextHop, next_hop
from mpreg_node.features.requests.routing.route_waits import RouteWaits
from mpreg_node.features.requests.routing.shortcuts import Shortcuts
from mpreg_node.kernel.actions import Abandon, Invoke
from mpreg_node.kernel.state import NodeState, endpoint_of
from mpreg_node.wire.channels import REQUEST_CHANNEL

HEDGE_HUBS = 4
"""A node that forwards to a hub lets the hub hedge, and hedges itself only after this multiple of the delay."""


class NoRoute(NamedTuple):
    """A candidate cannot be reached."""

    reason: str


class Dispatcher:
    """Starts and cancels the attempts of requests. `clients` are those that serve, by the key of their instances.

    `dispatch_again` gets a request that has left a queue without an attempt, and `finish` one that it has refused.
    `intercepted` maps internal services to the feature that gets their calls in place of the driver. It answers each,
    or passes it to `invoke`. It may put a function into `on_cancel`, by the id of a call that it has not answered yet.
    """

    def __init__(
        self,
        state: NodeState,
        locator: Locator,
        clients: Mapping[str, ConnectedClient],
        scheduler: Scheduler,
        waits: RouteWaits,
        shortcuts: Shortcuts,
        admission: AdmissionControl,
        dispatch_again: Callable[[PendingRequest], None],
        finish: Callable[[PendingRequest, ReplyFrame], None],
    ) -> None:
        self._finish = finish
        self._scheduler = scheduler
        self._waits = waits
        self._dispatch_again = dispatch_again
        self._state = state
        self._locator = locator
        self._balancers = locator.planner.balancers
        self._split_services = locator.splits.services
        self._clients = clients
        self._shortcuts = shortcuts
        self._admission = admission
        self.intercepted: dict[str, Callable[[PendingRequest], None]] = {}
        self.on_cancel: dict[str, Callable[[], None]] = {}

    def dispatch(self, pending: PendingRequest) -> ReplyFrame | None:
        """Start an attempt at the best remaining candidate, or wait for it. Return the refusal if there is none."""
        if pending.route:
            return self._relay(pending)
        flow = pending.flow
        if flow.service in self.intercepted and flow.node == self._state.id and not pending.search.tried:
            return self._intercept(pending)
        if flow.selection is not None or flow.service in self._split_services:
            flow = pending.flow = self._locator.splits.assign(flow)
            if self._locator.lacks_breakdowns(flow) and self._waits.hold_for_breakdowns(pending):
                return None
        if flow.instance is None and not pending.is_retry:
            pending.sample = pending.path[0], pending.envelope.client
        found = self._scheduler.schedule(pending, self._resume)
        unreachable: tuple[Candidate, ...] = ()
        while type(found) is Start:
            if pending.previous is not None and self._is_drained(pending, found):
                found = self._draining(pending)
            elif (failure := self._start(pending, found)) is None:
                return None
            else:
                unreachable += (found,)
                found = self._scheduler.schedule(pending, self._resume, unreachable, failure.reason)
        if not isinstance(found, Refuse):
            return None
        self._set_timer(pending)
        return found

    def _resume(self, pending: PendingRequest, found: Start | Refuse | None) -> None:
        if isinstance(found, Refuse):
            self._finish(pending, pending.errors.of_handler or found)
        elif found is None or self._start(pending, found) is not None:
            self._dispatch_again(pending)

    def _intercept(self, pending: PendingRequest) -> ReplyFrame | None:
        if pending.previous is not None and self._state.refuses(pending.flow.service):
            return self._draining(pending)
        self._scheduler.avoid(pending, HANDLER)
        pending.attempts, pending.state = (Attempt(pending.id, self._state.now_ns),), TRANSITIONS[pending.state]["send"]
        self.intercepted[pending.flow.service](pending)
        return None

    def _is_drained(self, pending: PendingRequest, candidate: Candidate) -> bool:
        """A draining node runs no new request of another node. One of a proxy does not need this node."""
        is_served_here = candidate.target is None and pending.proxy is None
        return is_served_here and self._state.refuses(pending.flow.service)

    def _start(self, pending: PendingRequest, candidate: Candidate) -> NoRoute | None:
        """Start an attempt, unless the candidate has no route."""
        proxy = pending.proxy
        if proxy is not None:
            if isinstance(attempt := proxy.attempt_at(candidate), str):
                return NoRoute(attempt)
        elif candidate.target is None:
            attempt = self._run(pending, candidate)
        else:
            hop = next_hop(self._state, pending.flow, candidate, frozenset(pending.path + pending.search.tried))
            if isinstance(hop, str):
                self._scheduler.on_no_route(pending, candidate)
                return NoRoute(hop or outcomes.NO_WAY.when)
            attempt = self._take_shortcut(pending, candidate, hop) or self._forward(pending, candidate, hop)
        attempt.begin()
        if self._balancers.has_observers and attempt.backend is not None:
            attempt.observed = self._balancers.observe(pending, attempt.backend.name)
        pending.attempts += (attempt,)
        pending.state = TRANSITIONS[pending.state]["send"]
        if pending.search.spillover is not None:
            self._scheduler.on_start(pending, candidate, attempt.to)
        if proxy is not None:
            proxy.carry()
        elif pending.idempotent:  # no other request may get a second attempt while this one runs
            attempt.limit_probe(pending.deadline_ns)
            self._set_timer(pending)
        return None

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
        elif attempt.id in self.on_cancel:
            self.on_cancel.pop(attempt.id)()
        elif attempt.to == HERE:
            state.actions.append(Abandon(attempt.id))
        elif (address := attempt.endpoint or state.address_of(attempt.to)) is not None:
            state.send((address,), REQUEST_CHANNEL, "routing", CancelFrame(attempt.id))

    def routes(self, flow: FlowKey) -> Iterator[tuple[Candidate, NextHop | str | None]]:
        """Yield each candidate, best first, with its next hop, the reason why it has none, or None if it is local.

        Of a service with a split, these are the routes of the largest share, if that has an instance.
        """
        avoid, largest = frozenset((self._state.id,)), self._locator.splits.assign(flow, is_largest=True)
        if largest != flow and any(it.is_known for it in self._locator.candidates(largest, None, is_exact=True)):
            flow = largest
        for candidate in self._locator.candidates(flow, None, is_exact=True):
            if candidate.key not in avoid:
                yield candidate, None if candidate.target is None else next_hop(self._state, flow, candidate, avoid)

    def _run(self, pending: PendingRequest, candidate: Candidate) -> Attempt:
        """Call a local instance: a client, an application, or this node's own handler."""
        state, local, envelope = self._state, candidate.local, pending.envelope
        self._scheduler.avoid(pending, candidate.key)
        if local is not None and local.kind == "client":
            client, budget_ms = self._clients[candidate.key], (pending.deadline_ns - state.now_ns) // NS_PER_MS
            call = Call.of(pending.id, pending.flow.service, envelope, pending.path, budget_ms, pending.deadline_ns)
            state.send_to((client.source,), CLIENT_CHANNEL, "routing", call)
            return Attempt(pending.id, state.now_ns, candidate.backend, local.id, client, envelope.budget_ms)
        instance, url = (local.id, local.endpoint) if local is not None and local.endpoint else ("", "")
        self.invoke(pending, url)
        return Attempt(pending.id, state.now_ns, candidate.backend, instance, budget_ms=envelope.budget_ms)

    def invoke(self, it: PendingRequest, url: str = "") -> None:
        """Have the driver run this node's handler, or post the request to an application."""
        self._state.actions.append(
            Invoke.of(it.id, it.flow.service, it.envelope, it.path, it.deadline_ns, url, idempotent=it.idempotent)
        )

    def _forward(self, pending: PendingRequest, candidate: Candidate, hop: NextHop) -> Attempt:
        now_ns, member = self._state.now_ns, hop.member
        is_to_hub = hop.flow.node is None  # the hub knows more candidates, so it hedges first
        if pending.hedge_ms and (is_to_hub or pending.hedge_ns <= now_ns):  # the first attempt, or held past the delay
            pending.hedge_ns = now_ns + pending.hedge_ms * NS_PER_MS * (HEDGE_HUBS if is_to_hub else 1)
        self._scheduler.avoid(pending, member.id, candidate.key or member.id)
        to, hedge_ms = endpoint_of(member.address, "routing"), pending.hedge_ms if is_to_hub else 0
        return_ns = self._scheduler.return_ns(pending) if pending.may_spill and not candidate.backend else 0
        entry = hop.stack.table.get(member.id)
        self._send(
            pending,
            to,
            hop.flow,
            entry.usual_rtt_ns if entry is not None else 0,
            hedge_ms=hedge_ms,
            return_ms=return_ns // NS_PER_MS,
            may_spill=pending.has_choice(candidate.backend, expects_others=candidate.expects_others),
        )
        return Attempt(
            pending.id, now_ns, candidate.backend, to=member.id, pool=hop.stack.pool, subset=candidate.subset
        )

    def _take_shortcut(self, pending: PendingRequest, candidate: Candidate, hop: NextHop) -> Attempt | None:
        """Send the first attempt at a request's first hub over the shortcut of its flow, if it has one.

        The candidate does not count as tried, so the next attempt may reach it along the tree.
        """
        if not pending.search.is_new or pending.is_retry or pending.is_hedge or pending.hedge_ms:
            return None
        if (selection := pending.flow.selection) is not None and selection.key:  # a shortcut only knows shares
            return None
        if (shortcut := self._shortcuts.pick(hop, pending.path)) is None:
            return None
        _, upstream = shortcut
        path, now_ns = upstream.path, self._state.now_ns
        path.carry(len(pending.envelope.payload))
        self._send(
            pending, path.endpoint, upstream.scope.flow, path.rtt_ns, route=path.rest, is_shortcut=True, may_spill=True
        )
        return Attempt(pending.id, now_ns, candidate.backend, to=path.first, endpoint=path.endpoint, shortcut=shortcut)

    def _relay(self, pending: PendingRequest) -> ReplyFrame | None:
        """Send a source-routed request to its next waypoint. There is no second attempt: the first hub retries."""
        state, to = self._state, pending.route[0]
        if state.refuses(pending.flow.service):
            return self._draining(pending)
        if pending.search.last_failed is not None or to.id in pending.path:
            return pending.refusal(state.id, outcomes.NO_WAY, f"{to.id} cannot be reached from {state.id}")
        endpoint = Endpoint(to.host, to.port)
        self._send(pending, endpoint, pending.flow, route=pending.route[1:], may_spill=pending.may_spill)
        attempt = Attempt(pending.id, state.now_ns, to=to.id, endpoint=endpoint)
        attempt.begin()
        pending.attempts += (attempt,)
        pending.state = TRANSITIONS[pending.state]["send"]
        return None

    def _send(
        self,
        pending: PendingRequest,
        to: Endpoint,
        flow: FlowKey,
        rtt_ns: int = 0,
        *,
        may_spill: bool,
        hedge_ms: int = 0,
        return_ms: int = 0,
        route: tuple[Waypoint, ...] = (),
        is_shortcut: bool = False,
    ) -> None:
        """Send a request to another node, with the key `flow`. `rtt_ns` is the round trip to the end of `route`."""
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
            may_spill=may_spill,
            return_ms=return_ms,
            transit_ms=pending.transit_ms + rtt_ns // NS_PER_MS,
            failed_at=pending.failed_at,
            wait_for_ready=pending.wait_for_ready,
            queued_ms=pending.queued_ms if pending.search.spillover is None else pending.waited_ms(self._state.now_ns),
        )
        self._state.send_to((to,), REQUEST_CHANNEL, "routing", frame)

    def _draining(self, pending: PendingRequest) -> ReplyFrame:
        return pending.refusal(self._state.id, outcomes.DRAINING, Reason.DRAINING.value)
