"""A queueing model around one `Limiter`: callers at fixed rates, and an instance with a hidden pool of workers."""

import heapq
import itertools
import random
from collections import deque
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace

from mpreg_core.units import NEVER_NS, ns, seconds
from mpreg_node.features.requests.capacity.limiter import Limiter
from mpreg_node.features.requests.capacity.service_queue import ServiceQueues
from mpreg_node.features.requests.capacity.waiters import Wait, Waiter


@dataclass(eq=False)
class Call:
    caller: str
    at: float
    timeout: float
    code: str = ""
    took: float = 0.0
    sent_ns: int = 0
    in_flight: int = 0
    repeats_until: float = 0.0


class Model:
    """`cost(rng, now)` is the time for which a request holds one of the `workers`. With 0, it needs none."""

    def __init__(self, cost, workers=10**6, concurrency=0, *, is_adaptive=True, seed=0):
        self.now_ns = self.active = self.room = self.most = 0
        self.streaming, self.is_gone = 0, False
        self.rng, self.cost, self.idle = random.Random(seed), cost, workers
        self.calls, self.events, self.hidden, self.order = [], [], deque(), itertools.count()
        self.queues = ServiceQueues(self)
        self.settings = SimpleNamespace(detects_congestion=True)
        self.limiter = Limiter(self.queues.acquire("model"), self)
        self.configure = partial(self.limiter.configure, concurrency, is_adaptive=is_adaptive)

    def at(self, at_ns, *call):
        heapq.heappush(self.events, (at_ns, next(self.order), partial(*call)))

    def offer(self, rate, start, end, timeout, caller="a", *, is_random=False):
        """Schedule requests, and return them."""
        calls = []
        while start < end:
            calls.append(Call(caller, start, timeout))
            self.at(ns(start), self._arrive, calls[-1])
            start += self.rng.expovariate(rate) if is_random else 1 / rate
        self.calls += calls
        return calls

    def work(self, start, end, timeout, caller="a"):
        """Schedule a worker, which sends its next request when the last one has ended."""
        if start < end:
            self.offer(1, start, start + 0.5, timeout, caller)[0].repeats_until = end

    def run(self):
        timers = self.queues.timers
        while self.events or timers.due_ns != NEVER_NS:
            if self.events and self.events[0][0] < timers.due_ns:
                self.now_ns, _, event = heapq.heappop(self.events)
                event()
            else:
                self.now_ns = max(self.now_ns, timers.due_ns)
                self.queues.run()
        assert all(call.code for call in self.calls)

    def goodput(self, start, end):
        return sum(it.code == "ok" and start <= it.at + it.took < end for it in self.calls) / (end - start)

    def _arrive(self, call):
        self.configure()
        resume = partial(self._resume, call)
        wait, queue = Wait([self.limiter], is_common=True), self.limiter.queue
        deadline_ns, search = ns(call.at + call.timeout), lambda: "start" if self.limiter.has_slot else wait
        waiter = Waiter(wait, call.caller, None, self.now_ns, deadline_ns, search, resume)
        if verdict := "start" if self.limiter.has_slot and not queue.length else queue.enqueue(waiter):
            resume(verdict)

    def _resume(self, call, verdict):
        if verdict != "start":
            call.code, call.took = verdict, seconds(self.now_ns) - call.at
            return
        assert self.now_ns < ns(call.at + call.timeout)
        self.active += 1
        call.sent_ns, call.in_flight, self.most = self.now_ns, self.active, max(self.most, self.active)
        self.at(ns(call.at + call.timeout), self._end, call, "timeout")
        if cost := self.cost(self.rng, seconds(self.now_ns)):
            self.hidden.append((call, cost))
            self._work()
        else:
            self.at(self.now_ns + ns(0.001), self._end, call, "ok")

    def _work(self):
        while self.idle and self.hidden:
            call, cost = self.hidden.popleft()
            if not call.code:
                self.idle -= 1
                self.at(min(self.now_ns + ns(cost), ns(call.at + call.timeout)), self._done, call)

    def _done(self, call):
        self.idle += 1
        self._end(call, "ok")
        self._work()

    def _end(self, call, code):
        if not call.code:
            call.code, call.took = code, seconds(self.now_ns) - call.at
            self.active -= 1
            self.work(seconds(self.now_ns) + 0.001, call.repeats_until, call.timeout, call.caller)
            if self.now_ns >= self.limiter.sample_ns:
                budget_ms = round(1000 * call.timeout)
                self.limiter.on_end(
                    call.sent_ns, budget_ms, call.in_flight, is_sample=True, is_late=code != "ok", is_ok=code == "ok"
                )


def share(calls, code):
    return sum(it.code == code for it in calls) / len(calls)


COSTS = {
    "equal": lambda mean: lambda rng, now: mean * rng.uniform(0.98, 1.02),
    "exponential": lambda mean: lambda rng, now: rng.expovariate(1 / mean),
    "bimodal": lambda mean: lambda rng, now: mean * (5.5 if rng.random() < 0.1 else 0.5),
    "cached": lambda mean: lambda rng, now: 2 * mean * rng.randrange(2),
}
"""Distributions of the cost of a request, by their mean."""
