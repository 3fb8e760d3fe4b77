"""The concurrency limit of a backend, and the queue in front of it.

A request that finds no free slot waits in a fair queue, which is bounded by the expected wait:

- If the request can go elsewhere, the wait must be short. Else the backend is `busy`.
- Otherwise it may wait as long as it can still meet its deadline, so a burst is absorbed. Else the backend is `full`.
- If requests keep being refused, the queue is a standing one, and only adds latency (CoDel, as in Maurer 2015, "Fail at
  Scale"). The callers that are refused often then get a short wait only, until the queue has emptied.

There are two limits. One counts the calls that wait for their reply or first item, and may adapt. The other is fixed,
and counts streams until they end. The one with less room is in force.

A backend may also refuse requests itself: it is another hub, or its handler declines. The number of requests that it
had in flight then is its known capacity, which grows again with time. The surplus tries other backends first.
"""

from collections.abc import Callable, Hashable
from math import sqrt
from typing import Literal, Protocol, TypeAlias

from msgspec import Struct

from mpreg_client.flow_control.fair_queue import FairQueue
from mpreg_core.api.catalog import Concurrency
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.adaptive_limit import UNLIMITED, AdaptiveLimit, Sample
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue

Shed: TypeAlias = Literal["", "busy", "full"]
"""Why a backend does not take a request, or empty. One that is `busy` would, if nobody else does."""

Verdict: TypeAlias = Literal["start", "busy", "full", "expired", "gone"]
"""The end of a wait. `expired`: too little time is left for any backend. `gone`: the request must search anew."""

SHORT_NS, SPILL_NS = 100 * NS_PER_MS, NS_PER_S
"""A wait is short up to `SHORT_NS`, or one request for each slot. No request with another choice waits `SPILL_NS`."""

STANDING_NS, STANDING_LENGTH_MIN = 250 * NS_PER_MS, 6
"""Duration of refusals that shows a standing queue, and the length that keeps a backend busy at random arrivals."""

REPLY_NS = 50 * NS_PER_MS
"""A request leaves the queue this long before its deadline, so that the refusal reaches its caller."""

GROWTH_NS, GROWTH_SHARE, KNOWN_NS = 100 * NS_PER_MS, 0.125, 2 * NS_PER_S
"""A known capacity grows by this share, at least 1, in each `GROWTH_NS`. It is forgotten after `KNOWN_NS`."""

SAMPLES_MIN, SAMPLES_MAX = 4, 64
"""Samples in the mean service time."""

FAST_SHARE, SAMPLE_SHARE = 0.02, 0.002
"""While requests take less than `FAST_SHARE` of their budget, samples are `SAMPLE_SHARE` of it apart."""

MOVED_MAX = 256
"""Waiters that may leave for another backend in each `SHORT_NS`."""

USABLE_SHARE = 0.9
"""The part of a budget that estimates may plan with."""

LATE_TIMES = 4

SHEDS_MIN, SHED_CALLERS_MAX = 8, 1_024
"""Refusals after which a caller counts as a cause of the overload, and the callers that are tracked."""

RETRY_AFTER_MS_MIN, RETRY_AFTER_MS_MAX = 50, 5_000


class Load(Protocol):
    """A backend with `active` calls that wait for their reply or first item, and others that are `streaming`.

    Below `room` active ones, which its limiter sets, the next call may start without asking.
    """

    limiter: "Limiter"
    active: int
    streaming: int
    room: int
    is_gone: bool


class Meter(Protocol):
    """Records a limiter's queue times, and the refusals of its backend."""

    def on_wait(self, now_ns: int, waited_ns: int) -> None: ...

    def on_decline(self, now_ns: int) -> None: ...


class Waiter(Struct, eq=False):
    """A request that needs a slot. It `may_spill` if it has another choice.

    `resume` is called once, unless the waiter is cancelled. On `start`, it must begin its attempt at once.
    """

    limiter: "Limiter"
    caller: Hashable
    since_ns: int
    deadline_ns: int
    may_spill: bool
    resume: Callable[[Verdict], None]
    has_room_elsewhere: Callable[[], bool] = bool
    queued_ns: int = 0


class Limiters:
    """The timers of a node's limiters. A waiter never resumes within `enqueue` or `on_end`."""

    def __init__(self, state: NodeState) -> None:
        self.state = state
        self.timers: TimerQueue[Limiter | Waiter] = TimerQueue(self.run)

    def run(self) -> None:
        """Start the waiters that have a slot, and refuse those whose time is up."""
        for due in self.timers.pop_due(self.state.now_ns):
            if isinstance(due, Waiter):
                due.limiter.expire(due)
            else:
                due.drain()


class Limiter:
    """Decides whether a request starts at a backend, waits for it, or is shed. It has no limit until `configure`."""

    def __init__(self, limiters: Limiters, load: Load, meter: Meter | None = None) -> None:
        self._meter = meter
        self.state, self._timers, self._load = limiters.state, limiters.timers, load
        self.limit = self._ceiling = self._streams_max = UNLIMITED
        self._streams = 0  # that count against `limit`
        self._streamed_ns = 0.0  # the mean time for which those keep their slots after the first item
        self.answered_sent_ns = 0
        """When the newest of the sampled calls that have their answer was sent."""
        self.queue: FairQueue[Waiter] = FairQueue()
        self.sample_ns = 0
        """`on_end` need not be called before this time."""
        self._adaptive: AdaptiveLimit | None = None
        self._gap_ns, self._samples = 0.0, 0  # the mean time between two free slots, since the queue formed
        self._waited_ns = self._rebalance_ns = 0
        self._backlog = 0  # when the limit was last needed
        self._shed_callers: dict[Hashable, tuple[int, int]] = {}  # refusals, and the time of the last; the oldest first
        self._shed_from_ns = self._shed_ns = 0
        self._capacity, self._refused_ns = UNLIMITED, 0

    def configure(self, concurrency: int, *, is_adaptive: bool, streams: int = 0) -> None:
        """Set the most active calls, and the most calls in all; 0 is any number. An adaptive limit may be lower."""
        self._streams_max = min(streams or UNLIMITED, UNLIMITED)
        self._ceiling = min(concurrency or UNLIMITED, self._streams_max)
        self._adaptive = (self._adaptive or AdaptiveLimit()) if is_adaptive else None
        self._review()

    @property
    def is_adaptive(self) -> bool:
        """True if the latency sets the limit of active calls."""
        return self._adaptive is not None

    @property
    def has_slot(self) -> bool:
        """True if a request may start now."""
        return self._taken < self.limit and not self.queue

    @property
    def has_room(self) -> bool:
        """True if a request may start now, and the backend is likely to take it."""
        return self.has_slot and not self.would_refuse

    @property
    def is_saturated(self) -> bool:
        """True if requests wait for the backend, or it has just refused one."""
        return bool(self.queue) or self.has_refused

    @property
    def retry_after_ms(self) -> int:
        """The time in which the backend ends the requests that it has."""
        return retry_after_ms(self._gap_ns * (self._taken + len(self.queue)))

    def concurrency(self) -> Concurrency:
        """Return the limit and its use, for the catalog."""
        limit = 0 if self.limit == UNLIMITED else self.limit
        return concurrency_of(limit, self._taken, len(self.queue), is_adaptive=self.is_adaptive)

    # refusals of the backend itself

    def on_refusal(self, *, is_decline: bool = True) -> None:
        """Note that the backend has refused a request as overloaded. That attempt must have ended.

        It `is_decline` if the handler or application itself said so.
        """
        if is_decline and self._meter is not None:
            self._meter.on_decline(self.state.now_ns)
        self._capacity, self._refused_ns = self._load.active, self.state.now_ns
        self._update()

    @property
    def has_refused(self) -> bool:
        """True if the backend has refused a request a moment ago."""
        return self._capacity != UNLIMITED and self.state.now_ns - self._refused_ns < KNOWN_NS

    @property
    def would_refuse(self) -> bool:
        """True if the backend is at its known capacity."""
        growth = (self.state.now_ns - self._refused_ns) // GROWTH_NS * max(1, GROWTH_SHARE * self._capacity)
        return self.has_refused and self._load.active >= self._capacity + growth

    # the queue

    def enqueue(self, waiter: Waiter) -> Shed:
        """Queue a request that has no slot, or return why not."""
        now_ns = self.state.now_ns
        if not self.queue and now_ns - self._waited_ns > SPILL_NS + self._service_ns:
            self._samples = self._backlog = 0  # earlier requests may have been of another kind
        self._waited_ns, self.sample_ns = now_ns, 0
        calm_ns = max(STANDING_NS, self._service_ns)
        if now_ns - self._shed_ns > (calm_ns + SPILL_NS if self.queue else calm_ns):
            self._shed_callers.clear()
        self._note_demand(waiter, shed := self._objection(waiter))
        if shed:
            if shed == "full":
                self._note_shed(waiter)
            return shed
        left_ns = waiter.deadline_ns - now_ns
        patience_ns = min(SPILL_NS, left_ns // 3) if waiter.may_spill else left_ns - min(REPLY_NS, left_ns // 10)
        self._timers.set(waiter, now_ns + patience_ns)
        if not self.queue:
            self._timers.set(self, now_ns + SHORT_NS)
        waiter.queued_ns = now_ns
        self.queue.add(waiter.caller, waiter)
        self._update()
        return ""

    def flush(self, *, has_others: bool) -> None:
        """Start the waiters that have no other choice, whatever the limit. The others stay in the queue."""
        for waiter in [self.queue.pop() for _ in range(len(self.queue))]:
            if has_others and waiter.may_spill:
                self.queue.add(waiter.caller, waiter)
            elif waiter.deadline_ns <= self.state.now_ns:
                self.expire(waiter)
            else:
                self._timers.cancel(waiter)
                waiter.resume("start")

    def on_gone(self) -> None:
        """Send the waiters of a backend that is gone elsewhere."""
        if self.queue:
            self._timers.set(self, self.state.now_ns)

    def cancel(self, waiter: Waiter) -> None:
        """Remove a waiter without resuming it."""
        self.queue.discard(waiter.caller, waiter)
        self._timers.cancel(waiter)

    def expire(self, waiter: Waiter) -> None:
        """Refuse a waiter."""
        self.cancel(waiter)
        if not waiter.may_spill:
            self._note_shed(waiter)
        is_late = waiter.deadline_ns - self.state.now_ns <= max(REPLY_NS, self._needed_ns(waiter))
        waiter.resume("busy" if waiter.may_spill else "expired" if is_late else "full")

    def on_end(self, sent_ns: int, budget_ms: int, in_flight: int, *, is_sample: bool, is_late: bool) -> None:
        """Note the end of an attempt that began as one of `in_flight`. It `is_late` if it missed its deadline."""
        now_ns, budget_ns = self.state.now_ns, budget_ms * NS_PER_MS
        if sent_ns > self.answered_sent_ns:
            self.answered_sent_ns = sent_ns
        if is_sample:
            took_ns = now_ns - sent_ns or 1
            self._adapt(took_ns, budget_ns, in_flight, is_late=is_late)
            if self.limit != UNLIMITED:
                if is_late:  # it needed longer; else requests would start ever later, and all time out
                    took_ns = min(budget_ns, round(LATE_TIMES * max(took_ns, self._service_ns)))
                self._time_slot(took_ns, in_flight)
        if not (self._load.active or self.queue or self._shed_callers or self._streams):
            self._samples = 0  # the next burst may be of another kind
        self._update()
        if self.queue:
            self._timers.set(self, now_ns)
        elif self.limit == self._ceiling and (now_ns - sent_ns < FAST_SHARE * budget_ns or not budget_ns):
            is_baseline = in_flight < SAMPLES_MIN < self._load.active
            self.sample_ns = now_ns + max(NS_PER_MS, 0 if is_baseline else round(SAMPLE_SHARE * budget_ns))

    def on_streaming(self, sent_ns: int, in_flight: int, *, is_sample: bool) -> None:
        """Note that an active call is now streaming."""
        self._update()
        if is_sample and self.limit != UNLIMITED and not self._streams:
            self._time_slot(self.state.now_ns - sent_ns or 1, in_flight)
        self._on_slot()

    def on_first_item(self, took_ns: int, budget_ms: int, in_flight: int) -> None:
        """Learn from the latency of a stream."""
        self._adapt(took_ns, budget_ms * NS_PER_MS, in_flight, is_stream=True)
        self._on_slot()

    def on_stream_end(self, sent_ns: int, streaming_ns: int) -> None:
        """Note the end of a call that was streaming since `streaming_ns`."""
        if self._streams:
            self._time_slot(self.state.now_ns - sent_ns or 1, 0, self.state.now_ns - streaming_ns)
        self._on_slot()

    def _on_slot(self) -> None:
        self._update()
        if self.queue:
            self._timers.set(self, self.state.now_ns)

    def _adapt(
        self, took_ns: int, budget_ns: int, in_flight: int, *, is_late: bool = False, is_stream: bool = False
    ) -> None:
        if self._adaptive is not None:
            backlog = self._load.active + len(self.queue)
            sample = Sample(self.state.now_ns, took_ns, in_flight, is_late, backlog, is_stream)
            self._adaptive.on_sample(sample, budget_ns, self._load.active)

    def _time_slot(self, took_ns: int, in_flight: int, streamed_ns: int = 0) -> None:
        """Add the time for which a call held its slot to the means."""
        is_biased = in_flight > 2 * self.limit  # of the requests from before the limit, the slow ones are left
        self._samples = min(SAMPLES_MIN if is_biased else SAMPLES_MAX, self._samples + 1)
        self._gap_ns += (took_ns / max(in_flight, self.limit) - self._gap_ns) / self._samples
        self._streamed_ns += (streamed_ns - self._streamed_ns) / self._samples

    def drain(self) -> None:
        """Give the free slots to waiters. Those that can no longer meet their deadline are refused."""
        now_ns, load = self.state.now_ns, self._load
        if self.queue:
            self._waited_ns = now_ns
        self._review()
        if now_ns >= self._rebalance_ns and not (load.is_gone or self._is_standing):
            self._rebalance()
        while self.queue and (self._taken < self.limit or load.is_gone):
            waiter = self._next()
            self._timers.cancel(waiter)
            if load.is_gone:
                waiter.resume("gone")
            elif self._slack_ns(waiter) <= 0:
                self.expire(waiter)
            else:
                if self._meter is not None:
                    self._meter.on_wait(now_ns, now_ns - waiter.queued_ns)
                waiter.resume("start")
        if self.queue:
            self._timers.set(self, now_ns + SHORT_NS)
        self._update()

    def _rebalance(self) -> None:
        """Let the last waiters search again, while other backends have room by now."""
        self._rebalance_ns = self.state.now_ns + SHORT_NS
        for _ in range(min(len(self.queue), MOVED_MAX)):
            last, length = self.queue.last(), len(self.queue)
            if self.state.now_ns - last.queued_ns < SHORT_NS or not last.has_room_elsewhere():
                return
            self.cancel(last)
            last.resume("gone")
            if not 0 < len(self.queue) < length:
                return

    def _objection(self, waiter: Waiter) -> Shed:
        caller, position = waiter.caller, self.queue.position(waiter.caller)
        if not self._samples:
            return "busy" if waiter.may_spill and position + self._taken > 2 * self.limit else ""
        wait_ns, slack_ns = self._wait_ns(position), self._slack_ns(waiter)
        short = max(self.limit, SHORT_NS / self._gap_ns)
        if self._is_standing:
            length = max(1.0, min(max(short, STANDING_LENGTH_MIN), slack_ns / 2 / self._gap_ns))
            if self._sheds_of(caller) >= SHEDS_MIN and position > length and self.queue.count(caller):
                self._trim(caller, length, waiter.deadline_ns)
                return "full"
            if position > max(2, slack_ns / 2 / self._gap_ns):
                return "full"
        elif self._would_miss(waiter, position):
            return "full"
        return "busy" if waiter.may_spill and (position > short or wait_ns > min(SPILL_NS, slack_ns / 2)) else ""

    def _trim(self, caller: Hashable, length: float, deadline_ns: int) -> None:
        """Refuse the oldest requests of a caller, from before the standing queue, unless they have more time."""
        while self.queue.count(caller) > 1.5 * length and self.queue.oldest(caller).deadline_ns <= deadline_ns:
            self.queue.discard(caller, oldest := self.queue.oldest(caller))
            self._timers.set(oldest, self.state.now_ns)

    def _would_miss(self, waiter: Waiter, position: int) -> bool:
        """Return True if a request cannot start in time, with a margin for the error of the estimate."""
        if self._samples < SAMPLES_MIN:
            return False
        return self._wait_ns(position) > self._slack_ns(waiter) * (1 + 2 / sqrt(self._samples))

    def _next(self) -> Waiter:
        """Remove and return the waiter whose turn it is.

        Turns alone could make a large caller late although all requests fit. So while they do, the earliest
        deadline goes first once a request has spent half of its time.
        """
        heads, now_ns = self.queue.heads(), self.state.now_ns
        first = min(heads, key=lambda it: it.deadline_ns)
        is_aged = any(now_ns - it.since_ns > it.deadline_ns - now_ns for it in heads)
        fits = self._wait_ns(len(self.queue)) + self._service_ns < USABLE_SHARE * (first.deadline_ns - first.since_ns)
        if self._shed_callers or not (is_aged and fits):
            return self.queue.pop()
        self.queue.discard(first.caller, first)
        return first

    def _wait_ns(self, position: int) -> float:
        """Return the expected wait. Requests from before the limit hardly count: many of them will time out."""
        return (position + min(self.limit, max(0, self._taken - self.limit))) * self._gap_ns

    def _slack_ns(self, waiter: Waiter) -> float:
        return waiter.deadline_ns - self.state.now_ns - self._needed_ns(waiter)

    def _needed_ns(self, waiter: Waiter) -> float:
        """Return the time that a request must have left at its start. It may be cheaper than the others."""
        answer_ns = max(0.0, self._service_ns - self._streamed_ns)
        return min(answer_ns, (waiter.deadline_ns - waiter.since_ns) * (USABLE_SHARE if self._is_standing else 0.5))

    @property
    def _taken(self) -> int:
        return self._load.active + self._streams

    @property
    def _service_ns(self) -> float:
        return self._gap_ns * self.limit if self._samples and self.limit != UNLIMITED else 0.0

    @property
    def _is_standing(self) -> bool:
        return bool(self._shed_callers) and self._shed_ns - self._shed_from_ns >= STANDING_NS

    def _note_demand(self, waiter: Waiter, shed: Shed) -> None:
        """Keep an adaptive limit while requests are shed, or their backlog grows or nears the deadline."""
        backlog, now_ns = self._taken + len(self.queue), self.state.now_ns
        is_long = backlog * self._gap_ns > (waiter.deadline_ns - waiter.since_ns) / 2
        if self._adaptive is not None and (shed or is_long or backlog > self._backlog):
            self._adaptive.needed_ns, self._backlog = now_ns, backlog

    def _sheds_of(self, caller: Hashable) -> int:
        """Return the length of a caller's current run of refusals."""
        sheds, last_ns = self._shed_callers.get(caller, (0, 0))
        return sheds if self.state.now_ns - last_ns < SPILL_NS + self._service_ns else 0

    def _note_shed(self, waiter: Waiter) -> None:
        callers, self._shed_ns = self._shed_callers, self.state.now_ns
        if not callers:
            self._shed_from_ns = self._shed_ns
        sheds = self._sheds_of(waiter.caller) + 1
        callers.pop(waiter.caller, None)
        callers[waiter.caller] = sheds, self._shed_ns
        if len(callers) > SHED_CALLERS_MAX:
            del callers[next(iter(callers))]

    def _review(self) -> None:
        if self._adaptive is not None:
            self._adaptive.review(self.state.now_ns, self._load.active)
        self._update()

    def _update(self) -> None:
        load, self._streams = self._load, 0
        room = self.limit = self._ceiling if self._adaptive is None else min(self._ceiling, self._adaptive.limit)
        if load.streaming and self._streams_max != UNLIMITED and self._streams_max - load.streaming <= room:
            room, self.limit, self._streams = self._streams_max - load.streaming, self._streams_max, load.streaming
        load.room = 0 if self.queue else min(room, self._capacity) if self.has_refused else room


def concurrency_of(limit: int, in_flight: int = 0, waiting: int = 0, *, is_adaptive: bool) -> Concurrency:
    """Describe a limit; 0 is none."""
    return Concurrency("adaptive" if is_adaptive else "set" if limit else "none", limit or None, in_flight, waiting)


def retry_after_ms(wait_ns: float) -> int:
    """Return an expected wait as the retry-after of a refusal."""
    return round(min(RETRY_AFTER_MS_MAX, max(RETRY_AFTER_MS_MIN, wait_ns / NS_PER_MS)))
