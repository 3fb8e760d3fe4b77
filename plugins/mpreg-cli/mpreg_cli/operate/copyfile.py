"""The file of a backup: lines of JSON. A header, then access rules, keys and jobs, and the SHA-256 of all before."""

import json
import os
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any, NamedTuple
from zlib import crc32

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
    """Write a node's backup stream to the file atomically. Exit the program on failure.

    An incomplete backup never replaces a file.
    """

    def check_replacement(part: Path) -> Copy:
        copy = check(part)
        if not copy.complete and file.exists():
            fail(f"{file} is unchanged: {why_incomplete(copy)}; to save it all the same, name a new file")
        return copy

    return write_atomically(file, lines, "backup", check_replacement)


def why_incomplete(copy: Copy) -> str:
    """Describe an incomplete backup."""
    cause = f"{copy.node} is catching up, {copy.pool} has no quorum, or a member did not respond"
    return f"the backup may lack commits and keys, because {cause}"


def check(file: Path) -> Copy:
    """Verify the checksum. Ends the program at the first line that shows that it is no backup, or damaged."""
    with open_checked(file) as backup:
        return backup.copy


@contextmanager
def open_checked(file: Path) -> Iterator[CheckedBackup]:
    """Open a backup once, and check it. It may then be replaced or deleted. A pipe is kept in a temporary file."""
    with ExitStack() as stack:
        action = "read the backup"
        try:
            source = stack.enter_context(file.open("rb"))
            kept: IO[bytes] = source
            if not source.seekable():
                action += ", or keep it in TMPDIR"
                kept = stack.enter_context(_temporary_file())
            backup = CheckedBackup(file, source, kept)
        except OSError as error:
            fail(f"{file}: cannot {action}: {error.strerror}")
        yield backup


@contextmanager
def _temporary_file() -> Iterator[IO[bytes]]:
    file = TemporaryFile()  # noqa: SIM115
    try:
        yield file
    finally:
        with suppress(OSError):  # it would repeat a write that has failed
            file.close()


class CheckedBackup:
    """A backup whose checksum holds. `kept` is `source`, or gets the lines that cannot be read from there again."""

    def __init__(self, file: Path, source: IO[bytes], kept: IO[bytes]) -> None:
        self.file, self._kept = file, kept
        self._lines: list[tuple[str, int, int, int]] = []  # kind, offset, length, CRC-32
        first = source.readline(HEADER_BYTES_MAX)
        self.header = _header(file, first) if first else {}
        digest, line, counts = sha256(first), b"", Counter[str]()
        while line := source.readline(LINE_BYTES_MAX):
            if line.startswith(b'{"total"'):
                line += source.read(1)  # nothing may follow
                break
            found = _json(line)
            kind = next(iter(found), "")
            if not (line.endswith(b"}\n") and isinstance(found.get(kind), list)):
                break
            counts[kind] += len(found[kind])
            digest.update(line)
            if kept is not source:
                kept.write(line)
            self._lines.append((kind, kept.tell() - len(line), len(line), crc32(line)))
        kept.flush()
        end = _json(line)
        if not line.endswith(b"}\n") or end.get("sha256") != digest.hexdigest():
            fail(f"{file}: the backup is corrupt or truncated: SHA-256 mismatch; take another backup")
        if (counts["keys"], counts["jobs"]) != (end.get("total"), end.get("jobs", 0)):
            miscount = "its last line counts other keys or jobs than it has"
            fail(f"{file}: the backup is corrupt: {miscount}; take another backup")
        self.copy = Copy(**{name: self.header[name] for name in ("pool", "node", "taken", "complete")}, **end)

    def parts(self, kind: str) -> Iterator[dict[str, Any]]:
        """Yield the `keys`, `jobs` or `access`, in parts that fit into a request. Exits if they have changed."""
        for its_kind, offset, length, checksum in self._lines:
            if its_kind == kind:
                if crc32(line := os.pread(self._kept.fileno(), length, offset)) != checksum:
                    fail(f"{self.file}: the backup was overwritten during the restore; check its content")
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
