"""The room of a queue in its pool.

A queue and its dead letters may use only as many bytes and pages as they leave free. So one that nobody works on takes
at most half of the room that the others have left, and never stops them.
"""

import sys
from typing import NamedTuple

from mpreg_client.wire.jobs import DEAD_LETTER_SUFFIX, PLACES_MAX
from mpreg_queues.job_index import JobIndex
from mpreg_queues.options import QueueOptions


class Limits(NamedTuple):
    """The bounds of a put. Unless it `is_shared`, its queue may fill the pool: it brings no new jobs."""

    jobs: int
    bytes: int
    is_shared: bool = True

    @classmethod
    def of(cls, options: QueueOptions) -> Limits:
        """Return the bounds of a program's put."""
        return cls(options.max_jobs, options.max_bytes)


UNLIMITED = Limits(sys.maxsize, sys.maxsize, is_shared=False)


class Use(NamedTuple):
    """How much of one of its bounds a queue uses."""

    used: int
    limit: int
    unit: str
    remedy: str = "start more workers"

    def __str__(self) -> str:
        return f"{self.used} of at most {self.limit} {self.unit}"


def uses_of(index: JobIndex, name: str, limits: Limits, unproposed_bytes: int = 0) -> list[Use]:
    """Return a queue's use of its bounds: jobs, bytes, and if the pool is shared, dead letters and pages."""
    queue = index.queue(name)
    jobs = Use(queue.count, limits.jobs, "jobs")
    if not limits.is_shared:
        return [jobs, Use(index.bytes + unproposed_bytes, limits.bytes, "bytes of all queues")]
    dead = index.queue(name + DEAD_LETTER_SUFFIX)
    size, pages = queue.bytes + dead.bytes, queue.pages + dead.pages
    with_dead = ", with its dead letters" if dead.count else ""
    shared = "a queue may use half of what the others have left, so work on them, or purge them"
    return [
        jobs,
        Use(size + unproposed_bytes, max(0, limits.bytes - index.bytes + size) // 2, f"bytes{with_dead}", shared),
        Use(dead.count, limits.jobs, "dead letters", "requeue or purge them"),
        Use(pages, (PLACES_MAX - index.pages + pages) // 2, f"pages{with_dead}", shared),
    ]
