"""Finds how many slow calls a backend runs at once, from the order in which they end.

If calls differ widely in cost, their latency hides a queue inside the instance for a long time. Their order does not. A
queue starts calls in order, so a call that ends before three earlier ones shows that four ran at once. It probably also
ran beside those that ended less than the shortest latency before it, which covers calls of equal cost.

Three decisions need more and more evidence:

1. Beyond a `window` above that number, the backend is congested, and a balancer may prefer another.
2. If calls reach the same number again and again, although more were in flight, that is the number of its slots. The
   `limit` is one more, so that a single call can prove it wrong. Further calls wait at the node.
3. Only a limit that `is_sure` may cause a refusal.
"""

from bisect import bisect_left, bisect_right, insort
from collections import deque
from itertools import takewhile

from msgspec import Struct

from mpreg_core.units import NS_PER_MS
from mpreg_node.features.requests.adaptive_limit import UNLIMITED

TRACKED_NS = 250 * NS_PER_MS
"""Calls are slow if their mean duration is longer. Others give `adaptive_limit.py` enough samples in time."""

SAMPLES_MAX = 64
"""Samples that are kept. A backend that runs so many calls at once has neither a window nor a limit."""

WINDOW_TIMES, WINDOW_MIN = 1.5, 6

HITS_MIN, HITS_SURE = 4, 12
"""Calls that must have reached the number of slots for a limit, and for a refusal."""


class Overlap(Struct, frozen=True, gc=False):
    """A call that began as one of `in_flight`. At least `proven` calls ran at once, and `probable` ones did."""

    took_ns: int
    in_flight: int
    proven: int
    probable: int


class Parallelism:
    """The `window` and the `limit` of one backend, or `UNLIMITED`. While it `is_tracking`, it needs each call's end."""

    def __init__(self) -> None:
        self.window = self.limit = UNLIMITED
        self.is_tracking = False
        self._streams: list[int] = []  # when the open ones were sent, sorted
        self._ends: deque[tuple[int, int, int]] = deque(maxlen=4 * SAMPLES_MAX)  # ended, sent, in flight
        self._samples: deque[Overlap] = deque(maxlen=SAMPLES_MAX)
        self._slots = self._hits = self._progress_ns = 0

    @property
    def is_sure(self) -> bool:
        return self._hits >= HITS_SURE

    def on_call(self, now_ns: int, sent_ns: int, in_flight: int, *, is_ok: bool) -> None:
        """Note the end of a call that began as one of `in_flight`. One that has failed may never have run."""
        if is_ok:
            earlier = self._earlier_ends(sent_ns, in_flight)
            self._add(now_ns, sent_ns, max(1, in_flight - len(earlier)) + bisect_right(self._streams, sent_ns), earlier)
        self._ends.append((now_ns, sent_ns, in_flight))

    def on_open(self, sent_ns: int) -> None:
        """Note that a call has turned out to be a stream."""
        insort(self._streams, sent_ns)

    def on_closed(self, sent_ns: int) -> None:
        """Undo `on_open`."""
        del self._streams[bisect_left(self._streams, sent_ns)]

    def on_stream(self, now_ns: int, sent_ns: int, *, is_ok: bool) -> None:
        """Note the end of a stream, after `on_closed`."""
        if self.is_tracking or now_ns - sent_ns > TRACKED_NS:
            if is_ok:
                self._add(now_ns, sent_ns, 1 + bisect_left(self._streams, sent_ns), self._earlier_ends(sent_ns, 1))
            self._ends.append((now_ns, sent_ns, 0))

    def on_running(self, streams: int) -> None:
        """Note that so many streams are running. They never fill a limit or a window."""
        if self.is_tracking and streams > self._slots:
            self._samples.append(Overlap(self._samples[-1].took_ns, streams, streams, streams))
            self._conclude()

    def review(self, now_ns: int, *, is_wanted: bool) -> None:
        """Lift a limit under which nothing ends while calls wait. Its handlers may wait for those."""
        if self.limit == UNLIMITED or not is_wanted:
            self._progress_ns = now_ns
        elif now_ns - self._progress_ns > max(it.took_ns for it in self._samples):
            self.doubt()

    def doubt(self) -> None:
        """Lift the limit until there is new evidence."""
        self.limit, self._hits = UNLIMITED, 0

    def _earlier_ends(self, sent_ns: int, in_flight: int) -> list[int]:
        """Return when those calls have ended that were in flight when this one was sent."""
        since = takewhile(lambda it: it[0] > sent_ns, reversed(self._ends))
        return [it[0] for it in since if it[1:] < (sent_ns, in_flight)]

    def _add(self, now_ns: int, sent_ns: int, proven: int, earlier: list[int]) -> None:
        took_ns, self._progress_ns = now_ns - sent_ns, now_ns
        began_ns = now_ns - 0.9 * min([took_ns, *(it.took_ns for it in self._samples)])
        probable = proven + sum(ended_ns > began_ns for ended_ns in earlier)
        self._samples.append(Overlap(took_ns, proven + len(earlier), proven, probable))
        self._hits += proven == probable == self._slots and len(earlier) > 0
        self._conclude()

    def _conclude(self) -> None:
        samples = self._samples
        slots, probable = max(it.proven for it in samples), max(it.probable for it in samples)
        if slots != self._slots:
            self._slots, self._hits = slots, 0
        self.is_tracking = sum(it.took_ns for it in samples) > TRACKED_NS * len(samples)
        self.window = self.limit = UNLIMITED
        if not self.is_tracking:
            samples.clear()
        elif probable < SAMPLES_MAX:
            contrary = sum(it.probable > slots for it in samples)
            if slots > 1 and min(self._hits, HITS_SURE) >= HITS_MIN + contrary:
                self.window, self.limit = slots, slots + 1
            else:
                self.window = max(WINDOW_MIN, round(WINDOW_TIMES * probable))
