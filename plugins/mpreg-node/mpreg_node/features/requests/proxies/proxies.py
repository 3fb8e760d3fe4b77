"""The commands of this node's proxies. `ProxiedRequest` in `api/proxied_request.py` documents them."""

from collections.abc import Callable
from functools import partial
from typing import Literal

from mpreg_client.wire import outcomes
from mpreg_client.wire.frames import RequestEnvelope
from mpreg_client.wire.selectors import Selector
from mpreg_core.api.credentials import redacted_address
from mpreg_core.api.identity import Principal
from mpreg_core.contracts.events import NodeStateChanged
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.requests.capacity.overload_counts import ShedOutcome
from mpreg_node.features.requests.health.breakers import Result
from mpreg_node.features.requests.lifecycle.frames import FlowKey, ReplyFrame
from mpreg_node.features.requests.lifecycle.replies import count_call, counted_code
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.lifecycle.requests import Requests
from mpreg_node.features.requests.proxies.attempts import FarInstances
from mpreg_node.features.requests.proxies.calls import Parts, ProxiedCall
from mpreg_node.features.requests.proxies.hubs import Hubs
from mpreg_node.features.requests.proxies.issuer import Issuer
from mpreg_node.features.requests.proxies.leases import Leases
from mpreg_node.features.requests.proxies.loans import Loans
from mpreg_node.features.requests.proxies.picks import Picks
from mpreg_node.features.requests.proxies.reports import Reports
from mpreg_node.features.requests.proxies.tickets import Tickets
from mpreg_node.features.requests.routing.subsets import Selection
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.state import NodeState

ROUTED_MAX = 10_000

FULL = outcomes.FULL.code


class Proxies(Feature):
    """The requests of this node's proxies by id, each until its proxy ends it."""

    def __init__(self, state: NodeState, requests: Requests) -> None:
        self._state, self._requests, planner = state, requests, requests.locator.planner
        picks, hubs, instances = Picks(state, requests), Hubs(state, requests), FarInstances(planner.breakers)
        tickets, reports = Tickets(state, planner, hubs), Reports(state, hubs)
        loans = Loans(state, hubs, reports)
        self.parts = Parts(state, requests, picks, hubs, tickets, loans, reports, instances)
        self.leases = Leases(state, requests, hubs)
        self._issuer = Issuer(self.parts, self.leases)
        self._overload = planner.breakers.overload
        self.calls: dict[str, ProxiedCall] = {}
        self._routed: set[str] = set()  # a name that never had a route is no service, and must not evict a series
        self.timed = (hubs.timers, picks.timers, instances.timers, tickets.timers, *loans.timed, *self.leases.timed)
        self.timed += reports.timed
        self.events = {NodeStateChanged: lambda *_: loans.on_drain() if state.draining else None}

    def open(
        self,
        listener: str,
        service: str,
        caller: str,
        timeout_ms: int,
        patience_ms: int,
        priority: int,
        headers: bytes,
        selector: Selector | None,
        idempotent: bool,
        wait_for_ready: bool,
        has_upload: bool,
        keep_alive_ms: int,
        identity: Principal | None = None,
        size: int = 0,
    ) -> ProxiedCall:
        state, selection = self._state, None if selector is None else Selection.of(selector)
        request = PendingRequest(
            self._requests.new_id(),
            FlowKey(self.parts.picks.spelled(service), selection=selection, is_proxied=True),
            RequestEnvelope(b"", patience_ms, caller, identity=identity, headers=headers, priority=priority),
            (state.id,),
            state.now_ns,
            state.now_ns + timeout_ms * NS_PER_MS,
            idempotent,
            wait_for_ready=wait_for_ready,
            transit_ms=timeout_ms - patience_ms,
            size=size,
        )
        call = request.proxy = ProxiedCall(
            self.parts, request, listener, has_upload=has_upload, keep_alive_ms=keep_alive_ms
        )
        self.calls[request.id] = call
        if state.draining:
            call.outcome = request.refusal(state.id, outcomes.DRAINING, f"{state.id} is draining")
        else:
            self._requests.admit(request)
        return call

    def wait(self, answer: Callable[[object], None], request_id: str) -> None:
        if (call := self.calls[request_id]).outcome is None:
            call.on_outcome = partial(answer, None)
        else:
            answer(None)

    def renew(self, request_id: str, timeout_ms: int, idempotent: bool, has_upload: bool) -> None:
        call, now_ns = self.calls[request_id], self._state.now_ns
        request, call.has_upload = call.request, has_upload
        request.started_ns, request.idempotent = now_ns, idempotent
        request.deadline_ns, request.transit_ms = now_ns + timeout_ms * NS_PER_MS, 0
        if call.attempt is not None:
            call.attempt.on_uploaded()
            call.attempt.is_uploading = has_upload

    def on_uploaded(self, request_id: str) -> None:
        if (attempt := self.calls[request_id].attempt) is not None:
            attempt.on_uploaded()

    def on_response(self, request_id: str, has_body: bool) -> None:
        call = self.calls[request_id]
        if not call.answered_ns:
            call.on_head()
        if has_body:
            call.on_body()

    def fail(self, request_id: str, result: Result | None, message: str, delivered: bool) -> None:
        self.calls[request_id].fail(message, result, delivered=delivered)

    def end(self, request_id: str, result: Result | None, message: str, code: str | None, timeout_ms: int) -> None:
        call = self.calls.pop(request_id)
        shed: ShedOutcome | Literal[""] = call.request.search.moved
        if code == FULL and result is None and not (isinstance(call.outcome, ReplyFrame) and call.outcome.delivered):
            shed = "refused"
        if type(call.outcome) is not ReplyFrame:
            is_declined = code == FULL and result is not None
            call.end(None if is_declined else result, message, timeout_ms, is_declined=is_declined)
        call.request.proxy = None  # else only the garbage collector would free the two
        if shed:
            self._overload.add(self._state.now_ns, call.request.flow.service, shed)
        if code is not None:
            self._count(call, code)

    def _count(self, call: ProxiedCall, code: str) -> None:
        service, ticket = call.request.flow.service, call.ticket
        if service not in self._routed:
            if code == outcomes.NO_WAY.code:
                return
            if len(self._routed) >= ROUTED_MAX:
                self._routed.clear()
            self._routed.add(service)
        hub, endpoint = (self._state.id, "") if ticket is None else (ticket.hub, redacted_address(ticket.endpoint))
        key = service, ("", call.listener), hub, endpoint, code and counted_code(code)
        count_call(self._state, key, 0, (call.answered_ns or self._state.now_ns) - call.request.started_ns)

    def endpoint_of(self, service: str, key: str) -> str:
        """Return the endpoint of an instance that is registered here, or an empty string."""
        return next((it.endpoint for it in self._requests.locator.directory.instances.of(service) if it.key == key), "")
