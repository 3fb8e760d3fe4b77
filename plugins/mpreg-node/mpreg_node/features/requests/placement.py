"""Finds the backend of a request that cannot simply start at its first candidate, or queues the request.

The balancer gets the healthy candidates that the request may still go to. Under a failover policy, it gets those of a
later region only while the earlier ones have no free one.

A request waits at the first node that has a choice. If that node sends it to another that has no slot either, it comes
back as `busy`, and keeps its place (selective pushing, as in Xia et al. 2026, "SkyWalker"). It stays there for a round
trip, because going back would take as long. It stays longer if it must compete with the requests that wait there.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain, groupby, islice
from operator import attrgetter
from typing import Literal, TypeAlias

from msgspec import Struct, structs

from mpreg_client.calls.states import TRANSITIONS
from mpreg_client.wire import outcomes
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.compat.peers import BALANCERS_PROTOCOL
from mpreg_node.features.requests.balancer_views import CandidateView, RequestView
from mpreg_node.features.requests.frames import ReplyFrame
from mpreg_node.features.requests.limiter import Limiter
from mpreg_node.features.requests.load_shedding import SHORT_NS
from mpreg_node.features.requests.locator import Candidate, Locator
from mpreg_node.features.requests.request_state import PendingRequest
from mpreg_node.features.requests.room_notices import RoomNotices
from mpreg_node.features.requests.waiters import Refusal, Wait, Waiter
from mpreg_node.kernel.state import NodeState, has_protocol

STAY_NS_MIN, COMPETING_NS, BOUND_NS = 5 * NS_PER_MS, 250 * NS_PER_MS, NS_PER_S
"""How long a request that may go back waits: at least, at most among others, and at most for one instance."""

MANY = 32
"""With so many candidates, waiters share their `Wait`, and a balancer that follows the shares sees few full ones."""

Placed: TypeAlias = Candidate | Limiter | ReplyFrame | None
"""Where a request starts now: at a candidate or one of `Constraints.instances`. Else its refusal, or no candidate."""


class Constraints(Struct, frozen=True):
    """What the carrier of a request knows: the candidates that it `accepts`, and those that are `unreachable`.

    A listener connects to the instances of other hubs itself. It may have found `instances` without a slot, and no
    others behind the hubs with the keys `exhausted`.
    """

    accepts: Callable[[Candidate], bool]
    unreachable: list[Candidate] = []
    instances: list[Limiter] = []
    exhausted: set[str] = set()
    refresh: Callable[[bool], object] = bool
    """May clear both while the request waits. It is told whether one of the instances has a slot."""


class Placement:
    """Places the requests of the dispatcher and of listeners."""

    def __init__(self, state: NodeState, locator: Locator) -> None:
        self._state, self._locator = state, locator
        self._balancers, self._queues = locator.planner.balancers, locator.planner.breakers.queues
        self.count_others: Callable[[str], int] = lambda service: 0
        self.notices = RoomNotices(state, locator.planner.breakers)

    def place(
        self, pending: PendingRequest, within: Constraints, resume: Callable[[Placed], None]
    ) -> Placed | Literal["queued"]:
        """Return where a request starts. If it is queued, `resume` gets that later."""
        found = self._known_wait(pending) or self.search(pending, within)
        if found is None and pending.search.spillover is not None and not pending.attempts:
            return self._on_exhausted(pending, pending.search.spillover.refusal) or self.place(pending, within, resume)
        if not isinstance(found, Wait):
            return found
        if pending.attempts:  # a hedged request would only add to the load
            return None
        spillover, view = pending.search.on_full(is_healthy=False), RequestView(pending)
        stay_ns = self._stay_ns(pending, found) if pending.may_spill else 0
        is_narrowed = pending.flow.hub or pending.flow.node  # else it finds new instances from here
        waiter = Waiter(
            found,
            *_lane(pending),
            since_ns=view.since_ns,
            deadline_ns=pending.deadline_ns,
            search=partial(self.search, pending, within),
            resume=partial(self._resume, pending, resume),
            rank=self._rank(pending),
            stay_ns=stay_ns,
            has_waited=pending.queued_ms * NS_PER_MS >= SHORT_NS if pending.may_spill else spillover.has_waited,
            others=self.count_others(pending.flow.service) if is_narrowed and self._may_recall(pending) else None,
        )
        if (refusal := self._queues.of(found.limiters).enqueue(waiter)) is not None:
            return self._refuse(pending, found, refusal)
        pending.state, pending.waiter, spillover.has_waited = TRANSITIONS[pending.state]["queue"], waiter, True
        return "queued"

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

    def _rank(self, pending: PendingRequest) -> float:
        return self._balancers.of(pending.flow.service).rank(self._state.now_ns, RequestView(pending))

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
        has_rivals = any(not it.stay_ns or it.kind != _lane(pending)[1] for it in heads)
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
        wait = queue.waiters.waits.get(_lane(pending)[1])
        if wait is None or not wait.is_common or len(wait.limiters) < MANY:
            return None
        return wait

    # one search

    def search(self, pending: PendingRequest, within: Constraints) -> Candidate | Limiter | Wait | None:
        """Return where a request may start now, what it has to wait for, or None if it has no candidate."""
        if (spillover := pending.search.spillover) is not None:
            spillover.insists = False
            if spillover.deferred and pending.waiter is not None and self._state.now_ns >= spillover.rest_ns:
                pending.search.untry(spillover.deferred)
                spillover.deferred = ()
        if within.instances and pending.waiter is not None:
            within.refresh(any(it.has_room for it in within.instances))
        if free := next((it for it in within.instances if self._has_room(pending, it)), None):
            return free
        eligible = self.eligible(pending, within)
        first = next(eligible, None)
        if first is None:
            return self._wait(pending, within, [])
        if first.plan and first.plan.follows_shares and pending.waiter and len(pending.waiter.wait.limiters) >= MANY:
            few = [first, *(it for it in eligible if it.limiter is not None and it.limiter.has_slot)]
            if _view_of(first) and isinstance(found := self._ask_balancer(pending, within, iter(few)), Candidate):
                return found
            eligible = islice(self.eligible(pending, within), 1, None)
        find = self._first_with_room if _view_of(first) is None else self._ask_balancer
        return find(pending, within, chain((first,), eligible))

    def eligible(self, pending: PendingRequest, within: Constraints) -> Iterator[Candidate]:
        """Yield the candidates that a request may go to. The surplus of healthy backends spares the last resorts."""
        avoid, is_surplus = pending.path + pending.search.tried, False
        for it in self._locator.candidates(pending.flow, "listing"):
            if it.key in avoid:  # a local hub may have passed the request on although it has healthy instances
                is_surplus |= pending.flow.beyond_pool and it.key in pending.path and not it.is_last_resort
            elif it.is_last_resort and not it.is_probe and _is_spared(pending, it, within, is_surplus=is_surplus):
                continue
            elif (
                within.accepts(it)
                and it not in within.unreachable
                and (it.backend or not (it.key in within.exhausted or (within.exhausted and not it.key)))
            ):
                yield it

    def _first_with_room(
        self, pending: PendingRequest, within: Constraints, candidates: Iterator[Candidate]
    ) -> Candidate | Limiter | Wait | None:
        """Choose among last resorts, or the routes to a target."""
        full: list[Candidate] = []
        for it in candidates:
            if it.limiter is None:
                if not full:
                    return it
            elif it.key not in within.exhausted and self._has_room(pending, it.limiter):
                return it
            else:
                full.append(it)
                pending.search.on_full(it.key, is_healthy=not it.is_last_resort)
        return self._wait(pending, within, full)

    def _ask_balancer(
        self, pending: PendingRequest, within: Constraints, candidates: Iterator[Candidate]
    ) -> Candidate | Limiter | Wait | None:
        offered, probes = self._offer(pending, within, candidates)
        views, now_ns = tuple(offered), self._state.now_ns
        full = [it for view, it in offered.items() if view.state == "full"]
        nearest = [view for view in views if view.level == views[0].level]
        if is_crowded := all(view.state != "free" for view in nearest):
            pending.search.on_full(*(offered[view].key for view in nearest), is_healthy=True)
        if len(full) == len(views) and (probes or not pending.flow.key):
            return probes[0] if probes else self._wait(pending, within, full)
        request = RequestView(pending, partial(self._expected_wait_ns, pending, within, full))
        choice = self._balancers.of(pending.flow.service).choose(now_ns, request, views)
        if not isinstance(choice, CandidateView):
            return self._wait(pending, within, list(offered.values()), has_room=len(full) < len(views))
        chosen = offered[choice]
        if choice.state == "full":
            others = [it for it in offered.values() if it is not chosen]
            return self._wait(pending, within, [chosen, *others], has_room=len(full) < len(views), is_bound=True)
        if is_crowded:
            for limiter in _limiters(full):
                limiter.on_needed()
        return chosen if pending.flow.key else self._overruled(pending, chosen, offered)

    def _overruled(
        self, pending: PendingRequest, chosen: Candidate, offered: dict[CandidateView, Candidate]
    ) -> Candidate:
        """As in `BalancerPlan.overrule`, if the other candidate has room."""
        plan, choice, backend = chosen.plan, chosen.choice, chosen.backend
        if not (plan and choice and backend) or (other := plan.overrule(choice, pending, self._state.now_ns)) is choice:
            return chosen
        backend.on_skipped()
        return next((it for view, it in offered.items() if it.choice is other and view.state != "full"), chosen)

    def _offer(
        self, pending: PendingRequest, within: Constraints, candidates: Iterator[Candidate]
    ) -> tuple[dict[CandidateView, Candidate], list[Candidate]]:
        """Return the candidates for the balancer by their views, and the half-open ones that are due for a probe."""
        offered: dict[CandidateView, Candidate] = {}
        probes: list[Candidate] = []
        for _, of_plan in groupby(candidates, attrgetter("plan")):
            if any(view.state == "free" for view in offered):
                break
            nearer = next(reversed(offered)).level + 1 if offered else 0
            for it in of_plan:
                if it.limiter is None:
                    continue
                view, limiter = _view_of(it), it.limiter
                is_withheld = it.key in within.exhausted or self._is_withheld(pending, limiter)
                if view is not None and (nearer or is_withheld):
                    share = 0.0 if nearer else view.share
                    view = structs.replace(
                        view,
                        level=nearer + view.level,
                        share=share,
                        _slots=None if is_withheld else it.subset or it.backend,
                    )
                if view is not None:
                    offered[view] = it
                elif it.is_probe and limiter.has_room and not is_withheld:
                    probes.append(it)
        return offered, probes

    def _has_room(self, pending: PendingRequest, limiter: Limiter) -> bool:
        return limiter.has_room and not self._is_withheld(pending, limiter)

    def _is_withheld(self, pending: PendingRequest, limiter: Limiter) -> bool:
        """Return True if a slot is for the waiting requests, or if another request is to test the known capacity."""
        is_behind = pending.waiter is None and limiter.is_wanted
        if is_behind and limiter in limiter.queue.freed:
            return True
        if not limiter.refusal:
            return False
        return self._is_too_far(pending, limiter) or (
            not limiter.free_slots and (is_behind or self._is_resting(pending))
        )

    def _is_too_far(self, pending: PendingRequest, limiter: Limiter) -> bool:
        """Return True if a request has spent half of its time, and a node may need longer than the rest."""
        left_ns, waited_ns = pending.deadline_ns - self._state.now_ns, self._state.now_ns - pending.started_ns
        return limiter.samples > 0 and left_ns < min(waited_ns, 2 * limiter.gap_ns * limiter.slots, BOUND_NS)

    def _is_resting(self, pending: PendingRequest) -> bool:
        return pending.search.spillover is not None and self._state.now_ns < pending.search.spillover.rest_ns

    def _expected_wait_ns(self, pending: PendingRequest, within: Constraints, full: Sequence[Candidate]) -> float:
        limiters = [*_limiters(full), *within.instances]
        if pending.waiter is not None or not limiters:
            return 0.0
        return self._queues.of(limiters).expected_wait_ns(_lane(pending), self._rank(pending), limiters)

    def _wait(
        self,
        pending: PendingRequest,
        within: Constraints,
        candidates: Sequence[Candidate],
        *,
        has_room: bool = False,
        is_bound: bool = False,
    ) -> Candidate | Limiter | Wait | None:
        """Return the wait for some candidates.

        It would gain nothing if they are only full by their own word: one node, which has a queue itself, or handlers
        that decline. The request then goes to the least busy one.
        """
        candidates = [it for it in candidates if it.key not in within.exhausted]
        limiters = [*_limiters(candidates), *within.instances]
        if not limiters:
            return None
        is_alone = len(limiters) == 1 and not pending.may_spill
        if not has_room and all(
            it.has_refused and it.has_slot and (is_alone or it.refusal == "full") for it in limiters
        ):
            pending.search.on_full(is_healthy=False).insists = True
            least = min(limiters, key=attrgetter("taken"))
            return next((it for it in candidates if it.limiter is least), least)
        if is_bound and not within.instances:
            return Wait(limiters, is_bound=True, is_common=not has_room and not pending.search.tried)
        counted = min(limiters, key=lambda it: (it.meter is None, it.waiting))
        limiters.remove(counted)
        is_special = pending.search.tried or pending.is_retry or within.instances or self._is_resting(pending)
        is_special = is_special or any(it.refusal and self._is_too_far(pending, it) for it in (counted, *limiters))
        return Wait([counted, *limiters], is_common=not (has_room or is_special))


def _lane(pending: PendingRequest) -> tuple[object, object]:
    """Return the caller and the kind of a request. That of a listener has no id."""
    return (pending.path[0], pending.envelope.client), (pending.flow.kind, pending.path, not pending.id)


def _is_spared(pending: PendingRequest, it: Candidate, within: Constraints, *, is_surplus: bool) -> bool:
    """Return True if a last resort does not get a request. A listener may have seen only some instances of a hub."""
    if it.backend is None:
        return pending.search.needs_health and not within.instances
    return pending.search.needs_health or is_surplus


def _view_of(candidate: Candidate) -> CandidateView | None:
    return None if candidate.choice is None or candidate.is_last_resort else candidate.choice.view


def _limiters(candidates: Sequence[Candidate]) -> list[Limiter]:
    return list({it.limiter: None for it in candidates if it.limiter is not None})
