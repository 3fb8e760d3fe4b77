"""The one queue of a service at a node. A waiting request belongs to no instance: the first free slot takes it."""

from collections.abc import Hashable, Iterator, Sequence

from mpreg_core.units import NS_PER_MS
from mpreg_node.features.requests.capacity.limiter import Limiter, retry_after_ms
from mpreg_node.features.requests.capacity.load_shedding import PAUSE_NS, USABLE_SHARE, LoadShedding, Throughput
from mpreg_node.features.requests.capacity.waiters import Refusal, Wait, Waiter, Waiters
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue

REVIEW_NS, REVIEW_FULL_NS = 25 * NS_PER_MS, 75 * NS_PER_MS
"""Interval at which waiters search without a freed slot: while they pass up a free one, and while all are full."""

PASSED_MAX = 64
"""After so many waiters have passed up a slot, those behind them are not asked. Each review asks so many more."""

REPLY_NS = 50 * NS_PER_MS
"""A request leaves the queue this long before its deadline, so that the refusal reaches its caller."""


class ServiceQueues:
    """The queues of a node by service, and their timers. A waiter resumes only in a timer, `drain` or `flush`."""

    def __init__(self, state: NodeState) -> None:
        self.state = state
        self.services: dict[str, ServiceQueue] = {}
        self.timers: TimerQueue[tuple[ServiceQueue, Waiter | None]] = TimerQueue(self.run)

    def acquire(self, service: str) -> ServiceQueue:
        """Return the queue for a new limiter, which must `release` it."""
        queue = self.services.get(service) or self.services.setdefault(service, ServiceQueue(self, service))
        queue.users += 1
        return queue

    def cancel(self, waiter: Waiter) -> None:
        """Remove a waiter without resuming it."""
        self.of(waiter.wait.limiters).remove(waiter)

    @staticmethod
    def of(limiters: Sequence[Limiter]) -> ServiceQueue:
        """Return the queue of some limiters of one service."""
        queue = limiters[0].queue
        assert isinstance(queue, ServiceQueue)
        return queue

    def run(self) -> None:
        """Start the waiters that have a slot, and refuse those whose time is up."""
        for queue, waiter in self.timers.pop_due(self.state.now_ns):
            if waiter is None:
                queue.review()
            else:
                queue.expire(waiter)


class ServiceQueue:
    """Implements `Queue`. `freed` are the limiters whose free slots have not been offered to the waiters yet.

    `changed_ns` is when the instances or the policies of the service last changed.
    """

    def __init__(self, queues: ServiceQueues, service: str) -> None:
        self.state, self._timers, self._services, self._service = queues.state, queues.timers, queues.services, service
        self.waiters = Waiters()
        self.freed: dict[Limiter, None] = {}
        self.length = self.users = self.adapted_until_ns = self.changed_ns = 0
        self._shedding = LoadShedding(self.state)
        self._waited_ns = self._review_ns = 0
        self._rated: tuple[Wait | None, Throughput] = None, Throughput(0, 0)  # of the last arrival
        self._passed: set[Waiter] | None = None  # during an offer: those that it skips
        self._swept: set[Waiter] = set()  # those that have passed in the reviews since all were asked
        self._backlog = 0  # when the limits were last needed

    @property
    def is_shedding(self) -> bool:
        return bool(self._shedding.callers)

    @property
    def best_rank(self) -> float:
        """The rank of the next waiter. There must be one."""
        return next(self.waiters.in_order()).rank

    def release(self) -> None:
        """Note that a limiter is gone."""
        self.users, self._review_ns = self.users - 1, 0
        self._timers.set((self, None), self.state.now_ns)

    def on_slot(self, limiter: Limiter) -> None:
        """Note that a limiter may have a free slot."""
        self.freed[limiter] = None
        self._timers.set((self, None), self.state.now_ns)

    def expected_wait_ns(self, lane: Hashable, rank: float, limiters: Sequence[Limiter]) -> float:
        """Return how long a new request would wait for one of these limiters, or 0 if that is unknown."""
        return Throughput.of(limiters).wait_ns(self.waiters.position(lane, rank, limiters))

    def retry_after_ms(self, limiters: Sequence[Limiter]) -> int:
        """Return the time in which these limiters end the requests that they have."""
        rate = Throughput.of(limiters)
        return retry_after_ms(rate.gap_ns * (rate.taken + self.length))

    # arrivals

    def enqueue(self, waiter: Waiter) -> Refusal | None:
        """Queue a request, or return why not."""
        now_ns, limiters = self.state.now_ns, waiter.wait.limiters
        is_shared = waiter.wait is self._rated[0] and self.length > 0
        rate = self._rated[1] if is_shared else Throughput.of(limiters)
        if not self.length and now_ns - self._waited_ns > PAUSE_NS + rate.service_ns:
            for limiter in limiters:
                limiter.samples = 0  # earlier requests may have been of another kind
            rate, self._backlog = Throughput.of(limiters), 0
        self._waited_ns, self._rated = now_ns, (waiter.wait, rate)
        self._shedding.review(rate, self.length)
        refusal = self._objection(waiter, rate)
        if not is_shared:
            self._note_demand(waiter, rate, refusal)
        if refusal == "full":
            self._shedding.on_shed(waiter, rate, self.length)
        if refusal is not None:
            return refusal
        left_ns = waiter.deadline_ns - now_ns
        patience_ns = min(waiter.stay_ns, left_ns // 3) if waiter.stay_ns else left_ns - min(REPLY_NS, left_ns // 10)
        self._timers.set((self, waiter), now_ns + patience_ns)
        review_ns = now_ns + (REVIEW_FULL_NS if waiter.wait.is_common else REVIEW_NS)
        if not self.length or review_ns < self._review_ns:
            self._review_ns = review_ns
            self._timers.set((self, None), now_ns if self.freed else self._review_ns)
        waiter.queued_ns, self.length = now_ns, self.length + 1
        self.waiters.add(waiter)
        if self._passed is not None:  # its backend had no route, and this offer would give it the same one for ever
            self._passed.add(waiter)
        _count(waiter, () if is_shared else limiters)
        return None

    def _objection(self, waiter: Waiter, rate: Throughput) -> Refusal | None:
        if waiter.has_waited or not rate.samples:
            return None
        position = self.waiters.position(waiter.lane, waiter.rank, waiter.wait.limiters)
        if waiter.stay_ns:
            return "busy" if rate.wait_ns(position - 1) > waiter.stay_ns else None
        length, peers = self._shedding.length_max(waiter, rate), self.waiters.of_rank(waiter.rank)
        if position > length and peers.count(waiter.lane):
            self._trim(waiter, length)
            return "full"
        return "full" if self._shedding.would_be_late(waiter, rate, position) else None

    def _trim(self, waiter: Waiter, length: float) -> None:
        """Refuse the oldest requests of a caller, from before the standing queue, unless they have more time."""
        peers, lane = self.waiters.of_rank(waiter.rank), waiter.lane
        while peers.count(lane) > 1.5 * length and peers.oldest(lane).deadline_ns <= waiter.deadline_ns:
            self.remove(oldest := peers.oldest(lane))
            self._timers.set((self, oldest), self.state.now_ns)

    def _note_demand(self, waiter: Waiter, rate: Throughput, refusal: Refusal | None) -> None:
        """Keep adaptive limits while requests are shed or sent back, or their backlog grows or nears the deadline."""
        backlog = rate.taken + self.length
        is_long = backlog * rate.gap_ns > (waiter.deadline_ns - waiter.since_ns) / 2
        if refusal or waiter.stay_ns or is_long or backlog > self._backlog:
            self._backlog = backlog
            for limiter in waiter.wait.limiters:
                limiter.on_needed()

    # departures

    def remove(self, waiter: Waiter) -> None:
        """Remove a waiter without resuming it."""
        self._timers.cancel((self, waiter))
        if self.waiters.remove(waiter):
            self._swept.discard(waiter)
            self.length -= 1
            waiter.wait.limiters[0].waiting -= 1

    def expire(self, waiter: Waiter) -> None:
        """Refuse a waiter."""
        self.remove(waiter)
        if waiter.stay_ns:
            waiter.resume("busy")
            return
        rate = Throughput.of(waiter.wait.limiters)
        self._shedding.on_shed(waiter, rate, self.length)
        is_late = waiter.deadline_ns - self.state.now_ns <= REPLY_NS or self._shedding.slack_ns(waiter, rate) <= 0
        waiter.resume("expired" if is_late else "full")

    def review(self) -> None:
        """Offer the freed slots, and now and then all others."""
        self.drain()
        if self.length and self.state.now_ns >= self._review_ns:
            self._review_ns = self.state.now_ns + REVIEW_FULL_NS
            for limiter in self.waiters.heads()[0].wait.limiters:
                limiter.review()
            if not self._offer(None, passed := set[Waiter]()):
                self._swept |= passed
                if self._offer(None, self._swept):
                    self._swept.clear()
        if self.length:
            self._timers.set((self, None), self.state.now_ns if self.freed else self._review_ns)
        elif not self.users and self._services.get(self._service) is self:
            del self._services[self._service]

    def drain(self) -> None:
        """Offer the freed slots."""
        while self.freed:
            limiter, _ = self.freed.popitem()
            self._offer(limiter, set())

    def flush(self, limiter: Limiter) -> None:
        """Start the waiters that would fail without this backend, whatever its limit."""
        limiter.is_flushing = True
        for waiter in list(self.waiters.in_order()):
            is_last = all(it is limiter or not it.slots for it in waiter.wait.limiters)
            if is_last and waiter.deadline_ns > self.state.now_ns and not waiter.wait_for_ready:
                self._search(waiter, may_expire=False)
        limiter.is_flushing = False

    def _offer(self, freed: Limiter | None, passed: set[Waiter]) -> bool:
        """Let the waiters search in their order, until none can start, or the `freed` limiter is full.

        Those that have `passed` are skipped, and the others join them. Return False if too many did.
        """
        self._passed = passed
        try:
            return self._offer_to_others(freed, passed, len(passed) + PASSED_MAX)
        finally:
            self._passed = None

    def _offer_to_others(self, freed: Limiter | None, passed: set[Waiter], passed_max: int) -> bool:
        blocked: set[Hashable] = set()  # kinds
        while self.length and (freed is None or freed.has_room):
            self._waited_ns = self.state.now_ns
            for waiter in self._in_order(blocked):
                if waiter in passed or (waiter.wait.is_bound and freed not in (None, waiter.wait.limiters[0])):
                    continue
                if self._search(waiter):
                    break
                passed.add(waiter)
                if waiter.wait.is_common:
                    blocked.add(waiter.kind)
                else:
                    self._review_ns = min(self._review_ns, self.state.now_ns + REVIEW_NS)
                if len(blocked) >= len(self.waiters.kinds):
                    return True
                if len(passed) >= passed_max:
                    return False
            else:
                break
        return True

    def _in_order(self, blocked: set[Hashable]) -> Iterator[Waiter]:
        """Yield the waiters.

        Turns alone could make a large caller late although all requests fit. So while they do, the earliest
        deadline goes first once a request has spent half of its time.
        """
        heads, now_ns = self.waiters.heads(), self.state.now_ns
        if len(heads) > 1 and not self.is_shedding and any(2 * now_ns > it.since_ns + it.deadline_ns for it in heads):
            first = min(heads, key=lambda it: it.deadline_ns)
            rate = Throughput.of(first.wait.limiters)
            if rate.wait_ns(self.length) + rate.service_ns < USABLE_SHARE * (first.deadline_ns - first.since_ns):
                yield first
        yield from self.waiters.in_order(blocked)

    def _search(self, waiter: Waiter, *, may_expire: bool = True) -> bool:
        """Return True if a waiter has left the queue. One that can no longer meet its deadline is refused."""
        counted, now_ns = waiter.wait.limiters[0], self.state.now_ns
        counted.waiting -= 1  # a balancer sees the others
        found = waiter.search()
        if isinstance(found, Wait):
            waiter.wait = self.waiters.waits[waiter.kind] = found
            _count(waiter, found.limiters)
            return False
        counted.waiting += 1
        if may_expire and self._is_late(waiter):
            self.expire(waiter)
            return True
        self.waiters.end_turn(waiter)
        self.remove(waiter)
        if counted.meter is not None:
            counted.meter.on_wait(now_ns, now_ns - waiter.queued_ns)
        waiter.resume(found)
        return True

    def _is_late(self, waiter: Waiter) -> bool:
        left_ns = waiter.deadline_ns - self.state.now_ns
        if left_ns <= 0 or waiter.stay_ns or (left_ns > self.state.now_ns - waiter.since_ns and not self.is_shedding):
            return left_ns <= 0
        return self._shedding.slack_ns(waiter, Throughput.of(waiter.wait.limiters)) <= 0


def _count(waiter: Waiter, wanted: Sequence[Limiter]) -> None:
    waiter.wait.limiters[0].waiting += 1
    for limiter in wanted:
        limiter.on_wanted()
