"""The text of a trace's file, which may be compressed with gzip."""

import gzip
import io
import zlib
from pathlib import Path

from mpreg_core.text_files import NotTextError, decode_text, read_file_bytes

MIB = 1024 * 1024

FILE_BYTES_MAX, LINE_BYTES_MAX = 128 * MIB, 4 * MIB
"""Both also hold after decompression. More is refused."""

_GZIP = b"\x1f\x8b"


def text_of(path: Path) -> str:
    """Return the text, with line feeds as line ends. Raises `OSError` or `ValueError`."""
    raw = read_file_bytes(path, FILE_BYTES_MAX)
    if raw.startswith(_GZIP):
        raw = _unpacked(raw)
    _check_lines(raw)
    try:
        return decode_text(raw)
    except NotTextError as error:
        raise ValueError(f"{error.strerror}. A trace is CSV or JSON Lines, plain or with gzip") from None


def _unpacked(packed: bytes) -> bytes:
    try:
        with gzip.open(io.BytesIO(packed)) as file:
            raw = file.read(FILE_BYTES_MAX + 1)
    except (OSError, EOFError, zlib.error) as error:
        raise ValueError(f"expected a whole gzip file, got a damaged one ({error}): copy it again") from None
    if len(raw) > FILE_BYTES_MAX:
        raise ValueError(f"expected at most {FILE_BYTES_MAX // MIB} MiB after unpacking, got more: take a part of it")
    return raw


def _check_lines(raw: bytes) -> None:
    """Refuse a huge line before anything decodes or splits it."""
    start = 0
    while (end := start + LINE_BYTES_MAX + 1) <= len(raw):
        last = max(raw.rfind(b"\n", start, end), raw.rfind(b"\r", start, end))
        if last < 0:
            line = max(raw.count(b"\n", 0, start), raw.count(b"\r", 0, start)) + 1
            advice = "put each request on a line of its own, and leave out long texts"
            raise ValueError(f"line {line}: expected at most {LINE_BYTES_MAX // MIB} MiB in a line, got more: {advice}")
        start = last + 1
