"""The bounds that the streams and bodies of one connection share.

Credit protects a reader, but not the hubs on the way: the windows of many streams would all wait at the thinnest link.
So the large segments for one peer also share a congestion window (RFC 3124). The peer acknowledges them on arrival,
whether they are read or not. So a slow reader takes none of that window, and a frozen peer only its own.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass

from mpreg_client.flow_control.byte_window import DELAY_NS, ByteLimit, ByteWindow
from mpreg_core.limits import OUTBOX_BYTES_MAX, WINDOW_GROWTH_BYTES_MAX
from mpreg_core.units import MIB, NEVER_NS

BYTES_MIN, BYTES_MAX = MIB // 2, OUTBOX_BYTES_MAX - MIB
"""Of a congestion window. The largest one still fits into the buffer of a hub that does not multiplex."""

SMALL_WINDOW_BYTES, SMALL_WINDOW_GAIN = 2 * MIB, 5
"""Up to this size, it has at least the first windows of its calls, and it grows so many times as fast."""


@dataclass(slots=True, eq=False)
class _Turn:
    """A segment's place in a congestion window. `end` is the number of the item after its last, once it is sent."""

    wake: Callable[[], None]
    size: int
    has_come: bool = False
    end: int = 0


class _ProportionalLimit(ByteLimit):
    """A limit that changes by the ratio of the target delay to the measured one (Wei et al. 2006, FAST TCP).

    The full steps of the limit for writes would oscillate, and leave a long link idle half of the time.
    """

    def __init__(self) -> None:
        self.bytes, self._quickest_ns = BYTES_MIN, NEVER_NS

    def reset(self) -> None:
        """Keep the limit: a call that waits for credit has nothing in flight."""
        self._quickest_ns = NEVER_NS

    def on_end(self, size: int, took_ns: int, *, others_wait: bool) -> None:
        self._quickest_ns = min(self._quickest_ns, took_ns)
        change = size * (self._quickest_ns + DELAY_NS - took_ns) // max(1, took_ns)
        if change > 0 and self.bytes < SMALL_WINDOW_BYTES:
            self.bytes = min(SMALL_WINDOW_BYTES, self.bytes + SMALL_WINDOW_GAIN * change)
        else:
            self.bytes = min(BYTES_MAX, max(BYTES_MIN, self.bytes + min(change, size if others_wait else 0)))


class _Peer:
    """A congestion window, and the first credit of each call that has used it."""

    def __init__(self) -> None:
        calls: dict[CallShare, int] = {}
        self.calls = calls
        self.window = ByteWindow[_Turn](lambda: min(SMALL_WINDOW_BYTES, sum(calls.values())), _ProportionalLimit())


class CallWindows:
    """The congestion window of each peer, and the bytes by which each call's receive window has `grown`."""

    def __init__(self) -> None:
        self.of_peer: defaultdict[Hashable, _Peer] = defaultdict(_Peer)
        self.grown: dict[CallShare, int] = {}


class CallShare:
    """The part of one call in `windows`. It calls `wake` when a segment may go. Its owner must `close` it."""

    def __init__(self, windows: CallWindows, peer: Hashable, wake: Callable[[], None]) -> None:
        self._windows, self._peer, self._wake = windows, peer, wake
        self._next: _Turn | None = None
        self._in_flight: deque[_Turn] = deque()

    def allowance(self, now_ns: int, least: int, most: int, first_credit: int) -> int:
        """Return the bytes that may go in a large segment now, or 0. `on_sent` must follow then.

        Many calls get short turns, so that none waits long for its next one.
        """
        if self._next is None:
            peer = self._windows.of_peer[self._peer]
            peer.calls[self] = first_credit
            self._next = _Turn(self._wake, max(least, min(most, 2 * SMALL_WINDOW_BYTES // len(peer.calls))))
            self._next.has_come = peer.window.enter(now_ns, self._next, self, self._next.size)
        return self._next.size if self._next.has_come else 0

    @property
    def is_alone(self) -> bool:
        """True if no other call uses its congestion window. The acknowledgements that come with credit then suffice."""
        return len(self._windows.of_peer[self._peer].calls) == 1

    def on_sent(self, end: int) -> None:
        """Count the segment until all items before `end` are acknowledged."""
        if (turn := self._next) is not None:
            turn.end, self._next = end, None
            self._in_flight.append(turn)

    def on_ack(self, now_ns: int, acknowledged: int) -> None:
        """Free the segments that have arrived."""
        while self._in_flight and self._in_flight[0].end <= acknowledged:
            self._leave(now_ns, self._in_flight.popleft())

    def on_loss(self, now_ns: int) -> None:
        """Free all segments, and give up the turn of the next one."""
        self.withdraw(now_ns)
        while self._in_flight:
            self._leave(now_ns, self._in_flight.popleft())

    def withdraw(self, now_ns: int) -> None:
        """Give up the turn of the next segment, if it has one."""
        if (turn := self._next) is not None:
            self._next = None
            self._leave(now_ns, turn)

    def _leave(self, now_ns: int, turn: _Turn) -> None:
        peer = self._windows.of_peer[self._peer]
        peer.window.leave(now_ns, turn)
        while (first := peer.window.first) is not None:
            peer.window.admit_first(now_ns)
            first.has_come = True
            first.wake()

    def grow(self, wanted: int, granted: int) -> int:
        """Return how much of the `wanted` growth the receive window may have. Credit that is `granted` stays counted.

        A call gets at most an equal share, and one more share stays free for the next call.
        """
        grown = self._windows.grown
        grown.pop(self, None)
        fair, free = WINDOW_GROWTH_BYTES_MAX // (len(grown) + 2), WINDOW_GROWTH_BYTES_MAX - sum(grown.values())
        allowed = max(0, min(wanted, fair, free))
        if wanted or granted:
            grown[self] = max(allowed, granted)
        return allowed

    @property
    def has_grown(self) -> bool:
        """True while some growth is counted for this call."""
        return self in self._windows.grown

    def close(self, now_ns: int) -> None:
        """Free all that the call holds."""
        self.on_loss(now_ns)
        self._windows.grown.pop(self, None)
        if (peer := self._windows.of_peer.get(self._peer)) is not None:
            peer.calls.pop(self, None)
            if not peer.calls:
                del self._windows.of_peer[self._peer]
