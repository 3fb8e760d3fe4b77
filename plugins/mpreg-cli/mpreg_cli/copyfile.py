"""The file of a backup: lines of JSON. A header, then parts with keys and jobs, and the SHA-256 of all lines before."""

import json
import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

from mpreg_cli.program.exits import fail

VERSION = 1
HEADER_BYTES_MAX = 64 * 1024
LINE_BYTES_MAX = 32 * 1024 * 1024
"""Twice the longest line that `mpreg backup` can receive."""


class Copy(NamedTuple):
    """The header and trailer of a backup. `complete`: the pool decided, so the backup has all its
    decisions.
    """

    pool: str
    node: str
    taken: str
    complete: bool
    total: int
    sha256: str
    jobs: int = 0


def save(file: Path, lines: Iterable[str]) -> Copy:
    """Write the lines that a node sends. The file is there as a whole, or as it was before. Ends the program if not."""
    beside = file.with_name(f"{file.name}.part")
    try:
        with beside.open("w", encoding="utf-8") as out:
            for line in lines:
                out.write(f"{line}\n")
            out.flush()
            os.fsync(out.fileno())
        copy = check(beside)
        beside.replace(file)
        folder = os.open(file.parent, os.O_RDONLY)
        os.fsync(folder)
        os.close(folder)
    except OSError as error:
        fail(f"{file}: cannot write the backup: {error.strerror}")
    finally:
        with suppress(OSError):  # it may have been refused, too
            beside.unlink()
    return copy


def check(file: Path) -> Copy:
    """Verify the checksum. Ends the program at the first line that shows that it is no backup, or damaged."""
    digest, line = sha256(), b""
    try:
        with file.open("rb") as lines:
            first = lines.readline(HEADER_BYTES_MAX)
            header = _header(file, first) if first else {}
            digest.update(first)
            while line := lines.readline(LINE_BYTES_MAX):
                if line.startswith(b'{"total"'):
                    line += lines.read(1)  # nothing may follow
                    break
                if not (line.startswith(b'{"') and line.endswith(b"}\n")):
                    break
                digest.update(line)
    except OSError as error:
        fail(f"{file}: cannot read the backup: {error.strerror}")
    end = _json(line)
    if not line.endswith(b"}\n") or end.get("sha256") != digest.hexdigest():
        fail(f"{file}: the backup is corrupt or truncated: SHA-256 mismatch; take another backup")
    return Copy(**{name: header[name] for name in ("pool", "node", "taken", "complete")}, **end)


def parts(file: Path, kind: str) -> Iterator[dict[str, Any]]:
    """The lines of a copy that was checked, with `keys` or `jobs`."""
    with file.open("rb") as lines:
        for line in lines:
            if line.startswith(f'{{"{kind}"'.encode()):
                yield json.loads(line)


def _header(file: Path, line: bytes) -> dict[str, Any]:
    header = _json(line)
    if header.get("mpreg") != "backup" or not isinstance(header.get("version"), int):
        fail(f"{file}: expected a file from `mpreg backup`, got another file")
    if header["version"] > VERSION:
        fail(f"{file}: the backup has format version {header['version']}; this mpreg reads {VERSION}: update it")
    return header


def _json(line: bytes) -> dict[str, Any]:
    try:
        found = json.loads(line)
    except (ValueError, RecursionError):
        return {}
    return found if isinstance(found, dict) else {}
