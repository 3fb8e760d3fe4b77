"""The sender of a multiplexed connection: it decides which frame goes next, and keeps each until it is delivered.

Frames of one flow keep their order. The first frame of each flow waits in one of two queues: for small frames or for
bulk. In both, owners get equal shares of bytes (Golestani 1994, self-clocked fair queueing). All small frames but
parts have one owner with a large share, so they stay in the order in which they came.

Each connection serves its own bands of a queue, and a flow stays in one band. A flow that was striped over several
connections would wait for the slowest of them. TCP shares a link by connections, so while several owners have bulk,
each has one band.

A frame gets its number when it leaves, and names the frame of its flow that it follows. So any connection may carry
it, and another one may repeat it. `resequencer.py` restores the order. A frame that must also follow those of other
flows leaves after them, and names its own number. It then follows all frames with lower numbers.
"""

from collections import Counter, deque
from collections.abc import Hashable
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import count

from mpreg_core.contracts.transport import Flow
from mpreg_core.frames.framing import LARGE_BYTES
from mpreg_core.limits import OUTBOX_BYTES_MAX, OUTBOX_PARTS_BYTES_MAX
from mpreg_core.units import MIB

BULK_WINDOW_BYTES, WINDOW_BYTES = 16 * MIB, 20 * MIB
"""No bulk leaves, and no frame at all, while so much is unacknowledged. That bounds what the receiver must hold."""

OVERHEAD_BYTES = 256
"""Each frame counts for this much more in the window, which thus bounds their number too."""

SOCKET_BYTES = 4 * MIB
"""The kernel holds so much for a plain connection. Here it waits in the queues, and counts against no limit."""

RESERVE_BYTES = MIB
"""Room for small frames in a queue that large ones have filled."""

BULK_BANDS, PART_BANDS = 8, 16
"""The queue of small frames has one more band, the last, for all that are no parts."""

ALL_BANDS, MESSAGE_BAND = slice(None), slice(PART_BANDS, None)

MESSAGES_WEIGHT = 16
_MESSAGES = object()
_OWED = ("message", "barrier")


@dataclass(slots=True, eq=False)
class FlowQueue:
    """The unsent frames of a flow, the `last` one that was added, and the number of the last one that has left.

    While it has a `laggard`, an unacknowledged part or bulk frame, later frames of other flows may overtake it.
    `recent_bytes` are of this interval.
    """

    key: Hashable
    index: int
    last: Outgoing = field(init=False)
    unsent: deque[Outgoing] = field(default_factory=deque)
    number: int = 0
    recent_bytes: int = 0
    laggard: Outgoing | None = None
    band: int | None = None


@dataclass(slots=True, eq=False)
class Outgoing:
    """A frame until it is acknowledged. `tag` is its virtual finish time. The caller sets its `carrier`.

    It leaves after the frames of other flows that it `awaits`. Its `waiters` await it.
    """

    frame: bytes
    flow: Flow
    queue: FlowQueue
    is_bulk: bool
    tag: float = 0.0
    number: int = 0
    follows: int = 0
    carrier: object = None
    awaits: list[Outgoing] | None = None
    waiters: list[Outgoing] = field(default_factory=list)


class _FairQueue:
    """Frames by their virtual finish times. Those to be `repeated` go first."""

    def __init__(self, bands: int) -> None:
        self.bands: list[list[tuple[float, int, Outgoing]]] = [[] for _ in range(bands)]  # heaps
        self.repeated: list[Outgoing] = []  # the next one last
        self._finish: dict[Hashable, float] = {}
        self._time = 0.0
        self._serial = count()

    def tag(self, owner: Hashable, size: float) -> float:
        tag = self._finish[owner] = max(self._time, self._finish.get(owner, 0.0)) + size
        return tag

    def add(self, it: Outgoing, band: int) -> None:
        heappush(self.bands[band], (it.tag or self.tag(it.flow.owner, len(it.frame)), next(self._serial), it))

    def pop(self, bands: slice) -> Outgoing | None:
        if (heap := min(filter(None, self.bands[bands]), default=None)) is None:
            return None
        tag, _, it = heappop(heap)
        self._time = max(self._time, tag)
        return it

    def forget_idle_owners(self) -> None:
        self._finish = {owner: tag for owner, tag in self._finish.items() if tag > self._time}


class Scheduler:
    """The frames for one peer. `number` is that of the last one that has left, and `part_bytes` are unsent."""

    def __init__(self) -> None:
        self.number = self.acknowledged = self.part_bytes = 0
        self._message_bytes = self._window_bytes = self._fence = self._owed = 0
        self._small, self._bulk = _FairQueue(PART_BANDS + 1), _FairQueue(BULK_BANDS)
        self._flows: dict[Hashable, FlowQueue] = {}
        self._calls: dict[Hashable, Outgoing] = {}  # the last frame of each
        self._bands: dict[Hashable, int] = {}  # of the owners with bulk
        self._sent: deque[Outgoing] = deque()
        self._indexes = count()

    @property
    def waiting_bytes(self) -> int:
        """The unsent bytes that count against `OUTBOX_BYTES_MAX`."""
        return max(0, self._message_bytes - SOCKET_BYTES)

    @property
    def is_empty(self) -> bool:
        """True if all frames have left."""
        return not (self.part_bytes or self._message_bytes or self._small.repeated or self._bulk.repeated)

    @property
    def busy_bands(self) -> int:
        """The number of bands up to the last one in which bulk waits."""
        return max((number for number, it in enumerate(self._bulk.bands, 1) if it), default=0)

    @property
    def part_bands(self) -> list[int]:
        """The bands in which small parts wait."""
        return [band for band, it in enumerate(self._small.bands[:PART_BANDS]) if it]

    @property
    def owes_messages(self) -> bool:
        """True if a frame that should outlast its sender is not yet acknowledged."""
        return self._owed > 0

    def has_room(self, frame: bytes, flow: Flow) -> bool:
        """True if a frame is within the limit of its kind."""
        size = len(frame) if len(frame) > LARGE_BYTES else len(frame) - RESERVE_BYTES
        if flow.kind == "part":
            return self.part_bytes + size <= OUTBOX_PARTS_BYTES_MAX
        return self.waiting_bytes + size <= OUTBOX_BYTES_MAX

    def fence(self) -> int:
        """Return the number for an empty frame that all later ones follow. It goes behind the last plain frame."""
        self._fence = self.number = self.number + 1
        return self._fence

    def put(self, frame: bytes, flow: Flow) -> None:
        """Add a frame. It is bulk if it is large, or if its flow has many bytes in parts in this interval."""
        key = self._calls[flow.call].queue.key if flow.call in self._calls else flow.key
        if (queue := self._flows.get(key)) is None:
            queue = self._flows[key] = FlowQueue(key, next(self._indexes))
        it = Outgoing(frame, flow, queue, len(frame) > LARGE_BYTES)
        if flow.kind == "part":
            self.part_bytes += len(frame)
            queue.recent_bytes += len(frame)
            it.is_bulk = queue.recent_bytes > LARGE_BYTES
        else:
            self._message_bytes += len(frame)
            self._owed += flow.kind in _OWED
            if not it.is_bulk:
                it.tag = self._small.tag(_MESSAGES, len(frame) / MESSAGES_WEIGHT)
        if flow.after or flow.kind == "barrier":
            it.awaits = self._overtaken_by(it) or None
        if it.is_bulk or it.awaits or flow.kind == "part":
            queue.laggard = it
        if flow.call is not None:
            self._calls[flow.call] = it
        queue.last = it
        queue.unsent.append(it)
        if len(queue.unsent) == 1:
            self._make_ready(it)

    def _overtaken_by(self, it: Outgoing) -> list[Outgoing]:
        """Return the last frame of each other flow that a frame must follow, and could overtake.

        A large frame takes another connection than a small one. Parts do too, but one loss must not stall all streams.
        """
        keys = self._flows if it.flow.kind == "barrier" else it.flow.after
        others = (queue for key in keys if (queue := self._flows.get(key)) and queue is not it.queue)
        is_large = it.is_bulk and it.flow.kind != "part"
        return [queue.last for queue in others if (is_large or queue.laggard) and queue.last.flow.kind != "part"]

    def _make_ready(self, it: Outgoing) -> None:
        while it.awaits and it.awaits[-1].number:
            it.awaits.pop()
        if it.awaits:
            it.awaits[-1].waiters.append(it)
        elif it.is_bulk:
            self._bulk.add(it, self._bulk_band(it))
        else:
            self._small.add(it, it.queue.index % PART_BANDS if it.flow.kind == "part" else PART_BANDS)

    def _bulk_band(self, it: Outgoing) -> int:
        """Choose the first of the least used bands, whose connection has most likely left slow start."""
        bands, queue = self._bands, it.queue
        if it.flow.owner not in bands:
            owners = Counter(bands.values())
            bands[it.flow.owner] = min(range(BULK_BANDS), key=owners.__getitem__)
        if len(bands) > 1:
            return bands[it.flow.owner]
        if queue.band is None:
            queue.band = min(range(BULK_BANDS), key=lambda band: len(self._bulk.bands[band]))
        return queue.band

    def take(self, bands: slice = ALL_BANDS, *, is_bulk: bool) -> Outgoing | None:
        """Return the next frame of a class, with its number. None if there is none, or the window is full."""
        ready = self._bulk if is_bulk else self._small
        if ready.repeated:
            return ready.repeated.pop()
        if self._window_bytes >= (BULK_WINDOW_BYTES if is_bulk else WINDOW_BYTES) or (it := ready.pop(bands)) is None:
            return None
        queue, size = it.queue, len(it.frame)
        self.number += 1
        it.number, it.follows = self.number, max(queue.number, self._fence, self.acknowledged)
        if it.awaits is not None:
            it.follows = it.number
        queue.number = it.number
        queue.unsent.popleft()
        if queue.unsent:
            self._make_ready(queue.unsent[0])
        while it.waiters:
            self._make_ready(it.waiters.pop())
        if it.flow.kind == "part":
            self.part_bytes -= size
        else:
            self._message_bytes -= size
        self._window_bytes += size + OVERHEAD_BYTES
        self._sent.append(it)
        return it

    def on_ack(self, number: int) -> None:
        """Forget the frames up to a number, which the peer has delivered."""
        self.acknowledged = max(self.acknowledged, min(number, self.number))
        while self._sent and self._sent[0].number <= number:
            it = self._sent.popleft()
            self._window_bytes -= len(it.frame) + OVERHEAD_BYTES
            self._owed -= it.flow.kind in _OWED
            if it.queue.laggard is it:
                it.queue.laggard = None
            if it.queue.last is it:
                del self._flows[it.queue.key], it.queue.last  # a cycle would keep the frame until a collection
            if self._calls.get(it.flow.call) is it:
                del self._calls[it.flow.call]

    def repeat(self, carrier: object) -> None:
        """Send the unacknowledged frames of a lost carrier again."""
        for it in reversed(self._sent):
            if it.carrier is carrier:
                it.carrier = None
                (self._bulk if it.is_bulk else self._small).repeated.append(it)

    def end_interval(self) -> int:
        """Begin a new interval. Return the number of flows that had a few bytes in parts during the last one."""
        sparse = sum(0 < it.recent_bytes <= LARGE_BYTES for it in self._flows.values())
        for it in self._flows.values():
            it.recent_bytes = 0
        owners = {it.laggard.flow.owner for it in self._flows.values() if it.laggard and it.laggard.is_bulk}
        self._bands = {owner: band for owner, band in self._bands.items() if owner in owners}
        self._small.forget_idle_owners()
        self._bulk.forget_idle_owners()
        return sparse

    def discard(self) -> None:
        """Break the reference cycles, so that the frames are freed with this. It must not be used again."""
        for queue in self._flows.values():
            for it in queue.unsent:
                it.waiters.clear()
            queue.unsent.clear()
            queue.laggard = None
            del queue.last

    def unsent(self) -> list[bytes]:
        """Return the frames of which no byte has left."""
        return [it.frame for queue in self._flows.values() for it in queue.unsent]
