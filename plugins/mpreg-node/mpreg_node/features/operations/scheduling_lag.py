"""Scheduling lag: detects a node that runs late, because its machine is busy or a plugin or handler blocks.

The node sets a deadline and measures how late it fires. The intervals are random, so that samples cannot always fall
between the long steps of a periodic strategy.
"""

from collections import deque
from collections.abc import Iterator

from mpreg_core import NS_PER_MS, NS_PER_S
from mpreg_node.features.operations.finding import Finding
from mpreg_node.features.operations.kinds import finding_of
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer

EVERY_NS = 2 * NS_PER_S
"""Mean interval between samples."""

SAMPLES = 15
LATE_NS = 150 * NS_PER_MS


class SchedulingLag(Feature, Timer):
    """Lag samples of about the last half minute."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._rng = state.stream("lateness")
        self._late_ns: deque[int] = deque(maxlen=SAMPLES)
        self.due_ns = 0
        self.timed = (self,)

    def on_deadline(self) -> None:
        """Take a sample."""
        now_ns = self._state.now_ns
        if self.due_ns:
            self._late_ns.append(now_ns - self.due_ns)
        self.due_ns = now_ns + self._rng.randrange(2 * EVERY_NS)

    def found(self) -> Iterator[Finding]:
        """Report lag if more than a third of the samples were late. A single pause is ignored."""
        if 3 * sum(late_ns > LATE_NS for late_ns in self._late_ns) > SAMPLES:
            yield finding_of("late_work", self._state.id, self._state.wall_ms, seconds=max(self._late_ns) / NS_PER_S)
