"""Persistence of a keyed store in a journal, with compaction: replicated keys, registered instances, held messages.

One record holds all keys that a step changed. Now and then a checkpoint of all keys replaces the records. Keys that an
engine of this node decides are not among them: its own journal has them.
"""

from collections.abc import Callable, Collection, Iterable
from typing import Protocol

from mpreg_core.errors import MpregError, UnavailableError
from mpreg_core.ids import NodeId
from mpreg_node.kernel.journal import unreadable
from mpreg_node.kernel.state import NodeState

STATE_JOURNAL = "state"
REGISTRATIONS_JOURNAL = "clusters"
CUSTODY_JOURNAL = "custody"


CHECKPOINT_BYTES_MIN = 4 * 1024 * 1024
"""A journal is compacted when the records after its checkpoint exceed both this and twice the checkpoint."""


def not_writable(node: NodeId, failure: str) -> UnavailableError:
    """Return the refusal of a write whose journal is not written now."""
    return UnavailableError(f"the disk is not writable: {failure}; retry when it is", where=node)


def not_synced(node: NodeId) -> UnavailableError:
    """Return the error of a write that is not durable at its deadline."""
    message = "the write was not synced to disk in time; it is applied, but this node may lose it in a crash"
    return UnavailableError(f"{message}; see `mpreg doctor`", where=node, definite=False)


class Journalable[KeyT](Protocol):
    """A store that can be journaled. `unsaved` has the keys that changed since the last record."""

    unsaved: dict[KeyT, None]

    def held_keys(self) -> Collection[KeyT]: ...

    def excerpt(self, keys: Iterable[KeyT], /) -> bytes:
        """Encode some keys as one record."""


class JournaledStore:
    """Writes a store's changes to its journal, and compacts the journal.

    `without_it` tells an operator what is lost if the journal is moved away. `all_keys` returns the keys of a
    checkpoint, if these are more than the held ones.
    """

    def __init__[KeyT](
        self,
        state: NodeState,
        store: Journalable[KeyT],
        journal: str,
        without_it: str,
        all_keys: Callable[[], Collection[KeyT]] | None = None,
    ) -> None:
        self._all_keys = all_keys
        self._state = state
        self._journal = state.journal(journal)
        self._without_it = without_it
        self._store = store
        self._bytes = 0
        self._checkpoint_bytes = 0
        self._waiting: list[Callable[[], object]] = []  # for the record of this step

    def restore(self, take: Callable[[bytes], None]) -> None:
        """Replay the records of the previous process run. Raises `UnreadableRecordError`."""
        records = self._journal.take()
        for number, record in enumerate(records):
            try:
                take(record)
            except MpregError as error:
                raise unreadable(self._journal.name, number, error, self._without_it) from error
        self._bytes = sum(map(len, records))
        self._store.unsaved.clear()

    def when_durable(self, act: Callable[[], object]) -> None:
        """Call `act` as soon as all changes so far are durable."""
        if self._store.unsaved:
            self._waiting.append(act)
        else:
            self._journal.when_durable(act)

    def rewrite(self) -> None:
        """Force a checkpoint at the end of this step."""
        self._journal.wants_all = self._state.settings.durable

    def write(self) -> None:
        """Append the changes of a step. It is called at the end of every step, and few steps change anything."""
        if self._store.unsaved or self._journal.wants_all:
            self._write()
        if self._waiting:
            for act in self._waiting:
                self._journal.when_durable(act)
            self._waiting.clear()

    def _write(self) -> None:
        store = self._store
        if not self._state.settings.durable:
            store.unsaved.clear()
            return
        record = store.excerpt(store.unsaved)
        store.unsaved.clear()
        self._bytes += len(record)
        needed = self._checkpoint_bytes if store.held_keys() else 0  # of the checkpoint before
        is_large = self._bytes + self._checkpoint_bytes - needed > max(CHECKPOINT_BYTES_MIN, 2 * needed)
        if is_large or self._journal.wants_all:
            record = store.excerpt((self._all_keys or store.held_keys)())
            self._bytes, self._checkpoint_bytes = 0, len(record)
            self._journal.append(record, checkpoint=True)
        else:
            self._journal.append(record)
