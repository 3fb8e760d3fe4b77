"""The requests of `InstanceSearch`, by number. They ask the scheduler, and leave holds and retries to their proxy."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from msgspec import Struct, structs

from mpreg_client.wire import outcomes
from mpreg_node.features.requests.capacity.scheduler import Refuse, Start
from mpreg_node.features.requests.capacity.search import Search
from mpreg_node.features.requests.health.breakers import Backend
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.numbered.attempts import NumberedAttempts
from mpreg_node.features.requests.proxies.calls import Parts
from mpreg_node.features.requests.proxies.messages import NoRoom
from mpreg_node.features.requests.proxies.picks import Pick, RouteState
from mpreg_node.features.requests.routing.locator import Candidate


class Found(NamedTuple):
    """The attempt `number`. `route` describes the request for the next hub. `instance` names a deferred one."""

    number: int
    pick: Pick
    route: RouteState | None
    instance: str
    has_deferred: bool


class NumberedSearch(Struct):
    """One request. `attempt` is the number of its last one. `deferred` has instances with their hubs, by key."""

    listener: str
    request: PendingRequest
    deferred: dict[str, tuple[Candidate, Backend]] = {}
    attempt: int = 0
    is_first: bool = True


class NumberedSearches:
    """`api/load_balancing/instance_search.py` documents the methods."""

    def __init__(self, parts: Parts, attempts: NumberedAttempts) -> None:
        self._state, self._picks, self._attempts = parts.state, parts.picks, attempts
        self._scheduler, self._locator = parts.requests.scheduler, parts.requests.locator
        self.open: dict[int, NumberedSearch] = {}
        self._number = 0

    def demand(self) -> Counter[str]:
        """Count the requests of this node's proxies, running or waiting, by service."""
        own = (it.request.flow.service for it in self.open.values() if it.request.previous is None)
        return self._attempts.demand() + Counter(own)

    def polling(self) -> list[PendingRequest]:
        """Return the requests that have found no route, and since then neither a slot nor a full backend."""
        own = (it for it in self.open.values() if it.request.errors.no_route and it.request.previous is None)
        return [it.request for it in own if it.request.search.spillover is None and not self._has_slot(it)]

    def _has_slot(self, it: NumberedSearch) -> bool:
        return it.attempt in self._attempts.open and self._attempts.open[it.attempt].has_slot

    def begin(self, listener: str, route: RouteState) -> int | str:
        """Return the number of a new search, or why there is none."""
        if isinstance(request := self._picks.request_of(route, ()), str):
            return request
        self._number += 1
        self.open[self._number] = NumberedSearch(listener, request)
        return self._number

    def next(self, answer: Callable[[object], None], number: int, avoid: tuple[str, ...]) -> None:
        """`answer` gets a `Found`, a `NoRoom`, or why there is no backend."""
        it = self.open[number]
        request, it.is_first = it.request, not avoid
        if self._state.draining and request.search.is_new and request.previous is None and not (avoid or it.attempt):
            answer(f"{self._state.id} is draining")
            return
        self._scheduler.avoid(request, *(key for key in avoid if key not in request.search.tried))
        request.flow = self._locator.splits.assign(request.flow, is_largest=bool(avoid))
        self._on_decision(it, answer, request, None)

    def _on_decision(
        self, it: NumberedSearch, answer: Callable[[object], None], request: PendingRequest, found: object
    ) -> None:
        resume, unreachable, reason = partial(self._on_decision, it, answer), list[Candidate](), ""
        while isinstance(found := found or self._scheduler.schedule(request, resume, unreachable, reason), Start):
            if not isinstance(begun := self._begin(it, found), str):
                answer(begun)
                return
            unreachable.append(found)
            found, reason = None, begun
        if isinstance(found, Refuse) and found.code == outcomes.FULL.code:
            answer(NoRoom(found.message, found.retry_after_ms, found.shed == "busy"))
        elif isinstance(found, Refuse):
            request.errors.no_route, request.search = found.message, Search()  # a route may appear
            answer(found.message)

    def _begin(self, it: NumberedSearch, at: Candidate) -> Found | str:
        request = it.request
        hub, instance = it.deferred[at.key] if any(each is at for each in request.search.deferred) else (at, None)
        if isinstance(pick := self._picks.of(hub, request, it.listener), str):
            return pick
        it.attempt = self._attempts.add(it.listener, pick, hub, "", is_first=it.is_first, is_started=True)
        if instance is not None:
            self._attempts.open[it.attempt].instance = instance
            self._attempts.start(self._attempts.open[it.attempt])
        if request.search.spillover is not None:
            self._scheduler.on_start(request, at, pick.key)
        route = None if pick.route is None else self._picks.route_of(request, pick, hub)
        return Found(it.attempt, pick, route, instance.key if instance else "", bool(request.search.deferred))

    def abandon(self, number: int) -> None:
        """Undo a `next` whose outcome nobody awaits."""
        it = self.open[number]
        if it.request.waiter is not None:
            self._locator.planner.breakers.queues.cancel(it.request.waiter)
            it.request.search_again()
        elif it.attempt in self._attempts.open:
            self._end(it.attempt)

    def defer(self, number: int, attempt: int, key: str) -> None:
        it, ended = self.open[number], self._attempts.open[attempt]
        assert ended.instance is not None
        it.deferred[key] = ended.candidate, ended.instance
        self._scheduler.defer(it.request, ended.candidate, key, ended.instance.limiter)
        self._end(attempt)

    def on_refusal(self, number: int, attempt: int, pick: Pick, full: NoRoom | None) -> None:
        request, near = self.open[number].request, self._attempts.open[attempt].attempt.near
        self._end(attempt)
        if full is None and request.search.deferred:
            self._scheduler.on_no_other(request, pick.key)
            return
        self._scheduler.avoid(request, pick.key)
        if full is not None:
            error = request.refusal(pick.to, outcomes.FULL, full.message, full.retry_after_ms)
            self._scheduler.on_failure(request, near, structs.replace(error, shed="busy" if full.is_busy else "full"))

    def _end(self, attempt: int) -> None:
        self._attempts.end(attempt, None, "", 0, False, False)

    def close(self, number: int) -> None:
        request = self.open.pop(number).request
        if request.search.moved and request.previous is None:
            self._locator.planner.breakers.overload.add(self._state.now_ns, request.flow.service, request.search.moved)
