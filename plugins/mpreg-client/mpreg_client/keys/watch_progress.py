"""The progress of a watch, in terms that hold at every node. It gives monotonic reads across a failover."""

from itertools import takewhile
from typing import NamedTuple

import anyio
import msgspec

from mpreg_client.wire.services import STAMPED, UNORDERED, Rank, Seen, WatchAnswer, WatchCall
from mpreg_core.api.state import StateEntry

NO_RANK: Rank = (UNORDERED, 0, "")

HOLD_S = 120.0


def note_answer(call: WatchCall, answer: WatchAnswer) -> None:
    """Begin to track the watch's progress in `call.seen`."""
    if call.seen is None or answer.is_unrelated:
        call.seen = Seen(answer.pool)


def note_version(call: WatchCall, key: str, rank: Rank) -> None:
    """The watch has seen a version of a key."""
    seen = call.seen
    if seen is not None:
        seen.kinds |= 1 << rank[0]
        if not seen.key or rank[1:] > seen.rank[1:]:
            seen.key, seen.rank = key, rank


class Content(NamedTuple):
    """A hash of what a program reads in an entry, and whether a node has given the entry a new stamp.

    A node lowers a stamp that came from a wrong clock. Each replica may do so by a slightly different amount. Such a
    version is no change for the program.
    """

    digest: int = 0
    is_restamped: bool = False

    def after(self, entry: StateEntry | None, rank: Rank, seen: Rank) -> Content:
        """The content of the next version. This one has the rank `seen`."""
        digest = hash(msgspec.json.encode((entry.value, entry.conflicts))) if entry is not None else 0
        is_lower = rank[0] == seen[0] == STAMPED and rank < seen
        return Content(digest, digest == self.digest and (is_lower or self.is_restamped))


class Order:
    """Compares a node's version of a key with the one that the watch saw at another node.

    A stamp from the future outranks all writes until its time comes. If only a failed node has it, the watch would miss
    those writes. So it holds the watch back for at most `HOLD_S`.
    """

    def __init__(self) -> None:
        self._deferred_until: dict[str, float] = {}

    def is_older(self, key: str, rank: Rank, seen: Rank, answer: WatchAnswer) -> bool:
        """True if the node's version came before the one that the watch saw."""
        return rank[0] == seen[0] != UNORDERED and rank < seen and self._counts(key, seen, answer)

    def may_arrive(self, key: str, seen: Rank, answer: WatchAnswer) -> bool:
        """True if a node that has no trace of a key may just not have got it yet. It has all decisions."""
        return seen[0] == STAMPED and answer.settled < seen[1] and self._counts(key, seen, answer)

    def _counts(self, key: str, seen: Rank, answer: WatchAnswer) -> bool:
        if seen[1] <= answer.newest and key not in self._deferred_until:
            return True
        return anyio.current_time() < self._deferred_until.setdefault(key, anyio.current_time() + HOLD_S)

    def release(self, key: str) -> None:
        """The watch has taken a node's version of the key."""
        self._deferred_until.pop(key, None)

    @property
    def has_deferred_keys(self) -> bool:
        return bool(self._deferred_until)

    def overdue(self) -> list[str]:
        """The keys that were held back for long enough. The watch must read them again."""
        return list(takewhile(lambda key: self._deferred_until[key] <= anyio.current_time(), self._deferred_until))
