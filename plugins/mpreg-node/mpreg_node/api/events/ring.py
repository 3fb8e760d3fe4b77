"""Ring buffer of the node's latest events. All event streams share it: a reader has a position, not a queue."""

from collections import deque
from collections.abc import Callable, Sequence
from functools import cache, cached_property
from itertools import islice

import anyio
import msgspec
from msgspec import Struct, structs

from mpreg_core.api.members import Happening
from mpreg_core.contracts.events import (
    AccessRefused,
    ClusterChanged,
    ClusterMisplaced,
    ClusterTakenOver,
    Decided,
    Delivered,
    Occurrence,
    ReadDone,
    RequestDone,
    RequestPassed,
    RoundTrip,
    ServingChanged,
)
from mpreg_core.frames.codec import DECODE_ERRORS

KEPT_MAX = 1024
PAYLOAD_BYTES_MAX = 1024
"""A longer payload is not kept with its event, only its length."""

_BATCH_MAX = 256
MEASUREMENTS = frozenset((RoundTrip, Delivered, RequestDone, RequestPassed, ReadDone, AccessRefused, ServingChanged))
"""Events that occur for each request, read or probe, and those of the audit log. They are not kept."""

INSTANCE_EVENTS = (ClusterChanged, ClusterMisplaced, ClusterTakenOver)


class Entry(Struct, frozen=True, dict=True):
    """An event with its number and the wall clock, seconds, when it came here. All readers share its JSON.

    `services` are those that the registration of one of the `INSTANCE_EVENTS` had then. They decide who may see it.
    """

    number: int
    at: float
    occurrence: Occurrence
    services: tuple[str, ...] = ()

    @cached_property
    def text(self) -> bytes:
        """See `event_json`."""
        return _text_of(self)

    @cached_property
    def happening(self) -> Happening:
        """As clients see it."""
        return msgspec.json.decode(self.text, type=Happening)


REST_S = 0.002  # of a reader, for each reader that there is
REST_S_MAX = 10.0


def rest_s(readers: int) -> float:
    """Return a reader's pause between batches. It grows with the number of readers, which bounds their total cost."""
    return min(readers * REST_S, REST_S_MAX)


class EventRing:
    """The last `KEPT_MAX` events, numbered from 1 on.

    An event's id on the wire is `<epoch>-<number>`; `epoch` differs from ring to ring, so that an id from before a
    restart is known for what it is. Round trips, deliveries of gossip and the ends of requests are left out: they are
    measurements, by the hundred or thousand a second, and would push out all else (`/metrics` has them). So would the
    decisions that features ask for, such as those about jobs: their keys are no keys of users, which have a `/`.

    `services_of` returns the services of a registration at this node.
    """

    def __init__(self, epoch: str, services_of: Callable[[str], tuple[str, ...]] = lambda _: ()) -> None:
        self.epoch = epoch
        self._services_of = services_of
        self._registered: dict[str, tuple[str, ...]] = {}  # for the event of a removal, which comes after it
        self._entries: deque[Entry] = deque(maxlen=KEPT_MAX)
        self._last = 0
        self._more = anyio.Event()
        self._awaited = False
        self._readers = 0

    @property
    def last(self) -> int:
        """The number of the newest event; 0 when there was none."""
        return self._last

    def add(self, occurrence: Occurrence, at: float) -> None:
        """Append an event, and wake the waiting readers."""
        event = occurrence.event
        services: tuple[str, ...] = ()
        if type(event) is Decided:
            if "/" not in event.key:
                return
        elif type(event) in MEASUREMENTS:
            return
        elif isinstance(event, INSTANCE_EVENTS):
            services = self._services(event.cluster)
        self._last = last = self._last + 1
        self._entries.append(Entry(last, at, _slim(occurrence) if _bytes_fields(type(event)) else occurrence, services))
        if self._awaited:
            self._more.set()
            self._more, self._awaited = anyio.Event(), False

    def _services(self, instance_id: str) -> tuple[str, ...]:
        if services := self._services_of(instance_id):
            self._registered[instance_id] = services
        return services or self._registered.pop(instance_id, ())

    def after(self, number: int) -> tuple[int, Sequence[Entry]]:
        """Return how many events after `number` were overwritten, and the next batch of those that remain."""
        if number >= self._last:
            return 0, ()
        first = self._entries[0].number
        skip = max(number + 1 - first, 0)
        return max(first - number - 1, 0), tuple(islice(self._entries, skip, skip + _BATCH_MAX))

    async def wait(self, number: int) -> None:
        """Return once there is an event after `number`.

        The more readers there are, the longer each rests first, for what comes meanwhile to go to it at once. So all
        streams together take a bounded part of the node's time.
        """
        self._readers += 1
        try:
            await anyio.sleep(rest_s(self._readers))
            while number >= self._last:
                self._awaited = True
                await self._more.wait()
        finally:
            self._readers -= 1

    def wire_id(self, number: int) -> str:
        """Return the id of an event for the `id:` line of a server-sent event."""
        return f"{self.epoch}-{number}"

    def resume_from(self, wire_id: str) -> int:
        """Return the position for a `Last-Event-ID`: the end if it is empty, the start if it is of another ring."""
        if not wire_id:
            return self._last
        epoch, _, number = wire_id.rpartition("-")
        if epoch == self.epoch and number.isascii() and number.isdigit() and len(number) < 19:
            return min(int(number), self._last)
        return self._entries[0].number - 1 if self._entries else 0


def event_json(entry: Entry) -> bytes:
    """`{"at", "node", "pool", "event": {"type", ...}}`: the fields by name, bytes as the JSON they hold."""
    return entry.text


def _text_of(entry: Entry) -> bytes:
    occurrence = entry.occurrence
    event = {"type": type(occurrence.event).__name__, **_plain(occurrence.event)}
    return msgspec.json.encode(
        {"at": entry.at, "node": occurrence.node, "pool": occurrence.pool, "event": event}, enc_hook=str
    )


def _plain(value: Struct) -> dict[str, object]:
    """Headers are left out: they often hold credentials, and events go to logs."""
    return {name: _by_name(getattr(value, name)) for name in value.__struct_fields__ if name != "headers"}


def _by_name(value: object) -> object:
    """Records go over the wire as arrays; people read them by name."""
    if isinstance(value, Struct):
        return _plain(value)
    if isinstance(value, tuple | list):
        return [_by_name(item) for item in value]
    if isinstance(value, bytes):
        try:
            return msgspec.json.decode(value)
        except DECODE_ERRORS:
            return {"bytes": _length(value)}
    return value


def _slim(occurrence: Occurrence) -> Occurrence:
    """The occurrence without long payloads; in their place, as JSON, how long they were."""
    event = occurrence.event
    for name in _bytes_fields(type(event)):
        if len(value := getattr(event, name)) > PAYLOAD_BYTES_MAX:
            event = structs.replace(event, **{name: b'{"bytes": %d}' % _length(value)})
    return occurrence if event is occurrence.event else structs.replace(occurrence, event=event)


def _length(value: bytes) -> int:
    """Without the mark of published bytes: see `Published`."""
    return len(value.removeprefix(b"\0"))


@cache
def _bytes_fields(kind: type[Struct]) -> tuple[str, ...]:
    return tuple(field.name for field in structs.fields(kind) if field.type is bytes)
