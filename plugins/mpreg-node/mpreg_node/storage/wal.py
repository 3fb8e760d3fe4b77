"""Write-ahead log (WAL) of one journal: a folder of segments, `00000001.log` and so on.

A record is framed as length and CRC-32 (both little-endian u32), then its bytes. Each write begins with a sync mark,
which states that everything before it is durable. Space is preallocated, because syncing a growing file takes half as
long again. So a segment ends with zeros.

A checkpoint begins a segment named `*.base.log`. That is synced and renamed into place before the older segments are
deleted, so a crash leaves one or the other.

After a power cut, any page of the last write can be missing. So a torn tail, which is damage that no sync mark follows,
is truncated: it was never acknowledged. Any other damage stops the node from starting.
"""

import errno
import os
import re
import shutil
import struct
import zlib
from pathlib import Path

from mpreg_core.errors import StorageError
from mpreg_core.limits import JOURNAL_AHEAD_BYTES, JOURNAL_SEGMENT_BYTES

_HEAD = struct.Struct("<II")
_MARK = b"\0\0\0\0mpreg synced"
"""A mark begins with this. To versions without marks, it is a damaged record: they refuse to start and lose nothing."""


class WriteAheadLog:
    """The segments of one journal. Its methods block, and one thread at a time may call them."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._number = 0
        self._file = -1
        self._size = 0  # valid bytes of the last segment
        self._allocated = 0  # allocated bytes of the last segment

    def open(self) -> list[bytes]:
        """Return the stored records, truncate a torn tail, and prepare for appending. Raises `StorageError`."""
        make_folder(self._folder)
        for stale in self._folder.glob("*.tmp"):
            stale.unlink()
        names = self._live_segments()
        records: list[bytes] = []
        for name in names:
            found, self._size = _read(name, is_last=name == names[-1])
            records += found
        if names:
            self._number = int(names[-1].name[:8])
            self._file = os.open(names[-1], os.O_RDWR)
            self._truncate()
            _sync(self._file)  # what was read may not be on the disk yet
        return records

    def append(self, records: list[bytes]) -> None:
        """Write records and sync them. After a failure, the earlier records are intact and none of these is
        acknowledged.
        """
        if self._file < 0 or self._size >= JOURNAL_SEGMENT_BYTES:
            self._new_segment(b"", "log")
        data = _mark(self._size) + b"".join(map(_framed, records))
        end = self._size + len(data)
        try:
            if end > self._allocated:
                self._allocated = end + os.pwrite(self._file, bytes(JOURNAL_AHEAD_BYTES), end)
            _write_all(self._file, data)
        except OSError:
            self._truncate()
            raise
        _sync(self._file)
        self._size = end

    def checkpoint(self, record: bytes) -> None:
        """Atomically replace the whole log by one record."""
        self._new_segment(_framed(record), "base.log")
        self._live_segments()

    def close(self) -> None:
        """Close the last segment."""
        if self._file >= 0:
            os.close(self._file)
            self._file = -1

    def remove(self) -> None:
        """Delete the log."""
        self.close()
        shutil.rmtree(self._folder)

    def _truncate(self) -> None:
        """Truncate the last segment to its valid bytes."""
        os.ftruncate(self._file, self._size)
        os.lseek(self._file, self._size, os.SEEK_SET)
        self._allocated = self._size

    def _live_segments(self) -> list[Path]:
        """Return the live segments in order, and delete those that a checkpoint replaced."""
        names = sorted(self._folder.glob("*.log"))
        base = max((index for index, name in enumerate(names) if name.name.endswith(".base.log")), default=0)
        for name in names[:base]:
            name.unlink()
        return names[base:]

    def _new_segment(self, data: bytes, kind: str) -> None:
        """Create the next segment with these bytes, by a durable rename."""
        number = self._number + 1
        temporary = self._folder / f"{number:08d}.tmp"
        file = os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600)
        try:
            _write_all(file, data := data + _mark(len(data)))
            _sync(file)
            temporary.rename(self._folder / f"{number:08d}.{kind}")
            _sync_folder(self._folder)
        except OSError:
            os.close(file)
            temporary.unlink(missing_ok=True)
            raise
        self.close()
        self._file, self._number = file, number
        self._size = self._allocated = len(data)


def make_folder(folder: Path) -> None:
    """Make a folder and those above it, durable under their names."""
    missing = [place for place in (folder, *folder.parents) if not os.path.exists(place)]
    folder.mkdir(parents=True, exist_ok=True)
    for place in reversed(missing):
        _sync_folder(place.parent)


def _mark(at: int) -> bytes:
    return _MARK + at.to_bytes(8)  # no stored value knows its place, so none looks like a mark


def _framed(record: bytes) -> bytes:
    return _HEAD.pack(len(record), _checksum(record)) + record


def _checksum(record: bytes) -> int:
    """Return a seeded CRC-32, so that a run of zeros is no valid record."""
    return zlib.crc32(record, 0x6D70)


def _write_all(file: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(file, view) :]


def _sync(file: int) -> None:
    try:
        os.fdatasync(file)
    except OSError as error:
        raise OSError(errno.EIO, f"sync failed: {error.strerror}") from error


def _sync_folder(folder: Path) -> None:
    file = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(file)
    finally:
        os.close(file)


def _read(name: Path, *, is_last: bool) -> tuple[list[bytes], int]:
    """Return a segment's records, and where they end. Raises `StorageError` for damage that is no torn tail."""
    data = name.read_bytes()
    records: list[bytes] = []
    at = 0
    while at < len(data):
        if data.startswith(mark := _mark(at), at):
            at += len(mark)
            continue
        begin = at + _HEAD.size
        size, crc = _HEAD.unpack_from(data, at) if begin <= len(data) else (0, 0)
        record = data[begin : begin + size]
        if len(record) != size or _checksum(record) != crc:
            break
        records.append(record)
        at = begin + size
    marks = (found.start() for found in re.compile(_MARK).finditer(data, at))
    if any(data[at:]) and (not is_last or any(data.startswith(_mark(each), each) for each in marks)):
        message = (
            "the journal is corrupt in the middle; restore the file, or remove the directory to start with empty state"
        )
        raise StorageError(message, where=f"{name} at byte {at}")
    return records, at
