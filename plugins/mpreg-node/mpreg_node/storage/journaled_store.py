"""What a node keeps over a restart, in a journal each: replicated keys, registered clusters, messages in custody.

One record holds all that a step changed; now and then a record of everything replaces all records. Keys that an engine
of this node decides are not among them: its own journal has them.
"""

from collections.abc import Callable, Collection, Iterable
from typing import Protocol, TypeVar

from mpreg_core.errors import MpregError, StorageError
from mpreg_node.kernel.state import NodeState

STATE_JOURNAL = "state"
CLUSTERS_JOURNAL = "clusters"
CUSTODY_JOURNAL = "custody"

KeyT = TypeVar("KeyT")

CHECKPOINT_BYTES_MIN = 4 * 1024 * 1024
"""The journal is written anew when what follows its checkpoint is larger than this, and than twice the checkpoint."""


class Journalable(Protocol[KeyT]):
    """What has a journal: it names the keys that changed since the last record in `unsaved`."""

    unsaved: dict[KeyT, None]

    def held_keys(self) -> Collection[KeyT]: ...

    def excerpt(self, keys: Iterable[KeyT], /) -> bytes:
        """A record of some keys."""


class JournaledStore:
    """One journal. `without_it` says what the node lacks if an operator moves the journal away.

    `all_keys` gives the keys of a checkpoint, if these are more than the held ones.
    """

    def __init__(
        self,
        state: NodeState,
        kept: Journalable[KeyT],
        journal: str,
        without_it: str,
        all_keys: Callable[[], Collection[KeyT]] | None = None,
    ) -> None:
        self._all_keys = all_keys
        self._state = state
        self._journal = state.journal(journal)
        self._without_it = without_it
        self._kept = kept
        self._bytes = 0
        self._checkpoint_bytes = 0
        self._waiting: list[Callable[[], object]] = []  # for the record of this step

    def restore(self, take: Callable[[bytes], None]) -> None:
        """Have each record of an earlier life taken in. Raises `StorageError` for a record that is none."""
        records = self._journal.take()
        for number, record in enumerate(records):
            try:
                take(record)
            except MpregError as error:
                advice = f"restore the journal, or move it away: {self._without_it}"
                raise StorageError(f"{error}; {advice}", where=f"{self._journal.name}, record {number}") from error
        self._bytes = sum(map(len, records))
        self._kept.unsaved.clear()

    def when_durable(self, act: Callable[[], object]) -> None:
        """Do something as soon as all that changed so far is durable."""
        if self._kept.unsaved:
            self._waiting.append(act)
        else:
            self._journal.when_durable(act)

    def rewrite(self) -> None:
        """Have a checkpoint replace all records at the end of this step."""
        self._journal.wants_all = self._state.settings.durable

    def write(self) -> None:
        """At the end of a step: have what it changed written. Each frame is a step, and few change anything."""
        if self._kept.unsaved or self._journal.wants_all:
            self._write()
        if self._waiting:
            for act in self._waiting:
                self._journal.when_durable(act)
            self._waiting.clear()

    def _write(self) -> None:
        kept = self._kept
        if not self._state.settings.durable:
            kept.unsaved.clear()
            return
        record = kept.excerpt(kept.unsaved)
        kept.unsaved.clear()
        self._bytes += len(record)
        needed = self._checkpoint_bytes if kept.held_keys() else 0  # of the checkpoint before
        is_large = self._bytes + self._checkpoint_bytes - needed > max(CHECKPOINT_BYTES_MIN, 2 * needed)
        if is_large or self._journal.wants_all:
            record = kept.excerpt((self._all_keys or kept.held_keys)())
            self._bytes, self._checkpoint_bytes = 0, len(record)
            self._journal.append(record, checkpoint=True)
        else:
            self._journal.append(record)
