"""The pure side of a journal: record numbers, the callbacks that wait for durability, and unreadable records."""

from collections import deque
from collections.abc import Callable, Iterable, Sequence

from msgspec import msgpack

from mpreg_core.errors import StorageError
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.actions import WriteRecord

SLOW_NS = NS_PER_S
"""Latency above which a write is slow. etcd warns of a slow sync at the same threshold."""


class UnreadableRecordError(StorageError):
    """A record is intact on the disk, but its owner cannot decode it. The node must not start without it.

    `record` names the record within `journal`, if the owner has said that.
    """

    def __init__(self, message: str, journal: str, record: str) -> None:
        super().__init__(message, where=f"{journal}, {record}" if record else journal)
        self.journal = journal


def unreadable(journal: str, number: int, why: object, without_it: str) -> UnreadableRecordError:
    """Return the error for a record. `without_it` tells an operator what is lost if the journal is moved away."""
    message = (
        f"cannot decode this record: {why}; start the release that wrote it, restore the journal from a copy, or move "
        f"the folder and its .synced file away: {without_it}"
    )
    return UnreadableRecordError(message, journal, f"record {number}")


def decode_last[T](journal: str, records: Sequence[bytes], decoder: msgpack.Decoder[T], without_it: str) -> T | None:
    """Decode the last record of a journal, if it has any. Raises `UnreadableRecordError`."""
    try:
        return decoder.decode(records[-1]) if records else None
    except DECODE_ERRORS as error:
        raise unreadable(journal, len(records) - 1, error, without_it) from error


class WriteTimes:
    """Write latency, sampled with one record of each journal at a time.

    - `open`: journal -> token of the sampled record, and when it went to the driver.
    - `took_ns`: latency of the last sample.
    - `slow_since_ns`, `slow_until_ns`: all samples in this interval were slow. The first is None if the last was not.
    """

    def __init__(self) -> None:
        self.open: dict[str, tuple[int, int]] = {}
        self.took_ns = self.slow_until_ns = 0
        self.slow_since_ns: int | None = None

    def on_durable(self, now_ns: int, journal: str, token: int) -> None:
        """A record is durable, and with it all before."""
        timed = self.open.get(journal)
        if timed is None or token < timed[0]:
            return
        del self.open[journal]
        self.took_ns, self.slow_until_ns = now_ns - timed[1], now_ns
        if self.took_ns < SLOW_NS:
            self.slow_since_ns = None
        elif self.slow_since_ns is None:
            self.slow_since_ns = timed[1]


class Journal:
    """One journal. Records become durable in the order in which they were appended.

    It also holds its records in memory: if the node leaves a pool and returns, the new engine must know all promises of
    the old one. Checkpoints keep the records few. A feature does not need that copy, so it calls `take`.

    `_appended` and `_durable` are the tokens of the last appended and the last durable record. `wants_all` is true
    while a checkpoint is required: the writer refuses everything else, or the owner wants a rewrite.
    """

    def __init__(self, name: str, records: Iterable[bytes], write: Callable[[WriteRecord], None]) -> None:
        self.name = name
        self.wants_all = False
        self._write = write
        self._records: list[bytes] | None = list(records)
        self._appended = 0
        self._durable = 0
        self._waiting: deque[tuple[int, Callable[[], object]]] = deque()  # token, callback

    def records(self) -> Sequence[bytes]:
        return tuple(self._records or ())

    def take(self) -> Sequence[bytes]:
        """Return the records of the previous process run, and stop holding records in memory."""
        records, self._records = self.records(), None
        return records

    def append(self, record: bytes, then: Callable[[], object] | None = None, *, checkpoint: bool = False) -> None:
        """Append a record, and call `then` once it is durable. A `checkpoint` replaces all records before it."""
        self._appended += 1
        if checkpoint:
            self.wants_all = False
        if self._records is not None:
            if checkpoint:
                self._records.clear()
            self._records.append(record)
        self._write(WriteRecord(self.name, self._appended, record, checkpoint))
        if then is not None:
            self._waiting.append((self._appended, then))

    def end(self) -> None:
        """Delete the journal, also from the disk."""
        self.append(b"", checkpoint=True)
        self._records = []

    def when_durable(self, act: Callable[[], object]) -> None:
        """Call `act` as soon as all records appended so far are durable."""
        if self._durable >= self._appended:
            act()
        else:
            self._waiting.append((self._appended, act))

    def persisted(self, token: int) -> Iterable[Callable[[], object]]:
        """Mark the records up to `token` as durable, and yield their callbacks in order."""
        self._durable = max(self._durable, token)
        while self._waiting and self._waiting[0][0] <= self._durable:
            yield self._waiting.popleft()[1]
