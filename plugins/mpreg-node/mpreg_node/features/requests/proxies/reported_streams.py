"""The streams that listeners of other nodes have open at this node's backends, to which they connect directly."""

from collections.abc import Sequence
from typing import TypeAlias

from mpreg_core.units import NS_PER_S
from mpreg_node.features.requests.health.breakers import Backend, Caller
from mpreg_node.features.requests.routing.planner import Planner
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue

LEASE_NS = 5 * NS_PER_S
"""A report that is not renewed counts for so long."""

OpenStreams: TypeAlias = tuple[str, str, int, int]
"""The service and the key of a backend, its open streams, and how many of those are quiet."""


class ReportedStreams:
    """The last report of each listener. It counts for balancing and in the gauges, and not against a limit."""

    def __init__(self, state: NodeState, planner: Planner) -> None:
        self._state, self._planner = state, planner
        self._reports: dict[Caller, list[tuple[Backend, int, int]]] = {}
        self.timers: TimerQueue[Caller] = TimerQueue(self._expire)

    def update(self, listener: Caller, report: Sequence[OpenStreams]) -> None:
        """Replace the report of a listener."""
        for backend, streams, quiet in self._reports.pop(listener, ()):
            backend.reported, backend.quiet = backend.reported - streams, backend.quiet - quiet
        for service, key, streams, quiet in report:
            if 0 <= quiet <= streams and (found := self._planner.find(service, key)) is not None:
                found.reported, found.quiet = found.reported + streams, found.quiet + quiet
                self._reports.setdefault(listener, []).append((found, streams, quiet))
                self.timers.set(listener, self._state.now_ns + LEASE_NS)

    def _expire(self) -> None:
        for listener in self.timers.pop_due(self._state.now_ns):
            self.update(listener, ())
