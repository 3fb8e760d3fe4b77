"""Rate limit for repeated events."""

from collections.abc import Hashable

from mpreg_core.limits import REPEATS_MAX, REPEATS_TOLD_NS


class EventThrottle:
    """What is always counted, and told once in `every_ns`: a flood must not become a flood of events."""

    def __init__(self, every_ns: int = REPEATS_TOLD_NS) -> None:
        self._every_ns = every_ns
        self._told: dict[Hashable, tuple[int, int]] = {}  # when it was told last, and how often it happened since

    def add(self, now_ns: int, what: Hashable, count: int = 1) -> int:
        """It happened `count` times. Gives how often since it was told last, or 0 if it is not to be told now."""
        told_ns, total = self._told.get(what, (now_ns - self._every_ns, 0))
        is_due = now_ns - told_ns >= self._every_ns
        if what not in self._told and len(self._told) >= REPEATS_MAX:
            del self._told[next(iter(self._told))]
        self._told[what] = (now_ns, 0) if is_due else (told_ns, total + count)
        return total + count if is_due else 0
