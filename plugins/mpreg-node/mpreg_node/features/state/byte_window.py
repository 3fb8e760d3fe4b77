"""Flow control for large linearizable writes: a bound on the bytes that a node has in flight to one pool.

A lease renewal goes before other writes, but on the network and on the disk it follows the bytes that have left
already. So few bytes may be under way, and further writes wait.

Small writes pass. The others take turns by size, so that an import does not starve writes of a few kilobytes. A write
never passes an earlier one of its key.
"""

from collections.abc import Hashable
from typing import Generic, NamedTuple, TypeVar

from mpreg_core.limits import PROPOSED_BYTES_MAX
from mpreg_node.features.requests.fair_queue import FairQueue

Write = TypeVar("Write", bound=Hashable)

SMALL_BYTES = 1_024


class _Lane(NamedTuple):
    """The size class in which all writes of a key wait, and their number."""

    size_class: int
    writes: int


class ByteWindow(Generic[Write]):
    """The large writes that are open or wait. Each one that has entered must leave."""

    def __init__(self) -> None:
        self._queue: FairQueue[Write] = FairQueue()
        self._waiting: dict[Write, tuple[Hashable, int]] = {}  # their keys and sizes
        self._lanes: dict[Hashable, _Lane] = {}  # by key
        self._open: dict[Write, int] = {}
        self._open_bytes = 0

    def enter(self, write: Write, key: Hashable, size: int) -> bool:
        """Return True if a write may go on now. Otherwise it waits until it is `first`, and is admitted."""
        if size <= SMALL_BYTES and key not in self._lanes:
            return True
        lane = self._lanes.get(key) or _Lane(size.bit_length(), 0)
        self._lanes[key], self._waiting[write] = lane._replace(writes=lane.writes + 1), (key, size)
        self._queue.add(lane.size_class, write)
        if len(self._queue) > 1 or self.first is None:
            return False
        self.admit_first()
        return True

    @property
    def first(self) -> Write | None:
        """The waiting write whose turn it is. None if there is none, or no room."""
        return self._queue.heads()[0] if self._queue and self._open_bytes < PROPOSED_BYTES_MAX else None

    def admit_first(self) -> None:
        """Count the write that is `first` as open."""
        write = self._queue.pop()
        self._open[write] = size = self._stop_waiting(write)
        self._open_bytes += size

    def leave(self, write: Write) -> None:
        """Forget a write that has ended, or waits no longer."""
        if write in self._waiting:
            self._stop_waiting(write)
        self._open_bytes -= self._open.pop(write, 0)

    def _stop_waiting(self, write: Write) -> int:
        key, size = self._waiting.pop(write)
        lane = self._lanes.pop(key)
        self._queue.discard(lane.size_class, write)
        if lane.writes > 1:
            self._lanes[key] = lane._replace(writes=lane.writes - 1)
        return size
