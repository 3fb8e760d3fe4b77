"""The files of one journal: `00000001.log` and so on.

A record is framed as length and CRC-32 (both little-endian u32), then its bytes. Each write begins with a mark, which
says that all before it is on the disk. Room for the next writes is taken ahead, since it takes half as long again to
sync a file that grows. So a file ends with zeros.

After a power cut, any page of the last write can be missing. So what is damaged is cut off if no mark follows it:
nobody was told that it is there. Any other damage refuses to start rather than guess.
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
    """Blocking; used from one thread at a time."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._number = 0
        self._file = -1
        self._size = 0  # of what counts in the last file
        self._room = 0  # of the last file

    def open(self) -> list[bytes]:
        """Read what is there, mend a torn tail, be ready to append. Raises `StorageError`."""
        make_folder(self._folder)
        for stale in self._folder.glob("*.tmp"):
            stale.unlink()
        names = self._current()
        records: list[bytes] = []
        for name in names:
            found, self._size = _read(name, is_last=name == names[-1])
            records += found
        if names:
            self._number = int(names[-1].name[:8])
            self._file = os.open(names[-1], os.O_RDWR)
            self._cut()
            _sync(self._file)  # what was read may not be on the disk yet
        return records

    def append(self, records: list[bytes]) -> None:
        """Write and sync. On failure what was there before is intact and none of the records count."""
        if self._file < 0 or self._size >= JOURNAL_SEGMENT_BYTES:
            self._begin(b"", "log")
        data = _mark(self._size) + b"".join(map(_framed, records))
        end = self._size + len(data)
        try:
            if end > self._room:
                self._room = end + os.pwrite(self._file, bytes(JOURNAL_AHEAD_BYTES), end)
            _write_all(self._file, data)
        except OSError:
            self._cut()
            raise
        _sync(self._file)
        self._size = end

    def checkpoint(self, record: bytes) -> None:
        """Replace all that is there by one record, at once or not at all."""
        self._begin(_framed(record), "base.log")
        self._current()

    def close(self) -> None:
        """Let go of the file."""
        if self._file >= 0:
            os.close(self._file)
            self._file = -1

    def remove(self) -> None:
        """Leave nothing on the disk."""
        self.close()
        shutil.rmtree(self._folder)

    def _cut(self) -> None:
        """Leave only what counts in the last file."""
        os.ftruncate(self._file, self._size)
        os.lseek(self._file, self._size, os.SEEK_SET)
        self._room = self._size

    def _current(self) -> list[Path]:
        """The segments that count, in order; what a checkpoint replaced is removed."""
        names = sorted(self._folder.glob("*.log"))
        base = max((index for index, name in enumerate(names) if name.name.endswith(".base.log")), default=0)
        for name in names[:base]:
            name.unlink()
        return names[base:]

    def _begin(self, data: bytes, kind: str) -> None:
        """A new segment that holds these bytes, durable under its name."""
        number = self._number + 1
        beside = self._folder / f"{number:08d}.tmp"
        file = os.open(beside, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600)
        try:
            _write_all(file, data := data + _mark(len(data)))
            _sync(file)
            beside.rename(self._folder / f"{number:08d}.{kind}")
            _sync_folder(self._folder)
        except OSError:
            os.close(file)
            beside.unlink(missing_ok=True)
            raise
        self.close()
        self._file, self._number = file, number
        self._size = self._room = len(data)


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
    """Seeded, so that a run of zeros is no record."""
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
    """The records of a segment, and where the good ones end. Raises `StorageError` for damage that is no torn tail."""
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
        message = "the journal is damaged in the middle; restore the file, or remove the folder to start without memory"
        raise StorageError(message, where=f"{name} at byte {at}")
    return records, at
