"""Ring buffer of a node's latest minutes: snapshots, and all inputs since the oldest one."""

import zlib
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from mpreg_core import NS_PER_S
from mpreg_recorder.chunks import zero_entries
from mpreg_recorder.input_log import Segment
from mpreg_recorder.recording import Span
from mpreg_recorder.snapshots import Snapshot

REST_S = 30.0
SHARE = 128
"""On average, snapshots are `REST_S` apart, and this many times the CPU time of the last one.

The fork and its child delay requests. So they do that for less than 1 % of the time, at any rate of inputs.
"""

BURST, BURST_SPEEDUP = 2, 15
"""After a quiet time, so many snapshots may come this many times sooner: a token bucket."""

LITTLE = 8
"""No new snapshot is taken before the log has 1/`LITTLE` of the size limit: it would cost more than it frees.

So an idle node keeps its old snapshot.
"""

SEGMENT_BYTES = 250
"""Memory overhead of a segment, beside its entries."""

COMPRESSION_LEVEL = 1
"""zlib's fastest level."""

COMPRESSION_BYTES_MAX = 64_000_000
"""No more is compressed within `REST_S`. Further segments are kept as they are, and so fill the ring."""

SAMPLE = 4_096
COMPRESSED = zlib.compress(b"")[0]
"""The first byte of what `zlib` writes. The entries of a segment never begin with it."""


@dataclass
class Interval:
    """A snapshot, and the segments until the next one. `bytes` is the memory of these segments.

    `is_early`: the snapshot did not wait for its turn. From `full_ns` on, the segments had no room.
    """

    begun_ns: int
    snapshot: Snapshot
    segments: list[Segment] = field(default_factory=list)
    bytes: int = 0
    is_early: bool = False
    full_ns: int | None = None


class Ring:
    """The latest intervals: at least `kept_ns`, or as much as fits in `bytes_max`. The oldest one is evicted first.

    An interval ends after `kept_ns` if much has happened, or when it has half of `bytes_max`. So the ring always has
    the latest time. Only if a node receives more than `bytes_max` before the next snapshot is allowed, the time until
    then is missing. If `expects_incident` is set, a full ring takes that snapshot at once, but not twice in a row.
    """

    def __init__(
        self, first: Snapshot, take: Callable[[], Snapshot], now_ns: int, kept_ns: int, bytes_max: int
    ) -> None:
        self._take = take
        self._kept_ns = kept_ns
        self._bytes_max = bytes_max
        self._intervals = deque([Interval(now_ns, first)])
        self._refilled_ns = now_ns  # when the token bucket is full again
        self._has_evicted = self.expects_incident = False
        self._compressed_bytes, self._compressed_since_ns = 0, now_ns

    @property
    def is_full(self) -> bool:
        """True while segments are dropped. Only their times matter then."""
        return self._intervals[-1].full_ns is not None

    def keep(self, segment: Segment) -> None:
        """Append a segment, between two steps of the node. Raises `OSError` if a snapshot fails."""
        latest, now_ns = self._intervals[-1], segment.begun_ns
        if segment.repeats and self._may_compress(segment):
            segment = _compressed(segment)
        latest.bytes += len(segment.entries) + SEGMENT_BYTES
        if latest.bytes <= self._bytes_max:
            latest.segments.append(segment)
        elif latest.full_ns is None:
            latest.full_ns = now_ns
        is_over = self._is_over(latest, now_ns)
        if is_over:
            self._refilled_ns = max(self._refilled_ns, now_ns) + _rest_ns(latest.snapshot)
        if is_over or (self.expects_incident and self.is_full and not latest.is_early):
            self._intervals.append(Interval(now_ns, self._take(), is_early=not is_over))
            self.expects_incident = False
        while len(self._intervals) > 1 and self._should_evict(now_ns):
            self._intervals.popleft()
            self._has_evicted = True

    def _may_compress(self, segment: Segment) -> bool:
        """Count a segment towards `COMPRESSION_BYTES_MAX`. True if it is within that."""
        if segment.begun_ns - self._compressed_since_ns >= REST_S * NS_PER_S:
            self._compressed_bytes, self._compressed_since_ns = 0, segment.begun_ns
        self._compressed_bytes += len(segment.entries)
        return self._compressed_bytes <= COMPRESSION_BYTES_MAX

    def _is_over(self, latest: Interval, now_ns: int) -> bool:
        age_ns = now_ns - latest.begun_ns
        is_due = latest.bytes >= self._bytes_max // (LITTLE if age_ns >= self._kept_ns else 2)
        if not (latest.snapshot.poll() and is_due):
            return False
        rest_ns = _rest_ns(latest.snapshot)
        return age_ns >= rest_ns // BURST_SPEEDUP and now_ns >= self._refilled_ns - (BURST - 1) * rest_ns

    def _should_evict(self, now_ns: int) -> bool:
        """True if the oldest interval is no longer needed, or does not fit."""
        is_old = now_ns - self._intervals[1].begun_ns >= self._kept_ns
        return is_old or sum(interval.bytes for interval in self._intervals) > self._bytes_max

    def snapshot(self) -> Snapshot:
        """Return the oldest snapshot, from which a replay starts."""
        return self._intervals[0].snapshot

    def span(self, now_ns: int) -> Span:
        """Return the time that `segments` covers. A young node lacks nothing if it has all since its start."""
        first, full_ns = self._intervals[0], self._intervals[-1].full_ns
        ended_ns = now_ns if full_ns is None else full_ns
        begun_ns = max(first.begun_ns, first.segments[0].begun_ns) if first.segments else ended_ns
        if full_ns is None and (not self._has_evicted or now_ns - first.begun_ns >= self._kept_ns):
            return Span(begun_ns, ended_ns)
        has = f"covers {(ended_ns - begun_ns) / NS_PER_S:.1f} s"
        if full_ns is not None:
            has += f" and ends {(now_ns - full_ns) / NS_PER_S:.1f} s before the save"
        asked = f"`recorder.minutes` asks for the last {self._kept_ns / NS_PER_S:g} s"
        return Span(begun_ns, ended_ns, f"the recording {has}, but {asked}: raise `recorder.bytes_max`")

    def segments(self) -> Iterable[Segment]:
        """Return all segments since that snapshot. Later changes of the ring do not affect the result."""
        return map(_readable, [segment for interval in self._intervals for segment in interval.segments])


def _rest_ns(last: Snapshot) -> int:
    return round(max(REST_S, SHARE * last.took_s) * NS_PER_S)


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
