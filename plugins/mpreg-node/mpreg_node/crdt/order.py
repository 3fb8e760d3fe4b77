"""The keys of a store in the order of their names, so that a page of a long list does not cost the whole list."""

from bisect import bisect_right, insort
from collections.abc import Collection, Iterator
from itertools import islice
from typing import TypeAlias

from mpreg_node.crdt.keys import FullKey

Place: TypeAlias = tuple[str, str]
"""A key and its scope."""

FIRST: Place = ("", "")

NEW_MAX = 1_000
"""If there are more new keys, all are sorted anew. Else each new one is put where it belongs."""


class Order:
    """`keys` are those of the store. They are sorted when somebody lists them, so this costs nothing before."""

    def __init__(self, keys: Collection[FullKey]) -> None:
        self._keys = keys
        self._sorted: list[FullKey] = []
        self._new: list[FullKey] = []

    def add(self, full: FullKey) -> None:
        """The store has a new key."""
        if self._sorted:
            self._new.append(full)

    def remove(self, gone: Collection[FullKey]) -> None:
        """The store has forgotten these keys."""
        if self._sorted and gone:
            gone = frozenset(gone)
            self._sorted = [full for full in self._sorted if full not in gone]
            self._new = [full for full in self._new if full not in gone]

    def since(self, prefix: str, after: Place = FIRST) -> Iterator[FullKey]:
        """The keys that begin with `prefix`, from the one after a place on."""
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
