"""Ring buffer of a node's latest minutes: snapshots, and all inputs since the oldest one."""

import zlib
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from mpreg_core import NS_PER_S
from mpreg_recorder.chunks import zero_entries
from mpreg_recorder.input_log import Segment
from mpreg_recorder.snapshots import Snapshot

REST_S = 2.0
SHARE = 32
"""The next snapshot waits at least `REST_S`, and this many times the CPU time of the last one.

So snapshots take at most 3 % of a core.
"""

LITTLE = 8
"""No new snapshot is taken before the log has 1/`LITTLE` of the size limit: it would cost more than it frees.

So an idle node keeps its old snapshot.
"""

SEGMENT_BYTES = 250
"""Memory overhead of a segment, beside its entries."""

COMPRESSION_LEVEL = 1
"""zlib's fastest level."""

SAMPLE = 4_096
COMPRESSED = zlib.compress(b"")[0]
"""The first byte of what `zlib` writes. The entries of a segment never begin with it."""


@dataclass
class Interval:
    """A snapshot, and the segments until the next one. `bytes` is the memory of these segments."""

    begun_ns: int
    snapshot: Snapshot
    segments: list[Segment] = field(default_factory=list)
    bytes: int = 0


class Ring:
    """The latest intervals: at least `kept_ns`, or as much as fits in `bytes_max`. The oldest one is evicted first.

    An interval ends after `kept_ns` if much has happened, or when it has half of `bytes_max`. So the ring always has
    the latest time. Only if a node receives more than `bytes_max` before the next snapshot is allowed, the time until
    then is missing.
    """

    def __init__(
        self, first: Snapshot, take: Callable[[], Snapshot], now_ns: int, kept_ns: int, bytes_max: int
    ) -> None:
        self._take = take
        self._kept_ns = kept_ns
        self._bytes_max = bytes_max
        self._intervals = deque([Interval(now_ns, first)])

    def keep(self, segment: Segment) -> None:
        """Append a segment, between two steps of the node. Raises `OSError` if a snapshot fails."""
        latest, now_ns = self._intervals[-1], segment.begun_ns
        if segment.repeats:
            segment = _compressed(segment)
        latest.bytes += len(segment.entries) + SEGMENT_BYTES
        if latest.bytes <= self._bytes_max:
            latest.segments.append(segment)
        if self._is_over(latest, now_ns):
            self._intervals.append(Interval(now_ns, self._take()))
        while len(self._intervals) > 1 and self._should_evict(now_ns):
            self._intervals.popleft()

    def _is_over(self, latest: Interval, now_ns: int) -> bool:
        age_ns = now_ns - latest.begun_ns
        is_due = latest.bytes >= self._bytes_max // (LITTLE if age_ns >= self._kept_ns else 2)
        return latest.snapshot.poll() and is_due and age_ns >= max(REST_S, SHARE * latest.snapshot.took_s) * NS_PER_S

    def _should_evict(self, now_ns: int) -> bool:
        """True if the oldest interval is no longer needed, or does not fit."""
        is_old = now_ns - self._intervals[1].begun_ns >= self._kept_ns
        return is_old or sum(interval.bytes for interval in self._intervals) > self._bytes_max

    def snapshot(self) -> Snapshot:
        """Return the oldest snapshot, from which a replay starts."""
        return self._intervals[0].snapshot

    def segments(self) -> Iterable[Segment]:
        """Return all segments since that snapshot. Later changes of the ring do not affect the result."""
        return map(_readable, [segment for interval in self._intervals for segment in interval.segments])


def _compressed(segment: Segment) -> Segment:
    """Compress a segment if a sample of its end, where the large frame is, compresses well."""
    last = segment.entries[-SAMPLE:]
    if len(zlib.compress(last, COMPRESSION_LEVEL)) > len(last) // 2:
        return segment
    return segment._replace(entries=zlib.compress(segment.entries, COMPRESSION_LEVEL))


def _readable(segment: Segment) -> Segment:
    """Return a segment as a recording has it: not compressed, and without the contents of chunks."""
    is_compressed = segment.repeats and segment.entries[0] == COMPRESSED
    entries = zlib.decompress(segment.entries) if is_compressed else segment.entries
    return segment._replace(entries=zero_entries(entries))
