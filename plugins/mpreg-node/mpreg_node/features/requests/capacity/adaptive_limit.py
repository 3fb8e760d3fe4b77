"""Finds the concurrency limit of an instance from the latency of its requests.

An instance has no limit until there is evidence of a queue inside it, such as a connection pool or a busy event loop
(`QueueDetector`). High latency alone is no evidence, so many slow handlers at once are not limited.

Each round then sets the limit to the throughput times a target latency (Little's law; the gradient limit of Netflix's
concurrency-limits). The target is twice the latency without a queue, which keeps the bottleneck busy. The latency of a
round is its lower quartile: a queue delays all requests, while a high cost delays only some (as in CoDel).

The limit is lifted if the latency turns out not to depend on the concurrency: the handler itself has become slower.

Of streams, the limit counts those that wait for their first item. So it bounds the queue inside the instance, and no
number of running streams reaches it.
"""

from collections import deque
from collections.abc import Collection, Iterable
from math import ceil
from typing import NamedTuple

from msgspec import Struct

from mpreg_core.backoff import Backoff
from mpreg_core.units import NS_PER_MS, NS_PER_S

UNLIMITED = 1_000_000_000
LIMIT_MIN = 2

NEGLIGIBLE_NS = 10 * NS_PER_MS
"""Faster replies are no samples. Cache hits would hide the queue of the other requests."""

DIFFERENT, LONGER, MORE = 1.05, 1.2, 1.4
"""The least factors by which a latency differs from another, is clearly longer, and a backlog is clearly larger."""

RUN_MIN, RUN_MAX = 5, 16
"""So many requests in a row must have queued: a quarter of those in flight, within these bounds."""

TARGET_NS_MIN = 250 * NS_PER_MS
"""Lower bound on the target latency, unless deadlines are short. Shorter delays are often those of a scheduler."""

ROUND_MIN, ROUND_MAX = 8, 256
"""Samples that a round needs, and that it keeps."""

STALE_NS = NS_PER_S
"""A level of concurrency forgets its samples if it is reached again this long after the last one ended."""

STEP_MIN, STEP_MAX = 1.15, 2.0
"""Bounds on the factor by which a round changes the limit. It never rests, so a wrong baseline is found out."""

DOUBT_NS = 30 * NS_PER_S
"""For this long after a limit has proved useless, only a threat to the deadline causes another."""

HUNG_NS = Backoff(NS_PER_S, 600 * NS_PER_S)
"""For this long after the lowest limit has not ended the time-outs, they cause no other."""

UNUSED_NS = 2 * NS_PER_S
"""A limit that is not needed for this long is lifted."""


FIRST_ITEM_NS = NS_PER_S
"""A stream has no deadline that a queue could threaten. So any queue that delays first items for so long is limited."""

STREAM_GAP_NS = 5 * NS_PER_S
"""A queue of streams only moves when one of them ends. Its limit outlasts a pause of this length."""


class Sample(Struct, frozen=True, gc=False):
    """A request that began as one of `in_flight`, and ended `at_ns`. It `is_late` if it missed its deadline.

    It left a `backlog` of requests, running or waiting. If it `is_stream`, only its first item has come.
    """

    at_ns: int
    took_ns: int
    in_flight: int
    is_late: bool
    backlog: int
    is_stream: bool = False


class OperatingPoint(NamedTuple):
    """The mean concurrency of some requests, and the lower quartile of their latencies."""

    concurrency: float
    latency_ns: int

    @staticmethod
    def of(samples: Collection[Sample]) -> OperatingPoint:
        latencies = sorted(it.took_ns for it in samples)
        return OperatingPoint(sum(it.in_flight for it in samples) / len(samples), latencies[len(samples) // 4])


class QueueDetector:
    """Detects a queue: one request after the other takes longer than requests did at half its concurrency.

    The backlog must have grown since. That of a single burst, or of workers that wait for their replies, limits itself.
    """

    def __init__(self) -> None:
        self._levels: dict[int, deque[Sample]] = {}  # two for each doubling of the concurrency
        self._run: deque[Sample] = deque(maxlen=RUN_MAX)
        self._first_ns = 0  # the latency with which the run began

    @property
    def baseline_ns(self) -> float:
        """The latency at the lowest concurrency."""
        return _mean_ns(self._first(sorted(self._levels), 3))

    def add(self, sample: Sample, *, is_urgent: bool) -> OperatingPoint | None:
        """Return the point of the requests that show a queue. Their latency must still rise, unless it `is_urgent`."""
        level, needed = (sample.in_flight**2).bit_length(), min(RUN_MAX, max(RUN_MIN, sample.in_flight // 4))
        samples = self._levels.get(level)
        if samples is None or sample.at_ns - sample.took_ns - samples[-1].at_ns > STALE_NS:
            samples = self._levels[level] = deque(maxlen=RUN_MAX)
        samples.append(sample)
        lower = self._first(range(level - 2, 0, -1), needed - 2)
        if not lower or sample.took_ns <= LONGER * _mean_ns(lower):
            self._run.clear()
            return None
        if not self._run:
            self._first_ns = sample.took_ns
        self._run.append(sample)
        is_rising = sample.took_ns > LONGER * self._first_ns or (
            is_urgent and sample.took_ns < 2 * LONGER * self.baseline_ns
        )
        is_growing = sample.backlog > LONGER * max(it.backlog for it in lower)
        return OperatingPoint.of(self._run) if is_rising and is_growing and len(self._run) >= needed else None

    def _first(self, levels: Iterable[int], count: int) -> list[Sample]:
        """Return the samples of the first levels that have `count` together."""
        samples: list[Sample] = []
        for level in levels:
            samples += self._levels.get(level, ())
            if len(samples) >= count:
                break
        return samples


def _mean_ns(samples: Collection[Sample]) -> float:
    return sum(it.took_ns for it in samples) / len(samples)


class AdaptiveLimit:
    """The `limit` of one instance, or `UNLIMITED`. Its user sets `needed_ns` while the limit is needed."""

    def __init__(self) -> None:
        self.limit = UNLIMITED
        self.needed_ns = 0
        self._detector = QueueDetector()
        self._late = self._late_ns = 0  # time-outs in a row, and the time of the first
        self._replied_ns = self._timeout_ns = 0
        self._hangs = self._hung_ns = self._gap_ns = 0
        self._in_time = 0  # the concurrency of the last request that met its deadline
        self._baseline_ns = self._budget_ns = 0.0
        self._round: deque[Sample] = deque(maxlen=ROUND_MAX)
        self._round_ns = self._progress_ns = self._doubt_ns = 0
        self._evidence: OperatingPoint | None = None  # of the queue, until a time-out or a lower limit has confirmed it
        self._peak: OperatingPoint | None = None  # from which the limit has been falling

    def on_sample(self, sample: Sample, budget_ns: int, active: int) -> None:
        """Count a request that had `budget_ns` for all its waits, and leaves `active` others behind."""
        self._progress_ns = sample.at_ns
        if sample.is_late:
            self._timeout_ns = sample.at_ns
        else:
            self._replied_ns = sample.at_ns
        if sample.took_ns < (budget_ns / 2 if sample.is_late else NEGLIGIBLE_NS):  # or it lost its time elsewhere
            return
        self._budget_ns += (budget_ns - self._budget_ns) / (ROUND_MIN if self._budget_ns else 1)
        if sample.is_late:
            self._evidence = None
        if self.limit == UNLIMITED:
            self._detect(sample, active)
        elif self._refutes(sample):
            self._set(sample.at_ns, UNLIMITED)
        elif not sample.is_late or sample.in_flight <= self.limit:  # else the limit has already fallen for it
            self._round.append(sample)
            if len(self._round) >= ROUND_MIN and sample.at_ns - self._round_ns >= sample.took_ns:
                self._adjust(sample.at_ns)

    def review(self, now_ns: int, active: int) -> None:
        """Lift a limit that is not needed.

        If nothing ends, handlers may wait for queued requests. The limit is then lifted, or doubled while more arrive.
        """
        if self.limit == UNLIMITED:
            return
        patience_ns = self._target_ns + self._gap_ns
        if now_ns - self.needed_ns > UNUSED_NS + patience_ns:
            self._set(now_ns, UNLIMITED)
        elif active < self.limit or self._timeout_ns > self._replied_ns:
            self._progress_ns = now_ns
        elif now_ns - max(self._progress_ns, self.needed_ns) > patience_ns:
            self._set(now_ns, UNLIMITED)
        elif now_ns - self._progress_ns > 4 * self._target_ns + self._gap_ns:
            self._set(now_ns, STEP_MAX * self.limit)

    @property
    def _target_ns(self) -> float:
        baseline_ns, budget_ns = self._baseline_ns, self._budget_ns
        return min(max(2 * baseline_ns, min(TARGET_NS_MIN, budget_ns / 5)), (2 * baseline_ns + budget_ns) / 3)

    def _detect(self, sample: Sample, active: int) -> None:
        """Set a first limit if a queue grows fast or nears the deadline, or if all requests have begun to time out."""
        growth = active / sample.in_flight
        expected = sample.took_ns * growth / self._budget_ns  # the latency of a new request, as a part of its budget
        point = self._detector.add(sample, is_urgent=expected > 1)
        self._late, self._in_time = (self._late + 1, self._in_time) if sample.is_late else (0, sample.in_flight)
        self._late_ns = sample.at_ns if self._late == 1 else self._late_ns
        is_long = expected > 0.5 or (sample.is_stream and sample.took_ns > FIRST_ITEM_NS)
        is_pressing = expected > 1 if sample.at_ns < self._doubt_ns else growth >= MORE or is_long
        if point is not None and not sample.is_late and growth > 1 and is_pressing:
            self._baseline_ns = self._detector.baseline_ns
            limit = point.concurrency * self._target_ns / point.latency_ns
        elif LONGER * growth > 1 and self._has_collapsed(sample):
            self._baseline_ns, limit, point = self._detector.baseline_ns, self._in_time / STEP_MAX, None
        else:
            return
        if active > limit:
            self._detector, self._late, self._in_time = QueueDetector(), 0, 0
            self.needed_ns, self._peak, self._evidence = sample.at_ns, point, point
            self._gap_ns = STREAM_GAP_NS if sample.is_stream else 0
            self._set(sample.at_ns, limit)

    def _has_collapsed(self, sample: Sample) -> bool:
        """Return True if all requests time out. If few ever succeeded at once, that must outlast a time-out."""
        if self._late < RUN_MAX or sample.in_flight < ROUND_MIN or sample.at_ns < self._hung_ns:
            return False
        sent_ns = sample.at_ns - sample.took_ns
        return sent_ns > self._replied_ns and (self._in_time >= 2 * LIMIT_MIN or sent_ns > self._late_ns)

    def _refutes(self, sample: Sample) -> bool:
        """Return True if a request among many more took no longer than those that seemed to have queued."""
        seen = self._evidence
        return (
            seen is not None
            and sample.in_flight > 2 * seen.concurrency
            and sample.took_ns < DIFFERENT * seen.latency_ns
        )

    def _is_useless(self, point: OperatingPoint) -> bool:
        """Return True if every request of the round took longer, although there were fewer. No queue does that."""
        peak = self._peak
        if peak is None or self._evidence is None or LONGER * point.concurrency > peak.concurrency:
            return False
        return all(DIFFERENT * peak.latency_ns < it.took_ns < MORE * point.latency_ns for it in self._round)

    def _adjust(self, now_ns: int) -> None:
        """End a round."""
        point, peak, limit = OperatingPoint.of(self._round), self._peak, self.limit
        self._baseline_ns = min(self._baseline_ns, max(it.took_ns for it in self._round))
        fitting = point.concurrency * self._target_ns / point.latency_ns
        is_lower = peak is not None and 2 * point.concurrency <= peak.concurrency
        if 2 * sum(it.is_late for it in self._round) > len(self._round):
            self._on_timeouts(now_ns)
        elif fitting >= min(limit, point.concurrency):
            is_used, self._peak = point.concurrency <= limit <= self._round[-1].backlog + 1, None
            self._set(now_ns, min(STEP_MAX * limit, max(STEP_MIN * limit, fitting)) if is_used else limit)
        elif self._is_useless(point):
            self._doubt_ns = now_ns + DOUBT_NS
            self._set(now_ns, UNLIMITED)
        elif peak is not None and is_lower and LONGER * point.latency_ns > peak.latency_ns:
            self._baseline_ns, self._peak = point.latency_ns, None
            self._set(now_ns, STEP_MAX * peak.concurrency)
        elif point.concurrency <= LIMIT_MIN:
            self._baseline_ns, self._peak = point.latency_ns / MORE, None
            self._set(now_ns, limit + 1)
        else:
            if peak is None or is_lower or (self._evidence is None and point.latency_ns > LONGER * peak.latency_ns):
                self._peak = point
            self._set(now_ns, int(max(limit / STEP_MAX, min(limit / STEP_MIN, fitting))))
        if peak is not None and point.concurrency < peak.concurrency and DIFFERENT * point.latency_ns < peak.latency_ns:
            self._evidence = None

    def _on_timeouts(self, now_ns: int) -> None:
        """End a round of time-outs. At the lowest limit, the load is not their cause, so the limit is lifted."""
        self._peak = None
        if self.limit > LIMIT_MIN:
            self._set(now_ns, self.limit / STEP_MAX)
        else:
            self._hangs = self._hangs + 1 if self._hung_ns and now_ns - self._hung_ns < HUNG_NS.limit else 0
            self._hung_ns = now_ns + HUNG_NS.delay(self._hangs)
            self._set(now_ns, UNLIMITED)

    def _set(self, now_ns: int, limit: float) -> None:
        self.limit = min(UNLIMITED, max(LIMIT_MIN, ceil(limit)))
        self._round.clear()
        self._round_ns = self._progress_ns = now_ns
