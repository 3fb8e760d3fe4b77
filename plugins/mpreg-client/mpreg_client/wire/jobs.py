"""The calls of job queues, between a client, a node and the pool that stores the jobs.

Each call is a MessagePack request for one of two services. Fields are only ever appended, with defaults.
"""

from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta, Struct

from mpreg_client.wire.services import QUEUES as QUEUES
from mpreg_client.wire.services import WORK as WORK
from mpreg_core.api.identity import Principal
from mpreg_core.api.state import Scope
from mpreg_core.frames.numbers import Natural
from mpreg_core.limits import NAME_CHARACTERS_MAX, REQUEST_TIMEOUT_S_MAX

FOREVER = -1
"""The redelivery delay that means: the job is acknowledged."""

PLACES_MAX = 10_000
"""Most storage slots in a pool. The consensus engine remembers each for ever."""

JOBS_MAX = 256
"""Jobs that a worker may have at once, and jobs in a page."""

ENDS_MAX = 1_000
"""Most `End`s in one call, because a hub may have to search for each job. A client sends more in separate calls."""

DAY_MS = 86_400_000
"""Longest visibility timeout, and longest delay of a job."""

QueueName: TypeAlias = Annotated[str, Meta(max_length=NAME_CHARACTERS_MAX)]
PlaceNumber: TypeAlias = Annotated[int, Meta(ge=0, lt=PLACES_MAX)]
Position: TypeAlias = Annotated[int, Meta(ge=0, lt=JOBS_MAX)]
Delay: TypeAlias = Annotated[int, Meta(ge=FOREVER, le=DAY_MS)]


class NewJob(Struct, frozen=True, array_like=True, gc=False):
    """A job to enqueue. `id` is random, for deduplication. `key`: see `Queue.put`."""

    id: int
    payload: bytes
    key: str = ""


class JobId(Struct, frozen=True, array_like=True, gc=False):
    """The address of a job: a storage slot, the number of the page in that slot, and a position in the page."""

    place: PlaceNumber
    page: Natural
    position: Position


class GivenJob(Struct, frozen=True, array_like=True, gc=False):
    """A job for a worker. `attempt` counts from 1. `change` differs for each delivery.

    `spared`: so many earlier attempts are not charged, because their workers got the job ahead and never began it.
    `is_ahead`: neither is this one, until the worker says that it has begun. `identity`: the verified producer.
    """

    id: JobId
    payload: bytes
    attempt: int
    key: str
    born_ms: int
    change: int = 0
    spared: int = 0
    is_ahead: bool = False
    identity: Principal | None = None

    @property
    def unseen(self) -> "End":
        """Return the `End` that releases a job that nobody began: the attempt does not count."""
        return End(self.id, self.attempt, 0, unseen=self.change)


class End(Struct, frozen=True, array_like=True, gc=False):
    """A worker's ack, nak or extension of the delivery `attempt`: the job is visible again after `free_ms`, or never
    (`FOREVER`).

    If another worker has the job meanwhile, only an ack counts. With `must`, that conflict is an error. If the job was
    never begun, `unseen` is its `change`: it is returned, and the attempt does not count. `may_fail`: the worker reads
    `Kept.taken`, which older workers do not. `is_begun`: the worker only reports that it has begun a prefetched job,
    and the response waits for no decision. `free_ms` is then its remaining time, so that an older hub changes nothing.
    """

    id: JobId
    attempt: int
    free_ms: Delay = FOREVER
    must: bool = False
    unseen: int = 0
    may_fail: bool = False
    is_begun: bool = False


class Put(Struct, frozen=True, array_like=True, tag=1):
    """Enqueue jobs. The response is `Kept`, once the pool has committed them."""

    queue: QueueName
    scope: Scope
    jobs: tuple[NewJob, ...]


class Take(Struct, frozen=True, array_like=True, tag=2):
    """Give a worker up to `most` jobs for `within_ms` each, as soon as there is one. The answer is `Given`.

    Without a job, the answer comes after `wait_ms` and is empty. With 0, it is empty if no job is free that was put
    before. A job that was given `attempts` times already goes to the dead letters. `tells_begun`: the worker sends
    `End.is_begun`. `id` is random, for a `Withdraw`; workers of older versions give none.
    """

    queue: QueueName
    scope: Scope
    most: Annotated[int, Meta(ge=1, le=JOBS_MAX)]
    within_ms: Annotated[int, Meta(ge=0, le=DAY_MS)]
    attempts: Natural
    wait_ms: Annotated[int, Meta(ge=0, le=int(REQUEST_TIMEOUT_S_MAX * 1000))]
    tells_begun: bool = False
    id: int = 0


class Settle(Struct, frozen=True, array_like=True, tag=3):
    """Acknowledge or return jobs. The response is `Kept`, once the pool has committed that."""

    queue: QueueName
    scope: Scope
    ends: Annotated[tuple[End, ...], Meta(min_length=1, max_length=ENDS_MAX)]


class Look(Struct, frozen=True, array_like=True, tag=4):
    """Read the statistics of a pool's queues. The response is `Seen`."""

    scope: Scope


class Withdraw(Struct, frozen=True, array_like=True, tag=5):
    """A worker never read the answer to the `Take` with this id: its jobs go back. Older hubs refuse this call.

    The answer is `Kept`, once the pool has decided on it.
    """

    scope: Scope
    id: int


class CopiedJob(Struct, frozen=True, array_like=True, gc=False):
    """A job in a backup. `id` is that of `NewJob`, and `at` is where the pool kept it."""

    queue: str
    id: int
    payload: bytes
    key: str
    at: JobId
    identity: Principal | None = None


Call: TypeAlias = Put | Take | Settle | Look | Withdraw


def service_of(call: Call) -> str:
    """Return the internal service for a call."""
    return WORK if isinstance(call, Take) else QUEUES


def is_idempotent(call: Call) -> bool:
    """True if a call may be retried.

    If the response to a `Take` is lost, its jobs stay invisible until their visibility timeout. A worker that runs
    until the queue is empty must learn of that.
    """
    return not isinstance(call, Take) or call.wait_ms > 0


class Kept(Struct, frozen=True, array_like=True, tag=1):
    """Confirmation that the change is decided: no crash of a hub undoes it.

    Some acknowledgements came too late: the jobs in `dead` are dead letters, and those that `taken` names have a key
    and are with another worker.
    """

    dead: tuple[JobId, ...] = ()
    taken: tuple[End, ...] = ()


class Given(Struct, frozen=True, array_like=True, tag=2):
    """Jobs for a worker, and how long after its request their visibility timeout began."""

    jobs: tuple[GivenJob, ...] = ()
    waited_ms: int = 0


class QueueSeen(Struct, frozen=True, omit_defaults=False):
    """A queue, as a hub knows it.

    `waiting` jobs are free for workers, or blocked by another one of their key. `working` ones are with workers, or
    their delay is not over. `workers` wait for jobs at this hub. `oldest_s` is the age of the oldest job.
    """

    name: str
    pool: str
    waiting: int
    working: int
    bytes: int
    workers: int
    oldest_s: float


class Seen(Struct, frozen=True, array_like=True, tag=3):
    """The queues of a pool that have jobs or waiting workers, by name."""

    queues: tuple[QueueSeen, ...] = ()


Answer: TypeAlias = Kept | Given | Seen

encode = msgspec.msgpack.Encoder().encode
calls = msgspec.msgpack.Decoder(Call)
answers = msgspec.msgpack.Decoder(Answer)
