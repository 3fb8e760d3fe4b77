"""The file format of a recording: JSON lines with a head, the snapshot in parts, the log's segments, and their count.

A recording holds the node's keys and values, so it is a secret. `allowlist.py` says what it may name. In the file, a
segment is called a piece.
"""

import base64
import json
import sys
import time
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from msgspec import Struct

from mpreg_core import NS_PER_MS, MpregError, __version__
from mpreg_recorder.input_log import Segment
from mpreg_recorder.release import build_digest, installed_commit

FORMAT = 1
"""The version of the format. A reader refuses a higher one."""

PART_BYTES = 512 * 1024
HEAD_BYTES_MAX = 1024 * 1024
LINE_BYTES_MAX = 64 * 1024 * 1024
"""Bound of every other line, and of its data when it is decompressed."""
COMPRESSION_LEVEL = 1
"""zlib's fastest level."""


class Span(NamedTuple):
    """The time that a recording covers, on the clock of the input log. `warning` says what it lacks, if anything."""

    begun_ns: int
    ended_ns: int
    warning: str = ""


class Head(Struct, frozen=True, kw_only=True):
    """First line of a recording. `wall_offset_ns` added to a time of the input log gives the wall clock.

    `code` has a checksum of each module of mpreg that the node had loaded. `build` tells two builds of one `release`
    apart (`release.build_digest`). `commit` is known if mpreg was installed from a git URL.

    `begun_ms`, `ended_ms` and `warning` are the `Span`, by the wall clock.
    """

    mpreg: str = "recording"
    format: int = FORMAT
    release: str = __version__
    python: str = "{}.{}".format(*sys.version_info)
    node: str
    wall_offset_ns: int
    taken_ms: int
    code: dict[str, int]
    build: str = ""
    commit: str = ""
    begun_ms: int | None = None
    ended_ms: int | None = None
    warning: str = ""

    @property
    def is_replayable(self) -> bool:
        """False for a recording of another minor release: its snapshot has other modules, classes and fields."""
        return self.release.split(".")[:2] == __version__.split(".")[:2]

    @property
    def exact_release(self) -> str:
        """The release that wrote the recording, with its commit and build as far as they are known."""
        details = [f"{name} {value}" for name, value in (("commit", self.commit), ("build", self.build)) if value]
        return f"{self.release} ({', '.join(details)})" if details else self.release

    @property
    def install_hint(self) -> str:
        """The advice for a machine whose code cannot replay the recording."""
        return f"install the release of the node, and replay it with mpreg {self.exact_release} on Python {self.python}"


class BadRecordingError(MpregError):
    """A file is no recording, or damaged, or not for this release."""


def head_of(node: str, span: Span | None = None) -> Head:
    """Return the head for a recording of this process."""
    wall_ns = time.time_ns()
    offset_ns = wall_ns - time.monotonic_ns()
    modules = (name for name in sorted(sys.modules) if name.startswith("mpreg_"))
    return Head(
        node=node,
        wall_offset_ns=offset_ns,
        taken_ms=wall_ns // 1_000_000,
        code={name: checksum for name in modules if (checksum := code_of(name))},
        build=build_digest(),
        commit=installed_commit(),
        begun_ms=(span.begun_ns + offset_ns) // NS_PER_MS if span else None,
        ended_ms=(span.ended_ns + offset_ns) // NS_PER_MS if span else None,
        warning=span.warning if span else "",
    )


def code_of(module: str) -> int:
    """Return the checksum of a module's file, or 0 if it has none."""
    try:
        spec = find_spec(module)
        return 0 if spec is None or spec.origin is None else zlib.crc32(Path(spec.origin).read_bytes())
    except ImportError, ValueError, OSError:
        return 0


def lines_of(head: Head, snapshot: Callable[[int, int], bytes], segments: Iterable[Segment]) -> Iterator[str]:
    """Yield the lines of a file. `snapshot(offset, count)` reads bytes of the frozen node."""
    yield msgspec.json.encode(head).decode()
    begin = 0
    while part := snapshot(begin, PART_BYTES):
        begin += len(part)
        yield json.dumps({"snapshot": _packed(part)})
    count = 0
    for segment in segments:
        count += 1
        yield json.dumps({"piece": [segment.begun_ns, segment.checksum, _packed(segment.entries)]})
    yield json.dumps({"pieces": count})


class _Entry(Struct, array_like=True):
    """The fields that all entries of the input log begin with."""

    name: str
    now_ns: int


class Recording(Struct, frozen=True):
    """A parsed recording. `frozen` is the snapshot, still pickled."""

    head: Head
    frozen: bytes
    segments: Sequence[Segment]

    @property
    def taken_ns(self) -> int:
        """The time of the save, on the clock of the input log."""
        return self.head.taken_ms * NS_PER_MS - self.head.wall_offset_ns

    @property
    def begun_ns(self) -> int:
        """The time of the first input, or of the save if there is none."""
        return self.segments[0].begun_ns if self.segments else self.taken_ns

    @property
    def ended_ns(self) -> int:
        """The time of the last input. It is long before the save if the ring was full."""
        try:
            return max(entry.now_ns for entry in msgspec.msgpack.decode(self.segments[-1].entries, type=list[_Entry]))
        except IndexError, ValueError, RecursionError, msgspec.MsgspecError:  # a replay reports the damage
            return self.begun_ns

    def differing(self) -> Sequence[str]:
        """Return the modules whose code on this machine differs from the node's."""
        ours = [(name, checksum) for name, checksum in self.head.code.items() if name.startswith("mpreg_")]
        return [name for name, checksum in ours if code_of(name) != checksum]

    def lines(self) -> Iterator[str]:
        """Yield the lines of the file again."""
        return lines_of(self.head, lambda begin, count: self.frozen[begin : begin + count], self.segments)


def lines_in(file: str | Path) -> Iterator[str]:
    """Yield the lines of a file. It stops at one that is too long for a recording, which `read` then refuses."""
    with open(file, "rb") as opened:
        bytes_max = HEAD_BYTES_MAX
        while 0 < len(line := opened.readline(bytes_max)) < bytes_max:
            yield line.decode()
            bytes_max = LINE_BYTES_MAX


def read(lines: Iterable[str]) -> Recording:
    """Parse the lines of a file, without unpickling. Raises `BadRecordingError`."""
    frozen, segments, head, end = bytearray(), [], None, None
    try:
        for line in lines:
            found: dict[str, Any] = json.loads(line)
            if head is None:
                head = _head(found)
            elif "snapshot" in found:
                frozen += _unpacked(found["snapshot"])
            elif "piece" in found:
                begun_ns, checksum, entries = found["piece"]
                segments.append(Segment(begun_ns, _unpacked(entries), checksum))
            else:
                end = found["pieces"]
    except ValueError, KeyError, TypeError, AttributeError, RecursionError, zlib.error, msgspec.ValidationError:
        end = None
    if head is None:
        raise BadRecordingError("expected a recording that `mpreg record` made, got another file")
    if end != len(segments):
        raise BadRecordingError("the recording is truncated: save it again")
    return Recording(head, bytes(frozen), segments)


def _head(found: dict[str, Any]) -> Head:
    if found.get("mpreg") != "recording":
        raise ValueError("its first line is not a header")
    if found["format"] > FORMAT:
        raise BadRecordingError(f"the recording has the format {found['format']}; this mpreg reads {FORMAT}: update it")
    return msgspec.convert(found, Head)


def _packed(data: bytes) -> str:
    return base64.b64encode(zlib.compress(data, COMPRESSION_LEVEL)).decode()


def _unpacked(text: str) -> bytes:
    decompressor = zlib.decompressobj()
    data = decompressor.decompress(base64.b64decode(text), LINE_BYTES_MAX)
    if not decompressor.eof:
        raise ValueError("its data is truncated or too large")
    return data
