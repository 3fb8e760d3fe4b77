"""Finds how many slow calls a backend runs at once, from the order in which they end.

If calls differ widely in cost, their latency hides a queue inside the instance for a long time. Their order does not. A
queue starts calls in order, so a call that ends before three earlier ones shows that four ran at once. It probably also
ran beside those that ended less than the shortest latency before it, which covers calls of equal cost.

That number of slots is a lower bound. It can only grow if the backend gets more calls, so its `window` is up to twice
as large, and narrows with the evidence that those calls have queued.

Beyond the window, the backend is congested, and a balancer may prefer another. That needs less evidence than a limit,
because no request is refused for it.
"""

from bisect import bisect_left, bisect_right, insort
from collections import deque
from collections.abc import Collection, Sequence
from itertools import takewhile
from math import ceil, log
from statistics import fmean

from msgspec import Struct

from mpreg_core.units import NS_PER_MS
from mpreg_node.features.requests.capacity.adaptive_limit import UNLIMITED

TRACKED_NS = 250 * NS_PER_MS
"""Calls are slow if their mean duration is longer. Others give `adaptive_limit.py` enough samples in time."""

SAMPLES_MAX, SAMPLES_MIN, EPOCH = 64, 8, 4_096
"""Samples that are kept, that evidence needs, and after which the highest number of calls is found anew.

A backend that runs `SAMPLES_MAX` calls at once has no window.
"""

FIRST_WINDOW, WINDOW_MIN = 16, 4
"""The window until the first call has ended, and the least one."""

LIKELY, CLEAR = 2.0, 4.0
"""The evidence from which a queue is likely, and clear."""

NARROW, TESTED_EVERY = 1.25, 8
"""If a queue is likely, the window is this multiple of the slots. If it is clear, only after every so many calls."""

POWER = 0.75
"""Durations to this power count as normally distributed (Box and Cox 1964).

With 1, a queue of exponential costs is found late. With 0.5, a mix of cheap and costly calls can look like one.
"""

JITTER = 0.01
"""Relative differences below this are no evidence."""


class Overlap(Struct, frozen=True):
    """A call that shows that `proven` calls ran at once. Other earlier ones ended these `gaps_ns` before it, sorted."""

    took_ns: int
    proven: int
    gaps_ns: Sequence[int] = ()

    @property
    def in_flight(self) -> int:
        """The calls when it began, itself included."""
        return self.proven + len(self.gaps_ns)

    def probable(self, ran_ns: float) -> int:
        """Return the calls that ran at once if this one ran for at least `ran_ns`."""
        return self.proven + bisect_left(self.gaps_ns, ran_ns)

    def ran_ns(self, slots: int) -> int:
        """Return for how long it ran if it had to wait for one of so many slots, which are at least `proven`."""
        return self.gaps_ns[slots - self.proven] if self.in_flight > slots else self.took_ns


def evidence_of_queue(samples: Collection[Overlap], slots: int) -> float:
    """Return the log-likelihood ratio of a queue for so many slots against none.

    Such a queue would fix when each call began. If it exists, the times from then on vary less than the latencies, and
    otherwise more.
    """
    if len(samples) < SAMPLES_MIN or all(it.in_flight <= slots for it in samples):
        return 0.0
    return _log_likelihood([it.ran_ns(slots) for it in samples]) - _log_likelihood([it.took_ns for it in samples])


def _log_likelihood(durations_ns: Sequence[int]) -> float:
    values = [(it or 1) ** POWER for it in durations_ns]
    mean = fmean(values)
    variance = fmean([(it - mean) ** 2 for it in values]) + (JITTER * mean) ** 2
    return (1 - 1 / POWER) * sum(map(log, values)) - len(values) / 2 * log(variance)


class Parallelism:
    """The `window` of one backend, or `UNLIMITED`. While it `is_tracking`, it needs each call's end."""

    def __init__(self) -> None:
        self.window, self.is_tracking = FIRST_WINDOW, True
        self._streams: list[int] = []  # when the open ones were sent, sorted
        self._ends: deque[tuple[int, int, int]] = deque(maxlen=4 * SAMPLES_MAX)  # ended, sent, in flight
        self._samples: deque[Overlap] = deque(maxlen=SAMPLES_MAX)
        self._slots = self._count = 0
        self._earlier_slots = 0  # of the samples of this epoch that are gone
        self._ran_ns = 0.0  # for which each call probably runs; the more latencies differ, the less the shortest says
        self._evidence = self._earlier_evidence = 0.0  # of a queue: in the samples, and fading from earlier ones

    def on_call(self, now_ns: int, sent_ns: int, in_flight: int, *, is_ok: bool) -> None:
        """Note the end of a call that began as one of `in_flight`. One that has failed may never have run."""
        if is_ok:
            earlier = self._earlier_ends(sent_ns, in_flight)
            self._add(now_ns, sent_ns, max(1, in_flight - len(earlier)) + bisect_right(self._streams, sent_ns), earlier)
        elif not self._samples and now_ns - sent_ns < TRACKED_NS:
            self._conclude()
        self._ends.append((now_ns, sent_ns, in_flight))

    def on_silence(self) -> None:
        """Note that the backend has answered none of its calls for a while. Streams may be waiting for an event."""
        if not (self._samples or self._streams):
            self.window, self.is_tracking = max(WINDOW_MIN, ceil(NARROW * self._slots)), True

    def on_open(self, sent_ns: int) -> None:
        """Note that a call has turned out to be a stream."""
        insort(self._streams, sent_ns)
        if not self._samples:
            self._conclude()

    def on_closed(self, sent_ns: int) -> None:
        """Undo `on_open`."""
        del self._streams[bisect_left(self._streams, sent_ns)]

    def on_stream(self, now_ns: int, sent_ns: int, *, is_ok: bool) -> None:
        """Note the end of a stream, after `on_closed`."""
        if self.is_tracking or now_ns - sent_ns > TRACKED_NS:
            if is_ok:
                self._add(now_ns, sent_ns, 1 + bisect_left(self._streams, sent_ns), self._earlier_ends(sent_ns, 1))
            self._ends.append((now_ns, sent_ns, 0))

    def on_running(self, streams: int) -> None:
        """Note that so many streams are running. They never fill the window."""
        if self.is_tracking and streams > self._slots:
            self._earlier_slots = streams
            self._conclude()

    @property
    def is_slow(self) -> bool:
        """True if the last calls that have ended were slow."""
        return bool(self._samples)

    def on_slow_peer(self, streams: int) -> None:
        """Note that so many streams run. If none has ended, this would be the last backend that seems to have room."""
        if not self._count:
            self._earlier_slots = max(self._earlier_slots, streams)
            self._conclude()

    def _earlier_ends(self, sent_ns: int, in_flight: int) -> list[int]:
        """Return when those calls have ended that were in flight when this one was sent."""
        since = takewhile(lambda it: it[0] > sent_ns, reversed(self._ends))
        return [it[0] for it in since if it[1:] < (sent_ns, in_flight)]

    def _add(self, now_ns: int, sent_ns: int, proven: int, earlier: list[int]) -> None:
        samples, sample = self._samples, Overlap(now_ns - sent_ns, proven, [now_ns - it for it in earlier])
        if len(samples) == SAMPLES_MAX:
            oldest = samples[0]  # a long queue would have raised the shortest latency
            self._earlier_slots = max(
                self._earlier_slots, oldest.probable(self._ran_ns) if self._evidence < -LIKELY else oldest.proven
            )
        samples.append(sample)
        self._count += 1
        if self._count % EPOCH == 0:
            self._earlier_slots = 0
        self._earlier_evidence += (min(CLEAR, max(0.0, self._evidence)) - self._earlier_evidence / 2) / SAMPLES_MAX
        self._conclude()

    def _conclude(self) -> None:
        samples, self.window = self._samples, UNLIMITED
        if not self._count and 0 < self._earlier_slots < SAMPLES_MAX:
            self.window, self.is_tracking = max(WINDOW_MIN, ceil(NARROW * self._earlier_slots)), True
            return
        took_ns = [it.took_ns for it in samples]
        mean_ns = fmean(took_ns or [0])
        self.is_tracking = mean_ns > TRACKED_NS
        if not self.is_tracking:
            samples.clear()
            return
        self._ran_ns = 0.9 * min(took_ns) ** 2 / mean_ns
        slots = max(self._earlier_slots, *(it.probable(self._ran_ns) for it in samples))
        if slots != self._slots:
            self._slots, self._earlier_evidence = slots, 0.0
        if slots < SAMPLES_MAX:
            self._evidence = evidence_of_queue(samples, slots)
            self.window = max(WINDOW_MIN, self._window_for(slots, self._evidence + self._earlier_evidence))

    def _window_for(self, slots: int, evidence: float) -> int:
        """A call waits longer for one of few slots, so these get less headroom. Evidence against a queue adds some.

        Streams need less evidence. Each shows that it runs, and a backend without an unanswered one gets another.
        """
        likely, clear = (-LIKELY / 2, 0.0) if self._streams else (LIKELY, CLEAR)
        if evidence > clear and self._count % TESTED_EVERY:
            return slots
        if evidence > likely:
            return ceil(NARROW * slots)
        return slots + 1 + max(0, slots - WINDOW_MIN) + min(slots, max(0, round(-evidence)))
