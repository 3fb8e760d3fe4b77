"""Group commit: writes the records of all journals to their write-ahead logs in the data directory.

All pending records of a journal are written with one sync, in a thread, so the event loop never waits for the disk.

A full or read-only disk leaves the log intact, and the pending records are retried. A failed sync is final, because
nobody knows what it lost (Rebello et al., ATC 2020). An error stops only the journal that met it.

After each sync, the writer checks that the file is still at its path. So it acknowledges nothing into a directory that
was removed, or hidden by a late mount.

If too many bytes of a journal are pending, it refuses a record, and then all later ones until a checkpoint. So a log
never has a gap. A checkpoint is always accepted, because it replaces what is pending.
"""

import errno
import os
import shutil
import tempfile
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from io import FileIO
from pathlib import Path
from urllib.parse import unquote

import anyio.to_thread
from anyio.abc import TaskStatus

from mpreg_core.durable_files import make_folder
from mpreg_core.errors import StorageError, in_words
from mpreg_core.limits import JOURNAL_WAITING_BYTES_MAX
from mpreg_core.sockets import end_of_turn
from mpreg_node.kernel.actions import WriteRecord
from mpreg_node.kernel.journal import UnreadableRecordError
from mpreg_node.storage.folders import LOCK, folder_of, is_at, lock
from mpreg_node.storage.formats import FORMAT, migrate, read_format, write_format
from mpreg_node.storage.owner import Owner, write_owner
from mpreg_node.storage.threads import DiskThreads
from mpreg_node.storage.wal import DamagedLogError, WriteAheadLog
from mpreg_node.storage.watermark import SUFFIX, Watermark

RETRY_S = 1.0
DISK_CHECK_S = 10.0
FULL = frozenset((errno.ENOSPC, errno.EDQUOT))
RETRIABLE = FULL | {errno.EROFS, errno.EACCES, errno.EMFILE, errno.ENFILE, errno.EAGAIN}

APPLE_DOUBLE = "._"
"""An archive that was made on macOS has a file with this prefix beside each of ours."""

Persisted = Callable[[str, int], None]
"""Called with a journal and a token: that record and all before it are durable."""

Failed = Callable[[str], None]
"""Called with the reason when writes begin to fail."""

Refused = Callable[[str], None]
"""Called with a journal that needs a checkpoint, as soon as its earlier records are written."""


class DirectoryGoneError(OSError):
    """The open files are no longer in the data directory, so a restart would not find what is written to them."""

    def __init__(self) -> None:
        super().__init__(errno.ENOENT, "the data directory or one of its files was removed, or hidden by a mount")


def _unusable(place: object, number: int | None) -> StorageError:
    reason = os.strerror(number or errno.EIO)
    message = (
        f"cannot use the data directory: {reason}; make it writable, set node.data_dir, or set node.storage: memory"
    )
    return StorageError(message, where=str(place))


class JournalWriter:
    """Writer of all journals in one data directory. If `folder` is None, records are acknowledged and discarded."""

    def __init__(self, folder: Path | None, owner: Owner | None = None) -> None:
        self._folder = folder
        self._owner = owner
        self._logs: dict[str, WriteAheadLog] = {}
        self._waiting: dict[str, list[WriteRecord]] = {}
        self._bytes: Counter[str] = Counter()  # of the pending records, without checkpoints
        self._refusing: dict[str, bool] = {}  # journals that lack a record: was `refused` called?
        self._later: Callable[[Callable[[], None]], object] | None = None  # set while `run` runs
        self._threads: DiskThreads  # set by `run`
        self._writing: set[str] = set()  # journals that are written now
        self._persisted: Persisted  # `run` sets these three
        self._failed: Failed
        self._refused: Refused
        self._lock: FileIO | None = None
        self.disk_space: tuple[int, int] | None = None  # free and total bytes of the disk
        self.losses: dict[str, str] = {}  # by journal: how `load` found that it has lost records
        self._errors: dict[str, str] = {}  # by journal: why its records have to be tried again
        self._lost: dict[str, str] = {}  # by journal: why it takes no records any more

    @property
    def failure(self) -> str:
        """The reason why records are not written now, or an empty string."""
        reasons = (*self._errors.values(), *self._lost.values())
        return "; ".join(dict.fromkeys(reasons)) or self._too_slow(self._refusing)

    def failure_of(self, name: str) -> str:
        """Return why the records of one journal are not written now, or an empty string."""
        if not (self._errors or self._lost or self._refusing):
            return ""
        full = next(iter(self._errors.values()), "")  # for one journal as for all
        return full or self._lost.get(name, "") or self._too_slow(self._refusing.keys() & {name})

    def _too_slow(self, refusing: Collection[str]) -> str:
        names = ", ".join(sorted(refusing))
        why = f"the disk is too slow, so a record was refused; journals to be rewritten: {names} ({self._folder})"
        return why if names else ""

    def check(self) -> None:
        """Raise `StorageError` if `load` could not use the data directory. Creates and locks nothing."""
        if self._folder is None:
            return
        folder = self._folder.absolute()
        nearest = next(place for place in (folder, *folder.parents) if os.path.exists(place))
        if not nearest.is_dir():
            raise _unusable(self._folder, errno.ENOTDIR)
        try:  # a file system may refuse in spite of the rights, as /proc does
            read_format(folder)
            tempfile.TemporaryFile(dir=nearest).close()
        except OSError as error:
            if error.errno not in FULL:  # a full disk does not keep a node from starting again
                raise _unusable(self._folder, error.errno) from error

    def load(
        self, has_peers: Callable[[Mapping[str, tuple[bytes, ...]]], bool] = lambda whole: False
    ) -> dict[str, tuple[bytes, ...]]:
        """Lock and migrate the data directory, and return all records. Raises `StorageError` if it cannot be used.

        `has_peers` gets the whole journals, and says whether the node can get lost records back. If so, a damaged
        journal is no error: it has the records before the damage, and is in `losses`.
        """
        if self._folder is None:
            return {}
        try:
            make_folder(self._folder)
            self._lock = lock(self._folder)
            found_format = read_format(self._folder)
            found, damaged = dict[str, tuple[bytes, ...]](), dict[str, DamagedLogError]()
            folders = {path for path in self._folder.iterdir() if path.is_dir()}
            watermarks = (path for path in self._folder.glob(f"*{SUFFIX}") if not path.name.startswith(APPLE_DOUBLE))
            for folder in sorted(folders.union(path.with_suffix("") for path in watermarks)):
                name = unquote(folder.name)
                self._logs[name] = WriteAheadLog(folder, Watermark(folder))
                try:
                    found[name] = tuple(self._logs[name].open())
                except DamagedLogError as error:
                    damaged[name] = error
            with self.naming_folder():
                if damaged and not has_peers(found):
                    raise next(iter(damaged.values()))
            for name, loss in damaged.items():
                found[name], self.losses[name] = tuple(self._logs[name].salvage()), loss.damage
            for name in [name for name, records in found.items() if records == (b"",)]:
                self._logs.pop(name).remove()  # the node died while the journal ended
                del found[name]
            self._migrate(self._folder, found, found_format)
        except OSError as error:
            raise _unusable(error.filename or self._folder, error.errno) from error
        return found

    def _migrate(self, folder: Path, journals: dict[str, tuple[bytes, ...]], found_format: int) -> None:
        """Bring the journals to `FORMAT`, here and on the disk. If the disk is full, the next start does it again.

        A journal may be older than the directory's number, if it was restored from a copy.
        """
        with self.naming_folder():
            checkpoints = migrate(journals)
        journals.update((name, (record,)) for name, record in checkpoints.items())
        try:
            for name, record in checkpoints.items():
                self._logs[name].checkpoint(record)
            if found_format < FORMAT:
                write_format(folder)
            if self._owner is not None:
                write_owner(folder, self._owner)
        except OSError as error:
            if error.errno not in FULL:
                raise

    @contextmanager
    def naming_folder(self) -> Iterator[None]:
        """Name the journal's folder in an `UnreadableRecordError`. The pure code that raises it knows no paths."""
        try:
            yield
        except UnreadableRecordError as error:
            folder = os.path.join(self._folder or "", folder_of(error.journal))
            error.where = folder + error.where.removeprefix(error.journal)
            raise

    def append(self, record: WriteRecord) -> None:
        """Queue a record. `persisted` is called once it is durable; without a data directory, at once."""
        if self._folder is None:
            self._persisted(record.journal, record.token)
            return
        name, size = record.journal, len(record.record)
        if name in self._lost:
            return
        if record.checkpoint:
            self._waiting[name], self._bytes[name] = [record], 0
            self._refusing.pop(name, None)
        elif name not in self._refusing and self._bytes[name] + size <= JOURNAL_WAITING_BYTES_MAX:
            self._waiting.setdefault(name, []).append(record)
            self._bytes[name] += size
        else:
            self._refusing.setdefault(name, False)
        self._begin(name)

    def _begin(self, name: str) -> None:
        """Schedule a commit for the end of this turn of the event loop, so that its records share a sync."""
        if self._later is not None and name not in self._writing:
            self._writing.add(name)
            self._later(partial(self._write_waiting, name))

    async def run(
        self, persisted: Persisted, failed: Failed, refused: Refused, *, task_status: TaskStatus[None]
    ) -> None:
        """Commit queued records until cancelled."""
        self._persisted, self._failed, self._refused = persisted, failed, refused
        async with anyio.create_task_group() as tasks, DiskThreads(tasks) as self._threads:
            self._later = end_of_turn(tasks)
            for name in sorted(self._waiting):
                self._begin(name)
            task_status.started()
            try:
                await self._watch_disk_space()
            finally:  # `close` writes what waits from now on
                self._later = None

    async def _watch_disk_space(self) -> None:
        """Poll the free disk space, and whether the directory still exists. If the disk hangs, only this task waits."""
        while self._folder is not None:
            try:
                self.disk_space = await anyio.to_thread.run_sync(self._disk_space, self._folder, abandon_on_cancel=True)
            except DirectoryGoneError as error:
                for name in sorted(self._logs.keys() - self._lost.keys()):
                    self._lose(name, error)
            except OSError:
                pass
            await anyio.sleep(DISK_CHECK_S)
        await anyio.sleep_forever()

    def _disk_space(self, folder: Path) -> tuple[int, int]:
        """Return the free and total bytes."""
        self._check_in_place(folder)
        usage = shutil.disk_usage(folder)
        return usage.free, usage.total

    def _check_in_place(self, folder: Path) -> None:
        if self._lock is not None and not is_at(self._lock.fileno(), folder / LOCK):
            raise DirectoryGoneError

    async def close(self) -> None:
        """Write the pending records, and close the logs. Nothing is written after a record that the disk refused."""
        for name in sorted(self._waiting.keys() - self._errors.keys()):
            with suppress(Exception):
                await anyio.to_thread.run_sync(self._write, name, self._waiting.pop(name))
        self.release()

    def release(self) -> None:
        """Close the logs, and unlock the data directory, without writing. Idempotent."""
        for log in self._logs.values():
            log.close()
        if self._lock is not None:
            self._lock.close()
            self._lock = None

    def _write_waiting(self, name: str) -> None:
        """Commit the next batch of a journal. If there is none, report a refused record."""
        if self._later is None:  # the node stops
            return
        if name in self._waiting:
            del self._bytes[name]
            self._commit(name, self._waiting.pop(name))
        elif not self._refusing.get(name, True):
            self._refusing[name] = True
            self._refused(name)
            self._write_waiting(name)
        else:
            self._writing.discard(name)

    def _commit(self, name: str, records: list[WriteRecord]) -> None:
        self._threads.call(partial(self._committed, name, records), self._write, name, records)

    def _committed(self, name: str, records: list[WriteRecord], error: Exception | None) -> None:
        if isinstance(error, OSError) and error.errno in RETRIABLE:
            self._report(self._errors, name, f"{error.strerror} ({self._folder})")
            self._threads.tasks.start_soon(self._try_again, name, records)
            return
        if error is not None:
            self._lose(name, error)
        else:
            self._errors.pop(name, None)
            self._persisted(name, records[-1].token)
        self._write_waiting(name)

    async def _try_again(self, name: str, records: list[WriteRecord]) -> None:
        await anyio.sleep(RETRY_S)
        if self._later is not None:  # else nobody would wait for the write
            self._commit(name, records)

    def _lose(self, name: str, error: Exception) -> None:
        """Fail a journal until the next restart: the state of its log is unknown, or the log cannot be created."""
        for by_journal in (self._errors, self._waiting, self._bytes, self._refusing):
            by_journal.pop(name, None)
        why = error.strerror if isinstance(error, OSError) else in_words(error)
        consequence = f"the journal {name:.80} takes no records until a restart"
        if isinstance(error, DirectoryGoneError):
            consequence += "; put the files back first, or save what the node has with `mpreg backup`"
        self._report(self._lost, name, f"{why}: {consequence} ({self._folder})")

    def _report(self, reasons: dict[str, str], name: str, failure: str) -> None:
        is_known = failure in reasons.values()
        reasons[name] = failure
        if not is_known:
            self._failed(failure)

    def _write(self, name: str, records: list[WriteRecord]) -> None:
        assert self._folder is not None
        log = self._logs.get(name)
        if log is None or records[0].checkpoint:  # they create files
            self._check_in_place(self._folder)
        if log is None:
            folder = self._folder / folder_of(name)
            log = WriteAheadLog(folder, Watermark(folder))
            log.open()
            self._logs[name] = log
        if has_checkpoint := records[0].checkpoint:  # it replaced what waited, so it is the first
            log.checkpoint(records[0].record)
        if rest := [record.record for record in records[has_checkpoint:]]:
            log.append(rest)
        elif not records[0].record:  # the journal has ended
            self._logs.pop(name).remove()
            return
        if not log.is_in_place():
            raise DirectoryGoneError
