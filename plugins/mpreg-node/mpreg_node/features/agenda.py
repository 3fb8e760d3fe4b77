"""When a feature wants to look at each of the many things that it holds."""

from collections.abc import Callable, Iterator
from heapq import heappop, heappush
from typing import Generic, TypeVar

from mpreg_core.units import NEVER_NS

QUEUE_SLACK = 64
"""So many entries of an agenda may be out of date before they are looked through."""

KeyT = TypeVar("KeyT")


class Agenda(Generic[KeyT]):
    """When to look at each of many things: once, at a time that may change. Those of one time keep their order.

    `on_deadline` is what the owner does when the first is `due`. `due_ns` is never too late. It may be too early: most
    things are dropped before their time, and to look for the next one each time would cost more than to look in vain.
    """

    def __init__(self, on_deadline: Callable[[], object]) -> None:
        self.on_deadline = on_deadline
        self.due_ns = NEVER_NS
        self._entries: dict[KeyT, tuple[int, int, KeyT]] = {}  # (ns, number, what)
        self._queue: list[tuple[int, int, KeyT]] = []  # with some that are no entries any more
        self._number = 0

    def plan(self, key: KeyT, at_ns: int) -> None:
        """Look at it then, and not when it was planned before."""
        self._number += 1
        self._entries[key] = entry = (at_ns, self._number, key)
        heappush(self._queue, entry)
        if len(self._queue) > 2 * len(self._entries) + QUEUE_SLACK:
            self._queue = sorted(self._entries.values())
        self.due_ns = self._queue[0][0]

    def drop(self, key: KeyT) -> None:
        """Do not look at it."""
        self._entries.pop(key, None)
        if not self._entries:
            self._queue.clear()
            self.due_ns = NEVER_NS

    def due(self, now_ns: int) -> Iterator[KeyT]:
        """Those whose time has come, the longest overdue first. The plan may change meanwhile."""
        while self._queue and self._queue[0][0] <= now_ns:
            entry = heappop(self._queue)
            if self._entries.get(entry[2]) is entry:
                del self._entries[entry[2]]
                yield entry[2]
        self.due_ns = self._queue[0][0] if self._queue else NEVER_NS
