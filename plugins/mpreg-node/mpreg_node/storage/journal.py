"""A journal of a node: records that outlive a crash, and who waits until theirs is on the disk."""

from collections import deque
from collections.abc import Callable, Iterable, Sequence

from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.actions import WriteRecord

SLOW_NS = NS_PER_S
"""A record that takes longer to become durable is slow. etcd warns of its own at the same time."""


class WriteTimes:
    """Times one record of each journal at a time. `open` has its token, and when it was handed to the driver.

    `took_ns` is the time of the last one. All that ended from `slow_since_ns` to `slow_until_ns` were slow.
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

    It holds its records in memory, too: if the node leaves a pool and comes back, the new engine must know all promises
    of the old one. Checkpoints keep the records few. A feature needs no such memory, so it takes its records.
    `wants_all` is true while the disk refuses everything but a checkpoint.
    """

    def __init__(self, name: str, records: Iterable[bytes], write: Callable[[WriteRecord], None]) -> None:
        self.name = name
        self.wants_all = False
        self._write = write
        self._records: list[bytes] | None = list(records)
        self._appended = 0
        self._durable = 0
        self._waiting: deque[tuple[int, Callable[[], object]]] = deque()  # for which record, and what to do then

    def records(self) -> Sequence[bytes]:
        return tuple(self._records or ())

    def take(self) -> Sequence[bytes]:
        """The records of an earlier life, for a feature that holds from now on what is in them."""
        records, self._records = self.records(), None
        return records

    def append(self, record: bytes, then: Callable[[], object] | None = None, *, checkpoint: bool = False) -> None:
        """Have a record written, and do something once it is durable. A `checkpoint` replaces all records before."""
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
        """Nobody needs the records any more: they go from the disk, too."""
        self.append(b"", checkpoint=True)
        self._records = []

    def when_durable(self, act: Callable[[], object]) -> None:
        """Do something as soon as all that was appended so far is durable."""
        if self._durable >= self._appended:
            act()
        else:
            self._waiting.append((self._appended, act))

    def persisted(self, token: int) -> Iterable[Callable[[], object]]:
        """A record is durable, and with it all before. Gives what is to be done now, in order."""
        self._durable = max(self._durable, token)
        while self._waiting and self._waiting[0][0] <= self._durable:
            yield self._waiting.popleft()[1]
