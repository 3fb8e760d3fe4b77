"""Whether a node does its work too late: its machine is busy, or a plugin or a handler takes too long.

The node sets itself a deadline now and then, and looks how late it is called. The times between are random: otherwise
they could always fall between two long steps of a strategy that works at regular times.
"""

from collections import deque
from collections.abc import Iterator

from mpreg_core import NS_PER_MS, NS_PER_S
from mpreg_node import Feature
from mpreg_node.features.operations.findings import Finding
from mpreg_node.kernel.state import NodeState

EVERY_NS = 2 * NS_PER_S
"""The mean time between two looks."""

LOOKS = 15
LATE_NS = 150 * NS_PER_MS


class Lateness(Feature):
    """How late the node was in the last half minute."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._rng = state.stream("lateness")
        self._late_ns: deque[int] = deque(maxlen=LOOKS)
        self.due_ns = 0
        self.timed = (self,)

    def on_deadline(self) -> None:
        """Look how late this call is."""
        now_ns = self._state.now_ns
        if self.due_ns:
            self._late_ns.append(now_ns - self.due_ns)
        self.due_ns = now_ns + self._rng.randrange(2 * EVERY_NS)

    def found(self) -> Iterator[Finding]:
        """The node was late more than once in three looks. A single pause does no harm."""
        if 3 * sum(late_ns > LATE_NS for late_ns in self._late_ns) > LOOKS:
            what = f"{self._state.id} does its work up to {max(self._late_ns) / NS_PER_S:.1f} s late"
            yield Finding("late_work", self._state.id, what, self._state.wall_ms)
