"""A queue in which callers take turns (Nagle 1987, "On Packet Switches with Infinite Storage")."""

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterator
from itertools import islice, takewhile

SCANNED_MAX = 64
"""With more callers, `position` is an upper bound, and `heads` looks at only so many."""


class FairQueue[Item: Hashable]:
    """One FIFO queue for each caller, served round robin."""

    def __init__(self) -> None:
        self._queues: OrderedDict[Hashable, OrderedDict[Item, None]] = OrderedDict()
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def count(self, caller: Hashable) -> int:
        """Return the number of a caller's items."""
        return len(self._queues.get(caller, ()))

    def position(self, caller: Hashable) -> int:
        """Return the turn that a new item of the caller would have. The next turn is 1."""
        rounds = self.count(caller) + 1
        if len(self._queues) > SCANNED_MAX:
            return 1 + min(self._length, rounds * len(self._queues))
        return 1 + sum(min(len(it), rounds) for it in self._queues.values())

    def oldest(self, caller: Hashable) -> Item:
        """Return the first item of a caller that has one."""
        return next(iter(self._queues[caller]))

    def heads(self) -> list[Item]:
        """Return the first item of each caller."""
        return [next(iter(it)) for it in islice(self._queues.values(), SCANNED_MAX)]

    def in_turns(self, is_skipped: Callable[[Item], bool]) -> Iterator[Item]:
        """Yield the items in the order of their turns. A caller's items end at the first that `is_skipped`."""
        callers: Iterator[Iterator[Item]] = map(iter, self._queues.values())
        while True:
            left = []
            for items in callers:
                if (item := next(items, None)) is not None and not is_skipped(item):
                    left.append(items)
                    yield item
            if not left:
                return
            callers = iter(left)

    def set_turn(self, caller: Hashable, *, is_next: bool) -> None:
        """Give a caller the next turn or the last one, if it has an item."""
        if caller in self._queues:
            self._queues.move_to_end(caller, last=not is_next)

    def insert(self, caller: Hashable, item: Item, precedes: Callable[[Item], bool]) -> None:
        """Add an item behind those of its caller that precede it, or behind `SCANNED_MAX` of them."""
        queue = self._queues.get(caller)
        is_last = queue is None or precedes(next(reversed(queue)))
        before = [] if queue is None or is_last else [*takewhile(precedes, islice(queue, SCANNED_MAX)), item]
        self.add(caller, item)
        for each in reversed(before):
            self._queues[caller].move_to_end(each, last=False)

    def add(self, caller: Hashable, item: Item) -> None:
        self._queues.setdefault(caller, OrderedDict())[item] = None
        self._length += 1

    def discard(self, caller: Hashable, item: Item) -> None:
        """Remove an item, if it is there."""
        if (queue := self._queues.get(caller)) is not None and item in queue:
            del queue[item]
            self._length -= 1
            if not queue:
                del self._queues[caller]

    def pop(self) -> Item:
        """Remove and return the item whose turn it is. The queue must not be empty."""
        caller = next(iter(self._queues))
        self._queues.move_to_end(caller)
        self.discard(caller, item := self.oldest(caller))
        return item
