"""Sorted index of a store's keys, so that listing one page does not cost a sort of all keys."""

from bisect import bisect_right, insort
from collections.abc import Collection, Iterator
from itertools import islice

from mpreg_node.crdt.keys import FullKey

type Cursor = tuple[str, str]
"""Position in a listing: a key and its scope."""

FIRST: Cursor = ("", "")

NEW_MAX = 1_000
"""Above this many new keys the index is sorted again. Fewer are inserted one by one."""


class KeyIndex:
    """Lazily sorted view of the store's `keys`. It costs nothing until the first listing."""

    def __init__(self, keys: Collection[FullKey]) -> None:
        self._keys = keys
        self._sorted: list[FullKey] = []
        self._new: list[FullKey] = []

    def add(self, full: FullKey) -> None:
        """Record a new key of the store."""
        if self._sorted:
            self._new.append(full)

    def remove(self, gone: Collection[FullKey]) -> None:
        """Drop keys that the store no longer holds."""
        if self._sorted and gone:
            gone = frozenset(gone)
            self._sorted = [full for full in self._sorted if full not in gone]
            self._new = [full for full in self._new if full not in gone]

    def since(self, prefix: str, after: Cursor = FIRST) -> Iterator[FullKey]:
        """Yield the keys with `prefix` that follow the cursor `after`."""
        if not self._sorted or len(self._new) > NEW_MAX:
            self._sorted = sorted(self._keys, key=_order)
        else:
            for full in self._new:
                insort(self._sorted, full, key=_order)
        self._new.clear()
        first = bisect_right(self._sorted, max((prefix, ""), after), key=lambda full: (full.key, full.scope))
        for full in islice(self._sorted, first, None):
            if not full.key.startswith(prefix):
                return
            yield full


def _order(full: FullKey) -> tuple[str, str, str]:
    return full.key, full.scope, full.path
