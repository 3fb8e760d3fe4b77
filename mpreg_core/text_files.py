"""Reads text files as editors and shells save them. Every reader of a typed file gets its text from here.

The encoding is UTF-8. No other is accepted, because it could change a secret or a revoked name in silence: the bytes
that a shell appends to a file in UTF-16 decode as other letters.
"""

import re
from pathlib import Path

PEM_BYTES_MAX = 64 * 1024 * 1024
"""Size limit of a file of certificates or revocation lists."""

_LINE_END = re.compile(r"\r{0,2}\n|\r")
_BYTE_ORDER_MARKS = re.compile(r"^\ufeff+", re.MULTILINE)  # `cat` leaves those of later files inside


class NotTextError(OSError):
    """A file has another encoding, or is no text. `reason` says how to save it, and `strerror` adds the line."""

    def __init__(self, line: int, got: str) -> None:
        advice = 'save the whole file as UTF-8 (Excel: "CSV UTF-8"; PowerShell: -Encoding utf8)'
        self.line, self.reason = line, f"expected UTF-8 text, got {got}; {advice}"
        super().__init__(0, f"line {line}: {self.reason}")

    def __str__(self) -> str:
        return str(self.strerror)


def read_text_file(path: str | Path, bytes_max: int) -> str:
    """Return the text of a file in UTF-8, with line feeds as line ends.

    Raises `OSError`, also if the file has another encoding, a NUL, or more than `bytes_max` bytes. It never reads more
    than that.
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
    """Return the text of a file's bytes, with line feeds as line ends. Raises `NotTextError`."""
    try:
        text = raw.decode()
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise NotTextError(line, "another encoding, such as UTF-16 or Windows-1252, or a binary file") from None
    text = _BYTE_ORDER_MARKS.sub("", _LINE_END.sub("\n", text)).rstrip("\x1a")  # `copy a+b` of DOS ends with Ctrl-Z
    if (at := text.find("\0")) >= 0:
        got = "a binary file, or NUL bytes, as a crash leaves them, or the UTF-16 that PowerShell's >> appends"
        raise NotTextError(text.count("\n", 0, at) + 1, got)
    return text
