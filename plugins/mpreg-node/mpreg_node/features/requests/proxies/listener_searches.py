"""The requests of listeners that look for a slot. They have the same queues and balancers as all others."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from msgspec import Struct, structs

from mpreg_client.wire import outcomes
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.requests.capacity.chooser import Constraints
from mpreg_node.features.requests.capacity.limiter import Limiter, Shed
from mpreg_node.features.requests.capacity.placement import Placed, Placement
from mpreg_node.features.requests.capacity.search import Search
from mpreg_node.features.requests.capacity.service_queue import REVIEW_NS
from mpreg_node.features.requests.health.breakers import Backend, CircuitBreakers
from mpreg_node.features.requests.lifecycle.frames import ReplyFrame, RequestFrame
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.proxies.picker import Picker
from mpreg_node.features.requests.proxies.picks import Pick, leads_to_http
from mpreg_node.features.requests.proxies.remote_limits import RemoteInstance
from mpreg_node.features.requests.routing.locator import Candidate
from mpreg_node.kernel.state import NodeState

FRESH_NS = 500 * NS_PER_MS
"""After this time, a request that waits for deferred instances may ask their hubs again."""

UNROUTED_NS = NS_PER_S
"""A hub says within this time that it has no route. If it takes longer, the request is in its queue."""


class Found(NamedTuple):
    """The attempt `number`. `route` describes the request for the next hub. `instance` names a deferred one."""

    number: int
    pick: Pick
    route: RequestFrame | None = None
    instance: str = ""
    has_deferred: bool = False


class Deferred(NamedTuple):
    """An instance behind the hub of a `pick`, which had no slot."""

    key: str
    instance: Backend | RemoteInstance
    pick: Pick
    hub: Candidate


class ListenerSearch(Struct):
    """One request. `attempt` is the number of its last one."""

    listener: str
    request: PendingRequest
    within: Constraints
    is_new: bool
    deferred: dict[Limiter, Deferred] = {}
    deferred_ns: int = 0
    has_changed: bool = False
    """True if the instances of the service have changed since the first one was deferred."""
    attempt: int = 0
    reason: str = ""


class ListenerSearches:
    """The open searches by number. `InstanceSearch` in `api/instance_search.py` documents the methods."""

    def __init__(
        self, state: NodeState, picker: Picker, placement: Placement, breakers: CircuitBreakers, directory: Directory
    ) -> None:
        self._state, self._picker, self._placement, self._breakers = state, picker, placement, breakers
        self._searches: dict[int, ListenerSearch] = {}
        self._deferring: dict[int, ListenerSearch] = {}
        self._number = self._refresh_ns = 0
        directory.observers.append(self._on_service)

    def demand(self) -> Counter[str]:
        """Count the requests of this node's listeners, running or waiting, by service."""
        own = (it.request.flow.service for it in self._searches.values() if it.request.previous is None)
        return self._picker.demand() + Counter(own)

    def polling(self) -> list[PendingRequest]:
        """Return the requests that wait for a route in this node's listeners."""
        return [it.request for it in self._searches.values() if self._is_polling(it)]

    def _is_polling(self, it: ListenerSearch) -> bool:
        """Return True if it has found no route, and since then neither a slot nor a full backend."""
        request = it.request
        if not request.errors.no_route or request.previous is not None or request.search.spillover is not None:
            return False
        if not self._picker.is_open(it.attempt):
            return True
        claim = self._picker.claim_of(it.attempt)
        return claim.state == "routing" and self._state.now_ns - claim.attempt.sent_ns < UNROUTED_NS

    def open(self, listener: str, route: RequestFrame) -> int | str:
        """Return the number of a new search, or why there is none."""
        if isinstance(request := self._picker.request_of(route, ()), str):
            return request
        self._number += 1
        within = Constraints(leads_to_http, refresh=partial(self._refresh, self._number))
        self._searches[self._number] = ListenerSearch(listener, request, within, is_new=True)
        return self._number

    def next(self, answer: Callable[[object], None], number: int, avoid: tuple[str, ...]) -> None:
        """`answer` gets a `Found`, a refusal as a `ReplyFrame`, or why there is no backend."""
        it = self._searches[number]
        request, is_new, it.is_new = it.request, it.is_new, False
        request.search.moved = ""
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
            return self._begin(it, pick, found)
        it.within.unreachable.append(found)
        it.reason = pick
        return None

    def _on_exhausted(self, it: ListenerSearch) -> str:
        request = it.request
        reason = request.errors.no_route = self._picker.picks.why_not(request, it.reason)
        request.search, it.within, it.is_new = (
            Search(),
            Constraints(leads_to_http, refresh=it.within.refresh),
            True,
        )  # a route may appear
        return reason

    def _begin(self, it: ListenerSearch, pick: Pick, candidate: Candidate, instance: str = "") -> Found:
        request, now_ns = it.request, self._state.now_ns
        it.attempt = self._picker.add(it.listener, pick, candidate, "", True)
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
            may_spill=request.has_choice(candidate.backend),
            queued_ms=request.waited_ms(now_ns),
        )
        return Found(it.attempt, pick, route, instance, bool(it.deferred))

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
        it.deferred[claim.instance.limiter] = Deferred(key, claim.instance, pick, claim.candidate)
        it.deferred_ns, self._deferring[number] = self._state.now_ns, it
        it.request.search.on_full(key, is_healthy=not pick.is_last_resort)
        claim.instance.limiter.on_needed()
        self._picker.end(it.listener, attempt, None, "", False)

    def _on_service(self, service: str | None) -> None:
        for it in self._deferring.values():
            it.has_changed |= it.request.flow.service == service

    def _refresh(self, number: int, has_slot: bool) -> None:
        """Forget the deferred instances of a waiting request after a change. Else only a few requests do so in turn."""
        it, now_ns = self._searches[number], self._state.now_ns
        if now_ns - it.deferred_ns >= FRESH_NS and (it.has_changed or (now_ns >= self._refresh_ns and not has_slot)):
            self._refresh_ns, it.has_changed = now_ns + REVIEW_NS, False
            for known in (it.deferred, it.within.instances, it.within.exhausted):
                known.clear()

    def on_refusal(self, number: int, attempt: int, pick: Pick, shed: Shed, message: str, retry_after_ms: int) -> None:
        it, hub = self._searches[number], self._picker.claim_of(attempt).candidate
        self._picker.end(it.listener, attempt, None, "", False)
        if not shed:
            it.within.exhausted.add(pick.key)
            return
        search, reply = it.request.search, it.request.refusal(pick.to, outcomes.FULL, message, retry_after_ms)
        search.tried += (pick.key,)
        reply = structs.replace(reply, shed=shed)
        search.on_refusal(
            self._state.now_ns,
            reply,
            pick.key,
            is_healthy=not pick.is_last_resort,
            may_return=it.request.may_return(hub.backend),
        )
        if hub.limiter is not None:
            hub.limiter.on_refusal(shed, is_decline=False)

    def close(self, number: int) -> None:
        self._deferring.pop(number, None)
        request = self._searches.pop(number).request
        if request.search.moved and request.previous is None:
            self._breakers.overload.add(self._state.now_ns, request.flow.service, request.search.moved)
