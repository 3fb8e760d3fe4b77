"""Requests of the last hour by time: how many, how many failed, and how long they took. For the dashboard.

A page that opens after the trouble began shows how it began. Prometheus keeps more, but not every operator has it.
"""

from bisect import bisect_left
from collections import Counter, deque
from itertools import accumulate
from math import log2

from msgspec import Struct

from mpreg_admin_http.metrics.request_batches import Batch

STEP_S = 10
KEPT_MAX = 360
"""Steps: an hour."""

_PER_OCTAVE = 4
"""Histogram buckets for each doubling of a duration. So a percentile is at most a fifth too high."""


class TrafficAnswer(Struct, frozen=True):
    """Requests that began at this node. Each list has one item for each `step` seconds from `begin` on.

    `half_ms` is the p50 latency, and `most_ms` the p99. Both are null if there were none.
    """

    begin: float
    step: float
    ok: list[int]
    failed: list[int]
    half_ms: list[float | None]
    most_ms: list[float | None]


class _Step:
    """The requests that ended within one step. `durations`: bucket -> count."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.failed = 0
        self.durations: Counter[int] = Counter()


class Traffic:
    """Counts requests as they end."""

    def __init__(self) -> None:
        self._steps: deque[_Step] = deque(maxlen=KEPT_MAX)
        self._ends = 0.0  # the end of the last step

    def add(self, batch: Batch, at: float) -> None:
        """Count requests that ended at a wall-clock time, in seconds."""
        if at >= self._ends:
            number = int(at // STEP_S)
            self._steps.append(_Step(number))
            self._ends = (number + 1) * STEP_S
        step = self._steps[-1]  # also if the clock was set back
        durations_ns, begin = batch.durations_ns, 0
        while begin < len(durations_ns):  # they are sorted, so each bucket is one slice
            bucket = int(log2(durations_ns[begin] or 1) * _PER_OCTAVE)
            end = bisect_left(durations_ns, 2 ** ((bucket + 1) / _PER_OCTAVE), begin + 1)
            step.durations[bucket] += end - begin
            begin = end
        step.failed += len(batch.durations_ns) if batch.outcome != "ok" else 0

    def report(self, at: float) -> TrafficAnswer:
        """Return the complete steps before now. The current one would look like a drop."""
        end = int(at // STEP_S)
        kept = {step.number: step for step in self._steps}
        steps = [kept.get(number) or _Step(number) for number in range(end - KEPT_MAX + 1, end)]
        return TrafficAnswer(
            begin=float((end - KEPT_MAX + 1) * STEP_S),
            step=float(STEP_S),
            ok=[step.durations.total() - step.failed for step in steps],
            failed=[step.failed for step in steps],
            half_ms=[percentile(step.durations, 0.5) for step in steps],
            most_ms=[percentile(step.durations, 0.99) for step in steps],
        )


def percentile(durations: Counter[int], share: float) -> float | None:
    """Return the upper bound of the bucket that has this quantile, in ms."""
    classes = sorted(durations)
    reached = zip(classes, accumulate(durations[each] for each in classes), strict=True)
    wanted = share * durations.total()
    ends = (2 ** ((each + 1) / _PER_OCTAVE) / 1e6 for each, sum_ in reached if sum_ >= wanted)
    found = next(ends, None)
    return None if found is None else round(found, 3)
