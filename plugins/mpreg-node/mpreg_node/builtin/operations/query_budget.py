"""Limits the bytes that a node's open dashboards fetch from other nodes, however many there are."""

from collections.abc import Hashable

BYTES_PER_S = 200_000
BURST_BYTES = 10 * BYTES_PER_S

WAITING_S = 10.0
"""A view loses its place in the queue if nobody has asked for it for so long."""

WAITING_MAX = 256
"""Further views get no place. They wait until one is free."""


class QueryBudget:
    """A token bucket that may go into debt, because a cost is known only afterwards. Refused views take turns."""

    def __init__(self) -> None:
        self._paid_s = float("-inf")  # when the bucket is full again
        self._last_bytes = 0
        self._waiting: dict[Hashable, float] = {}

    def admits(self, view: Hashable, now_s: float) -> bool:
        """True if the budget has room for this view, after those that have waited longer."""
        waiting = self._waiting = {it: at_s for it, at_s in self._waiting.items() if now_s - at_s < WAITING_S}
        ahead = [*waiting].index(view) if view in waiting else len(waiting)
        if max(0.0, self._paid_s - now_s) * BYTES_PER_S + ahead * self._last_bytes < BURST_BYTES:
            waiting.pop(view, None)
            return True
        if ahead < WAITING_MAX:
            waiting[view] = now_s
        return False

    def spend(self, size: int, now_s: float) -> None:
        """Count the bytes that one view has cost."""
        self._last_bytes = size
        self._paid_s = max(self._paid_s, now_s) + size / BYTES_PER_S
