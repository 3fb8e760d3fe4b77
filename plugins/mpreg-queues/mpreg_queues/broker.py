"""Queue broker of one pool at one hub: enqueue, delivery with a visibility timeout, ack and redelivery.

A hub has no state of its own: all is decided by the pool's consensus engine, so any hub can take over at any moment. A
job takes three decisions: enqueue, delivery and ack. Each is batched, because all that arrives while the engine is busy
waits for the next decision. No caller gets a reply before its decision is made.

Updates of the delivery state are compare-and-swap (`Proposal.after`). If two hubs deliver the same job, one is refused.
A delivered job is visible again after its visibility timeout, which each hub counts from the moment when it learned of
the decision. The worker counts from before its request, so its own timeout always ends first.

A hub delivers a job only after a read barrier, when it knows all that was decided before the job: the earlier jobs of
the same key, and other copies of the job (`deduplication`). One barrier covers all jobs since the last one.
An engine that reports all decisions in one order (`Decided.is_ordered`) makes the barrier unnecessary.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf

from mpreg_client.wire.jobs import (
    DEAD_LETTER_SUFFIX,
    FOREVER,
    End,
    Given,
    GivenJob,
    JobId,
    Kept,
    Put,
    Settle,
    Take,
    decision_timeout_s,
    shortened_reason,
)
from mpreg_core import (
    NS_PER_MS,
    ConflictError,
    Decided,
    InvalidInputError,
    NoQuorumError,
    OverloadedError,
    ns,
)
from mpreg_core.units import NEVER_NS
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_queues.batcher import EnqueueBatcher
from mpreg_queues.compaction import PageCompactor
from mpreg_queues.consensus import DECISION_TIMEOUT_NS, ConsensusClient
from mpreg_queues.dead_letters import dead_letter_consumer
from mpreg_queues.job_index import JobIndex, QueueIndex
from mpreg_queues.options import QueueOptions
from mpreg_queues.recent_deliveries import RecentDeliveries
from mpreg_queues.records import (
    DELIVERIES_PREFIX,
    NO_ORIGIN,
    NO_ORIGINS,
    PAGE_PREFIX,
    REJECTED,
    UNDELIVERED,
    DeliveryState,
    DeliveryStates,
    Job,
    Origins,
    dead_letter_id,
    deliveries_decoder,
    encode,
    page_decoder,
)
from mpreg_queues.room import Limits
from mpreg_queues.slot import PageSlot
from mpreg_queues.waiters import Consumer, OpenProposal, PendingReply, Reply, SlotChange, ignore

HEAD_START_NS = 20 * NS_PER_MS
"""The hub that proposed a change may deliver its jobs first. The others wait this long, to avoid conflicts."""

BACKOFF_NS = 10 * NS_PER_MS
"""Base delay before a retry, after a lost compare-and-swap or a failed read barrier."""

SEARCH_READS, SEARCH_NS = 2, 3 * DECISION_TIMEOUT_NS
"""A take without a wait finds the queue empty after this many read barriers, each with this time limit."""

SEARCH_READS_MORE = 8
"""Further read barriers allowed while jobs are unconfirmed, or a duplicate is not yet discarded."""

UNCONFIRMED_MAX = 64
"""Unconfirmed jobs that are with workers need no read barrier. Above this number, one costs less than a scan."""

BEGUN_DELAY_NS = 100 * NS_PER_MS
"""Delay before recording that a worker has begun a prefetched job. Most jobs are acknowledged by then."""

CONSUMERS_MAX = 5_000
"""Workers that may wait at this hub."""


class QueueBroker:
    """Broker for the queues of one pool. `due_ns` is its next deadline; `on_wake` is called if that moves earlier."""

    def __init__(
        self, state: NodeState, stack: PoolStack, options: Callable[[], QueueOptions], on_wake: Callable[[int], None]
    ) -> None:
        self._state = state
        self.options = options
        self.job_index = JobIndex()
        self.consensus = ConsensusClient(state, stack)
        self._batcher = EnqueueBatcher(state, self.job_index, self.consensus)
        self._compactor = PageCompactor(state, self.job_index, self.consensus)
        self._begun: dict[int, list[tuple[End, str]]] = {}  # slot -> begun jobs and queues, proposed at `_begun_ns`
        self._begun_ns = NEVER_NS
        self._woke = 0, 0.0  # end of the last process pause, ns, and `JobIndex.turnover` then
        self._read_ns = 0  # earliest start of a read barrier, after a failed one
        self._consumers: dict[str, deque[Consumer]] = {}  # queue -> waiting consumers, next one first
        self._recent = RecentDeliveries()
        self._changes: dict[int, SlotChange] = {}  # slot -> changes that are not yet proposed
        self._backoff_until: dict[int, int] = {}  # slot -> no proposal before, ns; `NEVER_NS` while one is open
        self._timeouts: dict[int, int] = {}  # slot -> earliest end of a visibility timeout, ns
        self._on_wake = on_wake
        self.due_ns = NEVER_NS

    # Calls of programs

    def put(self, put: Put, reply: Reply, limits: Limits | None = None, origins: Origins = NO_ORIGINS) -> None:
        """Enqueue jobs, except those whose ids are known. `reply` also gets the error if they have no room.

        If this hub's process was paused, the producer may have retried at another hub. If the deduplication window may
        have passed since, the jobs are refused.
        """
        end_ns, is_late = self._state.now_ns + DECISION_TIMEOUT_NS, self.consensus.may_be_behind
        may_have_waited = self._state.now_ns < self._state.woke_ns + DECISION_TIMEOUT_NS
        turnover = self._turnover_before_waking() if is_late and may_have_waited else inf

        def add(has_quorum: bool) -> None:
            fresh = self.job_index.unknown(put.jobs)
            if refusal := self._batcher.refusal(put.queue, fresh, limits or Limits.of(self.options())):
                reply(refusal)
                return
            jobs = [Job.of(job, self._state.wall_ms, origins.get(job.id, NO_ORIGIN)) for job in fresh]
            if not jobs:
                reply(Kept())
            elif not has_quorum:
                reply(NoQuorumError("the pool did not respond in time", where=self.consensus.pool, definite=True))
            elif self.job_index.turnover >= turnover + 1:
                reply(
                    NoQuorumError(
                        "this hub was paused, and cannot tell whether the jobs were stored", where=self._state.id
                    )
                )
            else:
                self._batcher.add(put.queue, jobs, PendingReply(reply, len(jobs), end_ns))
                self._advance()

        if is_late or any(job.key for job in put.jobs):
            self.consensus.after_read(add)
        else:
            add(True)

    def _turnover_before_waking(self) -> float:
        """Return `JobIndex.turnover` at the end of the last process pause. Call this before each change of it."""
        if self._woke[0] != self._state.woke_ns:
            self._woke = self._state.woke_ns, self.job_index.turnover
        return self._woke[1]

    def take(self, take: Take, reply: Reply) -> Consumer:
        """Deliver jobs to a worker, now or as soon as there are some (a long poll). Raises `OverloadedError`."""
        if sum(map(len, self._consumers.values())) >= CONSUMERS_MAX:
            raise OverloadedError(f"{CONSUMERS_MAX} workers wait at this hub already; connect to another hub")
        now_ns = self._state.now_ns
        consumer = Consumer(take, reply, now_ns, now_ns + (take.wait_ms * NS_PER_MS or SEARCH_NS))
        self._consumers.setdefault(take.queue, deque()).append(consumer)
        self._wake(consumer.end_ns)
        self._advance()
        self._search(consumer, SEARCH_READS)
        return consumer

    def _search(self, consumer: Consumer, reads: int, has_quorum: bool = True) -> None:
        """For a take without a wait: run read barriers until this hub knows all jobs that it could deliver."""
        waiting = self._consumers.get(consumer.take.queue, ())
        if consumer.take.wait_ms or consumer not in waiting:
            return
        if not has_quorum:
            self._consumers[consumer.take.queue].remove(consumer)
            consumer.reply(NoQuorumError("the pool did not respond in time", where=self.consensus.pool))
        elif reads > 0 or (reads > -SEARCH_READS_MORE and self._is_unsettled(consumer.take.queue)):
            consumer.end_ns = self._state.now_ns + SEARCH_NS
            self.consensus.after_read(partial(self._search, consumer, reads - 1))
        else:
            consumer.end_ns = self._state.now_ns + 2 * HEAD_START_NS
            self._wake(consumer.end_ns)

    def _is_unsettled(self, queue: str) -> bool:
        return bool(self.job_index.queue(queue).unconfirmed or self.job_index.ids.contested)

    def settle(self, settle: Settle, reply: Reply) -> None:
        """Apply acks, nacks and new visibility timeouts from workers."""
        end_ns = self._state.now_ns + ns(decision_timeout_s(settle.within_ms))
        pending = PendingReply(reply, len(settle.ends), end_ns, queue=settle.queue)
        for end in settle.ends:
            if end.is_begun:
                self._begun.setdefault(end.id.place, []).append((end, settle.queue))
                self._begun_ns = min(self._begun_ns, self._state.now_ns + BEGUN_DELAY_NS)
                self._wake(self._begun_ns)
                pending.done()
            else:
                self._changes.setdefault(end.id.place, SlotChange()).ends.append((end, pending))
        self._advance()

    def claim(self, consumer: Consumer, slot: PageSlot, positions: list[int]) -> None:
        """Deliver particular jobs to a `mover`."""
        slot.claimed.update(positions)
        self._changes.setdefault(slot.number, SlotChange()).claims.append((consumer, slot.page.number, positions))
        self._advance()

    def leave(self, consumer: Consumer) -> None:
        """Cancel a take, and return the jobs that were delivered for it."""
        consumer.is_gone = True
        self._return_unseen(consumer, consumer.given)
        waiting = self._consumers.get(consumer.take.queue)
        if waiting is not None and consumer in waiting:
            waiting.remove(consumer)

    def withdraw(self, take: int, reply: Reply) -> None:
        """Return the jobs of a response that its worker never read. `leave` cancels a take without a response."""
        settle = self._recent.pop(take)
        if settle is None:
            reply(Kept())
        else:
            self.settle(settle, reply)

    def _return_unseen(self, consumer: Consumer, given: tuple[GivenJob, ...]) -> None:
        """Make jobs that no worker has begun visible at once, without counting the attempt."""
        if given:
            ends = tuple(job.unseen for job in given)
            self.settle(Settle(consumer.take.queue, consumer.take.scope, ends, consumer.take.within_ms), ignore)

    def dismiss(self) -> None:
        """End all waiting takes, so that their workers go to another hub. Called if this node drains or leaves the
        pool.
        """
        waiting = [consumer for consumers in self._consumers.values() for consumer in consumers]
        self._consumers.clear()
        for consumer in waiting:
            consumer.reply(Given() if consumer.take.wait_ms else self._state.refusal())

    def workers(self) -> dict[str, int]:
        """Return the number of waiting workers, by queue."""
        return {name: len(waiting) for name, waiting in self._consumers.items() if waiting}

    def clean(self) -> None:
        """Move jobs older than `max_age` to the dead-letter queue, and drop dead letters of that age.

        Each hub measures the age by its own monotonic clock.
        """
        self._compactor.clean()
        self._recent.expire(self._state.now_ns)
        if any(queue.unconfirmed for queue in self.job_index.queues.values()):
            self._read_barrier(list(self.job_index.queues.values()), self._dead_letter_expired)
        else:
            self._dead_letter_expired()

    def _dead_letter_expired(self) -> None:
        max_age = self.options().max_age
        for slot, positions in self.job_index.claim_expired(self._state.now_ns - ns(max_age)) if max_age else ():
            consumer = dead_letter_consumer(self, slot.page.queue, self._state.now_ns, is_expired=True)
            self._changes.setdefault(slot.number, SlotChange()).claims.append((consumer, slot.page.number, positions))
        self._advance()

    # Timers and decisions

    def _wake(self, at_ns: int) -> None:
        if at_ns < self.due_ns:
            self.due_ns = at_ns
            self._on_wake(at_ns)

    def on_deadline(self) -> None:
        """Expire visibility timeouts, long polls, backoffs, and proposals that the engine never ended."""
        now_ns = self._state.now_ns
        for number, at_ns in list(self._timeouts.items()):
            if at_ns <= now_ns:
                self._expire_timeouts(self.job_index.slots[number])
        self._backoff_until = {
            number: until_ns for number, until_ns in self._backoff_until.items() if until_ns > now_ns
        }
        for proposal in self.consensus.overdue():
            self.on_decided(Decided(proposal, "", b"", self._state.id, "timeout", {}))
        if self._begun_ns <= now_ns:
            self._begun_ns = NEVER_NS
            for number in list(self._begun):
                self._write_begun(number)
        self._advance()  # a job may have just become visible
        for consumer in [each for waiting in self._consumers.values() for each in waiting if each.end_ns <= now_ns]:
            self._consumers[consumer.take.queue].remove(consumer)
            consumer.reply(Given())
        consumers = (consumer.end_ns for waiting in self._consumers.values() for consumer in waiting)
        opens = (proposed.due_ns for proposed in self.consensus.open.values())
        times = [at_ns for at_ns in (self._read_ns, self._begun_ns, self._compactor.quiet_ns or 0) if at_ns > now_ns]
        self.due_ns = min(
            [NEVER_NS, *times, *self._timeouts.values(), *self._backoff_until.values(), *consumers, *opens]
        )

    def _write_begun(self, number: int) -> None:
        """Add the reports of begun jobs to the slot's next change. Nobody waits for that decision."""
        ends, end_ns = self._begun.pop(number, []), self._state.now_ns + DECISION_TIMEOUT_NS
        self._changes.setdefault(number, SlotChange()).ends.extend(
            (end, PendingReply(ignore, 1, end_ns, queue=queue)) for end, queue in ends
        )

    def _advance(self) -> None:
        """Make every proposal that can be made now."""
        self._batcher.advance(self._consumers)
        for slot, position in self.job_index.to_discard() if self.job_index.ids.contested else ():
            self._changes.setdefault(slot.number, SlotChange()).discards.add(position)
        if self._consumers or self._changes:
            self._advance_deliveries()
        self._compactor.advance()
        for proposed in self.consensus.open.values():
            self._wake(proposed.due_ns)

    def _advance_deliveries(self) -> None:
        """Give jobs to waiting workers, and propose the changes of all slots that are free for one."""
        has_missed = True
        while has_missed:  # a worker that missed its jobs is the first one to get others
            for name, waiting in self._consumers.items():
                if name in self.job_index.queues:
                    self._serve(self.job_index.queues[name], waiting)
            has_missed = False
            for number in list(self._changes):
                if number not in self._backoff_until and not self.consensus.is_busy:
                    has_missed |= self._propose_deliveries(self.job_index.slot(number), self._changes.pop(number))
        for name in [name for name, waiting in self._consumers.items() if not waiting]:
            del self._consumers[name]

    def on_decided(self, event: Decided) -> None:
        """Apply a decision of any hub. Raises `ValueError` or `MsgspecError` if it is malformed."""
        if event.status == "committed":
            visible_ns = self._state.now_ns + (0 if event.proposer == self._state.id else HEAD_START_NS)
            if event.key.startswith(PAGE_PREFIX):
                slot = self.job_index.slot(int(event.key[len(PAGE_PREFIX) :]))
                self._turnover_before_waking()
                page = page_decoder.decode(event.value)
                self.job_index.learn_page(slot, event.index, page, visible_ns, self._state.wall_ms)
                slot.is_own = event.proposer == self._state.id
                if event.is_ordered:
                    self.job_index.release(slot, page.number, slot.unconfirmed)
            else:
                slot = self.job_index.slot(int(event.key[len(DELIVERIES_PREFIX) :]))
                self.job_index.learn_deliveries(slot, event.index, deliveries_decoder.decode(event.value), visible_ns)
            self._expire_timeouts(slot)
        proposed = self.consensus.open.pop(event.proposal, None)
        if proposed is not None and not proposed.is_compaction:
            if proposed.queue:
                self.consensus.on_page_ended(proposed, others_wait=self._batcher.bytes > 0)
                self._on_page_decided(proposed, event)
            else:
                self._on_deliveries_decided(proposed, is_taken=event.status == "committed")
        self._advance()

    def _read_barrier(self, queues: list[QueueIndex], then: Callable[[], None]) -> None:
        """Confirm the jobs of these queues after a read barrier, and call `then`."""
        unconfirmed = [
            (slot, slot.page.number, set(slot.unconfirmed)) for it in queues for slot in it.unconfirmed.values()
        ]
        for queue in queues:
            queue.is_reading = True
        self.consensus.after_read(partial(self._release, queues, unconfirmed, then))

    def _release(
        self,
        queues: list[QueueIndex],
        unconfirmed: list[tuple[PageSlot, int, set[int]]],
        then: Callable[[], None],
        has_quorum: bool,
    ) -> None:
        for queue in queues:
            queue.is_reading = False
        if has_quorum:
            for slot, page, positions in unconfirmed:
                self.job_index.release(slot, page, positions)
            then()
        else:
            self._read_ns = self._state.now_ns + BACKOFF_NS
            self._wake(self._read_ns)

    def _expire_timeouts(self, slot: PageSlot) -> None:
        """Make the jobs of a slot visible whose timeout has ended, and schedule the next check."""
        next_ns = self.job_index.expire_timeouts(slot, self._state.now_ns)
        if next_ns is None:
            self._timeouts.pop(slot.number, None)
        else:
            self._timeouts[slot.number] = next_ns
            self._wake(next_ns)

    def _on_page_decided(self, proposed: OpenProposal, event: Decided) -> None:
        if event.status == "timeout" and any(pending.end_ns > self._state.now_ns for _, pending in proposed.jobs):
            self.consensus.open[event.proposal] = proposed  # the engine missed the decision, as after a restart
            self.consensus.after_read(partial(self._resolve_unknown_put, event.proposal, proposed))
            return
        is_taken = event.status == "rejected" and event.index > 0
        is_kept, has_room = event.status == "committed", event.status != "rejected"
        self._finish_put(proposed, is_kept=is_kept, is_taken=is_taken, has_room=has_room)

    def _resolve_unknown_put(self, proposal: str, proposed: OpenProposal, has_quorum: bool) -> None:
        """Finish a put whose proposal timed out. After a read barrier with a quorum, the slot shows its outcome."""
        if self.consensus.open.pop(proposal, None) is not None:  # else the jobs were given up meanwhile
            self.job_index.update_vacancy(proposed.slot)
            is_there = proposed.jobs[0][0] in proposed.slot.page.jobs
            self._finish_put(proposed, is_kept=has_quorum and is_there, is_taken=has_quorum, has_room=True)
            self._advance()

    def _finish_put(self, proposed: OpenProposal, *, is_kept: bool, is_taken: bool, has_room: bool) -> None:
        if is_kept:
            self._state.count("mpreg_jobs_total", len(proposed.jobs), step="put")
            for _, pending in proposed.jobs:
                pending.done()
            if proposed.change.claims and not proposed.slot.unconfirmed:
                self._deliver_with_put(proposed.slot, proposed.change, has_quorum=True)
            elif proposed.change.claims:
                self.consensus.after_read(partial(self._deliver_with_put, proposed.slot, proposed.change))
            return
        for consumer, _, _ in reversed(proposed.change.claims):
            self._requeue_consumer(proposed.slot, consumer, 0, [])
        self._batcher.on_refused(proposed, is_taken=is_taken, has_room=has_room)

    def _deliver_with_put(self, slot: PageSlot, change: SlotChange, has_quorum: bool) -> None:
        """Deliver the jobs that were assigned to workers by their own enqueue. Possible duplicates are returned."""
        for consumer, page, positions in change.claims:
            is_here = page == slot.page.number and not slot.is_outdated
            held = [each for each in positions if is_here and slot.delivery(each) == slot.page.deliveries.get(each)]
            if has_quorum:
                self.job_index.release(slot, page, positions)
            sure = [each for each in held if has_quorum and self.job_index.ids.verdict(slot, each) == "give"]
            self._return_unseen(consumer, _given(slot, page, sorted({*held}.difference(sure))))
            self._deliver(slot, consumer, page, sure)
        self._advance()

    def _on_deliveries_decided(self, proposed: OpenProposal, *, is_taken: bool) -> None:
        slot, change = proposed.slot, proposed.change
        del self._backoff_until[slot.number]
        if not is_taken:
            self._retry(slot, change)
            return
        done = sum([end.free_ms == FOREVER for end, _ in change.ends])
        self._state.count("mpreg_jobs_total", done, step="done")
        if change.discards:
            self._state.count("mpreg_jobs_total", len(change.discards), step="duplicate")
        if not slot.unfinished:
            self._compactor.on_finished(slot)
        elif done:
            self._compactor.on_partly_finished(slot)
        self._wake(self._compactor.quiet_ns or NEVER_NS)
        for _, pending in change.ends:
            pending.done()
        for consumer, page, positions in change.claims:
            self._deliver(slot, consumer, page, positions)

    # Delivery and ack

    def _serve(self, queue: QueueIndex, waiting: deque[Consumer]) -> None:
        """Claim visible jobs for waiting consumers. Jobs without attempts left go to the dead-letter consumer."""
        while waiting and (picked := self.job_index.claim(queue, waiting[0].take.most)):
            take = waiting[0].take
            slot, positions = picked
            is_dead = self.job_index.dead_lettered(slot, positions)
            if not queue.name.endswith(DEAD_LETTER_SUFFIX):
                found = slot.all_deliveries()
                is_dead |= {each for each in positions if found.get(each, UNDELIVERED).charged >= take.attempts}
            claims = self._changes.setdefault(slot.number, SlotChange()).claims
            if is_dead:
                mover = dead_letter_consumer(self, queue.name, self._state.now_ns)
                claims.append((mover, slot.page.number, sorted(is_dead)))
                positions = [each for each in positions if each not in is_dead]
            if positions:
                claims.append((waiting.popleft(), slot.page.number, positions))
        if waiting and not queue.is_reading and self._read_ns <= self._state.now_ns and _waits_for_read(queue):
            self._read_barrier([queue], self._advance)

    def _propose_deliveries(self, slot: PageSlot, change: SlotChange) -> bool:
        """Propose new delivery states, and reply at once where none is needed. True if a worker missed its jobs."""
        found, proposed = slot.all_deliveries(), SlotChange()
        for end, pending in change.ends:
            self._apply_end(slot, end, pending, found, proposed)
        for position in slot.unfinished.intersection(change.discards):
            delivery = slot.delivery(position)
            if found.get(position, UNDELIVERED) == delivery and self.job_index.ids.verdict(slot, position) == "discard":
                found[position] = delivery.next(FOREVER, 0)
                proposed.discards.add(position)
        has_missed = False
        for consumer, page, positions in change.claims:
            free = _still_free(slot, page, positions, found)
            if consumer.is_gone or not free:
                self._requeue_consumer(slot, consumer, page, positions)
                has_missed = True
                continue
            self.job_index.unclaim(slot, page, set(positions).difference(free))
            for position in free:
                found[position] = consumer.delivered(found.get(position, UNDELIVERED), is_first=position == free[0])
            consumer.proposed_ns = self._state.now_ns
            proposed.claims.append((consumer, page, free))
        if proposed.ends or proposed.claims or proposed.discards:
            self._backoff_until[slot.number] = NEVER_NS  # until this is decided
            value = encode(DeliveryStates(slot.page.number, found))
            key, timeout_ns = f"{DELIVERIES_PREFIX}{slot.number}", _timeout_ns(proposed, self._state.now_ns)
            self.consensus.propose(key, value, slot.deliveries_index, OpenProposal(slot, "", [], proposed), timeout_ns)
        return has_missed

    def _apply_end(
        self, slot: PageSlot, end: End, pending: PendingReply, found: dict[int, DeliveryState], proposed: SlotChange
    ) -> None:
        """Add a worker's ack, nack or new timeout to `found`, unless it is stale or must wait."""
        page, delivery = slot.page.number, found.get(end.id.position, UNDELIVERED)
        is_late_ack = end.free_ms == FOREVER and (end.id.page < page or end.attempt < delivery.attempts)
        if pending.end_ns <= self._state.now_ns:
            pending.fail(NoQuorumError("the pool did not commit in time", where=self.consensus.pool))
        elif end.id.page == page and delivery != slot.delivery(
            end.id.position
        ):  # the engine may yet refuse that change
            self._changes.setdefault(slot.number, SlotChange()).ends.append((end, pending))
        elif end.id.page > page or slot.deliveries_page > page:  # this hub has not learned the page
            self.consensus.after_read(lambda _: self._retry(slot, SlotChange(ends=[(end, pending)])))
        elif end.id.page == page and slot.page.queue != pending.queue:  # the caller was authorized for that name
            pending.fail(InvalidInputError(f"expected a job of the queue {pending.queue!r:.80}, got one of another"))
        elif end.is_begun:
            if end.id.page == page and delivery.is_ahead and delivery.attempts == end.attempt:
                left_ns = max(0, slot.invisible.get(end.id.position, 0) - self._state.now_ns)
                found[end.id.position] = DeliveryState(
                    delivery.change, delivery.attempts, -(-left_ns // NS_PER_MS), delivery.spared
                )
                proposed.ends.append((end, pending))
        elif is_late_ack and dead_letter_id(end.id) in self.job_index.ids:  # it has moved to the dead-letter queue
            pending.dead += (end.id,)
            pending.done()
        elif is_late_ack and end.id.page == page and _would_overtake(end, slot):
            pending.taken += (end,)
            pending.done()
        elif end.id.page == page and end.free_ms == FOREVER and not delivery.is_acknowledged:
            found[end.id.position] = delivery.next(
                FOREVER, max(1, delivery.attempts)
            )  # also if it was discarded meanwhile
            proposed.ends.append((end, pending))
        elif end.id.page < page or end.free_ms == FOREVER or delivery.is_done or not _is_held_by(end, delivery):
            if end.must:
                pending.fail(
                    ConflictError("the job's visibility timeout expired, and another worker has it or finished it")
                )
            pending.done()
        else:
            reason = "" if end.must or end.unseen else shortened_reason(end.reason) or REJECTED
            found[end.id.position] = delivery.next(end.free_ms, delivery.attempts - bool(end.unseen), reason)
            proposed.ends.append((end, pending))

    def _requeue_consumer(self, slot: PageSlot, consumer: Consumer, page: int, positions: list[int]) -> None:
        """Drop a consumer's claim, and put the consumer first in line for other jobs."""
        self.job_index.unclaim(slot, page, positions)
        if not consumer.is_worker:
            consumer.reply(Given())
        elif not consumer.is_gone:
            self._consumers.setdefault(consumer.take.queue, deque()).appendleft(consumer)
            self._search(consumer, SEARCH_READS)

    def _retry(self, slot: PageSlot, change: SlotChange) -> None:
        """Retry a change after a random backoff, but not while another change of the slot is being decided."""
        for consumer, page, positions in change.claims:
            self._requeue_consumer(slot, consumer, page, positions)
        if change.ends:
            self._changes.setdefault(slot.number, SlotChange()).ends.extend(change.ends)
        backoff_ns = round(BACKOFF_NS * self._state.rng.uniform(0.2, 2))
        self._backoff_until[slot.number] = max(self._backoff_until.get(slot.number, 0), self._state.now_ns + backoff_ns)
        self._wake(self._backoff_until[slot.number])

    def _deliver(self, slot: PageSlot, consumer: Consumer, page: int, positions: list[int]) -> None:
        """Send a consumer the jobs whose delivery was decided."""
        slot.claimed.difference_update(positions)
        given = _given(slot, page, positions)
        if consumer.is_gone and given:
            self._return_unseen(consumer, given)
        elif given:
            if consumer.is_worker or not slot.page.queue.endswith(DEAD_LETTER_SUFFIX):
                self._state.count("mpreg_jobs_total", len(given), step="given" if consumer.is_worker else "dead")
            consumer.given = given
            self._recent.add(consumer.take, given, self._state.now_ns)
            consumer.reply(Given(consumer.given, (consumer.proposed_ns - consumer.since_ns) // NS_PER_MS))
        else:
            self._requeue_consumer(slot, consumer, page, [])


def _timeout_ns(change: SlotChange, now_ns: int) -> int:
    """Return the longest time that a worker allows for the decision of a change."""
    within_ms = max([it.take.within_ms for it, _, _ in change.claims if it.is_worker], default=0)
    return max([ns(decision_timeout_s(within_ms)), *(pending.end_ns - now_ns for _, pending in change.ends)])


def _given(slot: PageSlot, page: int, positions: list[int]) -> tuple[GivenJob, ...]:
    """Return jobs in their wire form. One that was acknowledged at another hub meanwhile is left out."""
    given, found = [], slot.all_deliveries()
    for position in positions if page == slot.page.number else ():
        job, delivery = slot.page.jobs[position], found.get(position, UNDELIVERED)
        if not delivery.is_done:
            at = JobId(slot.number, page, position)
            given.append(
                GivenJob(
                    at,
                    job.payload,
                    delivery.attempts,
                    job.key,
                    job.born_ms,
                    delivery.change,
                    delivery.spared,
                    delivery.is_ahead,
                    job.identity,
                    job.headers,
                    job.failure,
                    job.topic,
                )
            )
    return tuple(given)


def _waits_for_read(queue: QueueIndex) -> bool:
    """True if an unconfirmed job is with no worker, or if there are too many unconfirmed jobs to scan."""
    unconfirmed = ((slot, position) for slot in queue.unconfirmed.values() for position in slot.unconfirmed)
    return any(
        count >= UNCONFIRMED_MAX or position not in slot.invisible or not slot.delivery(position).visibility_timeout_ms
        for count, (slot, position) in enumerate(unconfirmed)
    )


def _still_free(slot: PageSlot, page: int, positions: list[int], found: dict[int, DeliveryState]) -> list[int]:
    """Return the claimed jobs that no other hub has delivered since, and that no late ack has finished."""
    if page != slot.page.number or slot.is_outdated:
        return []
    return [each for each in positions if each not in slot.invisible and not (each in found and found[each].is_done)]


def _would_overtake(end: End, slot: PageSlot) -> bool:
    """True if a late acknowledgement would free the next job of a key while another worker has this one."""
    return end.may_fail and end.id.position in slot.invisible and bool(slot.page.jobs[end.id.position].key)


def _is_held_by(end: End, delivery: DeliveryState) -> bool:
    """True if the job was not redelivered since this worker got it."""
    if end.unseen:
        return delivery.change == end.unseen
    return delivery.attempts == end.attempt
