"""Jobs on their way into the queues of a pool: they wait here until the engine has decided on a page with them."""

from collections import deque

from mpreg_client.wire.jobs import JOBS_MAX, PLACES_MAX, NewJob
from mpreg_core import InvalidInputError, MpregError, NoQuorumError, OverloadedError
from mpreg_core.inside import NodeState
from mpreg_queues.engine import Engine
from mpreg_queues.options import QueueOptions
from mpreg_queues.place import Place
from mpreg_queues.records import JOBS, NO_MARK, Job, Mark, Page, encode
from mpreg_queues.stock import Queue, Stock
from mpreg_queues.waiting import Asked, Change, Taker, Ticket

PAGE_BYTES_MAX = 192 * 1024
FULL = JOBS_MAX // 2
"""If so many jobs wait, another page is begun before the last one is decided."""

APPEND_BYTES_MAX = 8 * 1024
"""A page with fewer bytes takes more jobs, so that single jobs do not need a place each."""


class Coming:
    """The jobs by queue, and who waits for each. `bytes` are those of all."""

    def __init__(self, state: NodeState, stock: Stock, engine: Engine) -> None:
        self._state = state
        self._stock = stock
        self._engine = engine
        self._jobs: dict[str, deque[tuple[Job, Ticket]]] = {}
        self._last: dict[str, int] = {}  # where the last page of a queue is that this hub put
        self.bytes = 0

    def check_room(self, queue: Queue, jobs: list[NewJob], options: QueueOptions) -> None:
        """Raise `OverloadedError` if these jobs have no room now, and `InvalidInputError` if they never have."""
        if len(jobs) > options.max_jobs:
            raise InvalidInputError(f"the queue {queue.name} takes {options.max_jobs} jobs, got {len(jobs)} at once")
        count, held = queue.count + len(self._jobs.get(queue.name, ())), self._stock.bytes + self.bytes
        if count + len(jobs) > options.max_jobs:
            raise OverloadedError(f"the queue {queue.name} is full: it has {count} jobs of at most {options.max_jobs}")
        if held + sum(len(job.payload) for job in jobs) > options.max_bytes:
            most = f"{held} bytes of at most {options.max_bytes}"
            raise OverloadedError(f"the queues of {self._engine.pool} are full: their jobs have {most}")

    def add(self, queue: str, jobs: list[Job], ticket: Ticket) -> None:
        """Jobs that are to be put."""
        self._jobs.setdefault(queue, deque()).extend((job, ticket) for job in jobs)
        self.bytes += sum(len(job.payload) for job in jobs)

    def go_on(self, takers: dict[str, deque[Taker]]) -> None:
        """Have pages decided. Workers that wait get jobs by the same decision."""
        for name, waiting in list(self._jobs.items()):
            while waiting and not self._engine.is_busy:
                if len(waiting) < FULL and self._engine.is_putting(name):
                    break
                if not self._skip(waiting):
                    self._put(self._stock.queue(name), waiting, takers.get(name))
            if not waiting:
                del self._jobs[name]

    def _skip(self, waiting: deque[tuple[Job, Ticket]]) -> bool:
        """Leave out the first job if it is kept already, or if its time ended while this hub stood still."""
        job, ticket = waiting[0]
        is_kept = job.id in self._stock.ids
        if not is_kept and ticket.end_ns > self._state.woke_ns:
            return False
        waiting.popleft()
        self.bytes -= len(job.payload)
        if is_kept:
            ticket.done()
        else:
            ticket.fail(NoQuorumError("this hub stood still, and the time is over", where=self._state.id))
        return True

    def _put(self, queue: Queue, waiting: deque[tuple[Job, Ticket]], takers: deque[Taker] | None) -> None:
        """Have one page decided."""
        place = self._place(queue.name, is_ordered=any(job.key for job, _ in waiting))
        if place is None:
            while waiting:
                job, ticket = waiting.popleft()
                self.bytes -= len(job.payload)
                ticket.fail(OverloadedError(f"all {PLACES_MAX} places of {self._engine.pool} have jobs"))
            return
        before = place.page if place.left else self._stock.next_page(place, queue.name, self._state.wall_ms)
        asked = Asked(place, queue.name, [], Change())
        size = 0
        while waiting and len(before.jobs) + len(asked.jobs) < JOBS_MAX:
            if self._skip(waiting):
                continue
            size += len(waiting[0][0].payload)
            if asked.jobs and size > PAGE_BYTES_MAX:
                size -= len(waiting[0][0].payload)
                break
            asked.jobs.append(waiting.popleft())
        self.bytes -= size
        jobs = [job for job, _ in asked.jobs]
        marks = before.marks
        if takers and not queue.free and not queue.unread and not any(job.key for job in jobs):
            marks = marks | self._hand_over(takers, before, len(jobs), asked.change)
        page = Page(before.number, queue.name, (*before.jobs, *jobs), marks, before.former)
        self._engine.propose(f"{JOBS}{place.number}", encode(page), place.page_index, asked)

    def _hand_over(self, takers: deque[Taker], before: Page, count: int, change: Change) -> dict[int, Mark]:
        """Give workers that wait the jobs that are about to be put. Gives the marks of these jobs."""
        found: dict[int, Mark] = {}
        first, end = len(before.jobs), len(before.jobs) + count
        while takers and first < end:
            taker = takers.popleft()
            positions = list(range(first, min(first + taker.take.most, end)))
            found |= {each: NO_MARK.given(taker.take, is_first=each == first) for each in positions}
            taker.asked_ns = self._state.now_ns
            change.claims.append((taker, before.number, positions))
            first += len(positions)
        return found

    def _place(self, name: str, *, is_ordered: bool) -> Place | None:
        """The last page of a queue if that is short, else a free place. None if there is none.

        Jobs with keys need a new page: their order is that of the pages.
        """
        last = self._stock.places.get(self._last.get(name, -1))
        if not is_ordered and last is not None and last.left and last.page.queue == name:
            jobs = last.page.jobs
            is_short = len(jobs) < JOBS_MAX and sum(len(job.payload) for job in jobs) < APPEND_BYTES_MAX
            if is_short and not self._engine.is_putting(name, last):
                return last
        free = self._stock.free_places()
        if not free:
            return None
        if len(self._last) > 2 * len(self._stock.queues):  # only queues with jobs have a last page
            self._last = {each: at for each, at in self._last.items() if each in self._stock.queues}
        self._last[name] = number = self._state.rng.choice(free)
        del self._stock.vacant[number]
        return self._stock.places[number]

    def on_refused(self, asked: Asked, *, is_taken: bool, has_room: bool) -> None:
        """A page was not decided. If another hub has taken the place, the jobs go to another one."""
        if is_taken:
            self._jobs.setdefault(asked.queue, deque()).extendleft(reversed(asked.jobs))
            self.bytes += sum(len(job.payload) for job, _ in asked.jobs)
            return
        self._stock.review(asked.place)
        pool = self._engine.pool
        error: MpregError = NoQuorumError("the pool did not decide in time", where=pool)
        if not has_room:
            error = OverloadedError("the pool's engine has no room for more jobs", where=pool)
        for _, ticket in asked.jobs:
            ticket.fail(error)
