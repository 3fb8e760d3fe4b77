"""The watermark of a write-ahead log: how far it was synced, in a file beside it.

A log that was cut or zeroed looks like one whose last write was torn. The watermark tells them apart, as the persist
records of Alagappan et al. do ("Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018).

It is written after each sync of the log, and not synced itself. So it costs no second sync, and is never ahead of the
log. After a power cut it may be behind.
"""

import os
import struct
import zlib
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from mpreg_core.durable_files import OWNER_ONLY, replacing

SUFFIX = ".synced"

_BODY = struct.Struct("<QQ")


class Extent(NamedTuple):
    """The number of a log's first segment, and the valid bytes of all its segments. It grows with each write."""

    first: int
    size: int


class Watermark:
    """The file of one watermark. It lies outside the log's folder, so it outlives the loss of that."""

    def __init__(self, folder: Path) -> None:
        self.path = folder.with_name(folder.name + SUFFIX)
        self._file = -1

    def shortfall(self, found: Extent) -> str:
        """Return what a log of this extent lacks, or an empty string.

        A log without a watermark counts as whole, and gets one when it is opened. It may have an early format, a crash
        may have followed its first write, or an operator has accepted a loss.
        """
        if not self.path.exists():
            return ""
        data = self.path.read_bytes()
        synced = Extent(*_BODY.unpack_from(data.ljust(_BODY.size, b"\0")))
        if data != _encoded(synced):
            return "the file that says how long it was is damaged"
        if found.first < synced.first:
            return f"its segment {synced.first} is missing"
        return f"expected {synced.size} bytes, got {found.size}" if found < synced else ""

    def write(self, synced: Extent) -> None:
        """Note that the log is durable this far. A failure is harmless: the older watermark is still true."""
        with suppress(OSError):
            if self._file >= 0:
                os.pwrite(self._file, _encoded(synced), 0)
            else:
                with replacing(self.path, OWNER_ONLY, part=self.path.with_suffix(".tmp")) as part:  # never empty
                    part.write(_encoded(synced))
                self._file = os.open(self.path, os.O_RDWR)

    def close(self) -> None:
        if self._file >= 0:
            os.close(self._file)
            self._file = -1


def _encoded(extent: Extent) -> bytes:
    body = _BODY.pack(*extent)
    return body + zlib.crc32(body).to_bytes(4)
