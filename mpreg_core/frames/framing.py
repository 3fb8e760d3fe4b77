"""Length-prefixed framing of a byte stream, as the transport `tcp` and clients write it.

Each frame is a 32-bit big-endian length, then that many bytes. A length of 0 or above `limits.FRAME_BYTES_MAX` is a
protocol error: the start of the next frame is then unknown, so the connection must close. A datagram is one frame, and
needs no prefix.
"""

from collections.abc import Collection, Iterator, Sequence
from struct import Struct
from typing import Literal

from mpreg_core.limits import FRAME_BYTES_MAX

HEADER = Struct(">I")
BATCH_BYTES = 128 * 1024  # a write of more is split between frames, so that it is not copied as a whole
LARGE_BYTES = 16 * 1024
READ_BYTES, READ_LARGE_BYTES = 64 * 1024, 256 * 1024
"""Sizes of a read. The larger one is for large frames: each frame that two reads share is copied once more."""

RECORD_FLAG = 1 << 31
"""This bit of a length marks a record of `records.py`, on a connection whose ends have agreed on that."""

RECORD_BYTES_MAX = FRAME_BYTES_MAX + 64

Fault = Literal["", "bad_length", "oversized"]


def stream_batches(frames: Sequence[bytes]) -> Iterator[bytes]:
    """Join frames to as few writes as possible. Gives the bytes of one write after the other.

    A write has at most `BATCH_BYTES` and one more frame.
    """
    parts: list[bytes] = []
    size = 0
    for frame in frames:
        parts.append(HEADER.pack(len(frame)))
        parts.append(frame)
        size += len(frame)
        if size >= BATCH_BYTES:
            yield b"".join(parts)
            parts.clear()
            size = 0
    if parts:
        yield b"".join(parts)


def one_batch(frames: Sequence[bytes]) -> bytes:
    """The bytes of all `frames` as one write. Empty if they are too many for one write, or if one of them is empty."""
    if len(frames) == 1:
        frame = frames[0]
        return HEADER.pack(len(frame)) + frame if 0 < len(frame) <= BATCH_BYTES else b""
    if not all(frames) or sum(map(len, frames)) > BATCH_BYTES:
        return b""
    return framed(frames)


def framed(frames: Collection[bytes]) -> bytes:
    """The bytes of all `frames`, each with its length."""
    if len(frames) == 1:
        (frame,) = frames
        return HEADER.pack(len(frame)) + frame
    parts = [b""] * (2 * len(frames))
    parts[::2], parts[1::2] = map(HEADER.pack, map(len, frames)), frames
    return b"".join(parts)


class Framer:
    """Cuts the bytes of a stream into frames. It holds at most one frame that is not complete.

    `fault` is set if a length was not allowed; the rest is then ignored. `pending_bytes` is how much it holds.
    `read_bytes` is a good size for the next read. If it `takes_records`, `feed` returns those too, and adds their
    indexes to `records`. The caller clears that.
    """

    __slots__ = ("_pending", "fault", "pending_bytes", "read_bytes", "records", "takes_records")

    def __init__(self, *, takes_records: bool = False) -> None:
        self.takes_records = takes_records
        self.records: set[int] = set()
        self.fault: Fault = ""
        self.read_bytes = READ_BYTES
        self.pending_bytes = 0
        self._pending = bytearray()

    def feed(self, chunk: bytes) -> list[bytes]:
        """The frames that `chunk` completes, in order."""
        length = len(chunk) - HEADER.size
        if 0 < length < LARGE_BYTES and not (self._pending or self.fault) and HEADER.unpack_from(chunk)[0] == length:
            self.read_bytes = READ_BYTES
            return [chunk[HEADER.size :]]
        frames = self._cut(chunk)
        self.pending_bytes = len(self._pending)
        return frames

    def _cut(self, chunk: bytes) -> list[bytes]:
        frames: list[bytes] = []
        begin, end, header, length = 0, len(chunk), HEADER.size, 0
        if self._pending:
            if len(self._pending) < header:
                chunk = bytes(self._pending) + chunk
                end = len(chunk)
                self._pending.clear()
            else:
                is_record, length = divmod(HEADER.unpack_from(self._pending)[0], RECORD_FLAG)
                begin = header + length - len(self._pending)
                if begin > end:
                    self._pending += chunk
                    return frames
                if is_record:
                    self.records.add(0)
                frames.append(b"".join((memoryview(self._pending)[header:], memoryview(chunk)[:begin])))
                self._pending.clear()
        unpack, last = HEADER.unpack_from, -1 if self.fault else end - header
        while begin <= last:
            (length,) = unpack(chunk, begin)
            stop = (start := begin + header) + length
            if not length or length > FRAME_BYTES_MAX:
                if not (self.takes_records and 0 < length - RECORD_FLAG <= RECORD_BYTES_MAX):
                    self.fault = "oversized" if length else "bad_length"
                    break
                length, stop = length - RECORD_FLAG, stop - RECORD_FLAG
                if stop <= end:
                    self.records.add(len(frames))
            if stop > end:
                break
            frames.append(chunk[start:stop])
            begin = stop
        if begin < end and not self.fault:
            self._pending += memoryview(chunk)[begin:]
        self.read_bytes = READ_LARGE_BYTES if length >= LARGE_BYTES else READ_BYTES
        return frames
