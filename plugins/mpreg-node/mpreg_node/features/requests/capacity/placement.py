"""Finds the backend of a request that cannot simply start at its first candidate, or queues the request.

A request waits at the first node that has a choice. If that node sends it to another that has no slot either, it comes
back as `busy`, and keeps its place (selective pushing, as in Xia et al. 2026, "SkyWalker"). It stays there for a round
trip, because going back would take as long. It stays longer if it must compete with the requests that wait there.
"""

from collections.abc import Callable
from functools import partial
from typing import Literal, TypeAlias

from msgspec import structs

from mpreg_client.calls.states import TRANSITIONS
from mpreg_client.wire import outcomes
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.compat.peers import BALANCERS_PROTOCOL
from mpreg_node.features.requests.balancing.views import RequestView
from mpreg_node.features.requests.capacity.chooser import MANY, Chooser, Constraints, lane_of
from mpreg_node.features.requests.capacity.limiter import Limiter
from mpreg_node.features.requests.capacity.load_shedding import SHORT_NS
from mpreg_node.features.requests.capacity.recalls import Recalls
from mpreg_node.features.requests.capacity.room_notices import RoomNotices
from mpreg_node.features.requests.capacity.waiters import Refusal, Wait, Waiter
from mpreg_node.features.requests.lifecycle.frames import ReplyFrame
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.routing.locator import Candidate, Locator
from mpreg_node.kernel.state import NodeState, has_protocol

STAY_NS_MIN, COMPETING_NS, BOUND_NS = 5 * NS_PER_MS, 250 * NS_PER_MS, NS_PER_S
"""How long a request that may go back waits: at least, at most among others, and at most for one instance."""

Placed: TypeAlias = Candidate | Limiter | ReplyFrame | None
"""Where a request starts now: at a candidate or one of `Constraints.instances`. Else its refusal, or no candidate."""


class Placement:
    """Places the requests of the dispatcher and of listeners."""

    def __init__(self, state: NodeState, locator: Locator) -> None:
        self._state, self._queues = state, locator.planner.breakers.queues
        self.chooser = Chooser(state, locator)
        self.recalls = Recalls(state, locator.directory, self._queues)
        self.notices = RoomNotices(state, locator.planner.breakers)

    def place(
        self, pending: PendingRequest, within: Constraints, resume: Callable[[Placed], None]
    ) -> Placed | Literal["queued"]:
        """Return where a request starts. If it is queued, `resume` gets that later."""
        found = self._known_wait(pending) or self.chooser.search(pending, within)
        if found is None and pending.search.spillover is not None and not pending.attempts:
            if (refused := self._on_exhausted(pending, pending.search.spillover.refusal)) is not None:
                return refused
            found = self._known_wait(pending) or self.chooser.search(pending, within)
        if not isinstance(found, Wait):
            return found
        if pending.attempts:  # a hedged request would only add to the load
            return None
        if not self._may_wait(pending, found):
            return self._refuse(pending, found, "full")
        spillover, view = pending.search.on_full(is_healthy=False), RequestView(pending)
        stay_ns = self._stay_ns(pending, found) if pending.may_spill else 0
        is_narrowed = pending.flow.hub or pending.flow.node  # else it finds new instances from here
        waiter = Waiter(
            found,
            *lane_of(pending),
            since_ns=view.since_ns,
            deadline_ns=max(self._state.now_ns, pending.deadline_ns - pending.transit_ms * NS_PER_MS),
            search=partial(self._search_again, pending, within),
            resume=partial(self._resume, pending, resume),
            rank=self.chooser.rank(pending),
            stay_ns=stay_ns,
            wait_for_ready=pending.wait_for_ready,
            has_waited=pending.queued_ms * NS_PER_MS >= SHORT_NS if pending.may_spill else spillover.has_waited,
            others=self.recalls.count_others(pending.flow.service)
            if is_narrowed and self._may_recall(pending)
            else None,
        )
        if (refusal := self._queues.of(found.limiters).enqueue(waiter)) is not None:
            return self._refuse(pending, found, refusal)
        pending.state, pending.waiter, spillover.has_waited = TRANSITIONS[pending.state]["queue"], waiter, True
        return "queued"

    def _may_wait(self, pending: PendingRequest, wait: Wait) -> bool:
        if self._state.settings.queues_streams or not pending.envelope.credit:
            return True
        return not all(it.is_full_of_streams for it in wait.limiters)

    def _search_again(self, pending: PendingRequest, within: Constraints) -> Placed | Wait:
        found = self.chooser.search(pending, within)
        if isinstance(found, Wait) and not self._may_wait(pending, found):
            return self._refuse(pending, found, "full")
        return found

    def _on_exhausted(self, pending: PendingRequest, refusal: ReplyFrame | None) -> ReplyFrame | None:
        """Return the refusal of the last backend. None if the request starts anew, because the full ones are gone."""
        if refusal is None or not (pending.may_spill or refusal.shed == "full" or self._may_recall(pending)):
            if refusal is not None and pending.search.spillover is not None:  # it was recalled, and this node decides
                pending.search.untry(pending.search.spillover.first)
            pending.search.spillover, pending.search.moved = None, ""
            return None
        if refusal.shed == "busy" and pending.previous is not None:
            self.notices.on_busy(pending.flow.service, pending.previous, ())
        return refusal

    def _may_recall(self, pending: PendingRequest) -> bool:
        """Return True if the sender has chosen this node for lack of another, and can take the request back."""
        sender = None if pending.may_spill or pending.previous is None else self._state.member(pending.previous)
        return sender is not None and has_protocol(sender, BALANCERS_PROTOCOL)

    def return_ns(self, pending: PendingRequest) -> int:
        """Return the round trip to the node at which a request would wait if this one refused it."""
        for stack in self._state.stacks.values():
            if (entry := stack.table.get(pending.previous or "")) is not None and entry.rtt_ns is not None:
                return entry.rtt_ns + pending.return_ms * NS_PER_MS
        return SHORT_NS

    def _stay_ns(self, pending: PendingRequest, wait: Wait) -> int:
        """Return how long a request waits here before it goes back to its sender."""
        if wait.is_bound:
            return BOUND_NS
        heads = self._queues.of(wait.limiters).waiters.heads()
        has_rivals = any(not it.stay_ns or it.kind != lane_of(pending)[1] for it in heads)
        has_rivals = has_rivals or any(it.sharing and it.sharing.has_rivals(it) for it in wait.limiters)
        competing_ns = 0
        if has_rivals or self.notices.has_others(pending.flow.service, pending.previous):
            competing_ns = COMPETING_NS if pending.envelope.priority > 0 else pending.queued_ms * NS_PER_MS
        return max(STAY_NS_MIN, self.return_ns(pending), min(COMPETING_NS, competing_ns))

    def _resume(self, pending: PendingRequest, resume: Callable[[Placed], None], found: Placed | Refusal) -> None:
        assert pending.waiter is not None
        wait = pending.waiter.wait
        pending.search_again()
        resume(self._refuse(pending, wait, found) if isinstance(found, str) else found)

    def _refuse(self, pending: PendingRequest, wait: Wait, refusal: Refusal) -> ReplyFrame:
        service, limiters = pending.flow.service, wait.limiters
        if refusal == "busy" and pending.previous is not None:
            self.notices.on_busy(service, pending.previous, limiters)
        why = f"{service!r} is at its limit, with {sum(it.taken for it in limiters)} requests in flight"
        if refusal == "expired":
            why = "no instance had room before the deadline"
        wait_ms = self._queues.of(limiters).retry_after_ms(limiters)
        reply = pending.refusal(self._state.id, outcomes.FULL, f"{why}; retry later, or add instances", wait_ms)
        return structs.replace(reply, shed="busy" if refusal == "busy" else "full")

    def _known_wait(self, pending: PendingRequest) -> Wait | None:
        """Return the wait of the requests that a new one lines up behind, if they have many candidates."""
        queue = self._queues.services.get(pending.flow.service)
        if queue is None or not queue.length or pending.is_retry or pending.flow.key or not pending.search.is_new:
            return None
        wait = queue.waiters.waits.get(lane_of(pending)[1])
        if wait is None or not wait.is_common or len(wait.limiters) < MANY:
            return None
        return wait
