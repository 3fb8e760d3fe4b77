"""Whoever watches a key at this node: each waits for its next change, and costs nothing while others change."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import anyio

from mpreg_client.errors import CompactedError
from mpreg_client.keys import StateChange
from mpreg_client.running.timing import OneShot, one_shots
from mpreg_client.wire.services import WatchAnswer, WatchCall
from mpreg_core.contracts.events import StateChanged
from mpreg_core.embed.answering import fitting
from mpreg_core.embed.ring import rest_s
from mpreg_core.features.core import NodeCore
from mpreg_values.policies import entry_of

WAIT_S_MAX = 60.0

CROWD_MIN = 100
"""Fewer watchers of a key need no rest."""


class Watchers:
    """`_waiting` has, by scope and key, who is to hear the revision of the next change, and `_below` by prefix.

    `_crowds` has how many watch a key. The more there are, the longer each rests after a change.
    """

    def __init__(self, core: NodeCore) -> None:
        self._core = core
        self._waiting: dict[tuple[str, str], list[OneShot[int]]] = {}
        self._below: dict[tuple[str, str], list[OneShot[int]]] = {}
        self._crowds: Counter[tuple[str, str]] = Counter()

    async def look(self, call: WatchCall) -> WatchAnswer:
        """See `KeysApi`. Raises `InvalidInputError` if the node has no such scope."""
        state, replication = self._core.state, self._core.replication
        full, store = replication.scopes.full(call.scope, call.key), replication.store
        life = f"{state.id}/{state.settings.started_ms:x}"
        if call.life == life and not call.after:
            with suppress(CompactedError), self._in_crowd(call) as others:
                if others >= CROWD_MIN:
                    await anyio.sleep(rest_s(others))
                found = self._next(call, call.revision)
                if found is None and (revision := await self._changed(call)):
                    found = self._next(call, revision - 1)
                return found or WatchAnswer(life, store.revision, is_news=False)
        if not call.is_prefix:
            return WatchAnswer(life, store.revision, store.entry(full))
        entries = replication.entries(call.key, call.scope, (call.after, call.scope))
        changes = [StateChange(entry.revision, entry.key, call.scope, entry) for entry in fitting(entries)]
        return WatchAnswer(life, store.revision, changes=changes)

    @contextmanager
    def _in_crowd(self, call: WatchCall) -> Iterator[int]:
        """Gives how many others watch the key."""
        key = call.scope, call.key
        self._crowds[key] += 1
        try:
            yield self._crowds[key] - 1
        finally:
            self._crowds[key] -= 1
            if not self._crowds[key]:
                del self._crowds[key]

    def _next(self, call: WatchCall, after: int) -> WatchAnswer | None:
        """The first change of a key after a revision, or those of a prefix. Raises `CompactedError`."""
        found = self._changes(call, after)
        if call.is_prefix:
            changes = list(fitting(found))
            return WatchAnswer(call.life, changes[-1].revision, is_next=True, changes=changes) if changes else None
        change = next(found, None)
        return None if change is None else WatchAnswer(call.life, change.revision, change.entry, is_next=True)

    def _changes(self, call: WatchCall, after: int) -> Iterator[StateChange]:
        replication = self._core.replication
        full, policies = replication.scopes.full(call.scope, call.key), replication.store.policies
        for change in replication.store.history.since(after):
            key, revision = change.full, change.revision
            if key == full or (call.is_prefix and key.scope == full.scope and key.path.startswith(full.path)):
                entry = None if change.deleted else entry_of(key, change.payload, revision, policies)
                yield StateChange(revision, key.key, call.scope, entry)

    async def _changed(self, call: WatchCall) -> int:
        """Wait for a change of a key: its revision, or 0 if there is none in time."""
        all_waiting = self._below if call.is_prefix else self._waiting
        key, waiter = (call.scope, call.key), one_shots()()
        waiting = all_waiting.setdefault(key, [])
        waiting.append(waiter)
        try:
            with anyio.move_on_after(min(call.wait, WAIT_S_MAX)):
                revision: int = await waiter
                return revision
            return 0
        finally:
            waiting.remove(waiter)
            if not waiting:
                all_waiting.pop(key, None)

    def on_changed(self, event: StateChanged) -> None:
        """A key changed here."""
        if self._waiting:
            self._tell(self._waiting.get((event.scope, event.key), ()), event.revision)
        for (scope, prefix), waiting in self._below.items():
            if scope == event.scope and event.key.startswith(prefix):
                self._tell(waiting, event.revision)

    def dismiss(self) -> None:
        """The node drains: its watchers go on at another one."""
        for waiting in (*self._waiting.values(), *self._below.values()):
            self._tell(waiting, 0)

    def _tell(self, waiting: "list[OneShot[int]] | tuple[()]", revision: int) -> None:
        for waiter in waiting:
            if not waiter.done():
                waiter.set_result(revision)
