"""Watches of all keys with a prefix: list, then watch.

The watch first lists the keys page by page. Then it long-polls for the changes since the first page. If another node
answers, or the node's history is compacted, the watch lists again, and yields only what is newer than what the program
saw last. So it may miss intermediate changes, but never the final state of a key.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Awaitable, Callable
from itertools import chain, repeat
from typing import Any, NamedTuple

from msgspec.structs import replace

from mpreg_client.keys.watch import RECHECK_S, WAIT_S, with_retries
from mpreg_client.keys.watch_progress import NO_RANK, Content, Order, note_answer, note_version
from mpreg_client.values.typed import typed_entry
from mpreg_client.wire.services import Rank, WatchAnswer, WatchCall
from mpreg_core.api.state import Scope, StateChange

REMOVALS_MAX = 10_000
"""A watch remembers so many removed keys. A hub that lacks an earlier removal has caught up before it answers."""


class Shown(NamedTuple):
    """The version of a key that the program saw last, and the process run (`life`) of the node that sent it. `version`
    is empty if the key was removed.
    """

    life: str
    revision: int
    version: str
    rank: Rank
    content: Content = Content()


NEVER_SHOWN = Shown("", 0, "", NO_RANK)


class PrefixWatch[T = Any]:
    """Changes of keys, for one `async for`. `gaps` counts how often changes may have been missed."""

    def __init__(
        self, look: Callable[[WatchCall], Awaitable[WatchAnswer]], prefix: str, kind: Any, scope: Scope
    ) -> None:
        self.gaps = 0
        self._look = look
        self._kind = kind
        self._next = WatchCall(prefix, scope, wait=WAIT_S, is_prefix=True)
        self._ready: deque[StateChange] = deque()
        self._living: dict[str, Shown] = {}
        self._removed: dict[str, Shown] = {}  # the oldest first
        self._missing: set[str] = set()  # living keys that are absent at the node, or not listed yet
        self._parts: list[tuple[str, int]] = []  # of the listing: the last key of each, and its revision
        self._has_begun = False
        self._order = Order()
        self._overdue: list[str] = []  # as of the listing's start

    def __aiter__(self) -> PrefixWatch[T]:
        return self

    async def __anext__(self) -> StateChange[T]:
        while not self._ready:
            self._take(await with_retries(lambda: self._look(self._next)))
            self._next.wait = RECHECK_S if self._missing or self._order.has_deferred_keys else WAIT_S
        change = self._ready.popleft()
        if change.entry is None:
            return change
        return replace(change, entry=typed_entry(change.entry, self._kind))

    def _take(self, answer: WatchAnswer) -> None:
        call = self._next
        if answer.is_next or not answer.is_news:
            call.revision = answer.revision
            self._emit_all(answer)
            self._remove_missing(answer)
            if (self._missing and not answer.is_news) or self._order.overdue():
                call.revision, self._has_begun = 0, False  # list them again, which is no gap
            return
        if call.after and answer.life != call.life:  # another node cannot continue this listing
            call.revision, call.after = 0, ""
            return
        note_answer(call, answer)
        if not call.after:
            self._begin_listing(answer)
        self._emit_all(answer)
        call.after = answer.changes[-1].key if answer.changes else ""
        self._parts.append((call.after, answer.revision))
        if not answer.changes:  # an empty part is the last one
            self._remove_missing(answer)
            for key in self._overdue:  # also those that the node does not list
                self._order.release(key)

    def _begin_listing(self, answer: WatchAnswer) -> None:
        self.gaps += self._has_begun
        self._has_begun = True
        self._missing, self._parts, self._overdue = set(self._living), [], self._order.overdue()
        for known in (self._living, self._removed):
            for key, shown in known.items():
                known[key] = shown._replace(revision=0, rank=NO_RANK if answer.is_unrelated else shown.rank)
        self._next.life, self._next.revision = answer.life, answer.revision

    def _emit_all(self, answer: WatchAnswer) -> None:
        for change, rank in zip(answer.changes, chain(answer.ranks, repeat(NO_RANK)), strict=False):
            self._missing.discard(change.key)
            self._emit(change, rank, answer)

    def _remove_missing(self, answer: WatchAnswer) -> None:
        """Keys that were in no part of the listing are gone, unless they may still be on their way to the node."""
        for key in sorted(self._missing):
            life, _, _, rank, _ = self._living[key]
            if life == answer.life or not self._order.may_arrive(key, rank, answer):
                self._missing.remove(key)
                part = bisect_left(self._parts, key, hi=len(self._parts) - 1, key=lambda part: part[0])
                change: StateChange = StateChange(self._parts[part][1], key, self._next.scope, None)
                self._emit(change, (rank[0], rank[1] + 1, ""), answer)

    def _emit(self, change: StateChange, rank: Rank, answer: WatchAnswer) -> None:
        """Yield a change, unless the program has seen it or a later one."""
        key, version = change.key, change.entry.version if change.entry is not None else ""
        shown = self._living.get(key) or self._removed.get(key, NEVER_SHOWN)
        if shown.life != answer.life:
            if self._order.is_older(key, rank, shown.rank, answer):
                if shown.version and not version:
                    self._missing.add(key)
                return
        elif change.revision < shown.revision + bool(version):
            return
        self._order.release(key)
        taken = Shown(answer.life, change.revision, version, rank, shown.content.after(change.entry, rank, shown.rank))
        if version != shown.version and not taken.content.is_restamped:
            self._ready.append(change)
        note_version(self._next, key, rank)
        self._living.pop(key, None)
        self._removed.pop(key, None)
        if version or shown is not NEVER_SHOWN:
            (self._living if version else self._removed)[key] = taken
        if len(self._removed) > REMOVALS_MAX:
            del self._removed[next(iter(self._removed))]
