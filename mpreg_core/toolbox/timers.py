"""Deadlines by key: the earliest is known in O(1), all else costs O(log n) of what is pending."""

from heapq import heapify, heappop, heappush
from itertools import count
from typing import Generic, TypeVar

Key = TypeVar("Key")


class Timers(Generic[Key]):
    """What a machine must do later, and when. Each key has at most one deadline.

    Of two keys with the same deadline, the one that got it first comes first.
    """

    # This is a heap. `_due` has the entry of each key in it. Old entries are dropped when they reach the top, or all at
    # once if there are more of them than others.

    def __init__(self) -> None:
        self._due: dict[Key, tuple[int, int, Key]] = {}
        self._heap: list[tuple[int, int, Key]] = []
        self._numbers = count()

    def __len__(self) -> int:
        return len(self._due)

    def __contains__(self, key: Key) -> bool:
        return key in self._due

    def set(self, key: Key, due_ns: int) -> None:
        """Set or move the deadline of a key."""
        held = self._due.get(key)
        if held is None or held[0] != due_ns:
            entry = self._due[key] = due_ns, next(self._numbers), key
            heappush(self._heap, entry)
            self._tidy()

    def cancel(self, key: Key) -> None:
        """Forget a key; one that is not set is fine."""
        if self._due.pop(key, None) is not None:
            self._tidy()

    def clear(self) -> None:
        """Forget all."""
        self._due.clear()
        self._heap.clear()

    def next(self) -> int | None:
        """The earliest deadline, ns; None when nothing is set."""
        return self._heap[0][0] if self._heap else None

    def pop(self, now_ns: int) -> Key | None:
        """The earliest key that is due, which is forgotten; None when none is."""
        if not self._heap or self._heap[0][0] > now_ns:
            return None
        key = heappop(self._heap)[2]
        del self._due[key]
        self._tidy()
        return key

    def _tidy(self) -> None:
        heap = self._heap
        while heap and self._due.get(heap[0][2]) is not heap[0]:
            heappop(heap)
        if len(heap) > 2 * len(self._due):
            self._heap = [entry for entry in heap if self._due.get(entry[2]) is entry]
            heapify(self._heap)
