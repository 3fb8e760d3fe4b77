"""Carries the attempts of a proxied request up to their tickets. Both classes implement `Proxy`.

They decide nothing. The scheduler gives them candidates, and they tell it what the hubs and the instances have said.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from msgspec import Struct, structs

from mpreg_client.wire import outcomes
from mpreg_core.units import MS_PER_S
from mpreg_node.features.requests.capacity.limiter import Limiter
from mpreg_node.features.requests.capacity.scheduler import REST_NS
from mpreg_node.features.requests.health.breakers import Backend, Result
from mpreg_node.features.requests.lifecycle.attempt import HERE, Attempt
from mpreg_node.features.requests.lifecycle.frames import ReplyFrame
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.lifecycle.requests import Requests
from mpreg_node.features.requests.proxies.attempts import FarInstances, ProxyAttempt, has_slot
from mpreg_node.features.requests.proxies.hubs import CALL_S, Hubs
from mpreg_node.features.requests.proxies.loans import Loan, Loans
from mpreg_node.features.requests.proxies.messages import AVOIDED_MAX, WAIT_S_MAX, NoRoom, PickCall, Picked, Ticket
from mpreg_node.features.requests.proxies.picks import Pick, Picks
from mpreg_node.features.requests.proxies.reports import FarBreakers, Reports
from mpreg_node.features.requests.proxies.tickets import Flow, Stock, Tickets
from mpreg_node.features.requests.routing.locator import Candidate
from mpreg_node.kernel.state import NodeState

SAMPLED, DEFERRED_MAX = 3, 8
"""After so many instances without a slot, a request skips those that are known to be full, and then asks no more."""

NO_PICK = Pick("", "", False)


class Parts(Struct, frozen=True):
    """The parts of a node that its proxied requests share."""

    state: NodeState
    requests: Requests
    picks: Picks
    hubs: Hubs
    tickets: Tickets
    loans: Loans
    reports: Reports
    instances: FarInstances


@dataclass(slots=True, eq=False)  # `pickle` cannot write the cycle with its request if both are Structs
class Carrier:
    """A proxied request at any node. The hubs are to `avoid` some backends. `pick` is that of its last attempt."""

    parts: Parts
    request: PendingRequest
    listener: str
    avoid: tuple[str, ...] = ()
    pick: Pick = NO_PICK
    candidate: Candidate | None = None
    claim: str = ""
    """The id of its claim in flight."""

    def attempt_at(self, candidate: Candidate) -> Attempt | str:
        if isinstance(pick := self.parts.picks.of(candidate, self.request, self.listener), str):
            return pick
        self.pick, self.candidate, to = pick, candidate, HERE if pick.endpoint else pick.key
        return Attempt(self.request.id, self.parts.state.now_ns, candidate.backend, to=to, subset=candidate.subset)

    def claim_call(self, avoid: tuple[str, ...], timeout_s: float, *, may_keep: bool) -> PickCall:
        """Return the claim for the next hub. Unless the request may go elsewhere, it waits there as long as it can."""
        assert self.candidate is not None
        route = self.parts.picks.route_of(self.request, self.pick, self.candidate)
        if not route.may_spill:
            timeout_s = min(WAIT_S_MAX, CALL_S + route.budget_ms / MS_PER_S)
        choice = self.candidate.choice
        view = None if choice is None else choice.view
        is_surplus = route.may_spill and (self.request.is_surplus or (view is not None and not view.share))
        return PickCall(
            route,
            1,
            avoid,
            timeout_s,
            wants_lease=True,
            may_keep=may_keep,
            is_surplus=is_surplus,
            size=self.request.size,
        )

    def on_no_ticket(self, picked: Picked) -> None:
        """Fail the attempt, as if the next hub had refused an ordinary request."""
        request, hub, full = self.request, self.pick.to, picked.no_room
        self.parts.requests.scheduler.avoid(request, self.pick.key)
        if picked.refusal:
            error = request.refused(hub, picked.reason, is_temporary=picked.refusal == "temporary")
        elif full is None:
            self.avoid += (self.pick.key,)
            error = request.refusal(hub, outcomes.NO_WAY, picked.reason)
            error = structs.replace(error, is_transient=picked.is_transient)
        else:
            error = request.refusal(hub, outcomes.FULL, full.message, full.retry_after_ms)
            error = structs.replace(error, shed="busy" if full.is_busy else "full")
        result: Result | None = "timeout" if picked.is_timeout else None
        self.parts.requests.on_proxy_failure(request, error, result, is_of_route=picked.refusal != "final")

    def abandon(self) -> None:
        """End a request that has no ticket."""
        requests = self.parts.requests
        requests.cancel(self.claim)
        requests.release(self.request, was_served=False)
        for attempt in self.request.attempts:
            attempt.end(requests.locator.planner.breakers, None, None)


class Deferred(Struct):
    """An instance behind a `hub`, which has given its `ticket` while this node had no slot there."""

    hub: Candidate
    ticket: Ticket
    instance: Backend


@dataclass(slots=True, eq=False)
class ProxiedCall(Carrier):
    """The request of a proxy at this node. `outcome` is the ticket of its `attempt`, its error, or None as it waits.

    `on_outcome` is called when that is set. `answered_ns` is the end of its latency, once a response has begun.
    """

    has_upload: bool = False
    keep_alive_ms: int = 0
    on_outcome: Callable[[], None] | None = None
    outcome: Ticket | ReplyFrame | None = None
    attempt: ProxyAttempt | None = None
    ticket: Ticket | None = None
    loan: Loan | None = None
    stock: Stock | None = None
    deferred: dict[str, Deferred] | None = None
    resumed: Deferred | None = None
    was_held: bool = False
    has_failed: bool = False
    answered_ns: int = 0
    has_body: bool = False

    def attempt_at(self, candidate: Candidate) -> Attempt | str:
        if self.deferred is not None:
            is_deferred = any(it is candidate for it in self.request.search.deferred)
            self.resumed = self.deferred[candidate.key] if is_deferred else None
            if self.resumed is not None:
                candidate = self.resumed.hub
            elif self.loan is not None:  # it has waited with a slot of the instance's hub
                self._give_back()
                self.parts.requests.scheduler.forget_deferred(self.request)
        return Carrier.attempt_at(self, candidate)

    def carry(self) -> None:
        parts, pick, request = self.parts, self.pick, self.request
        sample = None if request.is_retry else (parts.state.id, self.listener)
        self.attempt = ProxyAttempt(parts.requests.parts.attempts, request.attempts[0], sample, self.has_upload)
        request.sample = sample
        if pick.endpoint:
            self.attempt.near.budget_ms = request.envelope.budget_ms
            self.ticket = Ticket(
                pick.service, pick.key, pick.endpoint, parts.state.id, concurrency=pick.concurrency, proxy=pick.proxy,
                is_http_only=pick.is_http_only,
            )  # fmt: skip
            self._settle(self.ticket)
        elif self.resumed is not None:
            self._reach(self.resumed.ticket, self.resumed.instance)
        elif len(request.search.deferred) >= DEFERRED_MAX:
            self.on_no_ticket(Picked([]))
        else:
            self._ask_hub()

    def may_hold(self) -> bool:
        """An instance that has failed the request is no missing route, unless the request waits for it to be ready."""
        if self.has_failed and not self.request.wait_for_ready:
            return False
        self.avoid, self.was_held, self.request.transit_ms = (), True, 0  # its caller knows that it waits
        return True

    def finish(self, error: ReplyFrame) -> None:
        self.attempt = None
        self._give_back()
        self._settle(error)

    # the way to a ticket

    def _ask_hub(self) -> None:
        parts, pick, avoid = self.parts, self.pick, self._avoided()
        lends = parts.tickets.lends(pick.service)
        if pick.needs_lease:
            self._claim(avoid)
            return
        if lends is False:
            self._borrow(None)
            return
        stock = parts.tickets.stock(pick, avoid)
        if stock.failure is not None and self.request.search.deferred:  # the hub has just had no other instance
            self.on_no_ticket(stock.failure)
            return
        ticket = parts.tickets.take(stock)
        if ticket is not None and not ticket.needs_lease:
            self._on_ticket(ticket)
        elif ticket is not None or lends:
            self._borrow(ticket)
        else:
            self.stock, stock.waiting[self._on_fetched] = stock, None

    def _avoided(self) -> tuple[str, ...]:
        """Return the backends that the hubs are to skip, sorted so that equal requests share their tickets."""
        full = [it.key for it in self.request.search.deferred]
        if len(full) >= SAMPLED:
            full += self.parts.instances.saturated(self.pick.service)[: AVOIDED_MAX // 2]
        return tuple(sorted({*self.avoid, *full})[:AVOIDED_MAX]) if full or self.avoid else ()

    def _on_fetched(self, picked: Picked) -> None:
        self.stock = None
        if not picked.tickets:
            self.on_no_ticket(picked)
        elif picked.tickets[0].needs_lease:
            self._borrow(picked.tickets[0])
        else:
            self._on_ticket(picked.tickets[0])

    def _borrow(self, ticket: Ticket | None) -> None:
        """Take a spare slot at the instance of a ticket, or claim one. After a wait, any spare one will do."""
        avoid, has_waited = self._avoided(), self.request.search.spillover is not None
        flow = (self.pick.to, self.pick.route, avoid) if has_waited else None
        self.loan = self.parts.loans.take(self.pick.service, ticket, flow)
        if self.loan is None:
            self._claim(avoid)
        else:
            self._on_ticket(self.loan.ticket)

    def _claim(self, avoid: tuple[str, ...]) -> None:
        """Claim a slot. If the hub may well refuse, the request keeps its place in the queue, whose first gets it."""
        parts, pick, near = self.parts, self.pick, self.request.attempts[0]
        call = self.claim_call(avoid, CALL_S, may_keep=not pick.needs_lease)
        flow, hub = (pick.to, pick.route, avoid), near.limiter
        is_fungible = near.backend is not None and near.backend.shared_limit != "" and call.may_keep
        if hub is not None and hub.has_refused and not hub.free_slots and is_fungible and call.route.may_spill:
            parts.hubs.pick(pick.to, call, partial(_on_probed, parts, pick, flow, hub))
            self.on_no_ticket(Picked([], no_room=NoRoom(f"{pick.service!r} is at its limit", 0, is_busy=True)))
        else:
            self.claim = parts.hubs.pick(pick.to, call, partial(self._on_claimed, flow))

    def _on_claimed(self, flow: Flow, picked: Picked) -> None:
        self.claim, self.loan = "", _loan_of(self.parts, self.pick, flow, picked)
        if self.request.state == "ended":
            self._give_back()
        elif picked.tickets:
            self._on_ticket(picked.tickets[0])
        else:
            self.on_no_ticket(picked)

    def on_no_ticket(self, picked: Picked) -> None:
        if picked.no_room is None and self.request.search.deferred:
            self.parts.requests.scheduler.on_no_other(self.request, self.pick.key)
            self._redirect()
        else:
            self.attempt = None
            Carrier.on_no_ticket(self, picked)

    def _on_ticket(self, ticket: Ticket) -> None:
        """Take one of this node's slots at the instance of another hub, or wait for that among the other candidates."""
        request, scheduler = self.request, self.parts.requests.scheduler
        waited_for = (self.deferred[it.key].ticket for it in request.search.deferred if self.deferred)
        if ticket.is_last_resort and not all(it.is_last_resort for it in waited_for):
            self._give_back()
            self.on_no_ticket(Picked([]))
            return
        instance = self.parts.instances.use(ticket.service, ticket.key, ticket.concurrency, ticket.streams)
        if has_slot(instance):
            self._reach(ticket, instance)
            return
        if ticket.streams and self.loan is not None:  # the ticket is only good with its lease
            scheduler.on_no_other(request, self.pick.key)
        else:
            self._give_back()
            ticket = structs.replace(ticket, leases=())
        assert self.candidate is not None
        self.deferred = {**(self.deferred or {}), ticket.key: Deferred(self.candidate, ticket, instance)}
        scheduler.defer(request, self.candidate, ticket.key, instance.limiter)
        self._redirect()

    def _redirect(self) -> None:
        self.attempt = None
        self.parts.requests.redirect(self.request)

    def _reach(self, ticket: Ticket, instance: Backend) -> None:
        assert self.attempt is not None
        self.attempt.reach(instance, FarBreakers(self.parts.reports, ticket), self.request.envelope.budget_ms)
        self.ticket = ticket
        self._settle(ticket)

    def _settle(self, outcome: Ticket | ReplyFrame) -> None:
        self.outcome = outcome
        if self.on_outcome is not None:
            self.on_outcome()

    def _give_back(self, *, may_keep: bool = False) -> None:
        if self.loan is not None:
            self.parts.loans.release(self.loan, self.keep_alive_ms, may_keep=may_keep)
            self.loan = None

    # the response

    def on_head(self) -> None:
        assert self.attempt is not None
        assert self.ticket is not None
        self.attempt.on_head()
        self.answered_ns, far = self.parts.state.now_ns, self.attempt.far
        if far is not None and far.opened is not None and not self.ticket.leases:
            self.parts.reports.on_open(far.opened, self.ticket)

    def on_body(self) -> None:
        assert self.attempt is not None
        self.attempt.on_body()
        if not (self.has_body or self.attempt.is_idle):
            self.answered_ns = self.parts.state.now_ns
        if self.loan is not None:
            self._tell_hubs(self.loan, has_item=True)
        self.has_body = True

    def _tell_hubs(self, loan: Loan, result: Result | None = None, *, has_item: bool) -> None:
        """Report the first item or the result of a call to the hubs whose balancers observe it."""
        if not loan.ticket.is_observed or self.attempt is None:
            return
        for node, lease in loan.ticket.leases:
            if has_item and not self.has_body:
                self.parts.reports.draft(node).latencies[lease] = self.parts.state.now_ns - self.attempt.near.sent_ns
            if result is not None:
                self.parts.reports.draft(node).results[lease] = result

    def fail(self, message: str, result: Result | None, *, delivered: bool) -> None:
        """End an attempt that got no response. The request is retried if that is safe."""
        request, attempt, ticket, requests = self.request, self.attempt, self.ticket, self.parts.requests
        assert attempt is not None
        assert ticket is not None
        if self.loan is not None:
            self._tell_hubs(self.loan, result, has_item=False)
        self._give_back()
        self.attempt, self.outcome, self.has_failed, self.avoid = None, None, True, (*self.avoid, ticket.key)
        requests.scheduler.avoid(request, ticket.key)
        error = request.refusal(ticket.hub, outcomes.INSTANCE_LOST if delivered else outcomes.NOT_CONNECTED, message)
        result = attempt.end_far(result, message)
        if attempt.far is not None and not delivered:  # that says nothing about the hub
            result, attempt.near.to = None, HERE
        requests.on_proxy_failure(request, error, result, is_of_route=not delivered)

    def end(self, result: Result | None, message: str, timeout_ms: int, *, is_declined: bool) -> None:
        """End the request, and offer its slot to others. A caller that has abandoned it may have had a `timeout_ms`."""
        attempt = self.attempt
        if self.loan is not None:
            self._tell_hubs(self.loan, result, has_item=result == "ok")
            self._give_back(may_keep=result in ("ok", "rejected"))
        if attempt is None or self.outcome is None:
            if self.stock is not None:
                del self.stock.waiting[self._on_fetched]
            self.abandon()
            return
        if result == "abandoned" and (timed := attempt.at_instance) is not None:
            timed.budget_ms, timed.is_late = timeout_ms, timeout_ms > 0
        if attempt.far is not None and attempt.far.opened is not None:
            self.parts.reports.streams.pop(attempt.far.opened, None)
        has_response = result in ("ok", "rejected", "error") or is_declined or attempt.is_open
        self.parts.requests.release(self.request, was_served=has_response)
        attempt.end(result, message, is_declined=is_declined)


def _loan_of(parts: Parts, pick: Pick, flow: Flow, picked: Picked) -> Loan | None:
    """Take the response to a claim."""
    if not picked.tickets:
        return None
    parts.tickets.on_ticket(pick, ticket := picked.tickets[0])
    return parts.loans.add(ticket, flow) if ticket.leases else None


def _on_probed(parts: Parts, pick: Pick, flow: Flow, hub: Limiter, picked: Picked) -> None:
    """Offer the slot of a claim to the queue. If nobody else wants the hub's slots, its known capacity doubles."""
    if (loan := _loan_of(parts, pick, flow, picked)) is not None:
        parts.loans.offer(loan, REST_NS if loan.ticket.lending else 0)
        hub.on_room(max(2, hub.taken) if loan.may_keep else 1)
