"""The ideal queue: one queue for all regions, without a network, that knows the costs and the caches.

It serves by priority, then in the order of arrival. A request takes the free instance with its earliest first item. It
waits for a full one with a longer prefix, but no longer than the prefill that this saves. It starts only where it ends
in time, and is refused only when no instance can do that any more.

It keeps to tags, but ignores keys, weights and policies, and does not plan ahead. So it is a reference, and no bound.
"""

from bisect import insort
from collections.abc import Callable, Collection, Sequence
from functools import cache, partial
from heapq import heappop, heappush
from itertools import count
from math import inf

from mpreg_client.wire.outcomes import NO_WAY
from mpreg_testkit.traces.cache import PrefixCache
from mpreg_testkit.traces.model import Instance, Pairs, Request, Result, Work, work_of


def ideal_queue(requests: Sequence[Request], instances: Sequence[Instance], timeout_s: float) -> list[Result]:
    """Return the result of each request. They must be in the order of arrival."""
    return _Queue(requests, instances, timeout_s).play()


class _Queue:
    """Requests and instances go by their indexes, `row` and `number`."""

    def __init__(self, requests: Sequence[Request], instances: Sequence[Instance], timeout_s: float) -> None:
        self._requests, self._instances, self._timeout_s = requests, instances, timeout_s
        self._results: dict[int, Result] = {}
        self._slots = [it.slots for it in instances]
        kinds: dict[object, list[int]] = {}
        self._peers: list[list[int]] = []  # a heap of the free instances that are alike, of which only the first counts
        for number, it in enumerate(instances):
            self._peers.append(kinds.setdefault(number if it.cache else (it.region, it.speed, *it.tags.items()), []))
            self._peers[number].append(number)
        self._kinds = list(kinds.values())
        self._caches = {number: PrefixCache(it.cache) for number, it in enumerate(instances) if it.cache}
        regions = {region: place for place, region in enumerate(dict.fromkeys(it.region for it in instances))}
        self._places = [(regions[it.region], number) for number, it in enumerate(instances)]
        self._allowed = cache(self._having)
        self._fastest = cache(lambda tags: max(instances[it].speed for it in self._allowed(tags)))
        self._waiting: list[tuple[int, int]] = []  # (-priority, row), sorted; it may have some with a result
        self._events: list[tuple[float, int, int, Callable[[], object]]] = []  # (time, number, order, act)
        self._order = count()
        self._now_s = 0.0

    def play(self) -> list[Result]:
        for row, request in enumerate(self._requests):
            self._run_until(request.arrival_s)
            if not self._allowed(request.tags):
                self._results[row] = Result(request, NO_WAY.code)
            elif self._least_s(request) > self._timeout_s:
                self._results[row] = Result(request, "timeout")
            elif not self._settle(row):
                insort(self._waiting, (-request.priority, row))
        self._run_until(inf)
        return [self._results.get(row) or Result(it, "overloaded") for row, it in enumerate(self._requests)]

    def _having(self, tags: Pairs) -> frozenset[int]:
        return frozenset(number for number, it in enumerate(self._instances) if it.tags.items() >= set(tags))

    def _least_s(self, request: Request) -> float:
        return (request.cost_s - (request.prefill_s if self._caches else 0.0)) / self._fastest(request.tags)

    def _at(self, at_s: float, number: int, act: Callable[[], object]) -> None:
        heappush(self._events, (at_s, number, next(self._order), act))

    def _run_until(self, until_s: float) -> None:
        while self._events and self._events[0][0] <= until_s:
            self._now_s, _, _, act = heappop(self._events)
            act()
        self._now_s = until_s

    def _settle(self, row: int) -> bool:
        """Start or refuse a request, unless it is to wait. Return True if it has its result."""
        request = self._requests[row]
        if row in self._results:
            return True
        waited_s, allowed = self._now_s - request.arrival_s, self._allowed(request.tags)
        if waited_s + self._least_s(request) > self._timeout_s:
            self._results[row] = Result(request, "overloaded")
            return True
        free = (it[0] for it in self._kinds if it)
        works = ((number, self._work(request, number)) for number in free if number in allowed)
        in_time = {number: it for number, it in works if waited_s + it.cost_s <= self._timeout_s}
        if not in_time:
            return False
        number = min(in_time, key=lambda it: (in_time[it].first_item_s, self._tie_break(request, it)))
        work = in_time[number]
        spare_s = (self._timeout_s - work.cost_s) / 2  # a wait by choice must leave it time to run
        until_s = request.arrival_s + min(self._saving_s(request, work, allowed), spare_s)
        if self._now_s < until_s:
            self._at(until_s, len(self._instances), partial(self._settle, row))
            return False
        self._start(row, number, work)
        return True

    def _work(self, request: Request, number: int) -> Work:
        cached = self._caches[number].match(request.prefixes) if number in self._caches else 0
        return work_of(request, self._instances[number], cached)

    def _tie_break(self, request: Request, number: int) -> tuple[object, ...]:
        """With caches, new prompts must spread, or they would evict each other at the first instance."""
        it = self._instances[number]
        return -it.speed, it.region != request.region, -self._slots[number] if it.cache else 0, self._places[number]

    def _saving_s(self, request: Request, work: Work, allowed: Collection[int]) -> float:
        """Return the most that a full instance with a longer prefix saves, against `work` at a free one."""
        saving_s = 0.0
        for number in (it for it in self._caches if it in allowed and not self._slots[it]):
            if (there := self._work(request, number)).cached > work.cached:
                unaided = work_of(request, self._instances[number], work.cached)
                saving_s = max(saving_s, min(work.first_item_s, unaided.first_item_s) - there.first_item_s)
        return saving_s

    def _start(self, row: int, number: int, work: Work) -> None:
        request = self._requests[row]
        waited_s = self._now_s - request.arrival_s
        first_s, last_s = waited_s + work.first_item_s, waited_s + work.cost_s
        self._results[row] = Result(request, "", first_s, self._instances[number], work.cached)
        self._slots[number] -= 1
        if not self._slots[number]:
            heappop(self._peers[number])
        if number in self._caches:
            self._at(request.arrival_s + first_s, number, partial(self._caches[number].add, request.prefixes))
        self._at(request.arrival_s + last_s, number, partial(self._on_end, number))

    def _on_end(self, number: int) -> None:
        if not self._slots[number]:
            heappush(self._peers[number], number)
        self._slots[number] += 1
        at = 0
        while self._slots[number] and at < len(self._waiting):
            row = self._waiting[at][1]
            if number in self._allowed(self._requests[row].tags) and self._settle(row):
                del self._waiting[at]
            else:
                at += 1
