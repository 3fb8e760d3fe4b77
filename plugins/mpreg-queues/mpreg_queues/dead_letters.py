"""Dead-letter queues: a job that has used up its attempts moves to a queue of its own, where people can inspect it.

The hub takes such a job as a worker does, enqueues it in the dead-letter queue, and acknowledges it. If the hub dies
meanwhile, another one does the same after the visibility timeout. A requeue is the same move in the other direction.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from msgspec.structs import replace

from mpreg_client.wire.jobs import (
    DEAD_LETTER_SUFFIX,
    JOBS_MAX,
    Answer,
    End,
    Given,
    GivenJob,
    JobFailure,
    NewJob,
    Put,
    Settle,
    Take,
)
from mpreg_core import MpregError
from mpreg_queues.job_index import JobIndex
from mpreg_queues.options import QueueOptions
from mpreg_queues.records import TIMED_OUT, TOO_OLD, Origin, Origins, dead_letter_id
from mpreg_queues.room import UNLIMITED, Limits
from mpreg_queues.waiters import Consumer, Reply, ignore

MOVE_TIMEOUT_MS = 30_000


class Broker(Protocol):
    """The part of `QueueBroker` that a move needs."""

    options: Callable[[], QueueOptions]
    job_index: JobIndex

    def put(self, put: Put, reply: Reply, limits: Limits, origins: Origins) -> None: ...

    def settle(self, settle: Settle, reply: Reply) -> None: ...


def mover(queue: str, now_ns: int, on_jobs: Callable[[tuple[GivenJob, ...]], None]) -> Consumer:
    """Return a consumer by which this hub takes jobs. `on_jobs` gets none if another hub was faster."""

    def reply(given: Answer | MpregError) -> None:
        assert isinstance(given, Given)
        on_jobs(given.jobs)

    return Consumer(Take(queue, "pool", JOBS_MAX, MOVE_TIMEOUT_MS, 0, 0), reply, now_ns, is_worker=False)


def dead_letter_consumer(broker: Broker, queue: str, now_ns: int, *, is_expired: bool = False) -> Consumer:
    """Return a consumer that moves the jobs delivered to it to the dead-letter queue. Dead letters are dropped."""

    def failure_of(job: GivenJob) -> JobFailure:
        delivery = broker.job_index.slots[job.id.place].delivery(job.id.position)
        return JobFailure(TOO_OLD if is_expired else delivery.reason or TIMED_OUT, max(0, delivery.charged))

    def on_jobs(given: tuple[GivenJob, ...]) -> None:
        if given and queue.endswith(DEAD_LETTER_SUFFIX):
            _acknowledge(broker, queue, given, ignore)
        elif given:  # if this fails, a hub retries after `MOVE_TIMEOUT_MS`
            move(broker, queue, [replace(job, failure=failure_of(job)) for job in given], ignore)

    return mover(queue, now_ns, on_jobs)


def move(broker: Broker, queue: str, given: Sequence[GivenJob], reply: Reply) -> None:
    """Move jobs that were just delivered to a `mover`: from a queue to its dead letters, or from these back."""
    is_requeue = queue.endswith(DEAD_LETTER_SUFFIX)
    target = queue.removesuffix(DEAD_LETTER_SUFFIX) if is_requeue else queue + DEAD_LETTER_SUFFIX
    stored = broker.job_index.slots[given[0].id.place].page.jobs
    jobs = [NewJob(dead_letter_id(it.id), it.payload, it.key, it.headers, stored[it.id.position].name) for it in given]
    origins = {dead_letter_id(it.id): Origin(it.identity, None if is_requeue else it.failure, it.topic) for it in given}

    def on_put(outcome: Answer | MpregError) -> None:
        if not isinstance(outcome, MpregError):
            _acknowledge(broker, queue, given, reply)
        elif is_requeue and outcome.definite:
            broker.settle(Settle(queue, "pool", tuple(job.unseen for job in given)), lambda _: reply(outcome))
        else:
            reply(outcome)

    most = max(broker.options().max_jobs, len(jobs))  # a restore, or an earlier limit, may have made a larger page
    limits = UNLIMITED._replace(jobs=most) if is_requeue else UNLIMITED  # the ack frees as much as the put takes
    broker.put(Put(target, "pool", tuple(jobs)), on_put, limits, origins)


def _acknowledge(broker: Broker, queue: str, given: Sequence[GivenJob], reply: Reply) -> None:
    broker.settle(Settle(queue, "pool", tuple(End(job.id, job.attempt) for job in given)), reply)
