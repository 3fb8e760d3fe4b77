"""Batches enqueued jobs into pages, and proposes these."""

from collections import deque
from itertools import repeat

from mpreg_client.wire.jobs import DEAD_LETTER_SUFFIX, JOBS_MAX, PLACES_MAX, NewJob
from mpreg_core import InvalidInputError, MpregError, NoQuorumError, OverloadedError
from mpreg_node.kernel.state import NodeState
from mpreg_queues.consensus import ConsensusClient
from mpreg_queues.job_index import JobIndex, QueueIndex
from mpreg_queues.records import PAGE_PREFIX, UNDELIVERED, DeliveryState, Job, Page, encode, size_of, total_size
from mpreg_queues.room import Limits, uses_of
from mpreg_queues.slot import PageSlot
from mpreg_queues.waiters import Consumer, OpenProposal, PendingReply, SlotChange

PAGE_BYTES_MAX = 192 * 1024
BATCH_FULL = JOBS_MAX // 2
"""If this many jobs of a queue wait, the next page is proposed before the last one is decided."""

APPEND_BYTES_MAX = 8 * 1024
"""Jobs are appended to a page with fewer bytes, so that single jobs do not need a slot each."""

LONE_JOBS_MAX, LONE_BYTES_MAX, LONE_PAGES = 32, 2 * 1024, PLACES_MAX // 100
"""Each append writes the whole page again. So a lone job joins only a page this short, while so few are in use."""

BACKLOG_PAGES = PLACES_MAX // 10
"""From this many pages on, jobs with keys are appended too. That is slower, because all hubs compete for one page."""

RESERVED_SLOTS = 1
"""Slots that only dead letters get: a job frees its own slot only after it has moved."""


class EnqueueBatcher:
    """Jobs that are not yet proposed, by queue, each with its caller. `bytes` is their size."""

    def __init__(self, state: NodeState, job_index: JobIndex, consensus: ConsensusClient) -> None:
        self._state = state
        self._job_index = job_index
        self._consensus = consensus
        self._jobs: dict[str, deque[tuple[Job, PendingReply]]] = {}
        self._last: dict[str, int] = {}  # queue -> slot of the last page that this hub proposed
        self.bytes = 0

    def refusal(self, name: str, jobs: list[NewJob], limits: Limits) -> MpregError | None:
        """Return `OverloadedError` if these jobs have no room now, and `InvalidInputError` if they never have."""
        if len(jobs) > limits.jobs:
            return InvalidInputError(f"the queue {name} takes {limits.jobs} jobs, got {len(jobs)} in one batch")
        waiting = self._jobs.get(name, ())
        undecided = len(waiting) + sum(len(it.jobs) for it in self._consensus.open.values() if it.queue == name)
        uses = uses_of(self._job_index, name, limits, self.bytes if waiting else 0)
        for use, more in zip(uses, (undecided + len(jobs), total_size(jobs), 1, 1), strict=False):
            if jobs and use.used + more > use.limit:
                return OverloadedError(f"the queue {name} is full: it has {use}; {use.remedy}; see `mpreg queues`")
        return None

    def add(self, queue: str, jobs: list[Job], pending: PendingReply) -> None:
        """Add jobs to the next page of a queue."""
        self._jobs.setdefault(queue, deque()).extend(zip(jobs, repeat(pending)))
        self.bytes += total_size(jobs)

    def advance(self, consumers: dict[str, deque[Consumer]]) -> None:
        """Propose pages. The same decision delivers jobs to waiting workers."""
        for name, waiting in list(self._jobs.items()):
            while waiting and self._consensus.has_room_for_page:
                if self._consensus.is_putting(name) and (len(waiting) < BATCH_FULL or self._could_overtake(name)):
                    break
                if not self._skip(waiting):
                    self._propose_page(self._job_index.queue(name), waiting, consumers.get(name))
                    self._jobs[name] = self._jobs.pop(name)  # queues take turns
            if not waiting:
                del self._jobs[name]

    def _could_overtake(self, name: str) -> bool:
        """True if a waiting job has the key of a proposed one. That may be refused, and then goes to a later page."""
        proposed = (each for each in self._consensus.open.values() if each.queue == name)
        keys = {job.key for each in proposed for job, _ in each.jobs if job.key}
        return bool(keys) and any(job.key in keys for job, _ in self._jobs[name])

    def _skip(self, waiting: deque[tuple[Job, PendingReply]]) -> bool:
        """Drop the first job if it is a duplicate, or if its deadline passed while this process was paused."""
        job, pending = waiting[0]
        is_kept = job.id in self._job_index.ids
        if not is_kept and pending.end_ns > self._state.woke_ns:
            return False
        waiting.popleft()
        self.bytes -= size_of(job)
        if is_kept:
            pending.done()
        else:
            pending.fail(NoQuorumError("this hub was paused, and the deadline has passed", where=self._state.id))
        return True

    def _propose_page(
        self, queue: QueueIndex, waiting: deque[tuple[Job, PendingReply]], consumers: deque[Consumer] | None
    ) -> None:
        """Propose one page with the first waiting jobs."""
        slot = self._choose_slot(queue.name, is_ordered=any(job.key for job, _ in waiting), is_lone=len(waiting) == 1)
        if slot is None:
            while waiting:
                job, pending = waiting.popleft()
                self.bytes -= size_of(job)
                pending.fail(OverloadedError(f"queue storage of {self._consensus.pool} is full ({PLACES_MAX} pages)"))
            return
        before = slot.page if slot.unfinished else self._job_index.next_page(slot, queue.name, self._state.wall_ms)
        proposed = OpenProposal(slot, queue.name, [], SlotChange())
        size = 0
        while waiting and len(before.jobs) + len(proposed.jobs) < JOBS_MAX:
            if self._skip(waiting):
                continue
            size += _size(waiting[0][0])
            if proposed.jobs and size > PAGE_BYTES_MAX:
                break
            proposed.jobs.append(waiting.popleft())
        jobs = [job for job, _ in proposed.jobs]
        self.bytes -= total_size(jobs)
        deliveries = before.deliveries
        if consumers and not (queue.ready or queue.unconfirmed or any(job.key or job.delay_ms for job in jobs)):
            deliveries = deliveries | self._deliver_with_page(consumers, before, len(jobs), proposed.change)
        page = Page(before.number, queue.name, (*before.jobs, *jobs), deliveries, before.former)
        self._consensus.propose(f"{PAGE_PREFIX}{slot.number}", encode(page), slot.page_index, proposed)

    def _deliver_with_page(
        self, consumers: deque[Consumer], before: Page, count: int, change: SlotChange
    ) -> dict[int, DeliveryState]:
        """Assign the new jobs of a page to waiting workers. Return the delivery states of these jobs."""
        found: dict[int, DeliveryState] = {}
        first, end = len(before.jobs), len(before.jobs) + count
        while consumers and first < end:
            consumer = consumers.popleft()
            positions = list(range(first, min(first + consumer.take.most, end)))
            found |= {each: UNDELIVERED.delivered(consumer.take, is_first=each == first) for each in positions}
            consumer.proposed_ns = self._state.now_ns
            change.claims.append((consumer, before.number, positions))
            first += len(positions)
        return found

    def _choose_slot(self, name: str, *, is_ordered: bool, is_lone: bool) -> PageSlot | None:
        """Return the slot of the queue's last page if that is short, else a vacant one, else None.

        Of the longest vacant slots, a hub prefers its own ones. The order of jobs with keys is that of the pages, so
        only the newest page of any hub takes them.
        """
        index = self._job_index
        last, pages = index.slots.get(self._last.get(name, -1)), len(index.slots) - len(index.vacant)
        if is_ordered:
            last = index.tail(name) if pages >= BACKLOG_PAGES and not self._consensus.is_putting(name) else None
        if last is not None and last.unfinished and last.page.queue == name:
            jobs, saves_work = last.page.jobs, is_lone and pages < LONE_PAGES
            jobs_max, bytes_max = (LONE_JOBS_MAX, LONE_BYTES_MAX) if saves_work else (JOBS_MAX, APPEND_BYTES_MAX)
            is_short = len(jobs) < jobs_max and sum(map(_size, jobs)) < bytes_max
            if is_short and not self._consensus.is_putting(name, last):
                return last
        free = index.vacant_slots()
        if len(free) <= (0 if name.endswith(DEAD_LETTER_SUFFIX) else RESERVED_SLOTS):
            return None
        if len(self._last) > 2 * len(self._job_index.queues):  # only queues with jobs have a last page
            self._last = {each: at for each, at in self._last.items() if each in self._job_index.queues}
        self._last[name] = number = self._state.rng.choice([it for it in free if index.slots[it].is_own] or free)
        del self._job_index.vacant[number]
        return self._job_index.slots[number]

    def on_refused(self, proposed: OpenProposal, *, is_taken: bool, has_room: bool) -> None:
        """Handle an uncommitted page: retry in another slot if another hub took this one, else fail its jobs."""
        if is_taken:
            self._jobs.setdefault(proposed.queue, deque()).extendleft(reversed(proposed.jobs))
            self.bytes += total_size(job for job, _ in proposed.jobs)
            return
        self._job_index.update_vacancy(proposed.slot)
        pool = self._consensus.pool
        error: MpregError = NoQuorumError("the pool did not commit in time", where=pool)
        if not has_room:
            error = OverloadedError("the pool's consensus engine has no room for more jobs", where=pool)
        for _, pending in proposed.jobs:
            pending.fail(error)


def _size(job: Job) -> int:
    """Return the bytes of a job's content and key."""
    return job.content_bytes + len(job.key.encode())
