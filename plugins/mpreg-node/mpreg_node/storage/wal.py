"""Write-ahead log (WAL) of one journal: a folder of segments, `00000001.log` and so on.

A record is framed as length and CRC-32 (both little-endian u32), then its bytes. Each write begins with a sync mark,
which states that everything before it is durable. Space is preallocated, because syncing a growing file takes half as
long again. So a segment ends with zeros.

A checkpoint begins a segment named `*.base.log`. That is synced and renamed into place before the older segments are
deleted, so a crash leaves one or the other.

After a power cut, any page of the last write can be missing. So a torn tail, which is damage that no sync mark follows,
is truncated: it was never acknowledged. Any other damage is an error, and so is a log that ends before its `watermark`.
`salvage` then keeps the records before the damage.
"""

import os
import re
import shutil
import struct
import zlib
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from mpreg_core.durable_files import OWNER_ONLY, make_folder, replacing, sync_file, sync_folder
from mpreg_core.errors import StorageError
from mpreg_core.limits import JOURNAL_AHEAD_BYTES, JOURNAL_SEGMENT_BYTES
from mpreg_node.storage.folders import is_at
from mpreg_node.storage.watermark import Extent, Watermark

_SEGMENT = re.compile(r"[0-9]{8}(\.base)?\.log")
_HEAD = struct.Struct("<II")
_MARK = b"\0\0\0\0mpreg synced"
"""A mark begins with this. No record does, because its checksum would be wrong."""


_REMEDY = "restore the file, or remove the directory to start with empty state"


class DamagedLogError(StorageError):
    """A log has lost records that were acknowledged. `damage` says how that shows."""

    damage = ""


def _damaged(damage: str, message: str, where: object) -> DamagedLogError:
    error = DamagedLogError(message, where=str(where))
    error.damage = damage
    return error


class WriteAheadLog:
    """The segments of one journal. Its methods block, and one thread at a time may call them."""

    def __init__(self, folder: Path, watermark: Watermark | None = None) -> None:
        self._folder = folder
        self._watermark = watermark
        self._first = 0  # number of the first segment
        self._earlier = 0  # valid bytes of the segments before the last
        self._number = 0
        self._file, self._path = -1, folder  # of the last segment
        self._size = 0  # valid bytes of the last segment
        self._allocated = 0  # allocated bytes of the last segment

    def open(self) -> list[bytes]:
        """Return the stored records, truncate a torn tail, and prepare for appending. Raises `StorageError`."""
        make_folder(self._folder)
        for stale in self._folder.glob("[0-9]" * 8 + ".tmp"):
            stale.unlink()
        names = self._live_segments()
        if _unbroken(names) != names:
            damage = f"a segment before {names[len(_unbroken(names))].name} is missing"
            raise _damaged(damage, f"the journal is corrupt: {damage}; {_REMEDY}", self._folder)
        segments = []
        for name in names:
            segments.append(segment := _read(name))
            if segment.is_corrupt or (segment.is_torn and name != names[-1]):
                message = f"the journal is corrupt in the middle; {_REMEDY}"
                raise _damaged(f"it is corrupt at byte {segment.size}", message, f"{name} at byte {segment.size}")
        found = Extent(_number(names[0]) if names else 0, sum(segment.size for segment in segments))
        if self._watermark is not None and (damage := self._watermark.shortfall(found)):
            remedy = f"restore the directory, or delete {self._watermark.path} to start without them"
            raise _damaged(damage, f"the journal has lost acknowledged records: {damage}; {remedy}", self._folder)
        records = self._resume(segments)
        if segments:
            self._note_synced()
        return records

    def salvage(self) -> list[bytes]:
        """As `open`, after that has raised `DamagedLogError`: return the records before the damage.

        Segments that had more are kept as `*.damaged`. The watermark shows the loss until the next write.
        """
        names, segments = self._live_segments(), list[_Segment]()
        for name in _unbroken(names):
            segments.append(segment := _read(name))
            if segment.is_corrupt:
                with replacing(name.with_suffix(".damaged"), OWNER_ONLY, part=self._part(_number(name))) as copy:
                    copy.write(name.read_bytes())
            if segment.is_torn or segment.size < JOURNAL_SEGMENT_BYTES:  # only a full segment has a successor
                break
        for name in reversed(names[len(segments) :]):
            name.rename(name.with_suffix(".damaged"))
        sync_folder(self._folder)
        return self._resume(segments)

    def _resume(self, segments: list[_Segment]) -> list[bytes]:
        """Prepare for appending to the last of these segments, and return the records of all."""
        if segments:
            self._first, self._number = _number(segments[0].name), _number(segments[-1].name)
            self._earlier, self._size = sum(segment.size for segment in segments[:-1]), segments[-1].size
            self._file, self._path = os.open(segments[-1].name, os.O_RDWR), segments[-1].name
            self._truncate()
            sync_file(self._file, only_data=True)  # what was read may not be on the disk yet
        return [record for segment in segments for record in segment.records]

    def _note_synced(self) -> None:
        if self._watermark is not None:
            self._watermark.write(Extent(self._first, self._earlier + self._size))

    def append(self, records: list[bytes]) -> None:
        """Write records and sync them. After a failure, the earlier records are intact and none of these is
        acknowledged.
        """
        if self._file < 0 or self._size >= JOURNAL_SEGMENT_BYTES:
            earlier = self._earlier + self._size
            self._new_segment(b"", "log")
            self._first, self._earlier = self._first or self._number, earlier
        data = _mark(self._size) + b"".join(map(_framed, records))
        end = self._size + len(data)
        try:
            if end > self._allocated:
                self._allocated = end + os.pwrite(self._file, bytes(JOURNAL_AHEAD_BYTES), end)
            _write_all(self._file, data)
        except OSError:
            self._truncate()
            raise
        sync_file(self._file, only_data=True)
        self._size = end
        self._note_synced()

    def checkpoint(self, record: bytes) -> None:
        """Atomically replace the whole log by one record."""
        self._new_segment(_framed(record), "base.log")
        self._first, self._earlier = self._number, 0
        self._note_synced()
        self._live_segments()

    def is_in_place(self) -> bool:
        """True if the next `open` would find the last segment."""
        return is_at(self._file, self._path)

    def close(self) -> None:
        """Close the files."""
        self._close_segment()
        if self._watermark is not None:
            self._watermark.close()

    def _close_segment(self) -> None:
        if self._file >= 0:
            os.close(self._file)
            self._file = -1

    def remove(self) -> None:
        """Delete the log."""
        self.close()
        if self._watermark is not None:
            self._watermark.path.unlink(missing_ok=True)
            sync_folder(self._folder.parent)
        shutil.rmtree(self._folder)

    def _truncate(self) -> None:
        """Truncate the last segment to its valid bytes."""
        os.ftruncate(self._file, self._size)
        os.lseek(self._file, self._size, os.SEEK_SET)
        self._allocated = self._size

    def _live_segments(self) -> list[Path]:
        """Return the live segments in order, and delete those that a checkpoint replaced."""
        names = sorted(name for name in self._folder.glob("*.log") if _SEGMENT.fullmatch(name.name))
        base = max((index for index, name in enumerate(names) if name.name.endswith(".base.log")), default=0)
        for name in names[:base]:
            name.unlink()
        return names[base:]

    def _part(self, number: int) -> Path:
        """Return the name of a file while it is written. `open` deletes those that a crash has left."""
        return self._folder / f"{number:08d}.tmp"

    def _new_segment(self, data: bytes, kind: str) -> None:
        """Create the next segment with these bytes, by a durable rename."""
        number = self._number + 1
        path = self._folder / f"{number:08d}.{kind}"
        with ExitStack() as on_error:
            with replacing(path, OWNER_ONLY, part=self._part(number)) as part:
                on_error.callback(os.close, file := os.dup(part.fileno()))
                _write_all(file, data := data + _mark(len(data)))
            on_error.pop_all()
        self._close_segment()
        self._file, self._path, self._number = file, path, number
        self._size = self._allocated = len(data)


def _mark(at: int) -> bytes:
    return _MARK + at.to_bytes(8)  # a stored value does not know its offset, so it cannot imitate a mark


def _framed(record: bytes) -> bytes:
    return _HEAD.pack(len(record), _checksum(record)) + record


def _checksum(record: bytes) -> int:
    """Return a seeded CRC-32, so that a run of zeros is no valid record."""
    return zlib.crc32(record, 0x6D70)


def _write_all(file: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(file, view) :]


class _Segment(NamedTuple):
    """The valid records of a segment, which take `size` bytes.

    `is_torn`: other bytes than zeros follow them. `is_corrupt`: a sync mark is among those.
    """

    name: Path
    records: list[bytes]
    size: int
    is_torn: bool
    is_corrupt: bool


def _number(name: Path) -> int:
    return int(name.name[:8])


def _unbroken(names: list[Path]) -> list[Path]:
    """Return the segments before the first missing one. A log begins with a checkpoint, or with segment 1."""
    first = _number(names[0]) if names and names[0].name.endswith(".base.log") else 1
    return [name for number, name in enumerate(names, first) if _number(name) == number]


def _read(name: Path) -> _Segment:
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
    return _Segment(name, records, at, any(data[at:]), any(data.startswith(_mark(each), each) for each in marks))
