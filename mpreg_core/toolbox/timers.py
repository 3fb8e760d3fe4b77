"""Deadline heap for pure machines: at most one deadline per key, O(log n) amortized for each change."""

from heapq import heappop, heappush
from itertools import count

from mpreg_core.units import NEVER_NS


class Timers[Key]:
    """Deadlines by key. Each key has at most one.

    Of two keys with the same deadline, the one that got it first comes first. `due_ns` is a lower bound of the earliest
    deadline, and `NEVER_NS` if none is set. It costs no call; `next` gives the exact time.
    """

    # A binary heap with lazy deletion. `_due` has the live entry of each key. A stale entry is dropped when it reaches
    # the top, or with all others when they outnumber the live ones by `_slack`.

    def __init__(self) -> None:
        self.due_ns = NEVER_NS
        self._due: dict[Key, tuple[int, int, Key]] = {}
        self._heap: list[tuple[int, int, Key]] = []
        self._numbers = count()
        self._slack = 0
        self._is_top_live = True  # false: not known

    def __len__(self) -> int:
        return len(self._due)

    def __contains__(self, key: Key) -> bool:
        return key in self._due

    def set(self, key: Key, due_ns: int) -> None:
        """Set or move the deadline of a key."""
        due, heap = self._due, self._heap
        if key in due:
            if due[key][0] == due_ns:
                return
            self._is_top_live = False
        entry = due[key] = due_ns, next(self._numbers), key
        heappush(heap, entry)
        if len(heap) > 2 * len(due) + self._slack:
            heap[:] = sorted(due.values())
        self.due_ns = heap[0][0]

    def cancel(self, key: Key) -> None:
        """Remove the deadline of a key, if it has one."""
        if self._due.pop(key, None) is not None:
            self._is_top_live = False
        if not self._due:
            self._heap.clear()
            self.due_ns = NEVER_NS

    def clear(self) -> None:
        """Remove all deadlines."""
        self._due.clear()
        self._heap.clear()
        self.due_ns = NEVER_NS

    def next(self) -> int | None:
        """Return the earliest deadline in ns, or None if none is set."""
        heap = self._heap
        if not self._is_top_live:
            while heap and self._due.get(heap[0][2]) is not heap[0]:
                heappop(heap)
            self._is_top_live = True
        return heap[0][0] if heap else None

    def pop(self, now_ns: int) -> Key | None:
        """Remove and return the earliest key that is due, or None if none is."""
        heap = self._heap
        while heap and heap[0][0] <= now_ns:
            entry = heappop(heap)
            self._is_top_live = False
            if self._due.get(entry[2]) is entry:
                del self._due[entry[2]]
                return entry[2]
        self.due_ns = heap[0][0] if heap else NEVER_NS
        return None
