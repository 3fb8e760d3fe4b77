"""The records that queues store in the consensus engine of a pool.

A page holds jobs that were enqueued together into one queue. Each slot has two keys in the engine: one for its page,
and one for the delivery states of that page. Slots are reused, so the engine's memory does not grow with the number of
jobs that there ever were. The structs are positional: only append fields.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

import msgspec
from msgspec import Struct

from mpreg_client.wire.jobs import FOREVER, CopiedJob, JobFailure, JobId, NewJob, Take
from mpreg_core import Principal

PAGE_PREFIX, DELIVERIES_PREFIX = "queues.jobs.", "queues.marks."
"""Prefixes of a slot's two keys; its number follows. They cannot collide with keys of the store, which have a `/`."""

HISTORY_ID_KEY = "queues.memory"
"""Key of the pool's history id: see `backup`."""

REJECTED, TIMED_OUT, TOO_OLD = (
    "rejected by `nak`",
    "not acknowledged within the visibility timeout",
    "older than `max_age`",
)
"""The reasons of a failure that no worker has explained."""


class Origin(NamedTuple):
    """The verified producer of a job, why it is a dead letter, and its topic. A client cannot set these in a `Put`."""

    identity: Principal | None = None
    failure: JobFailure | None = None
    topic: str = ""


type Origins = Mapping[int, Origin]
"""By job id."""

NO_ORIGIN = Origin()
NO_ORIGINS: Origins = {}


class Job(Struct, frozen=True, array_like=True, gc=False):
    """A job. The producer chose `id`, for deduplication. `born_ms` is the wall clock of the hub that enqueued it.

    `identity` is the verified producer.
    """

    id: int
    payload: bytes
    born_ms: int
    key: str = ""
    identity: Principal | None = None
    headers: bytes = b""
    name: str = ""
    delay_ms: int = 0
    failure: JobFailure | None = None
    topic: str = ""

    @classmethod
    def of(cls, new: NewJob, born_ms: int, origin: Origin) -> Job:
        """Return the record of a new job."""
        identity, failure, topic = origin
        return cls(new.id, new.payload, born_ms, new.key, identity, new.headers, new.name, new.delay_ms, failure, topic)

    @property
    def content_bytes(self) -> int:
        """The size of all that compaction frees."""
        size = len(self.payload) + len(self.headers)
        if self.identity or self.name or self.failure:
            size += len(encode((self.identity, self.name, self.failure)))
        return size + len(self.topic.encode()) if self.topic else size

    @property
    def shown_id(self) -> str:
        """The id by which operators select the job."""
        return self.name or f"{self.id % 2**64:016x}"

    def delay_left_ms(self, wall_ms: int) -> int:
        """Return the rest of the delay. It is by the wall clock, so that a restart does not begin it again."""
        return max(0, self.delay_ms - max(0, wall_ms - self.born_ms))


def size_of(job: Job | NewJob | CopiedJob) -> int:
    """Return the bytes of a job that count towards `max_bytes`."""
    return len(job.payload) + len(job.headers)


def total_size(jobs: Iterable[Job | NewJob | CopiedJob]) -> int:
    """Return the sum of `size_of`."""
    return sum([len(job.payload) + len(job.headers) for job in jobs])


class DeliveryState(Struct, frozen=True, array_like=True, gc=False, omit_defaults=True):
    """Delivery state of one job."""

    change: int = 0
    """Version. Each delivery, ack and nack raises it by 1, so that it names one delivery."""
    attempts: int = 0
    """Deliveries so far, without those that were returned unseen."""
    visibility_timeout_ms: int = 0
    """The job is invisible this long after the decision.

    `FOREVER` means finished: acknowledged if `attempts` is above 0, else discarded as a duplicate.
    """
    spared: int = 0
    """Earlier deliveries that were prefetched and never begun. They do not count towards the dead-letter queue."""
    is_ahead: bool = False
    """True if the latest delivery is a prefetch that its worker has not reported as begun, or a hub's move."""
    reason: str = ""
    """Why a worker has rejected the latest delivery. Empty if none has."""

    @property
    def is_done(self) -> bool:
        return self.visibility_timeout_ms == FOREVER

    @property
    def is_acknowledged(self) -> bool:
        return self.visibility_timeout_ms == FOREVER and self.attempts > 0

    @property
    def charged(self) -> int:
        """The attempts that count towards the dead-letter queue."""
        return self.attempts - self.spared - self.is_ahead

    def next(self, timeout_ms: int, attempts: int, reason: str = "") -> DeliveryState:
        """Return the state after an ack, a nack, a new timeout or a discard."""
        return DeliveryState(self.change + 1, attempts, timeout_ms, self.spared, False, reason)

    def moving(self, timeout_ms: int) -> DeliveryState:
        """Return the state while a hub moves the job to another queue. That is not charged, and keeps the reason."""
        spared = self.spared + self.is_ahead
        return DeliveryState(self.change + 1, self.attempts + 1, timeout_ms, spared, True, self.reason)

    def delivered(self, take: Take, *, is_first: bool) -> DeliveryState:
        """Return the state after a delivery. The first job of a batch is always charged."""
        is_ahead = take.tells_begun and not is_first
        return DeliveryState(self.change + 1, self.attempts + 1, take.within_ms, self.spared + self.is_ahead, is_ahead)


UNDELIVERED = DeliveryState()


class Page(Struct, frozen=True, array_like=True):
    """Jobs of one queue. `number` grows with time, also from one page of a slot to the next.

    If workers wait when jobs are enqueued, the same decision delivers them. Then the page has the first `deliveries`.
    `former` are the ids of the jobs last acknowledged in this slot. A page without jobs only keeps these.
    """

    number: int
    queue: str
    jobs: tuple[Job, ...] = ()
    deliveries: dict[int, DeliveryState] = {}
    former: tuple[int, ...] = ()


class DeliveryStates(Struct, frozen=True, array_like=True):
    """The later delivery states of the page with this number, by position. A job without any was never delivered."""

    page: int
    deliveries: dict[int, DeliveryState]


def dead_letter_id(job: JobId) -> int:
    """Return the id of a job's dead letter, or of a requeued one. Two hubs derive the same, so it is deduplicated."""
    return -(job.page << 22 | job.place << 8 | job.position)


encode = msgspec.msgpack.Encoder().encode
page_decoder = msgspec.msgpack.Decoder(Page)
deliveries_decoder = msgspec.msgpack.Decoder(DeliveryStates)
