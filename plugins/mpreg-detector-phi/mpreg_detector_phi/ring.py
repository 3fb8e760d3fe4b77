"""Assignment of watchers: each member watches its next `count` successors on a hash ring.

Positions are hashes of ids, so members with similar names, which often share a rack, are not each other's only
watchers.
"""

from bisect import bisect_left, insort
from zlib import crc32

from mpreg_core import NodeId


class HashRing:
    """Sorted (hash, id). A change costs O(log n) and a memory move, a lookup O(log n + count)."""

    def __init__(self) -> None:
        self._positions: list[tuple[int, NodeId]] = []

    def __len__(self) -> int:
        return len(self._positions)

    def add(self, peer: NodeId) -> bool:
        """Add an id; False if it is already present."""
        _, here = self._find(peer)
        if not here:
            insort(self._positions, _position(peer))
        return not here

    def discard(self, peer: NodeId) -> bool:
        """Remove an id; False if it is absent."""
        index, here = self._find(peer)
        if here:
            del self._positions[index]
        return here

    def successors(self, of: NodeId, count: int) -> tuple[NodeId, ...]:
        """The next `count` after an id, which need not be here, and without it."""
        index, here = self._find(of)
        return self._walk(index + here, 1, min(count, len(self._positions) - here))

    def predecessors(self, of: NodeId, count: int) -> tuple[NodeId, ...]:
        """The last `count` before an id, nearest first: its watchers."""
        index, here = self._find(of)
        return self._walk(index - 1, -1, min(count, len(self._positions) - here))

    def _find(self, peer: NodeId) -> tuple[int, bool]:
        position = _position(peer)
        index = bisect_left(self._positions, position)
        return index, index < len(self._positions) and self._positions[index] == position

    def _walk(self, start: int, step: int, count: int) -> tuple[NodeId, ...]:
        size = len(self._positions)
        return tuple(self._positions[(start + step * i) % size][1] for i in range(count))


def _position(peer: NodeId) -> tuple[int, NodeId]:
    return crc32(peer.encode()), peer
