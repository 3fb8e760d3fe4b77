"""The scheduler: decides whether a request starts at a candidate, waits in its service's queue, or is refused.

Only this module changes a request's `Search`. `schedule` decides, and the `on_` methods learn what came of it.

The balancer chooses among the healthy candidates that the request may still go to. Under a failover policy, it sees
those of a later region only while the earlier ones have no free one.

A request waits at the first node that has a choice. If that node sends it to another that has no slot either, it comes
back as `busy`, and keeps its place (selective pushing, as in Xia et al. 2026, "SkyWalker"). It stays at the other node
for a round trip, because going back would take as long. It stays longer if other requests wait there.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain, groupby, islice
from operator import attrgetter

from msgspec import structs

from mpreg_client.calls.states import TRANSITIONS
from mpreg_client.wire import outcomes
from mpreg_client.wire.reasons import Reason
from mpreg_core.contracts import balancer
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.balancing.gate import Gate
from mpreg_node.features.requests.balancing.views import CandidateView, RequestView
from mpreg_node.features.requests.capacity.limiter import Limiter
from mpreg_node.features.requests.capacity.load_shedding import SHORT_NS
from mpreg_node.features.requests.capacity.recalls import Recalls
from mpreg_node.features.requests.capacity.room_notices import RoomNotices
from mpreg_node.features.requests.capacity.search import Spillover
from mpreg_node.features.requests.capacity.service_queue import REVIEW_NS, ServiceQueue
from mpreg_node.features.requests.capacity.waiters import Refusal, Wait, Waiter
from mpreg_node.features.requests.lifecycle.attempt import HERE, Attempt
from mpreg_node.features.requests.lifecycle.frames import ReplyFrame
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.routing.locator import Candidate, Locator
from mpreg_node.features.requests.routing.planner import SEEN
from mpreg_node.kernel.state import NodeState

Start = Candidate
"""The request is to start an attempt there at once."""

Refuse = ReplyFrame
"""The request has no candidate, would find no slot in time, or is refused by its balancer."""

type Resume = Callable[[PendingRequest, Start | Refuse | None], None]
"""Ends a `Wait`. After None, the request must be scheduled again."""

MANY = 32
"""From this number of candidates on, a search avoids work that grows with the full ones.

A new request reuses the `Wait` of those before it, and a balancer that follows the shares sees only one full candidate.
"""

LATE_NS = NS_PER_S
"""With more time left, no node is too far for a request."""

STAY_NS_MIN, COMPETING_NS, BOUND_NS = 5 * NS_PER_MS, 250 * NS_PER_MS, NS_PER_S
"""A request that may go back to its sender waits here for at least `STAY_NS_MIN`.

It waits up to `COMPETING_NS` if other callers want the slots too, and up to `BOUND_NS` for the instance of its key.
"""

REST_NS = 100 * NS_PER_MS
"""After this time, a waiting request again tries the hubs that had no instance for it."""

PASSING_ROUND_TRIPS = 4
"""A far claim that has nearer instances competes for a slot once it has waited so much longer than the others."""

FRESH_NS = 500 * NS_PER_MS
"""After this time, a request that waits for instances of other hubs may ask those hubs again."""


class Scheduler:
    """The scheduler of one node. `on_full` learns of each request that finds some limiters full."""

    def __init__(self, state: NodeState, locator: Locator) -> None:
        self._state, self._locator = state, locator
        self._balancers, self._queues = locator.planner.balancers, locator.planner.breakers.queues
        self.gate = Gate(state, locator.directory, self._balancers)
        self.recalls = Recalls(state, locator.directory, self._queues)
        self.notices = RoomNotices(state, locator.planner.breakers)
        self.on_full: Callable[[PendingRequest, Sequence[Limiter]], None] = _ignore
        self._refresh_ns = 0

    def schedule(
        self, pending: PendingRequest, resume: Resume, unreachable: Sequence[Candidate] = (), reason: str = ""
    ) -> Start | Wait | Refuse:
        """Decide for a request. `reason` says why the last of some candidates is `unreachable`."""
        if not unreachable:
            first, search = self._locator.first(pending.flow, pending), pending.search
            if first is None or pending.is_retry or search.tried or search.spillover or first.key in pending.path:
                if first is not None and self._is_senders_own(pending, first):
                    return pending.refusal(self._state.id, outcomes.NO_WAY, Reason.RETURNED.value)
            elif (
                not first.needs_placement
                and ((load := first.subset or first.backend) is None or load.active < load.room)
                and (not self._balancers.has_gates or self.gate.admits(pending, first))
            ):
                return first
        found: Start | Wait | Refuse | None = self._known_wait(pending) or self._search(pending, unreachable)
        if found is None and pending.search.spillover is not None and not pending.attempts:
            found = self._on_exhausted(pending, pending.search.spillover) or self._search(pending, unreachable)
        if found is None or (isinstance(found, Wait) and pending.attempts):  # a hedged request would add to the load
            return pending.refusal(self._state.id, outcomes.NO_WAY, self._locator.why_not(pending.flow, reason))
        return self._queue(pending, found, resume, unreachable) if isinstance(found, Wait) else found

    def best(self, pending: PendingRequest, unreachable: Sequence[Candidate]) -> Candidate | None:
        """Return the candidate of a new request that cannot wait. It may have no room."""
        if pending.previous is not None and self.gate.applies(pending):  # its ticket only says that it must be claimed
            return next(self._eligible(pending, unreachable), None)
        first = None if unreachable or pending.search.tried else self._locator.first(pending.flow, pending)
        if first is not None and first.has_room and first.key not in pending.path and self.gate.admits(pending, first):
            return first
        found = self._search(pending, unreachable)
        pending.search.spillover = None
        if isinstance(found, Candidate):
            return found
        return next((it for it in self._eligible(pending, unreachable) if self.gate.admits(pending, it)), None)

    # what came of a decision

    def on_start(self, pending: PendingRequest, candidate: Candidate, to: str) -> None:
        """Note an attempt of a request that has found a backend full. `to` is its next hop."""
        search = pending.search
        assert search.spillover is not None
        is_abroad = candidate.region not in ("", self._state.settings.region)
        is_first = (candidate.key or to) in search.spillover.first
        search.moved = "" if is_first else "cross_region" if is_abroad else "moved"

    def avoid(self, pending: PendingRequest, *keys: str) -> None:
        """Keep a request from the candidates and the next hops with these keys."""
        pending.search.tried += keys

    def on_no_route(self, pending: PendingRequest, candidate: Candidate) -> None:
        """Note that no router has a next hop to a candidate."""
        pending.search.is_known |= candidate.is_known

    def on_failure(self, pending: PendingRequest, attempt: Attempt, error: ReplyFrame) -> None:
        """Learn from an attempt that has ended. Its backend may be full, or have no route for the surplus of others."""
        search, backend = pending.search, attempt.backend
        search.last_failed, search.is_transient = attempt, search.is_transient or error.is_transient
        if attempt.shortcut is not None or error.delivered or error.is_refused:
            return  # after a shortcut, the tree learns
        if error.shed or (backend is not None and search.spillover is not None and attempt.to != HERE):
            keys = (attempt.to, backend.key) if backend is not None else (attempt.to,)
            it = _spillover(pending, keys, is_healthy=backend is None or not backend.is_ejected)
            search.moved = ""
            if not error.shed:
                it.resting, it.rest_ns = it.resting + keys, self._state.now_ns + REST_NS
            elif it.refusal is None or it.refusal.shed == "busy" or error.retry_after_ms < it.refusal.retry_after_ms:
                it.refusal = error
            if error.shed == "busy" and pending.may_return(backend):
                _untry(pending, keys)
        if backend is not None and attempt.limiter is not None and search.spillover is not None:
            is_decline = bool(error.shed) and attempt.to == HERE
            attempt.limiter.on_refusal(error.shed or "full", is_decline=is_decline, has_notices=error.shed == "busy")
            if is_decline and not backend.in_flight:
                backend.on_failure(self._state.now_ns, f"it refuses although it is idle: {error.message}")

    def on_spill(self, pending: PendingRequest) -> None:
        """Note that a backend has refused a request for good. Further spills need the retry budget."""
        pending.search.has_spilled = True

    def on_returned(self, pending: PendingRequest, hub: str) -> None:
        """Note that a hub has sent a request back to be served here. It may get the request once more."""
        _untry(pending, (hub,))

    def on_hold(self, pending: PendingRequest) -> None:
        """Note that a request waits for a route. After that, it may try all candidates again."""
        search = pending.search
        search.holds, search.tried, search.last_failed, search.is_transient = search.holds + 1, (), None, False
        search.held_ns = search.held_ns or self._state.now_ns

    def defer(self, pending: PendingRequest, hub: Candidate, key: str, limiter: Limiter) -> None:
        """Let a proxied request also wait for the instance `key` behind a hub, at which this node has no free slot."""
        instance = Candidate(hub.flow, key=key, is_last_resort=hub.is_last_resort, region=hub.region, limiter=limiter)
        search = pending.search
        search.deferred, search.deferred_ns, search.moved = (*search.deferred, instance), self._state.now_ns, ""
        _spillover(pending, (key,), is_healthy=not hub.is_last_resort)
        limiter.on_needed()

    def forget_deferred(self, pending: PendingRequest) -> None:
        """Let a proxied request ask the hubs anew."""
        pending.search.deferred, pending.search.exhausted = (), ()

    def on_no_other(self, pending: PendingRequest, hub: str) -> None:
        """Note that a hub has only the instances that a proxied request already waits for."""
        pending.search.exhausted, pending.search.moved = (*pending.search.exhausted, hub), ""

    # the choice of a candidate

    def _search(self, pending: PendingRequest, unreachable: Sequence[Candidate]) -> Start | Wait | Refuse | None:
        """Return where a request may start now, its wait or its balancer's refusal. None if it has no candidate."""
        search = pending.search
        if (spillover := search.spillover) is not None:
            spillover.insists, pending.flow = False, self._locator.splits.renew(pending.flow)
            if spillover.resting and pending.waiter is not None and self._state.now_ns >= spillover.rest_ns:
                _untry(pending, spillover.resting)
                spillover.resting = ()
        if search.deferred:
            self._review_deferred(pending, unreachable)
            if free := next((it for it in search.deferred if self._has_room(pending, it)), None):
                return free
        eligible = self._eligible(pending, unreachable)
        first = next(eligible, None)
        if first is None:
            return self._wait(pending, [])
        if first.plan and first.plan.follows_shares and pending.waiter and len(pending.waiter.wait.limiters) >= MANY:
            few = [first, *(it for it in eligible if it.limiter is not None and it.limiter.has_slot)]
            if _view_of(first) and isinstance(found := self._ask_balancer(pending, iter(few)), Candidate):
                return found
            eligible = islice(self._eligible(pending, unreachable), 1, None)
        if _view_of(first) is None:
            return self._first_with_room(pending, chain((first,), eligible))
        if not isinstance(placed := self._ask_balancer(pending, chain((first,), eligible)), Refuse):
            return placed
        return self._after_refusal(pending, unreachable, first, placed)

    def _after_refusal(
        self, pending: PendingRequest, unreachable: Sequence[Candidate], first: Candidate, refusal: Refuse
    ) -> Start | Wait | Refuse | None:
        """Try the candidates that the balancer was not shown with the `first`. One may be the request's own sender."""
        spares = (structs.replace(it, is_last_resort=False) for it in self._locator.candidates(pending.flow, "listing"))
        if any(self._is_senders_own(pending, it) for it in spares):
            return pending.refusal(self._state.id, outcomes.NO_WAY, Reason.RETURNED.value)
        eligible = self._eligible(pending, unreachable)
        unseen = (it for it in eligible if _view_of(it) is None or it.plan is not first.plan or not it.is_known)
        return self._first_with_room(pending, unseen, refusal)

    def _review_deferred(self, pending: PendingRequest, unreachable: Sequence[Candidate]) -> None:
        """Forget the deferred instances that have failed, and all if one is `unreachable` or the service has changed.

        A leaf sees no such change. So now and then, one of the waiting requests forgets them and asks the hubs again.
        """
        search, now_ns = pending.search, self._state.now_ns
        search.deferred = tuple(it for it in search.deferred if it.key not in search.tried)
        if any(it in unreachable for it in search.deferred):
            self.forget_deferred(pending)
        if pending.waiter is None or now_ns - search.deferred_ns < FRESH_NS:
            return
        has_changed = self._queues.of(pending.waiter.wait.limiters).changed_ns > search.deferred_ns
        if has_changed or (now_ns >= self._refresh_ns and not any(it.has_room for it in _limiters(search.deferred))):
            self._refresh_ns = now_ns + REVIEW_NS
            self.forget_deferred(pending)

    def _eligible(self, pending: PendingRequest, unreachable: Sequence[Candidate]) -> Iterator[Candidate]:
        """Yield the candidates that a request may go to. The surplus of healthy backends spares the last resorts."""
        avoid, exhausted, is_surplus = pending.path + pending.search.tried, pending.search.exhausted, False
        candidates = self._locator.candidates(pending.flow, "listing")
        if pending.flow.beyond_pool and pending.may_spill and pending.queued_ms:
            candidates = _beyond_pool(candidates, pending.path)
        for it in candidates:
            if it.key in avoid:  # a local hub may have passed the request on although it has healthy instances
                is_surplus |= pending.flow.beyond_pool and it.key in pending.path and not it.is_last_resort
            elif it.is_last_resort and not it.is_probe and _is_spared(pending, it, is_surplus=is_surplus):
                continue
            elif (
                self._accepts(pending, it)
                and it not in unreachable
                and (it.backend or not (it.key in exhausted or (exhausted and not it.key)))
            ):
                yield it

    def _accepts(self, pending: PendingRequest, candidate: Candidate) -> bool:
        """A proxy needs an HTTP endpoint. A retry needs another instance than the one whose handler has failed."""
        if pending.flow.is_proxied:
            return candidate.leads_to_http
        if pending.failed_at:
            return candidate.target is not None or pending.failed_at != self._state.id
        return pending.errors.of_handler is None or candidate.backend is not None

    def _is_senders_own(self, pending: PendingRequest, candidate: Candidate) -> bool:
        """Return True if a key or a split leads back to the node of a local pool that has sent the request."""
        it, search = pending.flow.selection, pending.search
        if it is None or it.is_returned or not (it.key or it.subset) or candidate.key != pending.previous:
            return False
        is_first = not (search.tried or search.spillover or pending.is_retry or candidate.is_last_resort)
        return is_first and candidate.flow.node == pending.previous and self._state.lower == "local"

    def _first_with_room(
        self, pending: PendingRequest, candidates: Iterator[Candidate], refusal: Refuse | None = None
    ) -> Start | Wait | Refuse | None:
        """Choose among last resorts, the routes to a target, or what is left after a balancer's `refusal`.

        A leaf passes its own refused request on, because only its hub knows all instances.
        """
        full: list[Candidate] = []
        is_held, may_pass_on = False, self._state.upper == "local" and pending.flow.is_open
        for it in candidates:
            if isinstance(admitted := self.gate.ask(pending, it), Refuse):
                refusal = refusal or admitted
            elif it.limiter is None:
                if not full and (refusal is None or may_pass_on):
                    return it
            elif admitted is None:
                is_held = True
                full.append(it)
            elif self._has_room(pending, it):
                return it
            else:
                full.append(it)
                _spillover(pending, (it.key,), is_healthy=not it.is_last_resort)
        return self._wait(pending, full, has_room=is_held) if full or refusal is None else refusal

    def _ask_balancer(self, pending: PendingRequest, candidates: Iterator[Candidate]) -> Start | Wait | Refuse | None:
        offered, probes = self._offer(pending, candidates)
        views, now_ns = tuple(offered), self._state.now_ns
        full = [it for view, it in offered.items() if view.state == "full"]
        nearest = [view for view in views if view.level == views[0].level]
        if is_crowded := all(view.state != "free" for view in nearest):
            _spillover(pending, tuple(offered[view].key for view in nearest), is_healthy=True)
        if len(full) == len(views):
            if probe := next((it for it in probes if self.gate.admits(pending, it)), None):
                return probe
            if not (views and (pending.flow.key or self.gate.applies(pending))):
                return self._wait(pending, full)
        request = RequestView(pending, partial(self._expected_wait_ns, pending, full))
        choice = self._balancers.of(pending.flow.service).choose(now_ns, request, views)
        if isinstance(choice, balancer.Refusal):
            return self.gate.reply(pending, choice)
        if not isinstance(choice, CandidateView):
            return self._wait(pending, list(offered.values()), has_room=len(full) < len(views))
        chosen = offered[choice]
        if choice.state == "full":
            others = [it for it in offered.values() if it is not chosen]
            return self._wait(pending, [chosen, *others], has_room=len(full) < len(views), is_bound=True)
        if is_crowded:
            self.on_full(pending, limiters := _limiters(full))
            for limiter in limiters:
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
        others = (it for view, it in offered.items() if it.choice is other and view.state != "full")
        return next((it for it in others if self.gate.admits(pending, it)), chosen)

    def _offer(
        self, pending: PendingRequest, candidates: Iterator[Candidate]
    ) -> tuple[dict[CandidateView, Candidate], list[Candidate]]:
        """Return the candidates for the balancer by their views, and the half-open ones that are due for a probe."""
        offered: dict[CandidateView, Candidate] = {}
        probes: list[Candidate] = []
        for _, of_plan in groupby(candidates, attrgetter("plan")):
            if any(view.state == "free" for view in offered):
                break
            nearer = next(reversed(offered)).level + 1 if offered else 0
            for it in of_plan:
                if it.limiter is None or it.backend is None:
                    continue
                view, is_withheld = _view_of(it), self._is_withheld(pending, it)
                is_claimed = pending.flow.is_proxied and it.backend.shared_limit != ""
                if view is not None and (nearer or is_withheld or is_claimed):
                    view = structs.replace(
                        view,
                        level=nearer + view.level,
                        rtt_ns=view.rtt_ns * (2 if is_claimed else 1),  # one round trip for the slot, one for the call
                        share=0.0 if nearer else view.share,
                        _slots=None if is_withheld else it.subset or it.backend,
                    )
                if view is not None:
                    offered[view] = it
                elif it.is_probe and it.limiter.has_room and not is_withheld:
                    probes.append(it)
        return offered, probes

    def _has_room(self, pending: PendingRequest, candidate: Candidate) -> bool:
        assert candidate.limiter is not None
        return candidate.limiter.has_room and not self._is_withheld(pending, candidate)

    def _is_withheld(self, pending: PendingRequest, candidate: Candidate) -> bool:
        """Return True if a request must leave a candidate to the waiting ones, or would be late there."""
        limiter = candidate.limiter
        assert limiter is not None
        is_behind = pending.waiter is None and limiter.is_wanted
        if (is_behind and limiter in limiter.queue.freed) or candidate.key in pending.search.exhausted:
            return True
        return bool(limiter.refusal) and ((is_behind and not limiter.free_slots) or self._is_too_far(pending, limiter))

    def _is_too_far(self, pending: PendingRequest, limiter: Limiter) -> bool:
        """Return True if a request has spent half of its time, and a node may need longer than the rest."""
        left_ns, waited_ns = pending.deadline_ns - self._state.now_ns, self._state.now_ns - pending.started_ns
        return limiter.samples > 0 and left_ns < min(waited_ns, 2 * limiter.gap_ns * limiter.slots, LATE_NS)

    def _expected_wait_ns(self, pending: PendingRequest, full: Sequence[Candidate]) -> float:
        limiters = _limiters((*full, *pending.search.deferred))
        if pending.waiter is not None or not limiters:
            return 0.0
        return self._queues.of(limiters).expected_wait_ns(self._lane_of(pending), self._rank(pending), limiters)

    def _lane_of(self, pending: PendingRequest) -> tuple[tuple[str, str], object]:
        """Return the caller and the kind of a request."""
        caller, identity = pending.envelope.client, pending.envelope.identity
        if identity is not None and self._balancers.selected(pending.flow.service).binding.queues_by_caller:
            caller = identity.subject
        return (pending.path[0], caller), _kind_of(pending)

    def _rank(self, pending: PendingRequest) -> float:
        return self._balancers.of(pending.flow.service).rank(self._state.now_ns, RequestView(pending))

    # the queue

    def _wait(
        self, pending: PendingRequest, full: Sequence[Candidate], *, has_room: bool = False, is_bound: bool = False
    ) -> Start | Wait | None:
        """Return the wait for some candidates.

        Waiting here gains nothing if the only candidate has a queue of its own, or if the handlers decline. The request
        then goes to the least busy candidate.
        """
        search = pending.search
        candidates = [*(it for it in full if it.key not in search.exhausted), *search.deferred]
        if not (limiters := _limiters(candidates)):
            return None
        has_choice = pending.may_spill or candidates[0].expects_others
        is_alone = len(limiters) == 1 and not (has_choice or pending.shares_slots_with(candidates[0].backend))
        if (
            not has_room
            and all(it.has_refused and it.has_slot and (is_alone or it.refusal == "full") for it in limiters)
            and (admitted := _limiters([it for it in candidates if self.gate.admits(pending, it)]))
        ):
            _spillover(pending, (), is_healthy=False).insists = True
            least = min(admitted, key=attrgetter("taken"))
            return next(it for it in candidates if it.limiter is least)
        if is_bound and not search.deferred:
            return Wait(limiters, is_bound=True, is_common=not has_room and not search.tried)
        counted = min(limiters, key=lambda it: (it.meter is None, it.waiting))
        limiters.remove(counted)
        is_special = bool(search.tried or pending.is_retry or search.deferred)
        is_special = is_special or any(it.refusal and self._is_too_far(pending, it) for it in (counted, *limiters))
        return Wait([counted, *limiters], is_common=not (has_room or is_special))

    def _known_wait(self, pending: PendingRequest) -> Wait | None:
        """Return the wait of the requests that a new one lines up behind, if they have many candidates."""
        queue = self._queues.services.get(pending.flow.service)
        if queue is None or not queue.length or pending.is_retry or pending.flow.key or not pending.search.is_new:
            return None
        wait = None if self.gate.applies(pending) else queue.waiters.waits.get(_kind_of(pending))
        return wait if wait is not None and wait.is_common and len(wait.limiters) >= MANY else None

    def _queue(
        self, pending: PendingRequest, wait: Wait, resume: Resume, unreachable: Sequence[Candidate]
    ) -> Wait | Refuse:
        self.on_full(pending, wait.limiters)
        queue, rank = self._queues.of(wait.limiters), self._rank(pending)
        if pending.is_surplus and not self._may_pass(pending, queue, rank):
            return self._refuse(pending, wait, "busy")
        spillover = _spillover(pending, (), is_healthy=False)
        is_narrowed = pending.flow.hub or pending.flow.node  # else it finds new instances from here
        waiter = Waiter(
            wait,
            *self._lane_of(pending),
            since_ns=RequestView(pending).since_ns,
            deadline_ns=max(self._state.now_ns, pending.deadline_ns - pending.transit_ms * NS_PER_MS),
            search=partial(self._search_again, pending, unreachable),
            resume=partial(self._resume, pending, resume),
            rank=rank,
            stay_ns=self._stay_ns(pending, wait) if pending.may_spill else 0,
            wait_for_ready=pending.wait_for_ready,
            has_waited=pending.queued_ms * NS_PER_MS >= SHORT_NS if pending.may_spill else spillover.has_waited,
            others=self.recalls.count_others(pending.flow.service)
            if is_narrowed and self._may_recall(pending)
            else None,
        )
        if (refusal := queue.enqueue(waiter)) is not None:
            return self._refuse(pending, wait, refusal)
        pending.state, pending.waiter, spillover.has_waited = TRANSITIONS[pending.state]["queue"], waiter, True
        return wait

    def _may_pass(self, pending: PendingRequest, queue: ServiceQueue, rank: float) -> bool:
        """Return True if a claim that `is_surplus` outranks the waiting requests, or is much older."""
        if queue.length and rank != queue.best_rank:
            return rank < queue.best_rank
        since_ns = min((it.since_ns for it in queue.waiters.heads()), default=self._state.now_ns)
        return RequestView(pending).since_ns + PASSING_ROUND_TRIPS * self.return_ns(pending) < since_ns

    def _search_again(self, pending: PendingRequest, unreachable: Sequence[Candidate]) -> Start | Wait | Refuse | None:
        found = self._search(pending, unreachable)
        if isinstance(found, Wait):
            self.on_full(pending, found.limiters)
        return found

    def _resume(self, pending: PendingRequest, resume: Resume, found: Start | Refuse | Refusal | None) -> None:
        assert pending.waiter is not None
        wait = pending.waiter.wait
        pending.search_again()
        resume(pending, self._refuse(pending, wait, found) if isinstance(found, str) else found)

    def _refuse(self, pending: PendingRequest, wait: Wait, refusal: Refusal) -> Refuse:
        service, limiters = pending.flow.service, wait.limiters
        if refusal == "busy" and pending.previous is not None:
            self.notices.on_busy(service, pending.previous, limiters)
        why = f"{service!r} is at its limit, with {sum(it.taken for it in limiters)} requests in flight"
        if refusal == "expired":
            why = "no instance had room before the deadline"
        wait_ms = self._queues.of(limiters).retry_after_ms(limiters)
        reply = pending.refusal(self._state.id, outcomes.FULL, f"{why}; retry later, or add instances", wait_ms)
        return structs.replace(reply, shed="busy" if refusal == "busy" else "full")

    def _on_exhausted(self, pending: PendingRequest, spillover: Spillover) -> Refuse | None:
        """Return the refusal of the last backend. None if the request starts anew, because the full ones are gone."""
        refusal = spillover.refusal
        if refusal is None or not (pending.may_spill or refusal.shed == "full" or self._may_recall(pending)):
            if refusal is not None:  # it was recalled, and this node decides
                _untry(pending, spillover.first)
            pending.search.spillover, pending.search.moved = None, ""
            return None
        if refusal.shed == "busy" and pending.previous is not None:
            self.notices.on_busy(pending.flow.service, pending.previous, ())
        return refusal

    def _may_recall(self, pending: PendingRequest) -> bool:
        """Return True if the sender has chosen this node for lack of another, and can take the request back."""
        sender = None if pending.may_spill or pending.previous is None else self._state.member(pending.previous)
        return sender is not None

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
        has_rivals = any(not it.stay_ns or it.kind != _kind_of(pending) for it in heads)
        has_rivals = has_rivals or any(it.sharing and it.sharing.has_rivals(it) for it in wait.limiters)
        competing_ns = 0
        if has_rivals or self.notices.has_others(pending.flow.service, pending.previous):
            competing_ns = COMPETING_NS if pending.envelope.priority > 0 else pending.queued_ms * NS_PER_MS
        return max(STAY_NS_MIN, self.return_ns(pending), min(COMPETING_NS, competing_ns))


def _ignore(pending: PendingRequest, limiters: Sequence[Limiter]) -> None:
    pass


def _spillover(pending: PendingRequest, keys: tuple[str, ...], *, is_healthy: bool) -> Spillover:
    """Note that the backend with these keys has no room."""
    it = pending.search.spillover = pending.search.spillover or Spillover(keys, is_healthy)
    return it


def _untry(pending: PendingRequest, keys: tuple[str, ...]) -> None:
    pending.search.tried = tuple(key for key in pending.search.tried if key not in keys)


def _kind_of(pending: PendingRequest) -> object:
    """Return the same value for requests with the same candidates."""
    return pending.flow.kind, pending.path


def _beyond_pool(candidates: Iterator[Candidate], path: Sequence[str]) -> Iterator[Candidate]:
    """Skip the peers of the local hub at which a request has waited, unless no other candidate is healthy.

    That hub offers them its waiting requests itself. From here, this one would compete with its own queue.
    """
    has_others = False
    for it in candidates:
        is_peer = it.choice is not None and it.choice.priority[0] == SEEN
        has_others |= not (is_peer or it.is_last_resort)
        if not (is_peer and has_others) or it.key in path:
            yield it


def _is_spared(pending: PendingRequest, it: Candidate, *, is_surplus: bool) -> bool:
    """Return True if a last resort does not get a request. A proxy may have seen only some instances of a hub."""
    needs_health = pending.search.spillover is not None and pending.search.spillover.needs_health
    return needs_health and not pending.search.deferred if it.backend is None else needs_health or is_surplus


def _view_of(candidate: Candidate) -> CandidateView | None:
    return None if candidate.choice is None or candidate.is_last_resort else candidate.choice.view


def _limiters(candidates: Sequence[Candidate]) -> list[Limiter]:
    return list({it.limiter: None for it in candidates if it.limiter is not None})
