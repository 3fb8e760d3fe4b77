"""Server side of watches: long polls for the next change of a key or prefix."""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import islice

import anyio

from mpreg_client.runtime.timers import OneShot, one_shots
from mpreg_client.wire.services import Rank, WatchAnswer, WatchCall
from mpreg_core.api.state import StateChange
from mpreg_core.contracts.events import StateChanged
from mpreg_core.errors import CompactedError, UnavailableError
from mpreg_node.api.events.ring import rest_s
from mpreg_node.api.rpc import fitting
from mpreg_node.api.state.watch_catchup import CatchUp, Span, rank_of
from mpreg_node.crdt.clock import COUNTER_BITS
from mpreg_node.crdt.history import Change
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.policies import entry_of
from mpreg_node.features.node_core import NodeCore

WAIT_S_MAX = 60.0

SETTLED_MS = 120_000
"""An eventual key of this age counts as removed if a node that has caught up has no trace of it."""

AHEAD_MS_MAX = 60_000
"""A rank further ahead of this node's time holds no watch back."""

NUMBER_MAX = (1 << 63) - 1

CROWD_MIN = 100
"""Number of watchers of one key from which they pause between polls."""


Shows = Callable[[str], bool] | None
"""Says which keys of a prefix the caller may see. None: all."""


class Watchers:
    """The pending long polls.

    `_waiting` is (scope, key) -> the waiters for the revision of the next change, and `_below` the same by prefix.
    `_crowds` counts the watchers of each key. The more there are, the longer each pauses after a change.
    """

    def __init__(self, core: NodeCore, catch_up: CatchUp) -> None:
        self._core = core
        self._catch_up = catch_up
        self.life = catch_up.life
        self._waiting: dict[tuple[str, str], list[OneShot[int]]] = {}
        self._below: dict[tuple[str, str], list[OneShot[int]]] = {}
        self._crowds: Counter[tuple[str, str]] = Counter()

    async def for_client(self, call: WatchCall, shows: Shows = None) -> WatchAnswer:
        """As `look`, but a draining node refuses: nobody would wake the poll."""
        if self._core.state.draining:
            raise self._core.state.refusal()
        return await self.look(call, shows)

    async def look(self, call: WatchCall, shows: Shows = None) -> WatchAnswer:
        """See `KeysApi`. Raises `InvalidInputError` for a scope that is not here, `UnavailableError` while behind."""
        state, store, life = self._core.state, self._core.replication.store, self.life
        span = Span(call.scope, self._core.replication.scopes.domain(call.scope), call.key, call.is_prefix)
        answer = None
        if call.life == life and not call.after:
            with suppress(CompactedError), self._in_crowd(call) as others:
                if others >= CROWD_MIN:
                    await anyio.sleep(rest_s(others))
                answer, end = self._next(call, call.revision, shows), anyio.current_time() + min(call.wait, WAIT_S_MAX)
                while answer is None and (revision := await self._changed(call, end)):
                    answer = self._next(call, max(call.revision, revision - 1), shows)
                    if shows is None or state.draining:  # else a hidden key must not end the poll
                        break
                answer = answer or WatchAnswer(life, store.revision, is_news=False)
        is_resumed = call.life not in ("", life)
        is_unrelated = is_resumed and self._catch_up.is_unrelated(span, call.life, call.seen)
        if is_resumed and not is_unrelated:
            await self._catch_up.reach(span, call.life, call.seen)
        answer = answer or self._current(call, span, shows)
        answer.pool, answer.is_unrelated = span.full.pool, is_unrelated
        answer.settled, answer.newest = store.epoch(span.full), NUMBER_MAX  # a restore removes keys without a trace
        if state.is_time_confirmed():
            answer.settled = max(answer.settled, (state.wall_ms - SETTLED_MS) << COUNTER_BITS)
            answer.newest = (state.wall_ms + AHEAD_MS_MAX) << COUNTER_BITS
        if not state.settings.durable and state.is_standalone():  # there is no other copy of the keys
            answer.settled = NUMBER_MAX
        return answer

    def _current(self, call: WatchCall, span: Span, shows: Shows) -> WatchAnswer:
        """Return the current entry of a key, or the next page of a prefix."""
        store, life = self._core.replication.store, self.life
        if call.seen is not None:
            self._check_restored(span.full, is_prefix=call.is_prefix)
        if not call.is_prefix:
            ranks = [rank_of(payload) for _, payload in self._catch_up.versions(span)]
            return WatchAnswer(life, store.revision, store.entry(span.full), ranks=ranks)
        found = (
            (StateChange(store.revision_of(full), full.key, call.scope, entry), rank_of(payload))
            for full, payload in self._catch_up.versions(span, call.after)
            if shows is None or shows(full.key)
            if (entry := store.entry(full)) is not None or call.seen is not None
        )
        part = list(fitting(found))
        return WatchAnswer(life, store.revision, changes=[it for it, _ in part], ranks=[rank for _, rank in part])

    @contextmanager
    def _in_crowd(self, call: WatchCall) -> Iterator[int]:
        """Count this watcher, and yield the number of other watchers of its key."""
        key = call.scope, call.key
        self._crowds[key] += 1
        try:
            yield self._crowds[key] - 1
        finally:
            self._crowds[key] -= 1
            if not self._crowds[key]:
                del self._crowds[key]

    def _next(self, call: WatchCall, after: int, shows: Shows) -> WatchAnswer | None:
        """The first change of a key after a revision, or those of a prefix. Raises `CompactedError`."""
        found = self._changes(call, after, shows)
        part = list(fitting(found) if call.is_prefix else islice(found, 1))
        if not part:
            return None
        changes, ranks = [change for change, _ in part], [rank for _, rank in part]
        if call.is_prefix:
            return WatchAnswer(call.life, changes[-1].revision, is_next=True, changes=changes, ranks=ranks)
        return WatchAnswer(call.life, changes[0].revision, changes[0].entry, is_next=True, ranks=ranks)

    def _changes(self, call: WatchCall, after: int, shows: Shows) -> Iterator[tuple[StateChange, Rank]]:
        replication = self._core.replication
        full, policies = replication.scopes.full(call.scope, call.key), replication.store.policies
        for change in replication.store.history.since(after):
            key, revision = change.full, change.revision
            is_watched = key == full or (call.is_prefix and key.scope == full.scope and key.path.startswith(full.path))
            if is_watched and (shows is None or shows(key.key)) and not self._is_replaced(change):
                entry = None if change.deleted else entry_of(key, change.payload, revision, policies)
                yield StateChange(revision, key.key, call.scope, entry), rank_of(change.payload)

    def _is_replaced(self, change: Change) -> bool:
        """True if a restore has dropped a key only to write it again. Raises `UnavailableError` until that is known."""
        if change.payload:
            return False
        if self._core.replication.store.entry(change.full) is not None:
            return True
        self._check_restored(change.full)
        return False

    def _check_restored(self, full: FullKey, *, is_prefix: bool = False) -> None:
        """Raise `UnavailableError` if a key that is absent here may only be on its way from a restore."""
        replication = self._core.replication
        if replication.restores.is_incomplete(full) and (is_prefix or not replication.store.payload(full)):
            raise UnavailableError("this node is still fetching the keys of a restore; retry", where=full.key)

    async def _changed(self, call: WatchCall, end: float) -> int:
        """Wait for a change of a key: its revision, or 0 if there is none in time."""
        all_waiting = self._below if call.is_prefix else self._waiting
        key, waiter = (call.scope, call.key), one_shots()()
        waiting = all_waiting.setdefault(key, [])
        waiting.append(waiter)
        try:
            with anyio.CancelScope(deadline=end):
                revision: int = await waiter
                return revision
            return 0
        finally:
            waiting.remove(waiter)
            if not waiting:
                all_waiting.pop(key, None)

    def on_changed(self, event: StateChanged) -> None:
        """Wake the watchers of a changed key."""
        if self._waiting:
            self._wake(self._waiting.get((event.scope, event.key), ()), event.revision)
        for (scope, prefix), waiting in self._below.items():
            if scope == event.scope and event.key.startswith(prefix):
                self._wake(waiting, event.revision)

    def dismiss(self) -> None:
        """End all polls because the node drains. The watchers resume at another node."""
        for waiting in (*self._waiting.values(), *self._below.values()):
            self._wake(waiting, 0)

    def _wake(self, waiting: list[OneShot[int]] | tuple[()], revision: int) -> None:
        for waiter in waiting:
            if not waiter.done():
                waiter.set_result(revision)
