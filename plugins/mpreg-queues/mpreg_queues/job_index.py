"""In-memory index of a pool's jobs, built from the pages and delivery states that consensus has decided.

All hubs of the pool build the same index, some a moment later. So any of them can enqueue, deliver and acknowledge. If
two hubs change the same slot at once, the engine accepts the first change, and the other hub retries.
"""

from bisect import insort
from collections import deque
from collections.abc import Iterable, Iterator
from heapq import heappop, heappush
from itertools import islice

from mpreg_client.wire.jobs import FOREVER, JOBS_MAX, PLACES_MAX, JobId, NewJob
from mpreg_core import NS_PER_MS
from mpreg_queues.deduplication import FORMER_MIN, DeduplicationIndex
from mpreg_queues.records import DeliveryState, DeliveryStates, Page, dead_letter_id, size_of, total_size
from mpreg_queues.slot import PageSlot

type JobRef = tuple[int, int, int]
"""Page number, slot number and position of a job. The oldest job sorts first."""

SLOT_CHOICES = 8
"""A new page goes to one of this many vacant slots, at random, so that two hubs rarely choose the same one."""

VACANT_MIN = 256
"""Vacant slots that are used in turn. Each remembers ids of finished jobs: see `deduplication`."""


class QueueIndex:
    """The unfinished jobs of one queue. `count`, `bytes` and `pages` are their number, their size and their slots."""

    __slots__ = ("active_ns", "by_key", "bytes", "count", "is_reading", "name", "pages", "ready", "tail", "unconfirmed")

    def __init__(self, name: str) -> None:
        self.name = name
        self.count = self.bytes = self.pages = 0
        self.active_ns = 0
        """When a worker last had one of the jobs, or the delay of a nak ended."""
        self.ready: list[JobRef] = []
        """Min-heap of candidates for delivery. Entries may be stale or repeated, so `JobIndex.claim` checks each."""
        self.by_key: dict[str, deque[JobRef]] = {}
        """Ordering key -> its unfinished jobs, oldest first, never empty. Only the first one may be delivered."""
        self.unconfirmed: dict[int, PageSlot] = {}
        """The slots that have `PageSlot.unconfirmed` jobs, by number."""
        self.tail = 0, 0
        """Page number and slot number of the newest page."""
        self.is_reading = False
        """True while a read barrier for these slots is under way."""


class JobIndex:
    """The slots and queues of a pool.

    `newest` is the highest page number seen or proposed. `bytes` and `pages` are the size and the slots of all
    unfinished jobs.
    """

    def __init__(self) -> None:
        self.slots: dict[int, PageSlot] = {}
        self.queues: dict[str, QueueIndex] = {}
        self.newest = self.bytes = self.pages = 0
        self.turnover = 0.0
        """Deduplication windows that have passed; it never decreases.

        It grows by 1 for as many new jobs as the pool remembers, and by 1 if this hub has missed a page.
        """
        self.ids = DeduplicationIndex()
        self.vacant: dict[int, None] = {}
        """Ordered set of the slots that may take a new page, the longest vacant one first."""
        self._next = 0  # all slots with lower numbers exist

    def unknown(self, jobs: Iterable[NewJob]) -> list[NewJob]:
        """Return the jobs that are no duplicates: no page has or remembers their ids."""
        return [job for job in jobs if job.id not in self.ids]

    def dead_lettered(self, slot: PageSlot, positions: Iterable[int]) -> set[int]:
        """Return those of the jobs whose dead letter is stored. An unfinished one only lacks the hub's ack."""
        found = slot.all_deliveries()
        delivered = [each for each in positions if each in found and found[each].attempts]
        return {each for each in delivered if dead_letter_id(JobId(slot.number, slot.page.number, each)) in self.ids}

    def slot(self, number: int) -> PageSlot:
        """Return the slot with this number, and create it if it is new."""
        found = self.slots.get(number)
        if found is None:
            found = self.slots[number] = PageSlot(number)
            self.vacant[number] = None
        return found

    def vacant_slots(self) -> list[int]:
        """Return the numbers of some slots that may take a new page."""
        while len(self.vacant) < VACANT_MIN and self._next < PLACES_MAX:
            self.slot(self._next)
            self._next += 1
        return list(islice(self.vacant, SLOT_CHOICES))

    def next_page(self, slot: PageSlot, queue: str, wall_ms: int) -> Page:
        """Return an empty page that may follow in a vacant slot."""
        self.newest = max(wall_ms, self.newest + 1)
        return Page(self.newest, queue, former=self.ids.former_of(slot, VACANT_MIN * FORMER_MIN))

    def queue(self, name: str) -> QueueIndex:
        """Return the index of a queue. An empty one is not stored, because callers may name any number of queues."""
        return self.queues.get(name) or QueueIndex(name)

    def slots_of(self, queue: str) -> list[PageSlot]:
        """Return the slots with unfinished jobs of a queue, oldest page first."""
        slots = (slot for slot in self.slots.values() if slot.unfinished and slot.page.queue == queue)
        return sorted(slots, key=lambda slot: (slot.page.number, slot.number))

    def tail(self, name: str) -> PageSlot | None:
        """Return the slot of a queue's newest page, unless that page was replaced."""
        page, number = self.queue(name).tail
        return self.slots[number] if page and self.slots[number].page.number == page else None

    # Decisions of the engine

    def learn_page(self, slot: PageSlot, index: int, page: Page, visible_ns: int, wall_ms: int) -> None:
        """Apply a decided page. Its new jobs are invisible until `visible_ns` and for their delay.

        They are unconfirmed until `release`.
        """
        if index <= slot.page_index:
            return
        slot.page_index = index
        self.newest = max(self.newest, page.number)
        learned = len(slot.page.jobs)
        if page.number != slot.page.number:
            self.turnover += len(page.former) >= FORMER_MIN and page.former[-1] not in self.ids
            self.ids.replace(slot, page)
            self._clear(slot)
            learned = 0
        queue = self.queue(page.queue)
        # Compaction drops payloads whose acks have yet to arrive here.
        if shrunk := [each for each in slot.unfinished if not page.jobs[each].payload]:
            self._add_bytes(queue, sum(size_of(page.jobs[each]) - size_of(slot.page.jobs[each]) for each in shrunk))
        slot.page = page
        if learned < len(page.jobs):
            self._add_jobs(slot, queue, learned, visible_ns, wall_ms)
            self._apply(slot, queue, [it for it in slot.all_deliveries().items() if it[0] >= learned], visible_ns)
        self.update_vacancy(slot)

    def _add_jobs(self, slot: PageSlot, queue: QueueIndex, first: int, visible_ns: int, wall_ms: int) -> None:
        """Index the jobs of a slot's page from the position `first` on."""
        page = slot.page
        jobs, positions = page.jobs[first:], range(first, len(page.jobs))
        self.queues[page.queue] = queue
        self.turnover += len(jobs) / (VACANT_MIN * FORMER_MIN)
        queue.unconfirmed[slot.number] = slot
        queue.tail = max(queue.tail, (page.number, slot.number))
        queue.count += len(jobs)
        self._add_bytes(queue, total_size(jobs))
        self._add_pages(queue, not slot.unfinished)
        slot.unfinished.update(positions)
        slot.unconfirmed.update(positions)
        for position, job in enumerate(jobs, first):
            self.ids.add(job.id, slot)
            due_ns = visible_ns + job.delay_left_ms(wall_ms) * NS_PER_MS if job.delay_ms else visible_ns
            slot.invisible[position] = due_ns
            slot.learned_ns.append(due_ns)
            if job.key:
                self._insert(queue.by_key.setdefault(job.key, deque()), (page.number, slot.number, position))

    def _insert(self, fifo: deque[JobRef], ref: JobRef) -> None:
        """Add a job to those of its key. One whose put was slow does not overtake a job that a worker has."""
        has_begun = bool(fifo) and self.slots[fifo[0][1]].delivery(fifo[0][2]).attempts > 0
        insort(fifo, ref, lo=int(has_begun))

    def release(self, slot: PageSlot, page: int, positions: Iterable[int]) -> None:
        """Confirm jobs: a read barrier has shown this hub all that was decided before them."""
        if page == slot.page.number:
            queue = self.queue(slot.page.queue)
            for position in slot.unconfirmed.intersection(positions):
                slot.unconfirmed.remove(position)
                if position not in slot.invisible:  # else `expire_timeouts` makes it a candidate
                    heappush(queue.ready, (page, slot.number, position))
            if not slot.unconfirmed:
                queue.unconfirmed.pop(slot.number, None)

    def learn_deliveries(self, slot: PageSlot, index: int, deliveries: DeliveryStates, visible_ns: int) -> None:
        """Apply decided delivery states. New visibility timeouts count from `visible_ns`."""
        if index <= slot.deliveries_index:
            return
        slot.deliveries_index = index
        before = slot.all_deliveries()
        slot.deliveries, slot.deliveries_page = deliveries.deliveries, deliveries.page
        if deliveries.page == slot.page.number:  # else they are of an old page, or the new one has not come here yet
            changed = [it for it in deliveries.deliveries.items() if before.get(it[0]) != it[1]]
            self._apply(slot, self.queue(slot.page.queue), changed, visible_ns)
            self.update_vacancy(slot)

    def _apply(
        self, slot: PageSlot, queue: QueueIndex, changed: Iterable[tuple[int, DeliveryState]], visible_ns: int
    ) -> None:
        """Apply new delivery states, each with its position, to the jobs that are unfinished."""
        done = []
        for position, delivery in changed:
            if position in slot.unfinished:
                queue.active_ns = visible_ns
                if delivery.visibility_timeout_ms == FOREVER:
                    done.append(position)
                else:
                    slot.invisible[position] = visible_ns + delivery.visibility_timeout_ms * NS_PER_MS
        if done:
            self._finish(slot, queue, done)

    def _finish(self, slot: PageSlot, queue: QueueIndex, positions: list[int]) -> None:
        """Remove finished jobs, and make the next job of each of their keys a candidate."""
        jobs = [slot.page.jobs[position] for position in positions]
        slot.unfinished.difference_update(positions)
        self._add_pages(queue, -(not slot.unfinished))
        slot.unconfirmed.difference_update(positions)
        if not slot.unconfirmed:
            queue.unconfirmed.pop(slot.number, None)
        queue.count -= len(jobs)
        self.ids.finished += len(jobs)
        if not queue.count:
            self.queues.pop(queue.name, None)
        elif len(queue.ready) > 2 * queue.count + JOBS_MAX:  # the workers are at other hubs
            queue.ready = sorted({ref for ref in queue.ready if self._is_unfinished(ref)})
        self._add_bytes(queue, -total_size(jobs))
        for position, job in zip(positions, jobs, strict=True):
            slot.invisible.pop(position, None)
            if job.key:
                fifo = queue.by_key[job.key]
                fifo.remove((slot.page.number, slot.number, position))
                if fifo:
                    heappush(queue.ready, fifo[0])
                else:
                    del queue.by_key[job.key]

    def _is_unfinished(self, ref: JobRef) -> bool:
        slot = self.slots[ref[1]]
        return ref[0] == slot.page.number and ref[2] in slot.unfinished

    def _add_bytes(self, queue: QueueIndex, size: int) -> None:
        queue.bytes += size
        self.bytes += size

    def _add_pages(self, queue: QueueIndex, count: int) -> None:
        queue.pages += count
        self.pages += count

    def _clear(self, slot: PageSlot) -> None:
        """Finish all jobs of a page that is being replaced. This hub may have missed some of their acks."""
        if slot.unfinished:
            self._finish(slot, self.queue(slot.page.queue), sorted(slot.unfinished))
        slot.claimed.clear()
        slot.learned_ns.clear()

    def update_vacancy(self, slot: PageSlot) -> None:
        """Mark a slot as vacant if all its jobs are finished, and as occupied if not."""
        if slot.unfinished:
            self.vacant.pop(slot.number, None)
        else:
            self.vacant[slot.number] = None

    # Visibility and claims

    def expire_timeouts(self, slot: PageSlot, now_ns: int) -> int | None:
        """Make jobs visible whose visibility timeout has ended. Return when the next one ends."""
        due = [position for position, visible_ns in slot.invisible.items() if visible_ns <= now_ns]
        if due:
            queue, found = self.queue(slot.page.queue), slot.all_deliveries()
            for position in due:
                del slot.invisible[position]
                if position in found and found[position].visibility_timeout_ms:
                    queue.active_ns = now_ns
                if position not in slot.unconfirmed:  # else `release` makes it a candidate
                    heappush(queue.ready, (slot.page.number, slot.number, position))
        return min(slot.invisible.values(), default=None)

    def claim(self, queue: QueueIndex, most: int) -> tuple[PageSlot, list[int]] | None:
        """Claim the oldest deliverable jobs of a queue, all in one slot."""
        while queue.ready:
            number, slot_number, _ = queue.ready[0]
            slot = self.slots[slot_number]
            found: list[int] = []
            while queue.ready and len(found) < most and queue.ready[0][:2] == (number, slot_number):
                ref = heappop(queue.ready)
                if self._is_free(queue, slot, ref):
                    slot.claimed.add(ref[2])
                    found.append(ref[2])
            if found:
                return slot, found
        return None

    def _is_free(self, queue: QueueIndex, slot: PageSlot, ref: JobRef) -> bool:
        number, _, position = ref
        if number != slot.page.number or position in slot.invisible or position in slot.claimed:
            return False
        if position not in slot.unfinished or position in slot.unconfirmed or slot.is_outdated:
            return False
        if self.ids.contested and self.ids.verdict(slot, position) != "give":
            return False
        key = slot.page.jobs[position].key
        return not key or queue.by_key[key][0] == ref

    def to_discard(self) -> Iterator[tuple[PageSlot, int]]:
        """Yield the duplicates to discard now. A job whose duplicates are gone becomes a candidate again."""
        for job in list(self.ids.contested):
            live = [(slot, position) for slot, position in self.ids.copies(job) if position in slot.unfinished]
            verdicts = [self.ids.verdict(slot, position) for slot, position in live]
            yield from (each for each, verdict in zip(live, verdicts, strict=True) if verdict == "discard")
            if verdicts in ([], ["give"]):
                del self.ids.contested[job]
                for slot, position in live:
                    heappush(self.queue(slot.page.queue).ready, (slot.page.number, slot.number, position))

    def claim_expired(self, before_ns: int) -> Iterator[tuple[PageSlot, list[int]]]:
        """Claim the visible jobs of which this hub learned before `before_ns`."""
        for slot in self.slots.values():
            if slot.unfinished and min(slot.learned_ns) < before_ns:
                old = {each for each in slot.unfinished if slot.learned_ns[each] < before_ns}
                found = sorted(old - slot.invisible.keys() - slot.claimed - slot.unconfirmed)
                found = [each for each in found if self.ids.verdict(slot, each) == "give"]
                slot.claimed.update(found)
                if found:
                    yield slot, found

    def unclaim(self, slot: PageSlot, page: int, positions: Iterable[int]) -> None:
        """Drop the claims on jobs that were not delivered."""
        if page == slot.page.number:
            queue = self.queue(slot.page.queue)
            for position in positions:
                slot.claimed.discard(position)
                heappush(queue.ready, (page, slot.number, position))
