"""Show, purge and requeue: the calls by which operators handle stored jobs.

Each begins with a read barrier, so that any hub sees all jobs that were put before. A purge is an ack, and a requeue is
a move (`dead_letters`). So they store nothing new, and a hub may die at any moment.
"""

from collections.abc import Callable, Iterator

from mpreg_client.wire.jobs import (
    DEAD_LETTER_SUFFIX,
    Answer,
    End,
    GivenJob,
    JobId,
    Kept,
    Remove,
    Removed,
    Settle,
    Show,
    Shown,
    ShownJob,
)
from mpreg_core import InvalidInputError, MpregError, NoQuorumError
from mpreg_node.kernel.state import NodeState
from mpreg_queues.batcher import PAGE_BYTES_MAX
from mpreg_queues.broker import QueueBroker
from mpreg_queues.dead_letters import move, mover
from mpreg_queues.job_index import JobIndex
from mpreg_queues.records import TIMED_OUT, encode
from mpreg_queues.slot import PageSlot
from mpreg_queues.waiters import Reply


def show(state: NodeState, broker: QueueBroker, call: Show, reply: Reply) -> None:
    """Reply with a page of jobs."""
    _after_read(broker, reply, lambda: reply(_page(broker.job_index, call, state.wall_ms)))


def _page(index: JobIndex, call: Show, wall_ms: int) -> Shown:
    after = (call.after.page, call.after.place, call.after.position) if call.after else (0, 0, 0)
    jobs: list[ShownJob] = []
    size, last = 0, None
    for slot in index.slots_of(call.queue):
        for position in _selected(slot, call.id) if slot.page.number >= after[0] else ():
            if (slot.page.number, slot.number, position) <= after:
                continue
            if len(jobs) == call.limit or size >= PAGE_BYTES_MAX:
                return Shown(tuple(jobs), last)
            jobs.append(_shown(slot, position, wall_ms))
            size, last = size + len(encode(jobs[-1])), JobId(slot.number, slot.page.number, position)
    return Shown(tuple(jobs))


def _shown(slot: PageSlot, position: int, wall_ms: int) -> ShownJob:
    job, delivery, state = slot.page.jobs[position], slot.delivery(position), slot.state(position)
    has_timed_out = state == "waiting" and delivery.visibility_timeout_ms
    return ShownJob(
        id=job.shown_id,
        state=state,
        payload=job.payload,
        key=job.key,
        headers=job.headers,
        attempts=job.failure.attempts if job.failure else delivery.charged,
        reason=job.failure.reason if job.failure else delivery.reason or (TIMED_OUT if has_timed_out else ""),
        age_s=max(0, wall_ms - job.born_ms) / 1000,
        identity=job.identity,
        topic=job.topic,
    )


def remove(state: NodeState, broker: QueueBroker, call: Remove, reply: Reply) -> None:
    """Purge or requeue the selected jobs of the oldest page that has any. Raises `InvalidInputError`."""
    if call.requeues and not call.queue.endswith(DEAD_LETTER_SUFFIX):
        raise InvalidInputError(f"expected a dead-letter queue to requeue from, got {call.queue!r:.80}")

    def begin() -> None:
        slots, until_ms, skipped = broker.job_index.slots_of(call.queue), call.until_ms, 0
        if until_ms is None:
            until_ms = max((job.born_ms for slot in slots for job in slot.page.jobs), default=0)
        for slot in slots:
            selected = [each for each in _selected(slot, call.id) if slot.page.jobs[each].born_ms <= until_ms]
            if free := [each for each in selected if _is_free(broker.job_index, slot, each, call)]:
                removal = _Removal(broker, slot, until_ms, reply)
                return removal.requeue(free, state.now_ns) if call.requeues else removal.purge(free)
            skipped += len(selected)
        return reply(Removed(skipped=skipped))

    _after_read(broker, reply, begin)


def _is_free(index: JobIndex, slot: PageSlot, position: int, call: Remove) -> bool:
    if position in slot.claimed:
        return False
    if call.requeues:
        return slot.state(position) == "waiting" and index.ids.verdict(slot, position) == "give"
    return slot.state(position) != "working"


class _Removal:
    """The removal of some jobs of one slot."""

    def __init__(self, broker: QueueBroker, slot: PageSlot, until_ms: int, reply: Reply) -> None:
        self._broker = broker
        self._slot = slot
        self._queue = slot.page.queue
        self._until_ms = until_ms
        self._reply = reply
        self._count = 0

    def purge(self, positions: list[int]) -> None:
        slot, self._count = self._slot, len(positions)
        ids = (JobId(slot.number, slot.page.number, each) for each in positions)
        ends = tuple(End(at, slot.delivery(at.position).attempts, may_fail=True) for at in ids)
        self._broker.settle(Settle(self._queue, "pool", ends), self._finish)

    def requeue(self, positions: list[int], now_ns: int) -> None:
        """Move the jobs. If one is unconfirmed, confirm them instead, for the next call: see `deduplication`."""
        slot, page = self._slot, self._slot.page.number

        def confirm() -> None:
            self._broker.job_index.release(slot, page, positions)
            self._finish(Kept())

        if slot.unconfirmed.isdisjoint(positions):
            self._broker.claim(mover(self._queue, now_ns, self._move), slot, positions)
        else:
            _after_read(self._broker, self._reply, confirm)

    def _move(self, given: tuple[GivenJob, ...]) -> None:
        self._count = len(given)
        if given:
            move(self._broker, self._queue, given, self._finish)
        else:
            self._finish(Kept())

    def _finish(self, outcome: Answer | MpregError) -> None:
        if isinstance(outcome, Kept):
            outcome = Removed(self._count - len(outcome.dead) - len(outcome.taken), self._until_ms)
        self._reply(outcome)


def _selected(slot: PageSlot, id: str | None) -> Iterator[int]:
    """Yield the positions of a slot's jobs. One without a payload is finished, and its ack has yet to arrive."""
    jobs = slot.page.jobs
    return (at for at in sorted(slot.unfinished) if jobs[at].payload and (id is None or jobs[at].shown_id == id))


def _after_read(broker: QueueBroker, reply: Reply, then: Callable[[], None]) -> None:
    error = NoQuorumError("the pool did not respond in time", where=broker.consensus.pool)
    broker.consensus.after_read(lambda has_quorum: then() if has_quorum else reply(error))
