"""The requests of listeners that look for a slot. They have the same queues and balancers as all others."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from msgspec import Struct, structs

from mpreg_client.wire import outcomes
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.requests.breakers import Backend, CircuitBreakers
from mpreg_node.features.requests.frames import ReplyFrame, RequestFrame
from mpreg_node.features.requests.limiter import Limiter, Shed
from mpreg_node.features.requests.picker import Picker
from mpreg_node.features.requests.picks import Pick, leads_to_http
from mpreg_node.features.requests.placement import Constraints, Placed, Placement
from mpreg_node.features.requests.remote_limits import RemoteInstance
from mpreg_node.features.requests.request_state import PendingRequest
from mpreg_node.features.requests.search import Search
from mpreg_node.kernel.state import NodeState


class Found(NamedTuple):
    """The attempt `number`. `route` describes the request for the next hub. `instance` names a deferred one."""

    number: int
    pick: Pick
    route: RequestFrame | None = None
    instance: str = ""


class Deferred(NamedTuple):
    """An instance behind the hub of a `pick`, which had no slot."""

    key: str
    instance: Backend | RemoteInstance
    pick: Pick
    hub: Backend | None


class ListenerSearch(Struct):
    """One request. `attempt` is the number of its last one."""

    listener: str
    request: PendingRequest
    within: Constraints
    is_new: bool
    deferred: dict[Limiter, Deferred] = {}
    attempt: int = 0
    reason: str = ""


class ListenerSearches:
    """The open searches by number. `InstanceSearch` in `api/instance_search.py` documents the methods."""

    def __init__(self, state: NodeState, picker: Picker, placement: Placement, breakers: CircuitBreakers) -> None:
        self._state, self._picker, self._placement, self._breakers = state, picker, placement, breakers
        self._searches: dict[int, ListenerSearch] = {}
        self._number = 0

    def demand(self) -> Counter[str]:
        """Count the requests of this node's listeners, running or waiting, by service."""
        own = (it.request.flow.service for it in self._searches.values() if it.request.previous is None)
        return self._picker.demand() + Counter(own)

    def open(self, listener: str, route: RequestFrame) -> int | str:
        """Return the number of a new search, or why there is none."""
        if isinstance(request := self._picker.request_of(route, ()), str):
            return request
        self._number += 1
        self._searches[self._number] = ListenerSearch(listener, request, Constraints(leads_to_http), is_new=True)
        return self._number

    def next(self, answer: Callable[[object], None], number: int, avoid: tuple[str, ...]) -> None:
        """`answer` gets a `Found`, a refusal as a `ReplyFrame`, or why there is no backend."""
        it = self._searches[number]
        request, is_new, it.is_new = it.request, it.is_new, False
        request.search.tried = tuple(dict.fromkeys(request.search.tried + avoid))
        it.within.instances[:] = (limiter for limiter, each in it.deferred.items() if each.key not in avoid)
        if is_new and self._state.draining and request.previous is None and not avoid:
            answer(f"{self._state.id} is draining")
        elif is_new and (direct := self._picker.picks.direct(request, it.listener)) is not None:
            answer(self._begin(it, *direct))
        else:
            self._place(it, answer)

    def _place(self, it: ListenerSearch, answer: Callable[[object], None]) -> None:
        while not isinstance(
            found := self._placement.place(it.request, it.within, partial(self._resume, it, answer)), str
        ):
            if (outcome := self._take(it, found)) is not None:
                answer(outcome)
                return

    def _resume(self, it: ListenerSearch, answer: Callable[[object], None], found: Placed) -> None:
        if found is None or (outcome := self._take(it, found)) is None:
            self._place(it, answer)
        else:
            answer(outcome)

    def _take(self, it: ListenerSearch, found: Placed) -> Found | ReplyFrame | str | None:
        """Return the outcome of `next`, or None to search on."""
        search = it.request.search
        search.moved = ""
        if found is None:
            return self._on_exhausted(it)
        if isinstance(found, ReplyFrame):
            return found
        if isinstance(found, Limiter):
            deferred = it.deferred[found]
            begun = self._begin(it, deferred.pick, deferred.hub, deferred.key)
            self._picker.start_at(begun.number, deferred.instance)
            return begun
        if not isinstance(pick := self._picker.picks.of(found, it.request, it.listener), str):
            return self._begin(it, pick, found.backend)
        it.within.unreachable.append(found)
        it.reason = pick
        return None

    def _on_exhausted(self, it: ListenerSearch) -> str:
        request = it.request
        reason = self._picker.picks.why_not(request, it.reason)
        request.search, it.within, it.is_new = Search(), Constraints(leads_to_http), True  # a route may appear
        return reason

    def _begin(self, it: ListenerSearch, pick: Pick, backend: Backend | None, instance: str = "") -> Found:
        request, now_ns = it.request, self._state.now_ns
        it.attempt = self._picker.add(it.listener, pick, backend, "", True)
        if request.search.spillover is not None:
            request.search.on_spilled(instance or pick.key, is_abroad=pick.is_abroad)
        if pick.route is None:
            return Found(it.attempt, pick)
        route = RequestFrame.of(
            it.listener,
            pick.route.flow(),
            request.envelope,
            request.path,
            budget_ms=max(1, (request.deadline_ns - now_ns) // NS_PER_MS),
            hops_left=request.hops_left,
            may_spill=request.has_choice(backend),
            queued_ms=request.waited_ms(now_ns),
        )
        return Found(it.attempt, pick, route, instance)

    def abandon(self, number: int) -> None:
        """Undo a `next` whose outcome nobody awaits."""
        it = self._searches[number]
        if it.request.waiter is not None:
            self._breakers.queues.cancel(it.request.waiter)
            it.request.search_again()
        elif self._picker.is_open(it.attempt):
            self._picker.end(it.listener, it.attempt, None, "", False)

    def defer(self, number: int, attempt: int, pick: Pick, key: str) -> None:
        it, claim = self._searches[number], self._picker.claim_of(attempt)
        assert claim.instance is not None
        it.deferred[claim.instance.limiter] = Deferred(key, claim.instance, pick, claim.attempt.backend)
        it.request.search.on_full(key, is_healthy=not pick.is_last_resort)
        claim.instance.limiter.on_needed()
        self._picker.end(it.listener, attempt, None, "", False)

    def on_refusal(self, number: int, attempt: int, pick: Pick, shed: Shed, message: str, retry_after_ms: int) -> None:
        it, backend = self._searches[number], self._picker.claim_of(attempt).attempt.backend
        self._picker.end(it.listener, attempt, None, "", False)
        if not shed:
            it.within.exhausted.add(pick.key)
            return
        search, reply = it.request.search, it.request.refusal(pick.to, outcomes.FULL, message, retry_after_ms)
        search.tried += (pick.key,)
        reply = structs.replace(reply, shed=shed)
        search.on_refusal(
            self._state.now_ns, reply, pick.key, is_healthy=not pick.is_last_resort, is_tracked=bool(backend)
        )
        if backend is not None:
            backend.limiter.on_refusal(shed, is_decline=False)

    def close(self, number: int) -> None:
        request = self._searches.pop(number).request
        if request.search.moved and request.previous is None:
            self._breakers.overload.add(self._state.now_ns, request.flow.service, request.search.moved)
