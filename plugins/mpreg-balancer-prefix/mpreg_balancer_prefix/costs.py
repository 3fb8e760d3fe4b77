"""Learns the time to the first item from the calls of one service.

    latency = fixed time + time for a unit of cost * uncached cost + time for a unit * uncached cost of the calls ahead

An instance that takes in one prompt at a time has the last term. One whose slots are independent has not. One without a
declared limit may also keep a call waiting for a slot.
"""

from collections import deque
from collections.abc import Sequence
from math import log2
from statistics import median

from mpreg_balancer_prefix.index import Match

POINTS_MAX, POINTS_BETWEEN_FITS = 96, 8

SMOOTHING = 0.1

LEVELS_MAX, LATE_TIMES = 64, 2
"""Waits inside an instance are known for so many calls in flight. A call has waited if it took so many times longer."""


class ResistantLine:
    """A line through the medians of the left and right thirds of the last points (Tukey 1977).

    An eviction or a stall moves a point far, but not the line. It has a slope only if the right third stands out.
    The latency of a whole reply is mostly noise, and nobody should wait for that.
    """

    def __init__(self) -> None:
        self.slope = self.intercept = 0.0
        self._points: deque[tuple[float, float]] = deque(maxlen=POINTS_MAX)
        self._count = 0

    def at(self, x: float) -> float:
        return self.intercept + self.slope * x

    def add(self, x: float, y: float) -> None:
        self._points.append((x, y))
        self._count += 1
        if self._count < POINTS_BETWEEN_FITS or self._count % POINTS_BETWEEN_FITS == 0:
            self._fit()

    def _fit(self) -> None:
        points = sorted(self._points, key=lambda it: it[0])
        third = max(1, len(points) // 3)
        left_xs, left_ys = zip(*points[:third], strict=True)
        right_xs, right_ys = zip(*points[-third:], strict=True)
        left_x, right_x = median(left_xs), median(right_xs)
        if 2 * left_x >= right_x:  # too close for a slope, so the line is one from the origin below most points
            self.slope = max(0.0, _quantile([y / x for x, y in points if x] or [0.0], 0.1))
        elif _quantile(right_ys, 0.25) > _quantile(left_ys, 0.75):
            self.slope = (median(right_ys) - median(left_ys)) / (right_x - left_x)
        else:
            self.slope = 0.0
        self.intercept = median(y - self.slope * x for x, y in points)


class CostModel:
    """Costs are in the unit of the affinities, and latencies in ns without the round trip."""

    def __init__(self) -> None:
        self._own, self._ahead = ResistantLine(), ResistantLine()
        self._kept: dict[int, float] = {}  # by the logarithm of an age: the share of a match that is still cached
        self._late_ns: dict[int, float] = {}  # by the calls in flight before one: the mean of its wait

    def cached(self, match: Match | None) -> float:
        """Return the cost that a match is expected to save."""
        return 0.0 if match is None else match.cost * min(1.0, max(0.0, self._kept_at(_bucket(match))))

    def _kept_at(self, bucket: int) -> float:
        """An age without samples is like the next younger one."""
        younger = bucket if bucket in self._kept else max((it for it in self._kept if it < bucket), default=None)
        return 1.0 if younger is None else self._kept[younger]

    def hidden_wait_ns(self, in_flight: int, hold_ns: float) -> float:
        """Return the expected wait inside an instance without a limit, whose calls last for `hold_ns`.

        If no call has yet started beside k others, there are k slots with a probability of 1 / k, and one frees in
        `hold_ns / k`.
        """
        wait_ns = 0.0
        for level in range(1, min(in_flight, LEVELS_MAX) + 1):
            if level in self._late_ns:
                wait_ns = max(wait_ns, self._late_ns[level] - self._late_ns.get(0, 0.0))
            else:
                wait_ns += hold_ns / level**2
        return wait_ns

    def learn_wait(self, in_flight: int, expected_ns: float, latency_ns: float) -> None:
        """Learn from a call that has started beside so many others, at an instance without a limit."""
        level, late_ns = (
            min(in_flight, LEVELS_MAX),
            (latency_ns - expected_ns) * (latency_ns > LATE_TIMES * expected_ns),
        )
        mean_ns = self._late_ns.get(level, late_ns)
        self._late_ns[level] = mean_ns + SMOOTHING * (late_ns - mean_ns)

    def work_ns(self, cost: float) -> float:
        """Return the time that some more uncached cost takes."""
        return self._own.slope * cost

    def latency_ns(self, uncached: float, ahead: float) -> float:
        """Return the expected latency of a call that has some uncached cost `ahead` of it."""
        return max(0.0, self._own.at(uncached)) + self._ahead.slope * ahead

    def learn(self, cost: int, common: int, match: Match | None, ahead: float, latency_ns: float) -> None:
        """Learn the cost of work from a call that was mostly uncached, and from any other whether its match held."""
        own_ns, uncached = latency_ns - self._ahead.slope * ahead, cost - self.cached(match)
        if is_mostly_new(cost, common, match):
            self._own.add(uncached, own_ns)
        elif match is not None and (saving_ns := self.work_ns(match.cost)):
            saved = min(1.5, max(-0.5, (self._own.at(cost) - own_ns) / saving_ns))
            kept = self._kept_at(_bucket(match))
            self._kept[_bucket(match)] = kept + SMOOTHING * (saved - kept)
        self._ahead.add(ahead, latency_ns - self._own.at(uncached))


def is_mostly_new(cost: int, common: int, match: Match | None) -> bool:
    """Return True if a call's latency depends little on whether its match was still cached."""
    return match is None or 2 * match.cost <= cost + common


def _bucket(match: Match) -> int:
    return round(log2(1 + match.age))


def _quantile(values: Sequence[float], share: float) -> float:
    return sorted(values)[int(share * len(values))]
