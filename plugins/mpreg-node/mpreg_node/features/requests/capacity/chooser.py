"""Says where a request may start now, or what it has to wait for.

The balancer gets the healthy candidates that the request may still go to. Under a failover policy, it gets those of a
later region only while the earlier ones have no free one.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain, groupby, islice
from operator import attrgetter

from msgspec import Struct, structs

from mpreg_core.units import NS_PER_S
from mpreg_node.features.requests.balancing.views import CandidateView, RequestView
from mpreg_node.features.requests.capacity.limiter import Limiter
from mpreg_node.features.requests.capacity.waiters import Wait
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.routing.locator import Candidate, Locator
from mpreg_node.features.requests.routing.planner import SEEN
from mpreg_node.kernel.state import NodeState

MANY = 32
"""With so many candidates, waiters share their `Wait`, and a balancer that follows the shares sees few full ones."""

LATE_NS = NS_PER_S
"""With more time left, no node is too far for a request."""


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


class Chooser:
    """Asks the balancers of a node, and keeps their choices within health, policies and limits."""

    def __init__(self, state: NodeState, locator: Locator) -> None:
        self._state, self._locator = state, locator
        self._balancers, self._queues = locator.planner.balancers, locator.planner.breakers.queues

    def rank(self, pending: PendingRequest) -> float:
        return self._balancers.of(pending.flow.service).rank(self._state.now_ns, RequestView(pending))

    def search(self, pending: PendingRequest, within: Constraints) -> Candidate | Limiter | Wait | None:
        """Return where a request may start now, what it has to wait for, or None if it has no candidate."""
        if (spillover := pending.search.spillover) is not None:
            spillover.insists, pending.flow = False, self._locator.splits.renew(pending.flow)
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
        candidates = self._locator.candidates(pending.flow, "listing")
        if pending.flow.beyond_pool and pending.may_spill and pending.queued_ms:
            candidates = _beyond_pool(candidates, pending.path)
        for it in candidates:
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
        return limiter.samples > 0 and left_ns < min(waited_ns, 2 * limiter.gap_ns * limiter.slots, LATE_NS)

    def _is_resting(self, pending: PendingRequest) -> bool:
        return pending.search.spillover is not None and self._state.now_ns < pending.search.spillover.rest_ns

    def _expected_wait_ns(self, pending: PendingRequest, within: Constraints, full: Sequence[Candidate]) -> float:
        limiters = [*_limiters(full), *within.instances]
        if pending.waiter is not None or not limiters:
            return 0.0
        return self._queues.of(limiters).expected_wait_ns(lane_of(pending), self.rank(pending), limiters)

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


def lane_of(pending: PendingRequest) -> tuple[object, object]:
    """Return the caller and the kind of a request. That of a listener has no id."""
    return (pending.path[0], pending.envelope.client), (pending.flow.kind, pending.path, not pending.id)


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


def _is_spared(pending: PendingRequest, it: Candidate, within: Constraints, *, is_surplus: bool) -> bool:
    """Return True if a last resort does not get a request. A listener may have seen only some instances of a hub."""
    if it.backend is None:
        return pending.search.needs_health and not within.instances
    return pending.search.needs_health or is_surplus


def _view_of(candidate: Candidate) -> CandidateView | None:
    return None if candidate.choice is None or candidate.is_last_resort else candidate.choice.view


def _limiters(candidates: Sequence[Candidate]) -> list[Limiter]:
    return list({it.limiter: None for it in candidates if it.limiter is not None})
