"""Learns the time to the first item from the calls of one service.

    latency = fixed time + time for a unit of cost * uncached cost + time for a unit * uncached cost of the calls ahead

An instance that takes in one prompt at a time has the last term. One whose slots are independent has not.
"""

from collections import deque
from math import log2
from statistics import median

from mpreg_balancer_prefix.index import Match

POINTS_MAX, POINTS_BETWEEN_FITS = 96, 8

SMOOTHING = 0.1


class ResistantLine:
    """A line through the medians of the left and right thirds of the last points (Tukey 1977).

    An eviction or a stall moves a point far, but not the line. Its slope is never negative.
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
        (left_x, left_y), (right_x, right_y) = (
            map(median, zip(*it, strict=True)) for it in (points[:third], points[-third:])
        )
        if 2 * left_x >= right_x:  # too close for a slope, so the line goes through the origin
            left_x = left_y = 0.0
        self.slope = max(0.0, (right_y - left_y) / (right_x - left_x)) if right_x else 0.0
        self.intercept = median(y - self.slope * x for x, y in points)


class CostModel:
    """Costs are in the unit of the affinities, and latencies in ns without the round trip."""

    def __init__(self) -> None:
        self._own, self._ahead = ResistantLine(), ResistantLine()
        self._kept: dict[int, float] = {}  # by the logarithm of an age: the share of a match that is still cached

    def cached(self, match: Match | None) -> float:
        """Return the cost that a match is expected to save."""
        return 0.0 if match is None else match.cost * min(1.0, max(0.0, self._kept.get(_bucket(match), 1.0)))

    def work_ns(self, cost: float) -> float:
        """Return the time that some more uncached cost takes."""
        return self._own.slope * cost

    def latency_ns(self, uncached: float, ahead: float) -> float:
        """Return the expected latency of a call that has some uncached cost `ahead` of it."""
        return max(0.0, self._own.at(uncached)) + self._ahead.slope * ahead

    def learn(self, cost: int, common: int, match: Match | None, ahead: float, latency_ns: float) -> None:
        """Learn the cost of work from a call that was mostly uncached, and from any other whether its match held."""
        own_ns, uncached = latency_ns - self._ahead.slope * ahead, cost - self.cached(match)
        if match is None or 2 * match.cost <= cost + common:
            self._own.add(uncached, own_ns)
        elif saving_ns := self.work_ns(match.cost):
            saved = min(1.5, max(-0.5, (self._own.at(cost) - own_ns) / saving_ns))
            kept = self._kept.get(_bucket(match), 1.0)
            self._kept[_bucket(match)] = kept + SMOOTHING * (saved - kept)
        self._ahead.add(ahead, latency_ns - self._own.at(uncached))


def _bucket(match: Match) -> int:
    return round(log2(1 + match.age))
