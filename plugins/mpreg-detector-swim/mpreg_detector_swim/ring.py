"""Probe order: round-robin in random order (SWIM, section 4.3), every step O(1).

Each round is a Fisher-Yates shuffle done one draw at a time: `_ids[:_drawn]` have had their turn, the next one is
drawn from the rest. So a member is probed once a round and waits at most 2n - 1 turns, however the rounds fall.
"""

from collections.abc import Iterable, Iterator
from random import Random

from mpreg_core import NodeId


class Ring:
    """A set of ids that can be drawn round-robin and sampled."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._ids: list[NodeId] = []
        self._index_of: dict[NodeId, int] = {}
        self._drawn = 0

    def __len__(self) -> int:
        return len(self._ids)

    def __iter__(self) -> Iterator[NodeId]:
        return iter(self._ids)

    def add(self, peer: NodeId) -> None:
        """Add an id. Its turn comes in the current round."""
        if peer not in self._index_of:
            self._index_of[peer] = len(self._ids)
            self._ids.append(peer)

    def discard(self, peer: NodeId) -> None:
        """Remove an id without changing which others have had their turn."""
        index = self._index_of.pop(peer, None)
        if index is None:
            return
        if index < self._drawn:
            self._drawn -= 1
            self._move(self._drawn, index)
            index = self._drawn
        self._move(len(self._ids) - 1, index)
        self._ids.pop()

    def draw(self) -> NodeId | None:
        """Return the next id of the round; None if the ring is empty."""
        if not self._ids:
            return None
        if self._drawn >= len(self._ids):
            self._drawn = 0
        chosen = self._rng.randrange(self._drawn, len(self._ids))
        peer, other = self._ids[chosen], self._ids[self._drawn]
        self._ids[chosen], self._ids[self._drawn] = other, peer
        self._index_of[peer], self._index_of[other] = self._drawn, chosen
        self._drawn += 1
        return peer

    def sample(self, count: int, without: Iterable[NodeId]) -> tuple[NodeId, ...]:
        """Up to `count` different ids at random, none of `without` (which is small). O(count)."""
        excluded = {self._index_of[peer] for peer in without if peer in self._index_of}
        picks = min(len(self._ids), count + len(excluded))
        indexes = [index for index in self._rng.sample(range(len(self._ids)), picks) if index not in excluded]
        return tuple(self._ids[index] for index in indexes[:count])

    def _move(self, source: int, to: int) -> None:
        """Overwrite index `to` with the id at `source`."""
        if source != to:
            peer = self._ids[source]
            self._ids[to] = peer
            self._index_of[peer] = to
