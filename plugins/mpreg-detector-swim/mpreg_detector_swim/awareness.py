"""Lifeguard's local health: a node that may be the slow one probes less often and waits longer."""


class Awareness:
    """Lifeguard's local health multiplier (arXiv 1707.00788, section IV-A): from 1 (healthy) to `maximum`."""

    def __init__(self, maximum: int) -> None:
        self._worst = maximum - 1
        self.score = 0

    def record_success(self) -> None:
        """Lower the score, because a probe was acked."""
        self.score = max(0, self.score - 1)

    def record_failure(self, by: int = 1) -> None:
        """Raise the score, because a probe failed, nacks were missed, or this node had to refute."""
        self.score = min(self._worst, self.score + by)

    def scale(self, time_ns: int) -> int:
        """Multiply an interval or timeout by the local health multiplier."""
        return time_ns * (self.score + 1)
