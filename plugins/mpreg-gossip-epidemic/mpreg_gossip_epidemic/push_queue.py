"""Bounded priority queue of items to push. Urgent items go first, but do not starve the others."""

from msgspec import Struct

from mpreg_core import BULK, NORMAL, URGENT, NodeId
from mpreg_gossip_epidemic.codec import carried_bytes
from mpreg_gossip_epidemic.messages import Carried

ITEMS_MAX = 4096
BYTES_MAX = 4 * 1024 * 1024
RESERVED_SHARE = 4
"""The reciprocal of the share of each batch that is reserved for items that are not urgent."""


class QueuedItem(Struct, frozen=True, gc=False):
    """An item to push; `source` sent it here (None: it is this node's own); `crosses`: other regions get it too."""

    carried: Carried
    source: NodeId | None
    crosses: bool


class PushQueue:
    """One queue for each priority. A newer version of a kept item takes the place of the older one."""

    def __init__(self) -> None:
        self._queues: tuple[dict[str | int, tuple[QueuedItem, int]], ...] = ({}, {}, {})  # each with its size
        self._count = self._bytes = 0
        self.dropped = 0

    def __len__(self) -> int:
        return self._count

    def add(self, id_: int, waiting: QueuedItem) -> None:
        """Queue an item. If the queue is full, drop the newest of the lowest priority; anti-entropy repairs it."""
        item = waiting.carried.item
        queue = self._queues[item.priority]
        key: str | int = item.key if item.kept else id_
        held = queue.get(key)
        size = carried_bytes(waiting.carried)
        queue[key] = waiting, size
        if held is None:
            self._count += 1
        self._bytes += size if held is None else size - held[1]
        while self._count > ITEMS_MAX or self._bytes > BYTES_MAX:
            lowest = next(queue for queue in reversed(self._queues) if queue)
            _, (_, dropped_bytes) = lowest.popitem()
            self._count -= 1
            self._bytes -= dropped_bytes
            self.dropped += 1

    def take(self, bytes_max: int) -> list[QueuedItem]:
        """Remove and return about `bytes_max` of items, urgent first, and at least one of each priority."""
        taken: dict[int, list[QueuedItem]] = {URGENT: [], NORMAL: [], BULK: []}
        others = bool(self._queues[NORMAL] or self._queues[BULK])
        left = bytes_max
        reserved = bytes_max // RESERVED_SHARE if others else 0
        left -= self._move(URGENT, left - reserved, taken[URGENT])
        left -= self._move(NORMAL, left, taken[NORMAL])
        left -= self._move(BULK, left, taken[BULK])
        self._move(URGENT, left, taken[URGENT])
        return [*taken[URGENT], *taken[NORMAL], *taken[BULK]]

    def _move(self, priority: int, bytes_max: int, taken: list[QueuedItem]) -> int:
        queue = self._queues[priority]
        moved = 0
        while queue:
            key = next(iter(queue))
            waiting, size = queue[key]
            if moved + size > bytes_max and taken:
                break
            del queue[key]
            taken.append(waiting)
            self._count -= 1
            moved += size
        self._bytes -= moved
        return moved
