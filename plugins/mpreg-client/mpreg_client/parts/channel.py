"""One end of a call, as a pure machine: ordered items in both directions, with flow control and retransmission.

Credit is an absolute limit, as in QUIC (RFC 9000, section 4.1), so a repeated or lost update does no harm.

A path keeps the order, but loses parts if it breaks or a send buffer is full. So a gap in the numbers is a certain
loss, and the sender goes back to the first missing item (go-back-N). No timer repeats items. It only sends a probe,
which shows a gap at the tail, and doubles as the keepalive.

A loss usually means congestion. So for a while after one, a sender has little in flight, and its probes back off until
something is acknowledged.
"""

from collections import deque
from math import inf

from mpreg_client.parts.autotuning import Autotuning
from mpreg_client.parts.messages import Address, End, Segment
from mpreg_client.wire.parts import KEEPALIVE_S
from mpreg_core.backoff import Backoff
from mpreg_core.errors import InvalidInputError

ITEM_COST_MIN = 512
"""An item takes its size in credit, but at least this. So one number bounds both the bytes and the items."""

SEGMENT_BYTES = 256 * 1024
"""A segment has one item, or items of up to this cost."""

KEPT_COST_MAX, UNSENT_BYTES_MAX = 16 * 1024 * 1024, SEGMENT_BYTES
"""A sender keeps no more than this in all, and of unsent items, whatever credit it gets."""

TAIL_BYTES = 16 * 1024
"""A call may end with so many bytes unacknowledged. Most calls thus end without a further round trip."""

CONGESTED_S, CONGESTED_PAUSE_S = 5.0, 2.0
"""For so long after a loss, a segment waits while more than `TAIL_BYTES` are in flight.

A repeated segment is probed after up to `CONGESTED_PAUSE_S`.
"""

BLOCKED_S = 0.01
"""A blocked sender says so in its next segment, or after this time. On a local network, credit comes sooner."""

PROBE_S = Backoff(0.5, KEEPALIVE_S)


def cost_of(item: bytes) -> int:
    """Return the credit that an item takes."""
    return len(item) if len(item) > ITEM_COST_MIN else ITEM_COST_MIN


class Sender:
    """The outgoing direction. `acknowledged` items are gone, the next ones are in flight, and the rest is `unsent`.

    The owner sets `is_waiting` when it has an item, and no credit.
    """

    def __init__(self, credit: int) -> None:
        self.credit = self.first_credit = credit
        self.spent = self.acknowledged = self.unsent_bytes = self._kept = 0
        self.is_waiting = False
        self.epoch = 1
        self.in_flight: deque[bytes] = deque()
        self.unsent: deque[bytes] = deque()
        self.end: End | None = None

    @property
    def has_credit(self) -> bool:
        """True if another item may follow."""
        return self.spent < self.credit and self._kept < KEPT_COST_MAX and self.unsent_bytes < UNSENT_BYTES_MAX

    @property
    def is_blocked(self) -> bool:
        """True if only the peer's window holds the next item back."""
        return self.is_waiting and self.spent >= self.credit > 0 and not self.unsent

    @property
    def tail_bytes(self) -> int:
        """The size of the items in flight."""
        return sum(map(len, self.in_flight))

    def put(self, item: bytes) -> None:
        """Add an item. There must be credit."""
        cost = cost_of(item)
        self.unsent.append(item)
        self.is_waiting = False
        self.unsent_bytes += len(item)
        self.spent += cost
        self._kept += cost

    def take(self, size_max: int = SEGMENT_BYTES) -> list[bytes]:
        """Return the items of the next segment: one, or as many as fit."""
        items: list[bytes] = []
        unsent, cost, size = self.unsent, 0, 0
        while unsent:
            cost, longer = cost + cost_of(unsent[0]), size + len(unsent[0])
            if items and (cost > SEGMENT_BYTES or longer > size_max):
                break
            items.append(unsent.popleft())
            size = longer
        self.in_flight += items
        self.unsent_bytes -= size
        return items

    def on_segment(self, segment: Segment) -> None:
        """Take the peer's acknowledgement and credit. Raises `InvalidInputError`."""
        if segment.received > (made := self.acknowledged + len(self.in_flight) + len(self.unsent)):
            raise InvalidInputError(f"expected at most {made} acknowledged items, got {segment.received}")
        for _ in range(segment.received - self.acknowledged):
            if not self.in_flight:
                self.unsent_bytes -= len(self.unsent[0])
            self._kept -= cost_of((self.in_flight or self.unsent).popleft())
        self.acknowledged, self.credit = max(self.acknowledged, segment.received), max(self.credit, segment.credit)
        self.first_credit = self.first_credit or self.credit
        if segment.gap_in == self.epoch:
            self.unsent_bytes += self.tail_bytes
            self.in_flight, self.unsent, self.epoch = deque(), self.in_flight + self.unsent, self.epoch + 1


class Receiver:
    """The incoming direction. `end` follows the unread `items`.

    The peer may be ahead of the reader by the `window`, and by the growth that `tuning` adds.
    """

    def __init__(self, window: int) -> None:
        self.window = self.granted = window
        self.tuning = Autotuning()
        self.received = self.gap_in = self._spent = self._read = 0
        self.items: deque[bytes] = deque()
        self.end: End | None = None

    @property
    def owes_credit(self) -> bool:
        """True once half of the first window is free."""
        free = self._read + self.window + self.tuning.growth - self.granted
        return 2 * free >= self.window > 0 and self.end is None

    @property
    def granted_growth(self) -> int:
        """The credit beyond the first window that the reader has yet to use."""
        return max(0, self.granted - self._read - self.window)

    def take(self) -> bytes:
        """Return the next item."""
        self._read += cost_of(item := self.items.popleft())
        return item

    def grant(self) -> int:
        """Return the credit for the next segment."""
        self.granted = max(self.granted, self._read + self.window + self.tuning.growth)
        return self.granted

    def on_segment(self, segment: Segment) -> None:
        """Take the new items, unless earlier ones are missing. Raises `InvalidInputError`."""
        if segment.number > self.received:
            self.gap_in = segment.epoch
        elif self.end is None:
            for item in segment.items[self.received - segment.number :]:
                if self._spent >= self.granted:
                    why = f"expected items within a credit of {self.granted} bytes, got more after {self._spent}"
                    raise InvalidInputError(f"{why}; wait for credit before each item")
                self._spent += cost_of(item)
                self.received += 1
                self.items.append(item)
            self.end = segment.end


class Channel:
    """Both directions. The owner sends `next_segment` until it is None, and asks again at `due_s` or after a change.

    An instance has an `address`, which it repeats until the caller has responded on the current path. The owner
    may lower the `allowance`, the bytes of items in the next segment.
    """

    def __init__(self, call: str, window: int, credit: int, now_s: float) -> None:
        self.call = call
        self.sender, self.receiver = Sender(credit), Receiver(window)
        self.address: Address | None = None
        self.reset: End | None = None
        self.heard_s = self._sent_s = self._probed_s = now_s
        self._pause_s = PROBE_S.first
        self._congested_until_s = 0.0
        self._blocked_at = 0  # the credit at which the sender was last blocked
        self.report_s = inf  # when the peer is to learn of that
        self.allowance = SEGMENT_BYTES
        self._is_due = self._is_heard = self._wants_response = self._is_resumed = False

    @property
    def is_flushed(self) -> bool:
        """True if the end is sent, and little before it is unacknowledged."""
        sender = self.sender
        return sender.end is not None and not (sender.unsent or self._is_due) and not self._needs_ack

    @property
    def _needs_ack(self) -> bool:
        """A call may have been resumed for its tail alone."""
        return bool(self.sender.in_flight) and (self._is_resumed or self.sender.tail_bytes > TAIL_BYTES)

    @property
    def due_s(self) -> float:
        """The time of the next probe."""
        sender, keepalive_s = self.sender, max(self.heard_s, self._probed_s) + KEEPALIVE_S
        if sender.in_flight or not self._is_heard or (sender.end is None and not sender.has_credit):
            return min(keepalive_s, self._sent_s + self._pause_s)
        return keepalive_s

    @property
    def owes_segment(self) -> bool:
        """True if a segment is due, whatever the time."""
        return self._is_due or self.receiver.owes_credit or (self.has_items and self.allowance > 0)

    @property
    def has_items(self) -> bool:
        """True if the next segment has items, unless the `allowance` is 0."""
        return bool(self.sender.unsent) and self.reset is None and not self._is_held_back

    @property
    def _is_held_back(self) -> bool:
        return self.heard_s < self._congested_until_s and self.sender.tail_bytes > TAIL_BYTES

    def on_path(self, now_s: float, *, is_resumed: bool) -> None:
        """Note that the call has a new path. On a former one, anything may have been lost."""
        self.heard_s, self._pause_s, self._is_resumed = now_s, PROBE_S.first, is_resumed
        self._is_due, self._is_heard, self._wants_response = True, False, is_resumed

    def end(self, end: End) -> None:
        """End the outgoing direction after its items. The first call counts, unless it is aborted."""
        if self.sender.end is None and self.reset is None:
            self.sender.end, self._is_due, self._is_heard = end, True, False

    def abort(self, reset: End) -> None:
        """End both directions. The first call counts."""
        if self.reset is None:
            self.reset, self._is_due = reset, True

    def on_segment(self, segment: Segment, now_s: float) -> None:
        """Handle a segment of the peer. Raises `InvalidInputError` if it breaks the protocol."""
        gap_in, self.heard_s, self._is_heard = self.receiver.gap_in, now_s, True
        self.reset = self.reset or segment.reset
        if segment.received > self.sender.acknowledged:
            self._pause_s = PROBE_S.first
        if segment.gap_in == self.sender.epoch:
            self._congested_until_s = now_s + CONGESTED_S
        self.sender.on_segment(segment)
        self.receiver.on_segment(segment)
        self.receiver.tuning.on_segment(now_s, has_items=bool(segment.items), is_blocked=segment.is_blocked)
        self._is_due = self._is_due or segment.is_probe or self.receiver.gap_in != gap_in

    def next_segment(self, now_s: float) -> Segment | None:
        """Return a segment if one is due."""
        sender, is_probe = self.sender, self._wants_response or now_s >= self.due_s
        has_items = self.has_items and self.allowance > 0
        if not sender.is_blocked:
            self.report_s = inf
        elif self._blocked_at != sender.credit:
            self._blocked_at, self.report_s = sender.credit, now_s + BLOCKED_S
        if not (has_items or is_probe or self.owes_segment or now_s >= self.report_s):
            return None
        segment = self.summary(sender.take(self.allowance) if has_items else [])
        segment.is_probe = is_probe or (segment.end is not None and self._needs_ack)
        if has_items:
            segment.is_probe, self._sent_s = segment.is_probe or self._is_held_back, now_s
            self._pause_s = min(self._pause_s, CONGESTED_PAUSE_S) if now_s < self._congested_until_s else PROBE_S.first
        if is_probe:
            self._sent_s, self._probed_s, self._pause_s = now_s, now_s, PROBE_S.after(self._pause_s)
        if sender.is_blocked:
            segment.is_blocked, self._blocked_at, self.report_s = True, sender.credit, inf
        self._is_due = self._wants_response = False
        return segment

    def summary(self, items: list[bytes]) -> Segment:
        """Return a segment with the state of this end, and the `items` that were taken last."""
        sender, receiver = self.sender, self.receiver
        return Segment(
            self.call,
            sender.acknowledged + len(sender.in_flight) - len(items),
            items,
            None if sender.unsent else sender.end,
            receiver.received,
            receiver.grant(),
            sender.epoch,
            receiver.gap_in,
            reset=self.reset,
            address=None if self._is_heard else self.address,
        )
