"""Bounded change log of a store, from which a watch resumes at a revision."""

from collections import deque
from collections.abc import Iterator
from itertools import islice

from msgspec import Struct

from mpreg_core import limits
from mpreg_core.errors import CompactedError
from mpreg_node.crdt.keys import FullKey

HISTORY_BYTES_MAX = 16 * 1024 * 1024
"""Bound on the payload bytes in the log."""


class Change(Struct, frozen=True, gc=False):
    """A key changed visibly at a revision; `payload` is its encoded version."""

    revision: int
    full: FullKey
    deleted: bool
    payload: bytes


class History:
    """At most `limits.STATE_HISTORY_MAX` changes and `HISTORY_BYTES_MAX` bytes; revisions without a gap."""

    def __init__(self, node: str, revision: int) -> None:
        self._node = node
        self.revision = revision
        self._changes: deque[Change] = deque()
        self._bytes = 0

    def record(self, full: FullKey, deleted: bool, payload: bytes) -> Change:
        """Append a change at the next revision."""
        self.revision += 1
        change = Change(self.revision, full, deleted, payload)
        self._changes.append(change)
        self._bytes += len(payload)
        while len(self._changes) > limits.STATE_HISTORY_MAX or self._bytes > HISTORY_BYTES_MAX:
            self._bytes -= len(self._changes.popleft().payload)
        return change

    def skip_to(self, revision: int) -> None:
        """Advance to a revision that an earlier process run reached, and compact all changes before it."""
        if revision > self.revision:
            self.revision = revision
            self._changes.clear()
            self._bytes = 0

    def since(self, revision: int) -> Iterator[Change]:
        """The changes after a revision, oldest first. Raises `CompactedError`."""
        oldest = self.revision - len(self._changes)
        if not oldest <= revision <= self.revision:
            raise CompactedError(revision, oldest, self.revision, where=self._node)
        return islice(self._changes, revision - oldest, None)
