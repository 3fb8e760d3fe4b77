"""What the engine of a pool keeps of its queues.

The jobs lie in pages. A page is what was put together into one queue. The engine keeps each page under the name of a
place, and beside it the marks: what became of its jobs. A place is used again and again, so that the engine's memory
does not grow with the number of jobs that there ever were.
"""

import msgspec
from msgspec import Struct

from mpreg_client.wire.jobs import FOREVER, JobId, Take

JOBS, MARKS = "queues.jobs.", "queues.marks."
"""How the names of both are in the engine: with the number of the place behind. Keys of the store have a `/`."""

MEMORY = "queues.memory"
"""The name of the pool's memory: see `copies`."""


class Job(Struct, frozen=True, array_like=True, gc=False):
    """A job. `id` is the producer's, `born_ms` the wall clock of the hub that took it in."""

    id: int
    payload: bytes
    born_ms: int
    key: str = ""


class Mark(Struct, frozen=True, array_like=True, gc=False, omit_defaults=True):
    """What became of a job: it was given to workers `attempts` times, and is free `free_ms` after this was decided.

    `FOREVER`: it is done, or with no attempts, discarded as a duplicate. `change` counts, so that each mark of a job
    differs from the one before.

    `is_ahead`: its last worker got it ahead, and has not said that it began. `spared`: so many earlier workers never
    said so. These attempts are not charged.
    """

    change: int = 0
    attempts: int = 0
    free_ms: int = 0
    spared: int = 0
    is_ahead: bool = False

    @property
    def is_done(self) -> bool:
        return self.free_ms == FOREVER

    @property
    def is_acknowledged(self) -> bool:
        return self.free_ms == FOREVER and self.attempts > 0

    @property
    def charged(self) -> int:
        """The attempts that count towards the dead letters."""
        return self.attempts - self.spared - self.is_ahead

    def next(self, free_ms: int, attempts: int) -> "Mark":
        """The mark that follows this one if its worker has spoken."""
        return Mark(self.change + 1, attempts, free_ms, self.spared)

    def given(self, take: Take, *, is_first: bool) -> "Mark":
        """The mark that follows this one if a worker gets the job. The first job that it gets is always charged."""
        is_ahead = take.tells_begun and not is_first
        return Mark(self.change + 1, self.attempts + 1, take.within_ms, self.spared + self.is_ahead, is_ahead)


NO_MARK = Mark()


class Page(Struct, frozen=True, array_like=True):
    """Jobs of one queue. `number` grows with time, also from one page of a place to the next.

    If workers wait when jobs are put, they get them by the same decision. Then the page has the first `marks`.
    `former` are the ids of the jobs that were last done at this place. A page without jobs only keeps these.
    """

    number: int
    queue: str
    jobs: tuple[Job, ...] = ()
    marks: dict[int, Mark] = {}
    former: tuple[int, ...] = ()


class Marks(Struct, frozen=True, array_like=True):
    """The newer marks of the jobs in a page, by position. A job without any mark was never given to anybody."""

    page: int
    marks: dict[int, Mark]


def dead_id(job: JobId) -> int:
    """The id of a dead letter: the same one if two hubs put it."""
    return -(job.page << 22 | job.place << 8 | job.position)


encode = msgspec.msgpack.Encoder().encode
pages = msgspec.msgpack.Decoder(Page)
marks = msgspec.msgpack.Decoder(Marks)
