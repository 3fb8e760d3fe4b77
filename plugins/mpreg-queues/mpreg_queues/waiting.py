"""Who waits for a decision about jobs, and what for."""

from collections.abc import Callable
from typing import TypeAlias

from msgspec import Struct, field

from mpreg_client.wire.jobs import Answer, End, GivenJob, JobId, Kept, Take
from mpreg_core import MpregError
from mpreg_queues.place import Place
from mpreg_queues.records import Job

Reply: TypeAlias = Callable[[Answer | MpregError], None]


class Ticket(Struct, eq=False):
    """Somebody who waits until the engine has decided about `left` jobs, until `end_ns` at most. See also `Kept`."""

    answer: Reply
    left: int
    end_ns: int
    dead: tuple[JobId, ...] = ()
    taken: tuple[End, ...] = ()

    def done(self) -> None:
        """One of them is decided."""
        self.left -= 1
        if self.left == 0:
            self.answer(Kept(self.dead, self.taken))

    def fail(self, error: MpregError) -> None:
        """It is over."""
        if self.left > 0:
            self.left = 0
            self.answer(error)


class Taker(Struct, eq=False):
    """A worker that waits for jobs from `since_ns` to `end_ns`. `asked_ns` is when the engine was last asked for some.

    `wants_others`: if it does not get the jobs that it was to get, it gets others. `given` are the jobs that it got.
    """

    take: Take
    answer: Reply
    since_ns: int
    end_ns: int = 0
    asked_ns: int = 0
    is_gone: bool = False
    wants_others: bool = True
    given: tuple[GivenJob, ...] = ()


class Change(Struct, eq=False):
    """What is to change at a place: jobs that go to workers, what workers said, and duplicates that go."""

    claims: list[tuple[Taker, int, list[int]]] = field(default_factory=list)  # the worker, the page, positions
    ends: list[tuple[End, Ticket]] = field(default_factory=list)
    discards: set[int] = field(default_factory=set)


class Asked(Struct, eq=False):
    """A proposal that is open: a page for a `queue` with `jobs` and those who put them, or else a change of marks.

    Workers that wait may get jobs of the page. Then there is a change, too. `is_emptying`: it is a page without jobs.
    """

    place: Place
    queue: str
    jobs: list[tuple[Job, Ticket]]
    change: Change
    due_ns: int = 0
    is_emptying: bool = False
