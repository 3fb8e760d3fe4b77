"""Warns of jobs that a program has got, and has neither acknowledged nor rejected in time."""

import logging
from math import inf
from typing import Protocol

import anyio

from mpreg_client.runtime.background import DelayedTask

logger = logging.getLogger("mpreg.queues")

CHECK_S_MIN = 0.05


class HeldJob(Protocol):
    """The part of a `Job` that is needed here."""

    attempt: int

    @property
    def left_s(self) -> float: ...


class UnsettledJobs:
    """The jobs that the program holds, with their queues. They share one timer, because most end long before it."""

    def __init__(self) -> None:
        self._queues: dict[HeldJob, str] = {}
        self._timer: DelayedTask | None = None
        self._due_at = inf

    def __len__(self) -> int:
        return len(self._queues)

    def add(self, job: HeldJob, queue: str, ends_at: float) -> None:
        """Note that the program has a job, whose visibility timeout `ends_at` a time of the event loop."""
        self._queues[job] = queue
        if ends_at < self._due_at:
            self._cancel()
            self._schedule(job.left_s)

    def remove(self, job: HeldJob) -> None:
        """Note that the program has called `ack` or `nak`."""
        self._queues.pop(job, None)

    def close(self) -> None:
        """Warn of all remaining jobs."""
        self._cancel()
        for job in list(self._queues):
            self._warn(job, "when its worker stopped")

    def _cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._due_at = None, inf

    def _schedule(self, delay_s: float) -> None:
        self._timer, self._due_at = DelayedTask(max(delay_s, CHECK_S_MIN), self._check), anyio.current_time() + delay_s

    async def _check(self) -> None:
        self._timer, self._due_at = None, inf
        for job in [each for each in self._queues if not each.left_s]:
            self._warn(job, "within its visibility timeout")
        if self._queues:
            self._schedule(min(job.left_s for job in self._queues))

    def _warn(self, job: HeldJob, when: str) -> None:
        text = (
            "a job of the queue %r, in attempt %d, was not acknowledged %s, so it runs again or becomes a dead letter: "
            "end each job with `ack` or `nak`, and `extend` a long one"
        )
        logger.warning(text, self._queues.pop(job), job.attempt, when, extra={"event": "JobNotAcknowledged"})
