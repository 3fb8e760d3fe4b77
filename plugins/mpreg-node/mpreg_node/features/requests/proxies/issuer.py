"""Answers the nodes of proxies: with tickets in advance, with a slot for a claim, and by taking their reports."""

from collections import Counter, deque
from dataclasses import dataclass
from functools import partial
from typing import Any

from msgspec import Struct, structs

from mpreg_client.wire.outcomes import FULL, REFUSED
from mpreg_client.wire.services import GATEWAY_PICK, GATEWAY_REPORT
from mpreg_core.errors import ForbiddenError, InvalidInputError
from mpreg_core.units import ns
from mpreg_node.features.requests.lifecycle.frames import ReplyFrame
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.proxies.attempts import ProxyAttempt
from mpreg_node.features.requests.proxies.calls import Carrier, Parts
from mpreg_node.features.requests.proxies.hubs import CALL_S, NEXT_HOP_SHARE
from mpreg_node.features.requests.proxies.leases import Leases
from mpreg_node.features.requests.proxies.messages import NoRoom, PickCall, Picked, Report, Ticket, decode, encode
from mpreg_node.features.requests.proxies.picks import Pick
from mpreg_node.features.requests.routing.route_waits import BREAKDOWN_POLL_NS

HUBS_TRIED_MAX = 3

LISTENER = "gateway"
"""All proxies of another node count as this one caller."""


class Issuer:
    """Serves `GATEWAY_PICK` and `GATEWAY_REPORT`."""

    def __init__(self, parts: Parts, leases: Leases) -> None:
        self._parts, self._leases = parts, leases
        parts.requests.dispatcher.intercepted.update({GATEWAY_PICK: self._on_pick, GATEWAY_REPORT: self._on_report})

    def _on_pick(self, asked: PendingRequest) -> None:
        if (call := self._decode(asked, PickCall)) is None:
            return
        parts = self._parts
        if isinstance(request := parts.picks.request_of(call.route, call.avoid), str):
            _answer(parts, asked.id, Picked([], request))
        elif call.wants_lease and call.route.path:
            request.is_surplus, request.size = call.is_surplus and call.is_far, call.size
            claim = request.proxy = Claim(
                parts,
                request,
                LISTENER,
                call.avoid,
                sender=asked.previous or "",
                asked=asked.id,
                call=call,
                leases=self._leases,
            )
            request.deadline_ns = min(request.deadline_ns, asked.deadline_ns)
            parts.requests.dispatcher.on_cancel[asked.id] = claim.abandon
            parts.requests.admit(request)
        else:
            Batch(parts, asked.id, call, request, call.avoid).pick()

    def _on_report(self, asked: PendingRequest) -> None:
        if (report := self._decode(asked, Report)) is not None:
            self._leases.on_report(asked.path[0], LISTENER, report)
            self._parts.loans.on_recall(asked.path[0], report.recalled)
            _answer(self._parts, asked.id, None)

    def _decode(self, asked: PendingRequest, kind: Any) -> Any:
        """Return the call of a node, or refuse the request and return None."""
        try:
            if asked.envelope.client:
                raise ForbiddenError(f"only nodes may call {asked.flow.service}")
            return decode(asked.envelope.payload, kind)
        except (ForbiddenError, InvalidInputError) as error:
            self._parts.requests.on_handled(asked.id, error.code, b"", error.message)
            return None


@dataclass(slots=True, eq=False, kw_only=True)
class Claim(Carrier):
    """The request of another node's proxy. A `sender` has `asked` by a `call`, and the attempt becomes a lease."""

    sender: str
    asked: str
    call: PickCall
    leases: Leases

    def carry(self) -> None:
        plan = self.candidate and self.candidate.plan
        may_keep = self.call.may_keep and (not plan or plan.follows_shares)
        if self.pick.endpoint:
            ticket = self.parts.picks.ticket(self.pick, self.call.rtt_ms)
            self._grant(ticket, may_keep=may_keep and self.call.is_far and ticket.streams > 0)
        else:
            timeout_s = min(CALL_S, self.call.timeout_s * NEXT_HOP_SHARE)
            onward = self.claim_call(self.call.avoid, timeout_s, may_keep=may_keep)
            onward.rtt_ms = self.call.rtt_ms
            self.claim = self.parts.hubs.pick(self.pick.to, onward, self._on_claimed)

    def may_hold(self) -> bool:
        return False

    def finish(self, error: ReplyFrame) -> None:
        full = NoRoom(error.message, error.retry_after_ms, error.shed == "busy") if error.code == FULL.code else None
        picked = Picked([], error.message, no_room=full)
        picked.is_transient = self.parts.requests.hold_policy.is_transient(self.request)
        if error.is_refused:
            picked.refusal = "final" if error.code == REFUSED.code else "temporary"
        _answer(self.parts, self.asked, picked)

    def _on_claimed(self, picked: Picked) -> None:
        if self.request.state == "ended":
            self.parts.hubs.cancel(self.pick.to, self.claim)
        elif picked.tickets:
            self._grant(picked.tickets[0], may_keep=False)
        else:
            self.on_no_ticket(picked)

    def _grant(self, ticket: Ticket, *, may_keep: bool) -> None:
        parts, request = self.parts, self.request
        parts.requests.release(request, was_served=False)
        attempt = ProxyAttempt(parts.requests.parts.attempts, request.attempts[0], None)
        lease = self.leases.grant(request.path[0], self.pick.service, attempt, may_keep=may_keep)
        lease.rtt_ms = self.call.rtt_ms
        self.leases.answer(lease, (self.sender, self.asked), (self.pick.to, self.claim) if self.pick.to else None)
        ticket = structs.replace(
            parts.picks.passed(ticket, self.pick),
            leases=(*ticket.leases, (parts.state.id, lease.id)),
            lending=ticket.lending or lease.lending,
            is_observed=ticket.is_observed or attempt.near.observed is not None,
        )
        _answer(parts, self.asked, Picked([ticket]))


class Batch(Struct, eq=False):
    """The tickets that a node has `asked` for in advance. If the next hubs have none, it picks again without them."""

    parts: Parts
    asked: str
    call: PickCall
    request: PendingRequest
    avoid: tuple[str, ...]
    tries: int = 0
    reason: str = ""
    picks: list[Pick] = []
    tickets: dict[Pick, deque[Ticket]] = {}

    def pick(self) -> None:
        parts, call, now_ns = self.parts, self.call, self.parts.state.now_ns
        has_time = now_ns < self.request.started_ns + ns(call.timeout_s * (1 - NEXT_HOP_SHARE))
        if has_time and parts.requests.locator.lacks_breakdowns(self.request.flow):
            parts.hubs.timers.set(self.pick, now_ns + BREAKDOWN_POLL_NS.delay(1))
            return
        if isinstance(picks := parts.picks.ahead(call.route, self.avoid, call.count), str):
            self._refuse(self.reason or picks)
            return
        self.picks, self.tickets, self.tries = picks, {}, self.tries + 1
        for pick, count in Counter(picks).items():
            if pick.route is None:
                self._on_picked(pick, Picked([parts.picks.ticket(pick, call.rtt_ms)] * count))
            else:
                onward = PickCall(pick.route, count, call.avoid, call.timeout_s * NEXT_HOP_SHARE, rtt_ms=call.rtt_ms)
                parts.hubs.pick(pick.to, onward, partial(self._on_picked, pick))

    def _on_picked(self, pick: Pick, picked: Picked) -> None:
        """Answer once all picks have their tickets, in their order, so that any first part has the right shares."""
        parts, breakers = self.parts, self.parts.requests.locator.planner.breakers
        if picked.is_timeout and (hub := breakers.find(pick.service, pick.key)) is not None:  # no ticket will report it
            sent_ns = parts.state.now_ns - ns(self.call.timeout_s * NEXT_HOP_SHARE)
            breakers.record(hub, (parts.state.id, LISTENER), sent_ns, "timeout")
        passed = {it: parts.picks.passed(it, pick) for it in set(picked.tickets)}
        self.tickets[pick], self.reason = deque(map(passed.__getitem__, picked.tickets)), picked.reason or self.reason
        self.request.search.is_transient |= picked.is_transient
        if any(it not in self.tickets for it in self.picks):
            return
        tickets = [self.tickets[it].popleft() for it in self.picks if self.tickets[it]]
        if tickets:
            _answer(parts, self.asked, Picked(tickets, self.reason))
        elif self.tries >= HUBS_TRIED_MAX:
            self._refuse(self.reason)
        else:
            self.avoid += tuple(dict.fromkeys(it.key for it in self.picks))
            self.pick()

    def _refuse(self, reason: str) -> None:
        is_transient = self.parts.requests.hold_policy.is_transient(self.request)
        _answer(self.parts, self.asked, Picked([], reason, is_transient=is_transient))


def _answer(parts: Parts, asked: str, picked: Picked | None) -> None:
    parts.requests.dispatcher.on_cancel.pop(asked, None)
    parts.requests.on_handled(asked, "", encode(picked), "")
