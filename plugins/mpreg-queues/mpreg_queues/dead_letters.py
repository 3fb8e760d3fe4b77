"""Dead-letter queues: a job that has used up its attempts moves to a queue of its own, where people can inspect it.

The hub takes such a job as a worker does, enqueues it in the dead-letter queue, and acknowledges it. If the hub dies
meanwhile, another one does the same after the visibility timeout.
"""

import sys
from collections.abc import Callable
from typing import Protocol

from msgspec.structs import replace

from mpreg_client.wire.jobs import Answer, End, Given, Kept, NewJob, Put, Settle, Take
from mpreg_core import MpregError
from mpreg_queues.options import QueueOptions
from mpreg_queues.records import Producers, dead_letter_id
from mpreg_queues.waiters import Consumer, Reply

MOVE_TIMEOUT_MS = 30_000
DEAD_LETTER_SUFFIX = ".dead"
"""A queue's name with this suffix names its dead-letter queue."""


class Broker(Protocol):
    """The part of `QueueBroker` that the dead-letter consumer calls."""

    options: Callable[[], QueueOptions]

    def put(self, put: Put, reply: Reply, limits: QueueOptions, producers: Producers) -> None: ...

    def settle(self, settle: Settle, reply: Reply) -> None: ...


def dead_letter_consumer(broker: Broker, take: Take, now_ns: int) -> Consumer:
    """Return a consumer that moves the jobs delivered to it from the queue of `take` to its dead-letter queue."""

    def move_to_dead_letters(given: Answer | MpregError) -> None:
        assert isinstance(given, Given)

        def acknowledge(outcome: Answer | MpregError) -> None:
            if not isinstance(outcome, MpregError):  # else a hub retries after `MOVE_TIMEOUT_MS`
                ends = tuple(End(job.id, job.attempt) for job in given.jobs)
                broker.settle(Settle(take.queue, take.scope, ends), lambda _: None)

        if take.queue.endswith(DEAD_LETTER_SUFFIX):  # expired dead letters are dropped
            acknowledge(Kept())
            return
        jobs = tuple(NewJob(dead_letter_id(job.id), job.payload, job.key) for job in given.jobs)
        producers = {dead_letter_id(job.id): job.identity for job in given.jobs}
        limits = replace(broker.options(), max_bytes=sys.maxsize)  # the ack frees as much as the put takes
        try:
            broker.put(Put(f"{take.queue}{DEAD_LETTER_SUFFIX}", take.scope, jobs), acknowledge, limits, producers)
        except MpregError as error:
            acknowledge(error)

    return Consumer(
        Take(take.queue, take.scope, take.most, MOVE_TIMEOUT_MS, take.attempts, 0),
        move_to_dead_letters,
        now_ns,
        is_worker=False,
    )
