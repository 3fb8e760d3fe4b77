"""Flow control for large writes: a bound on the bytes that a client or node has in flight to one pool.

A lease renewal goes before other writes, but on the network and on the disk it follows the bytes that have left
already. So the bytes that are under way may add little delay, and further writes wait. The limit follows that delay,
as in LEDBAT (RFC 6817), so that a long and fast link is still used well.

Small writes pass. The others take turns by size, so that an import does not starve writes of a few kilobytes. A write
never passes an earlier one of its key.
"""

from collections.abc import Callable, Hashable
from typing import NamedTuple

from mpreg_client.flow_control.fair_queue import FairQueue
from mpreg_core.limits import PROPOSED_BYTES_MAX, PROPOSED_BYTES_MIN
from mpreg_core.units import NEVER_NS, NS_PER_MS

SMALL_BYTES = 1_024

DELAY_NS = 200 * NS_PER_MS
"""The delay that open writes may add to the quickest one."""

NO_WINDOW = (
    "earlier large writes did not end in time, so nothing was written; "
    "write fewer at once, raise the timeout, or run `mpreg doctor`"
)

RESERVE_DIVISOR = 4
"""A write waits for room until only this part of its timeout is left."""


class ByteLimit:
    """A limit on the `bytes` in flight. It doubles in each round trip that adds little delay."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Begin anew, because nothing is in flight."""
        self.bytes, self._quickest_ns = PROPOSED_BYTES_MIN, NEVER_NS

    def on_end(self, size: int, took_ns: int, *, others_wait: bool) -> None:
        """Take the duration of a write that has ended."""
        self._quickest_ns = min(self._quickest_ns, took_ns)
        if took_ns > self._quickest_ns + DELAY_NS:
            self.bytes = max(PROPOSED_BYTES_MIN, self.bytes - size)
        elif others_wait:
            self.bytes = min(PROPOSED_BYTES_MAX, self.bytes + size)


class _Lane(NamedTuple):
    """The size class in which all writes of a key wait, and their number."""

    size_class: int
    writes: int


class ByteWindow[Write: Hashable]:
    """The large writes that are open or wait. Each one that has entered must leave.

    `bytes_min` returns how many bytes may be open whatever delay they add.
    """

    def __init__(self, bytes_min: Callable[[], float] = lambda: 0, limit: ByteLimit | None = None) -> None:
        self._bytes_min = bytes_min
        self._queue: FairQueue[Write] = FairQueue()
        self._waiting: dict[Write, tuple[Hashable, int]] = {}  # their keys and sizes
        self._lanes: dict[Hashable, _Lane] = {}  # by key
        self._open: dict[Write, tuple[int, int]] = {}  # their sizes, and when they began
        self._limit = limit or ByteLimit()
        self._open_bytes = 0

    def enter(self, now_ns: int, write: Write, key: Hashable, size: int) -> bool:
        """Return True if a write may go on now. Otherwise it waits until it is `first`, and is admitted."""
        if size <= SMALL_BYTES and key not in self._lanes:
            return True
        if not self._waiting and self._has_room():
            self._begin(now_ns, write, size)
            return True
        lane = self._lanes.get(key) or _Lane(size.bit_length(), 0)
        self._lanes[key], self._waiting[write] = lane._replace(writes=lane.writes + 1), (key, size)
        self._queue.add(lane.size_class, write)
        return False

    def _has_room(self) -> bool:
        return self._open_bytes < self._limit.bytes or self._open_bytes < self._bytes_min()

    def has_waiting(self, key: Hashable) -> bool:
        """True if a write of the key waits."""
        return key in self._lanes

    @property
    def first(self) -> Write | None:
        """The waiting write whose turn it is. None if there is none, or no room."""
        return self._queue.heads()[0] if self._queue and self._has_room() else None

    def admit_first(self, now_ns: int) -> None:
        """Count the write that is `first` as open, also if the limit has fallen since it was told so."""
        write = self._queue.pop()
        self._begin(now_ns, write, self._stop_waiting(write))

    def _begin(self, now_ns: int, write: Write, size: int) -> None:
        self._open[write] = size, now_ns
        self._open_bytes += size

    def leave(self, now_ns: int, write: Write) -> None:
        """Forget a write that has ended, or waits no longer."""
        if write in self._waiting:
            self._stop_waiting(write)
        elif write in self._open:
            size, begun_ns = self._open.pop(write)
            self._open_bytes -= size
            self._limit.on_end(size, now_ns - begun_ns, others_wait=bool(self._waiting))
        if not (self._open or self._waiting):
            self._limit.reset()

    def _stop_waiting(self, write: Write) -> int:
        key, size = self._waiting.pop(write)
        lane = self._lanes.pop(key)
        self._queue.discard(lane.size_class, write)
        if lane.writes > 1:
            self._lanes[key] = lane._replace(writes=lane.writes - 1)
        return size
