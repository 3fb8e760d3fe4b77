"""The calls of job queues, between a client, a node and the pool that stores the jobs.

Each call is a MessagePack request for one of two services. Fields are only ever appended, with defaults.
"""

from hashlib import blake2b
from typing import Annotated, Literal

import msgspec
from msgspec import Meta, Struct

from mpreg_client.wire.arguments import check_pattern, check_texts
from mpreg_client.wire.lease_times import decision_s
from mpreg_client.wire.services import QUEUES as QUEUES
from mpreg_client.wire.services import WORK as WORK
from mpreg_core.api.headers import HeaderBlock
from mpreg_core.api.identity import Principal
from mpreg_core.api.state import Scope
from mpreg_core.errors import InvalidInputError
from mpreg_core.frames.numbers import Natural
from mpreg_core.limits import NAME_CHARACTERS_MAX, REQUEST_TIMEOUT_S_MAX
from mpreg_core.names import Name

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

DECISION_S_MIN = 5.0
"""Timeout of a decision about jobs, unless a visibility timeout allows more."""

SPREAD_S = 20.0
"""Time for all hubs to confirm a binding. It suffices to detect that one has failed."""

REASON_BYTES_MAX = 256
"""Longest reason of a nak. The reasons of a whole page are in one record."""

DEAD_LETTER_SUFFIX = ".dead"
"""A queue's name with this suffix names its dead-letter queue."""

type JobState = Literal["waiting", "delayed", "working", "retrying"]
"""A job is `delayed` by its producer, and `retrying` during the delay of a nak."""

type Reason = Annotated[str, Meta(max_length=REASON_BYTES_MAX)]
type QueueName = Annotated[str, Meta(max_length=NAME_CHARACTERS_MAX)]
type PlaceNumber = Annotated[int, Meta(ge=0, lt=PLACES_MAX)]
type Position = Annotated[int, Meta(ge=0, lt=JOBS_MAX)]
type Delay = Annotated[int, Meta(ge=FOREVER, le=DAY_MS)]


class JobFailure(Struct, frozen=True, gc=False):
    """The cause of a dead letter.

    :ivar reason: that of the last `nak`, or that the visibility timeout or `max_age` expired.
    :ivar attempts: how often a worker began the job.
    """

    reason: Reason
    attempts: Natural


class NewJob(Struct, frozen=True, array_like=True, gc=False):
    """A job to enqueue: see `Queue.put`. `id` is for deduplication: random, or made of `name`, the producer's id."""

    id: int
    payload: bytes
    key: str = ""
    headers: HeaderBlock = b""
    name: Name = ""
    delay_ms: Annotated[int, Meta(ge=0, le=DAY_MS)] = 0


def id_within(queue: str, chosen: int | str) -> int:
    """Return a job id for one that a client chose. It cannot be made to equal an id in another queue."""
    return int.from_bytes(blake2b(encode((queue, chosen)), digest_size=8).digest()) >> 2


def shortened_reason(reason: str) -> str:
    """Return a reason of at most `REASON_BYTES_MAX` bytes. One that was cut ends with `...`."""
    data = reason.encode(errors="replace")
    return (data if len(data) <= REASON_BYTES_MAX else data[: REASON_BYTES_MAX - 3] + b"...").decode(errors="ignore")


class JobId(Struct, frozen=True, array_like=True, gc=False):
    """The address of a job: a storage slot, the number of the page in that slot, and a position in the page."""

    place: PlaceNumber
    page: Natural
    position: Position


class GivenJob(Struct, frozen=True, array_like=True, gc=False):
    """A job for a worker. `attempt` counts from 1. `change` differs for each delivery.

    `spared`: so many earlier attempts are not charged, because their workers got the job ahead and never began it.
    `is_ahead`: neither is this one, until the worker says that it has begun. `identity`: the verified producer.
    `topic`: that of its message, if a binding made the job.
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
    headers: bytes = b""
    failure: JobFailure | None = None
    topic: str = ""

    @property
    def unseen(self) -> End:
        """Return the `End` that releases a job that nobody began: the attempt does not count."""
        return End(self.id, self.attempt, 0, unseen=self.change)


class End(Struct, frozen=True, array_like=True, gc=False):
    """A worker's ack, nak or extension of the delivery `attempt`: the job is visible again after `free_ms`, or never
    (`FOREVER`).

    If another worker has the job meanwhile, only an ack counts. With `must`, that conflict is an error. If the job was
    never begun, `unseen` is its `change`: it is returned, and the attempt does not count. `may_fail`: the sender reads
    `Kept.taken`. `is_begun`: the worker only reports that it has begun a prefetched job, and the response waits for no
    decision. `free_ms` is then its remaining time. `reason` explains a nak.
    """

    id: JobId
    attempt: int
    free_ms: Delay = FOREVER
    must: bool = False
    unseen: int = 0
    may_fail: bool = False
    is_begun: bool = False
    reason: Reason = ""


class Put(Struct, frozen=True, array_like=True, tag=1):
    """Enqueue jobs. The response is `Kept`, once the pool has committed them."""

    queue: QueueName
    scope: Scope
    jobs: tuple[NewJob, ...]


class StrictPut(Put, frozen=True, array_like=True, tag=6):
    """The same as `Put`. Producers of 0.5.0 send it for jobs with headers or a delay."""


class Take(Struct, frozen=True, array_like=True, tag=2):
    """Give a worker up to `most` jobs for `within_ms` each, as soon as there is one. The answer is `Given`.

    Without a job, the answer comes after `wait_ms` and is empty. With 0, it is empty if no job is free that was put
    before. A job that was given `attempts` times already goes to the dead letters. `tells_begun`: the worker sends
    `End.is_begun`. `id` is random, for a `Withdraw`.
    `has_headers` must be true, or a hub of 0.5.0 withholds the jobs that have headers.
    """

    queue: QueueName
    scope: Scope
    most: Annotated[int, Meta(ge=1, le=JOBS_MAX)]
    within_ms: Annotated[int, Meta(ge=0, le=DAY_MS)]
    attempts: Natural
    wait_ms: Annotated[int, Meta(ge=0, le=int(REQUEST_TIMEOUT_S_MAX * 1000))]
    tells_begun: bool = False
    id: int = 0
    has_headers: bool = True


class Settle(Struct, frozen=True, array_like=True, tag=3):
    """Acknowledge or return jobs. The response is `Kept`, once the pool has committed that.

    `within_ms` is the visibility timeout that is at stake. The longer it is, the longer the decision may take.
    """

    queue: QueueName
    scope: Scope
    ends: Annotated[tuple[End, ...], Meta(min_length=1, max_length=ENDS_MAX)]
    within_ms: Annotated[int, Meta(ge=0, le=DAY_MS)] = 0


class Look(Struct, frozen=True, array_like=True, tag=4):
    """Read the statistics of a pool's queues. The response is `Seen`."""

    scope: Scope


class Withdraw(Struct, frozen=True, array_like=True, tag=5):
    """A worker never read the answer to the `Take` with this id: its jobs go back.

    The answer is `Kept`, once the pool has decided on it.
    """

    scope: Scope
    id: int


class Show(Struct, frozen=True, array_like=True, tag=7):
    """Read up to `limit` jobs `after` one, oldest first, without delivering them. The response is `Shown`.

    `id` selects a job by `ShownJob.id`.
    """

    queue: QueueName
    scope: Scope
    limit: Annotated[int, Meta(ge=1, le=JOBS_MAX)]
    id: Name | None = None
    after: JobId | None = None


class Remove(Struct, frozen=True, array_like=True, tag=8):
    """Remove one page of jobs that no worker has. The response is `Removed`.

    With `requeues`, they are dead letters, and return to their queue. `id` selects a job by `ShownJob.id`. `until_ms`
    is from the previous response: it excludes the jobs that came since the first call.
    """

    queue: QueueName
    scope: Scope
    requeues: bool = False
    id: Name | None = None
    until_ms: int | None = None


class Bind(Struct, frozen=True, array_like=True, tag=9):
    """Bind a queue to a topic pattern, or end that if it `removes`.

    The response is `Kept`, once all hubs that have not failed know it.
    """

    queue: QueueName
    scope: Scope
    pattern: Name
    removes: bool = False


def check_binding(queue: str, pattern: str) -> None:
    """Raise `InvalidInputError` unless a queue can be bound to a pattern."""
    check_texts(pattern=pattern)
    check_pattern(pattern)
    if len(pattern) >= NAME_CHARACTERS_MAX or pattern != pattern.encode(errors="replace").decode():
        expected = f"Unicode text of under {NAME_CHARACTERS_MAX} characters"
        raise InvalidInputError(f"expected {expected}, got {pattern!a:.80}", where="pattern")
    if not queue or queue.endswith(DEAD_LETTER_SUFFIX):
        raise InvalidInputError(f"expected a queue that is not for dead letters, got {queue!r:.80}", where="queue")


class CopiedJob(Struct, frozen=True, array_like=True, gc=False):
    """A job in a backup. `id` is that of `NewJob`, and `at` is where the pool kept it.

    `due_ms` is the wall clock time at which its delay ends.
    """

    queue: str
    id: int
    payload: bytes
    key: str
    at: JobId
    identity: Principal | None = None
    headers: HeaderBlock = b""
    name: Name = ""
    due_ms: Natural = 0
    failure: JobFailure | None = None
    topic: Name = ""


type Call = Put | StrictPut | Take | Settle | Look | Withdraw | Show | Remove | Bind


def service_of(call: Call) -> str:
    """Return the internal service for a call."""
    return WORK if isinstance(call, Take) else QUEUES


def decision_timeout_s(within_ms: int) -> float:
    """Return the timeout of a decision about a visibility timeout, which is a lease."""
    return max(DECISION_S_MIN, decision_s(within_ms / 1000))


def extra_time_s(call: Call) -> float:
    """Return by how much a call may take longer than usual: a long poll, or a slow decision."""
    if isinstance(call, Settle) and call.within_ms:
        return decision_timeout_s(call.within_ms) - DECISION_S_MIN
    if isinstance(call, Take):
        return call.wait_ms / 1000
    return SPREAD_S if isinstance(call, Bind) else 0.0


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
    the delay of a nak is not over. `delayed` ones wait for the delay of their put. `workers` wait for jobs at this hub.
    `oldest_s` is the age of the oldest job. `bindings` are its topic patterns.
    """

    name: str
    pool: str
    waiting: int
    working: int
    bytes: int
    workers: int
    oldest_s: float
    delayed: int = 0
    bindings: tuple[str, ...] = ()


class Seen(Struct, frozen=True, array_like=True, tag=3):
    """The queues of a pool that have jobs, bindings or waiting workers, by name."""

    queues: tuple[QueueSeen, ...] = ()


class ShownJob(Struct, frozen=True, kw_only=True):
    """A stored job. `id` is the producer's, or else a number in hex. `reason` says why its last attempt failed.

    A dead letter has the `attempts` and the `reason` that it had in its queue.
    """

    id: str
    state: JobState
    payload: bytes
    key: str
    headers: bytes
    attempts: int
    reason: str
    age_s: float
    identity: Principal | None
    topic: str = ""


class Shown(Struct, frozen=True, array_like=True, tag=4):
    """Stored jobs. If there are more, `next` is the `after` of the next call."""

    jobs: tuple[ShownJob, ...] = ()
    next: JobId | None = None


class Removed(Struct, frozen=True, array_like=True, tag=5):
    """The `count` of removed jobs. Without `until_ms`, none is left but the `skipped` ones, which workers have."""

    count: int = 0
    until_ms: int | None = None
    skipped: int = 0


type Answer = Kept | Given | Seen | Shown | Removed

encode = msgspec.msgpack.Encoder().encode
calls = msgspec.msgpack.Decoder(Call)
answers = msgspec.msgpack.Decoder(Answer)
