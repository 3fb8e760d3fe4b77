"""Reads text files as editors and shells save them. Every reader of a typed file gets its text from here.

The encoding is UTF-8, UTF-16 or UTF-32, with or without a byte order mark. A line that is not valid UTF-8 is
Windows-1252. Shells append in their own encoding, so a file may change between UTF-8 and UTF-16.
"""

import codecs
import json
import re
from pathlib import Path

NOT_DECODED = "\ufffd"
"""Replaces bytes of an unknown encoding. A reader ignores it in a comment, and refuses it in a value."""

PEM_BYTES_MAX = 64 * 1024 * 1024
"""Size limit of a file of certificates or revocation lists."""

_UTF_16_TAIL = re.compile(rb"(?:\xff\xfe)?(?:[^\0]\0){4}")
_UTF_8_TAIL = re.compile(rb"[A-Za-z_#][\w-]{2,}[ \t:=]")
_OTHER_SCRIPT = re.compile(rb"[\xc0-\xff]{3}|\xff\xfe|\xfe\xff")
"""Western words hardly have three accented letters in a row. Cyrillic or Greek in a legacy code page has.

The byte order mark of UTF-16 is no word either.
"""

_LINE_END = re.compile(r"\r{0,2}\n|\r")
_BYTE_ORDER_MARKS = re.compile(r"^\ufeff+", re.MULTILINE)  # `cat` leaves those of later files inside


def read_text_file(path: str | Path, bytes_max: int) -> str:
    """Return the text of a file in UTF-8, UTF-16 or Windows-1252, with line feeds as line ends.

    Raises `OSError`, also if the file has more than `bytes_max` bytes. It never reads more than that.
    """
    return decode_text(read_file_bytes(path, bytes_max))


def read_file_bytes(path: str | Path, bytes_max: int) -> bytes:
    """Return the bytes of a file. Raises `OSError`, also if it has more than `bytes_max`."""
    with open(path, "rb") as file:
        raw = file.read(bytes_max + 1)
    if len(raw) > bytes_max:
        raise OSError(0, f"expected at most {bytes_max} bytes, got more")
    return raw


def decode_text(raw: bytes) -> str:
    """Return the text of a file's bytes, without byte order marks and with line feeds as line ends."""
    encoding = json.detect_encoding(raw)
    if encoding.startswith("utf-32"):
        text = raw.decode(encoding, errors="replace")
    elif encoding.startswith("utf-16"):
        end = (raw.rfind(b"\0") | 1) + 1
        tail = raw[end:].decode(errors="replace")
        if end and NOT_DECODED not in tail and _UTF_8_TAIL.search(raw, end):
            text = _joined(raw[:end].decode(encoding, errors="replace"), tail)
        else:
            text = raw.decode(encoding, errors="replace")
    elif b"\0" in raw and (wide := _UTF_16_TAIL.search(raw)):
        text = _joined(_narrow(raw[: wide.start()]), raw[wide.start() :].decode("utf-16-le", errors="replace"))
    else:
        text = _narrow(raw)
    return _BYTE_ORDER_MARKS.sub("", _LINE_END.sub("\n", text)).rstrip("\x1a")  # `copy a+b` of DOS ends with Ctrl-Z


def _joined(first: str, appended: str) -> str:
    return first + appended if first.endswith("\n") else f"{first}\n{appended}"


def _narrow(raw: bytes) -> str:
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return "".join(map(_line, raw.removeprefix(codecs.BOM_UTF8).splitlines(keepends=True)))


def _line(raw: bytes) -> str:
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw.decode("utf-8" if _OTHER_SCRIPT.search(raw) else "cp1252", errors="replace")
