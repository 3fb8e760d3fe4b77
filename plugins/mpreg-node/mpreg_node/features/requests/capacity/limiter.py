"""The concurrency limit of a backend, and the time for which calls hold its slots.

There are two limits. One counts the calls that wait for their reply or first item, and may adapt. The other is fixed,
and counts streams until they end. The one with less room is in force.

A backend may also refuse requests itself: it is another hub, or its handler declines. The number of calls that it had
in flight then is its known capacity, which grows again with time. A node that hangs refuses nothing either,
so that time stops while its notices (`room_notices.py`) and replies stay away.
"""

from typing import Literal, Protocol

from mpreg_core.api.catalog import Concurrency
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.capacity.adaptive_limit import UNLIMITED, AdaptiveLimit, Sample
from mpreg_node.features.requests.capacity.parallelism import TRACKED_NS, Parallelism
from mpreg_node.kernel.state import NodeState

type Shed = Literal["", "busy", "full"]
"""Why a backend does not take a request, or empty. One that is `busy` would, after a wait."""

GROWTH_NS, GROWTH_SHARE, KNOWN_NS = 100 * NS_PER_MS, 0.125, 2 * NS_PER_S
"""A known capacity grows by this share, at least 1, in each `GROWTH_NS`. It is forgotten after `KNOWN_NS`."""

SILENT_NS, STOPPED_NS_MAX = 250 * NS_PER_MS, 30 * NS_PER_S
"""The known capacity of a node stops growing so long after its last notice or reply, and at most for so long."""

WANTED_NS = 250 * NS_PER_MS
"""Waiting requests name their limiters again within this time."""

SAMPLES_MIN, SAMPLES_MAX = 4, 64
"""Samples in the mean service time."""

FAST_SHARE, SAMPLE_SHARE = 0.02, 0.002
"""While requests take less than `FAST_SHARE` of their budget, samples are `SAMPLE_SHARE` of it apart."""

LATE_TIMES = 4

ADAPTED_NS, WINDOWS_MAX = NS_PER_S, 2
"""For this long after a peer had an adaptive limit, a backend takes so many times its congestion window."""

RETRY_AFTER_MS_MIN, RETRY_AFTER_MS_MAX = 50, 5_000


class Load(Protocol):
    """A backend with `active` calls that wait for their reply or first item, and others that are `streaming`.

    Below `room` active ones, which its limiter sets, the next call may start without asking.
    """

    limiter: Limiter
    active: int
    streaming: int
    room: int
    is_gone: bool


class Meter(Protocol):
    """Records a limiter's queue times, and the refusals of its backend."""

    def on_wait(self, now_ns: int, waited_ns: int) -> None: ...

    def on_decline(self, now_ns: int) -> None: ...


class Queue(Protocol):
    """The `ServiceQueue` of a limiter."""

    state: NodeState
    length: int
    adapted_until_ns: int
    freed: dict[Limiter, None]

    @property
    def is_shedding(self) -> bool: ...

    @property
    def best_rank(self) -> float: ...

    def on_slot(self, limiter: Limiter) -> None: ...

    def drain(self) -> None: ...

    def release(self) -> None: ...


class Sharing(Protocol):
    """The `SharedSlots` of a limiter whose limit also counts the calls of other services."""

    loads: dict[Limiter, Load]

    def taken_by_others(self, limiter: Limiter) -> int: ...

    def has_rivals(self, limiter: Limiter) -> bool: ...

    def on_freed(self) -> None: ...


class Limiter:
    """Decides whether a call may start at a backend. It has no limit until `configure`."""

    def __init__(self, queue: Queue, load: Load, meter: Meter | None = None) -> None:
        self.meter = meter
        self.state, self.queue, self._load = queue.state, queue, load
        self.limit = self._ceiling = self.streams_max = UNLIMITED
        self._streams = 0  # that count against `limit`
        self.lent = 0
        """The slots for streams that other nodes keep between their calls."""
        self.waiting = 0
        """The waiting requests that count for this backend. Each counts for only one."""
        self.answered_sent_ns = 0
        """When the newest of the sampled calls that have their answer was sent."""
        self.sample_ns = 0
        """`on_end` need not be called before this time."""
        self.samples = 0
        self.gap_ns = self.streamed_ns = self.spread_ns = 0.0
        """The mean time between two free slots, that of a call after its first item, and a call's mean deviation."""
        self.refusal: Shed = ""
        """The backend's last one."""
        self.is_flushing = False
        """True while no limit holds, because its program is about to stop."""
        self.sharing: Sharing | None = None
        self.parallelism = Parallelism()
        self._adaptive: AdaptiveLimit | None = None
        self._adapted_until_ns = 0  # as in the queue, for its own limit
        self._settings = 0, False, 0
        self._choose_window(is_limited=False)
        self._capacity, self._growth, self._refused_ns = UNLIMITED, 1.0, 0
        self._wanted_ns, self._silent_ns = -WANTED_NS, NEVER_NS
        self._update()

    def configure(self, concurrency: int, *, is_adaptive: bool, streams: int = 0) -> None:
        """Set the most active calls, and the most calls in all; 0 is any number. An adaptive limit may be lower."""
        if self._settings == (concurrency, is_adaptive, streams) and self._load.room == self._ceiling:
            return  # each plan calls this for each instance
        self._settings = concurrency, is_adaptive, streams
        self.streams_max = min(streams or UNLIMITED, UNLIMITED)
        self._ceiling = min(concurrency or UNLIMITED, self.streams_max)
        self._adaptive = (self._adaptive or AdaptiveLimit()) if is_adaptive else None
        self._choose_window(is_limited=bool(concurrency or streams) and not is_adaptive)
        self.review()

    def share(self, sharing: Sharing | None) -> None:
        """Share the limit with other services. Each call then asks `has_slot`, and reports its end."""
        self.sharing, self.sample_ns = sharing, 0
        self._update()

    def _choose_window(self, *, is_limited: bool) -> None:
        """A backend that `is_limited` by its owner needs no congestion window: no queue hides inside it."""
        self._has_window = self.state.settings.detects_congestion and not is_limited
        if not self._has_window:
            self.parallelism.window, self.parallelism.is_tracking = UNLIMITED, False

    @property
    def is_adaptive(self) -> bool:
        """True if the latency sets the limit of active calls."""
        return self._adaptive is not None

    @property
    def has_slot(self) -> bool:
        """True if the limit allows another call."""
        return self.taken < self.limit or self.is_flushing

    @property
    def has_room(self) -> bool:
        """True if the limit allows another call, and the backend is likely to take it."""
        return self.has_slot and not (self.refusal and self.would_refuse)

    @property
    def is_congested(self) -> bool:
        """True if the backend has more slow calls than it is known to run at once."""
        return self._load.active > 0 and self._calls >= self.parallelism.window

    @property
    def is_wanted(self) -> bool:
        """True if requests wait for the backend, among others."""
        return self.queue.length > 0 and self.state.now_ns - self._wanted_ns < WANTED_NS

    @property
    def is_saturated(self) -> bool:
        """True if requests wait for the backend or probably inside it, or it has just refused one."""
        return self.is_wanted or self.has_refused or self.is_congested

    @property
    def taken(self) -> int:
        """The calls that count against the limit."""
        return (
            self._load.active + self._streams
            if self.sharing is None
            else self._calls + self.sharing.taken_by_others(self)
        )

    @property
    def slots(self) -> int:
        """The limit, or else the known capacity, or else 0."""
        return self.limit if self.limit != UNLIMITED else self._capacity if self.has_refused else 0

    @property
    def free_slots(self) -> int:
        """The calls that may start within the limit and the known capacity, without its growth."""
        return max(0, min(self.limit - self.taken, self._capacity - self._calls if self.has_refused else UNLIMITED))

    def concurrency(self) -> Concurrency:
        """Return the limit and its use, for the catalog."""
        limit = 0 if self.limit == UNLIMITED else self.limit
        return concurrency_of(limit, self.taken, self.waiting, is_adaptive=self.is_adaptive)

    # refusals of the backend itself

    def on_refusal(self, shed: Shed = "full", *, is_decline: bool = True, has_notices: bool = False) -> None:
        """Note that the backend has refused a request as overloaded. That attempt must have ended.

        It `is_decline` if the handler or application itself said so. If it `has_notices`, `on_room` will follow.
        """
        if is_decline and self.meter is not None:
            self.meter.on_decline(self.state.now_ns)
        self.refusal, self._capacity, self._refused_ns = shed, self._calls, self.state.now_ns
        self._growth = max(1, GROWTH_SHARE * self._load.active)
        self._silent_ns = self.state.now_ns + SILENT_NS if has_notices else NEVER_NS
        self._update()

    def on_room(self, slots: int) -> None:
        """Note that another node, which has refused a request, now has so many free slots."""
        if self.has_refused:
            self._on_heard()
            if slots:
                self._capacity = max(self._capacity, self._calls + slots)
                self._on_slot()

    def _on_heard(self) -> None:
        self._silent_ns = max(self._silent_ns, self.state.now_ns + SILENT_NS)

    @property
    def _grown_ns(self) -> int:
        """The time for which the known capacity has grown."""
        now_ns = self.state.now_ns
        return (self._silent_ns if 0 < now_ns - self._silent_ns < STOPPED_NS_MAX else now_ns) - self._refused_ns

    @property
    def has_refused(self) -> bool:
        """True if the backend has refused a request a moment ago."""
        return self.refusal != "" and self._grown_ns < KNOWN_NS

    @property
    def would_refuse(self) -> bool:
        """True if the backend is at its known capacity."""
        growth = self._grown_ns // GROWTH_NS * self._growth
        return self.has_refused and self._calls >= self._capacity + growth

    # waiting requests

    def on_wanted(self) -> None:
        """Note that a request waits for this backend, among others. Each slot now goes through the queue."""
        self._wanted_ns, self.sample_ns, self._load.room = self.state.now_ns, 0, 0

    def on_needed(self) -> None:
        """Keep an adaptive limit."""
        if self._adaptive is not None:
            self._adaptive.needed_ns = self.state.now_ns

    # calls

    def on_end(
        self, sent_ns: int, budget_ms: int, in_flight: int, *, is_sample: bool, is_late: bool, is_ok: bool = False
    ) -> None:
        """Note the end of an attempt that began as one of `in_flight`. It `is_late` if it missed its deadline."""
        now_ns, budget_ns, queue = self.state.now_ns, budget_ms * NS_PER_MS, self.queue
        took_ns = now_ns - sent_ns or 1
        if sent_ns > self.answered_sent_ns:
            self.answered_sent_ns = sent_ns
        if self.refusal and is_ok:
            self._on_heard()
        if is_tracked := (took_ns > TRACKED_NS or self.parallelism.is_tracking) and self._has_window:
            self.parallelism.on_call(now_ns, sent_ns, in_flight, is_ok=is_ok)
        if is_sample:
            self._adapt(took_ns, budget_ns, in_flight, is_late=is_late)
        if is_sample if self.limit != UNLIMITED else self.refusal and is_ok:
            if is_late:  # it needed longer; else requests would start ever later, and all time out
                service_ns = self.gap_ns * self.slots if self.samples else 0
                took_ns = min(budget_ns, round(LATE_TIMES * max(took_ns, service_ns)))
            self._time_slot(took_ns, in_flight)
        if not (self._load.active or queue.length or self._streams or queue.is_shedding):
            self.samples = 0  # the next burst may be of another kind
        self._update()
        if self.sharing is not None:
            self.sharing.on_freed()
        elif queue.length:
            queue.on_slot(self)
        elif self.limit == self._ceiling and not is_tracked and (took_ns < FAST_SHARE * budget_ns or not budget_ns):
            is_baseline = in_flight < SAMPLES_MIN < self._load.active
            self.sample_ns = now_ns + max(NS_PER_MS, 0 if is_baseline else round(SAMPLE_SHARE * budget_ns))

    def on_silence(self) -> None:
        """As in `Parallelism`."""
        if self._has_window:
            self.parallelism.on_silence()
        self._update()

    def on_slow_peer(self) -> None:
        """As in `Parallelism`."""
        if self._has_window:
            self.parallelism.on_slow_peer(self._load.streaming)
        self._update()

    def on_streaming(self, sent_ns: int, in_flight: int, *, is_sample: bool) -> None:
        """Note that an active call is now streaming."""
        self.parallelism.on_running(self._load.streaming)
        self._on_heard()
        self._update()
        if is_sample and self.limit != UNLIMITED and not self._streams:
            self._time_slot(self.state.now_ns - sent_ns or 1, in_flight)
        self._on_slot()

    def on_first_item(self, took_ns: int, budget_ms: int, in_flight: int) -> None:
        """Learn from the latency of a stream."""
        self._adapt(took_ns, budget_ms * NS_PER_MS, in_flight, is_stream=True)
        self._on_slot()

    def on_stream_end(self, sent_ns: int, streaming_ns: int, *, is_ok: bool) -> None:
        """Note the end of a call that was streaming since `streaming_ns`."""
        if self._has_window:
            self.parallelism.on_stream(self.state.now_ns, sent_ns, is_ok=is_ok)
        if self._streams or (self.limit == UNLIMITED and self.has_refused):
            self._time_slot(self.state.now_ns - sent_ns or 1, 0, self.state.now_ns - streaming_ns)
        if self.sharing is not None:
            self.sharing.on_freed()
        self._on_slot()

    def lend(self, slots: int) -> None:
        """Count more slots as lent to other nodes, or fewer."""
        self.lent += slots
        self._on_slot()

    def _on_slot(self) -> None:
        self._update()
        if self.queue.length:
            self.queue.on_slot(self)

    def _adapt(
        self, took_ns: int, budget_ns: int, in_flight: int, *, is_late: bool = False, is_stream: bool = False
    ) -> None:
        if self._adaptive is not None:
            backlog = self._load.active + self.queue.length
            sample = Sample(self.state.now_ns, took_ns, in_flight, is_late, backlog, is_stream)
            self._adaptive.on_sample(sample, budget_ns, self._load.active)

    def _time_slot(self, took_ns: int, in_flight: int, streamed_ns: int = 0) -> None:
        """Add the time for which a call held its slot to the means."""
        is_biased = in_flight > 2 * self.limit  # of the requests from before the limit, the slow ones are left
        self.samples, slots = min(SAMPLES_MIN if is_biased else SAMPLES_MAX, self.samples + 1), self.slots or 1
        gap_ns = took_ns / (slots if self.limit == UNLIMITED else max(in_flight, slots))
        self.gap_ns += (gap_ns - self.gap_ns) / self.samples
        if self._adaptive is None or self._streams:  # else the times differ by a queue inside the instance
            self.spread_ns += (abs(gap_ns - self.gap_ns) * slots - self.spread_ns) / self.samples
        self.streamed_ns += (streamed_ns - self.streamed_ns) / self.samples

    @property
    def _calls(self) -> int:
        return self._load.active + self._load.streaming

    def review(self) -> None:
        """Lift a limit that is not needed, or under which nothing ends."""
        if self._adaptive is not None:
            self._adaptive.review(self.state.now_ns, self._load.active)
        self._update()

    def _limit_among_peers(self, adaptive: AdaptiveLimit) -> int:
        """Bound slow calls while a peer has an adaptive limit. The last instance without one would get all surplus."""
        if adaptive.limit != UNLIMITED:
            self.queue.adapted_until_ns = self._adapted_until_ns = self.state.now_ns + ADAPTED_NS
        elif max(self.state.now_ns, self._adapted_until_ns) < self.queue.adapted_until_ns:
            return WINDOWS_MAX * self.parallelism.window
        return UNLIMITED

    def _update(self) -> None:
        load, self._streams = self._load, 0
        room = self.limit = self._ceiling if self._adaptive is None else min(self._ceiling, self._adaptive.limit)
        if self.parallelism.is_tracking and self._adaptive is not None:
            room = self.limit = min(room, self._limit_among_peers(self._adaptive))
        if self.streams_max != UNLIMITED and (held := load.streaming + self.lent) and self.streams_max - held <= room:
            room, self.limit, self._streams = self.streams_max - held, self.streams_max, held
        if self.parallelism.is_tracking:
            room = min(room, max(1, self.parallelism.window - load.streaming))
        if self.refusal and self.has_refused:
            room = min(room, self._capacity - load.streaming)
        load.room = 0 if self.queue.length or self.sharing else room


def concurrency_of(limit: int, in_flight: int = 0, waiting: int = 0, *, is_adaptive: bool) -> Concurrency:
    """Describe a limit; 0 is none."""
    return Concurrency("adaptive" if is_adaptive else "set" if limit else "none", limit or None, in_flight, waiting)


def retry_after_ms(wait_ns: float) -> int:
    """Return an expected wait as the retry-after of a refusal."""
    return round(min(RETRY_AFTER_MS_MAX, max(RETRY_AFTER_MS_MIN, wait_ns / NS_PER_MS)))
