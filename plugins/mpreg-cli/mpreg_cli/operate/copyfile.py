"""The file of a backup: lines of JSON. A header, then parts with keys and jobs, and the SHA-256 of all lines before."""

import json
from collections import Counter
from collections.abc import Iterable, Iterator
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

from mpreg_cli.program.exits import fail
from mpreg_cli.program.files import write_atomically

VERSION = 1
HEADER_BYTES_MAX = 64 * 1024
LINE_BYTES_MAX = 32 * 1024 * 1024
"""Twice the longest line that `mpreg backup` can receive."""

PART_BYTES_MAX = 768 * 1024
"""A longer line is restored in several parts, because the body of an HTTP request may have 1 MiB."""


class Copy(NamedTuple):
    """The header and trailer of a backup. `complete`: the pool decided, and its live members responded."""

    pool: str
    node: str
    taken: str
    complete: bool
    total: int
    sha256: str
    jobs: int = 0


def save(file: Path, lines: Iterable[str]) -> Copy:
    """Write a node's backup stream to the file atomically. Exit the program on failure."""
    return write_atomically(file, lines, "backup", check)


def check(file: Path) -> Copy:
    """Verify the checksum. Ends the program at the first line that shows that it is no backup, or damaged."""
    digest, line, counts = sha256(), b"", Counter[str]()
    try:
        with file.open("rb") as lines:
            first = lines.readline(HEADER_BYTES_MAX)
            header = _header(file, first) if first else {}
            digest.update(first)
            while line := lines.readline(LINE_BYTES_MAX):
                if line.startswith(b'{"total"'):
                    line += lines.read(1)  # nothing may follow
                    break
                found = _json(line)
                kind = next(iter(found), "")
                if not (line.endswith(b"}\n") and isinstance(found.get(kind), list)):
                    break
                counts[kind] += len(found[kind])
                digest.update(line)
    except OSError as error:
        fail(f"{file}: cannot read the backup: {error.strerror}")
    end = _json(line)
    if not line.endswith(b"}\n") or end.get("sha256") != digest.hexdigest():
        fail(f"{file}: the backup is corrupt or truncated: SHA-256 mismatch; take another backup")
    if (counts["keys"], counts["jobs"]) != (end.get("total"), end.get("jobs", 0)):
        fail(f"{file}: the backup is corrupt: its last line counts other keys or jobs than it has; take another backup")
    return Copy(**{name: header[name] for name in ("pool", "node", "taken", "complete")}, **end)


def header_of(file: Path) -> dict[str, Any]:
    """The first line of a copy that was checked."""
    with file.open("rb") as lines:
        return _json(lines.readline(HEADER_BYTES_MAX))


def parts(file: Path, kind: str) -> Iterator[dict[str, Any]]:
    """The lines of a copy that was checked, with `keys` or `jobs`, in parts that fit into a request."""
    with file.open("rb") as lines:
        for line in lines:
            if line.startswith(f'{{"{kind}"'.encode()):
                yield from _split(json.loads(line), kind)


def _split(part: dict[str, Any], kind: str) -> Iterator[dict[str, Any]]:
    half = len(part[kind]) // 2
    if not half or len(json.dumps(part)) <= PART_BYTES_MAX:
        yield part
        return
    for items in (part[kind][:half], part[kind][half:]):
        yield from _split(part | {kind: items}, kind)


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
    except ValueError, RecursionError:
        return {}
    return found if isinstance(found, dict) else {}
