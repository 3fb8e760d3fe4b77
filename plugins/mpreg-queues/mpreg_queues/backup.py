"""Backup and restore of the jobs of a pool.

A restore must not lose a job, and it should not have a job done twice. So a backup has the pool's history id (its field
`memory`). If the pool still has this id, it knows which jobs were acknowledged since. If all disks of the pool were
lost, it has another id, and all jobs of the backup are enqueued again.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import batched, groupby
from typing import Any

from msgspec.structs import astuple

from mpreg_client.wire.jobs import DAY_MS, CopiedJob, JobId, Kept, NewJob, Put
from mpreg_core import Decided, MpregError, NoQuorumError
from mpreg_node.kernel.state import NodeState
from mpreg_queues.broker import QueueBroker
from mpreg_queues.records import HISTORY_ID_KEY, Origin, Origins, Page, encode, total_size
from mpreg_queues.room import Limits
from mpreg_queues.waiters import Reply

PART_BYTES = 256 * 1024


class QueueBackup:
    """Backup and restore for one pool. `name` is its history id, empty until one is decided."""

    def __init__(self, state: NodeState, broker: QueueBroker) -> None:
        self._state = state
        self._broker = broker
        self._waiting: list[Callable[[str], None]] = []
        self.name = ""
        self._decision_index = 0

    def get_history_id(self, new: str, reply: Callable[[str], None]) -> None:
        """Reply with the history id. If there is none yet, propose `new`."""
        if self.name:
            reply(self.name)
        else:
            self.rename(new, reply)

    def rename(self, new: str, reply: Callable[[str], None]) -> None:
        """Propose a new history id, because the pool may have lost decisions."""
        self._waiting.append(reply)
        self._broker.consensus.propose_untracked(HISTORY_ID_KEY, new.encode(), self._decision_index)

    def on_decided(self, event: Decided) -> None:
        """Learn the history id, and reply to those who wait for it."""
        if event.status == "committed":
            self.name, self._decision_index = event.value.decode(), event.index
            waiting, self._waiting = self._waiting, []
            for reply in waiting:
                reply(self.name)

    def held(self) -> Iterator[CopiedJob]:
        """Return a snapshot of the unfinished jobs, in order. The iterator may be read in later steps."""
        index = self._broker.job_index
        slots = [slot for slot in index.slots.values() if slot.unfinished]
        slots.sort(key=lambda slot: (slot.page.number, slot.number))
        pages = [(it.number, it.page, sorted(it.unfinished - index.dead_lettered(it, it.unfinished))) for it in slots]
        return (job for number, page, left in pages for job in _jobs(number, page, left))

    def needs(self, name: str, jobs: Sequence[CopiedJob], reply: Callable[[Any], None]) -> None:
        """Reply with the room that `restore` would take and the room that is left, by the name of each limit."""

        def measure(missing: Sequence[CopiedJob]) -> None:
            index, limits = self._broker.job_index, self._limits()
            size, times = total_size(missing), self._overcommit
            found = {f"bytes of jobs ({times} times `max_bytes`)": (size, limits.bytes - index.bytes)}
            for queue, count in Counter(job.queue for job in missing).items():
                limit = f"jobs in the queue {queue} ({times} times `max_jobs`)"
                found[limit] = count, limits.jobs - index.queue(queue).count
            reply(found)

        self._find_missing(name, jobs, measure, reply)

    def restore(self, name: str, jobs: Sequence[CopiedJob], reply: Reply) -> None:
        """Enqueue the jobs of a backup that this pool neither has nor has finished. `name` is its history id."""

        def enqueue(missing: Sequence[CopiedJob]) -> None:
            puts = [
                Put(queue, "pool", batch)
                for queue, group in groupby(missing, key=lambda job: job.queue)
                for batch in batched(map(self._new_job, group), self._broker.options().max_jobs, strict=False)
            ]
            origins = {job.id: Origin(job.identity, job.failure, job.topic) for job in missing}
            self._put_next(iter(puts), origins, reply, Kept())

        self._find_missing(name, jobs, enqueue, reply)

    def _new_job(self, job: CopiedJob) -> NewJob:
        delay_ms = min(DAY_MS, max(0, job.due_ms - self._state.wall_ms))
        return NewJob(job.id, job.payload, job.key, job.headers, job.name, delay_ms)

    def _find_missing(
        self, name: str, jobs: Sequence[CopiedJob], then: Callable[[Sequence[CopiedJob]], None], reply: Reply
    ) -> None:
        """Pass the missing jobs to `then`, after a read barrier. Without a quorum, `reply` gets the error."""

        def find(has_quorum: bool) -> None:
            if not has_quorum:
                message = "jobs need a quorum, and the pool did not respond in time; start its hubs, or recover it"
                reply(NoQuorumError(message, where=self._broker.consensus.pool, definite=True))
                return
            knows_acks, known = bool(name) and name == self.name, self._broker.job_index.ids
            then([job for job in jobs if job.id not in known and not (knows_acks and self._is_done(job.at))])

        self._broker.consensus.after_read(find)

    def _put_next(self, puts: Iterator[Put], origins: Origins, reply: Reply, outcome: object) -> None:
        """Enqueue one batch after the other, so that jobs of the same key keep their order."""
        put = next(puts, None)
        if isinstance(outcome, MpregError) or put is None:
            reply(outcome if isinstance(outcome, MpregError) else Kept())
            return
        self._broker.put(put, partial(self._put_next, puts, origins, reply), self._limits(), origins)

    @property
    def _overcommit(self) -> int:
        """The multiple of the limits that a restore may fill: all members may have filled the same room at once."""
        return max(2, self._broker.consensus.member_count)

    def _limits(self) -> Limits:
        options, times = self._broker.options(), self._overcommit
        return Limits(times * options.max_jobs, times * options.max_bytes, is_shared=False)

    def _is_done(self, at: JobId) -> bool:
        slot = self._broker.job_index.slot(at.place)
        return at.page < slot.page.number or (at.page == slot.page.number and at.position not in slot.unfinished)


def _jobs(slot: int, page: Page, left: Iterable[int]) -> Iterator[CopiedJob]:
    for position in left:
        job = page.jobs[position]
        if job.payload:  # else it is finished and compacted, and its ack has yet to arrive
            at, due_ms = JobId(slot, page.number, position), job.born_ms + job.delay_ms if job.delay_ms else 0
            yield CopiedJob(
                page.queue,
                job.id,
                job.payload,
                job.key,
                at,
                job.identity,
                job.headers,
                job.name,
                due_ms,
                job.failure,
                job.topic,
            )


def parts(jobs: Iterable[CopiedJob]) -> Iterator[list[tuple[Any, ...]]]:
    """Split jobs into parts of about `PART_BYTES`. A row ends with its last field that is not empty."""
    part: list[tuple[Any, ...]] = []
    size = 0
    for job in jobs:
        row = astuple(job)
        while not row[-1]:
            row = row[:-1]
        part.append(row)
        size += len(encode(row)) + 64
        if size >= PART_BYTES:
            yield part
            part, size = [], 0
    if part:
        yield part
