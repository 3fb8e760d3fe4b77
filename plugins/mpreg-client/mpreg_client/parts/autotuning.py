"""Receive window auto-tuning: a window grows while it alone keeps the reader waiting.

That is so while the sender has reported that it is blocked (RFC 9000, section 19.12), and the reader has read all. The
window grows with the time of that wait, so a longer link gets a larger one within a round trip. The sender's congestion
window (`flow_control/call_windows.py`) keeps it from filling a link that is only thin.
"""

from math import inf

STEP_S, STEP_WINDOWS = 0.02, 3
"""Each such time of one wait adds so many windows. On a local network, no wait is that long."""

HALVING_S = 1.0
"""The growth halves for each such time in which the reader never had to wait."""


class Autotuning:
    """The `growth` of one window, in bytes. The owner calls `tune` at `due_s`, and before it grants credit."""

    def __init__(self) -> None:
        self.growth = self._step_bytes = 0
        self.due_s = inf
        self._waited_s = 0.0
        self._is_blocked = self._is_waiting = False

    def on_segment(self, now_s: float, *, has_items: bool, is_blocked: bool) -> None:
        """Note a segment of the sender."""
        if has_items and self._is_waiting:
            self._is_waiting, self._waited_s = False, now_s
        if has_items or not is_blocked:
            self.due_s = inf
        self._is_blocked = is_blocked
        if self._is_waiting:
            self.on_wait(now_s)

    def on_wait(self, now_s: float) -> bool:
        """Note that the reader has found no item. Return True if that has set `due_s`."""
        self._is_waiting = True
        if not self._is_blocked or self.due_s < inf:
            return False
        self.due_s, self._step_bytes = now_s + STEP_S, 0
        return True

    def tune(self, now_s: float, window: int) -> None:
        """Update the growth of a window that had this size at first."""
        if now_s >= self.due_s:
            self._step_bytes = self._step_bytes or STEP_WINDOWS * (window + self.growth)
            self.growth, self.due_s = self.growth + self._step_bytes, now_s + STEP_S
        elif not self._is_waiting and (halvings := int((now_s - self._waited_s) / HALVING_S)) > 0:
            self.growth, self._waited_s = self.growth >> halvings, now_s
            if 2 * self.growth < window:
                self.growth = 0

    def limit(self, growth_max: int) -> None:
        """Cut the growth. It then waits for the sender's next report."""
        if self.growth > growth_max:
            self.growth, self.due_s, self._is_blocked = growth_max, inf, False
