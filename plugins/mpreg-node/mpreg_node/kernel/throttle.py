"""Rate limit for repeated events."""

from collections.abc import Hashable

from mpreg_core.limits import REPEATS_MAX, REPEATS_TOLD_NS


class EventThrottle:
    """Reports each kind of event at most once in `every_ns`, so that a flood of inputs is no flood of events."""

    def __init__(self, every_ns: int = REPEATS_TOLD_NS) -> None:
        self._every_ns = every_ns
        self._reported: dict[Hashable, tuple[int, int]] = {}  # kind -> time of the last report, count since

    def add(self, now_ns: int, kind: Hashable, count: int = 1) -> int:
        """Count occurrences. Return their number since the last report, or 0 if no report is due."""
        reported_ns, total = self._reported.get(kind, (now_ns - self._every_ns, 0))
        is_due = now_ns - reported_ns >= self._every_ns
        if kind not in self._reported and len(self._reported) >= REPEATS_MAX:
            del self._reported[next(iter(self._reported))]
        self._reported[kind] = (now_ns, 0) if is_due else (reported_ns, total + count)
        return total + count if is_due else 0
