"""A timeout for a silent peer. It does not count a pause of this process, in which nothing was sent or read."""

STEPS = 3

PAUSE_S = 1.0
"""A check that is so late follows a pause."""


class Silence:
    """Counts a timeout in `STEPS`, so a pause of any length is one step. The owner calls `is_too_long` at `check_s`.

    If the last step ends in a pause, one more follows. There is no second one, or a busy process would never time out.
    """

    __slots__ = ("_heard_s", "_step_s", "_steps", "check_s")

    def __init__(self, timeout_s: float, heard_s: float) -> None:
        self._step_s = timeout_s / STEPS
        self._heard_s, self._steps, self.check_s = heard_s, 0, heard_s + self._step_s

    def on_heard(self, heard_s: float) -> None:
        """Note when the peer was last heard."""
        if heard_s != self._heard_s:
            self._heard_s, self._steps, self.check_s = heard_s, 0, heard_s + self._step_s

    def is_too_long(self, now_s: float) -> bool:
        """Return True if the timeout has passed."""
        if now_s < self.check_s:
            return False
        was_paused = now_s - self.check_s >= PAUSE_S
        self._steps, self.check_s = self._steps + 1, now_s + self._step_s
        return self._steps >= STEPS + was_paused
