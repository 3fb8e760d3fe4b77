"""Deduplication of jobs by their ids, from what the engine has decided.

A producer whose hub fails enqueues the same jobs at another hub. The engine may commit both pages, in any order,
because they are in different slots. So each hub applies these rules to the decisions:

1. A hub delivers a job only after a read barrier that began after it learned of the job, or if it learned of the job in
   the order of the engine's log. So a hub that delivers the later of two copies knows the earlier one.
2. No copy is delivered while another one is live. The copy with the worse rank is discarded by a compare-and-swap of
   its delivery state. A rank only improves, so two hubs never discard both copies.
3. A copy of an acknowledged job is discarded. A page carries the ids that were acknowledged in its slot before
   (`Page.former`). These are the deduplication window.
"""

from bisect import bisect_left
from collections.abc import Iterator
from operator import neg
from typing import Literal

from mpreg_queues.records import UNDELIVERED, Page
from mpreg_queues.slot import PageSlot

FORMER_MIN = 64
"""A page remembers this many acknowledged jobs of its slot, and further ones that are recent. Others count as new."""

FORMER_MAX = 4_096
"""Most ids that a page remembers. Slots are used in turn, so no slot gets such a share of the recent jobs."""


class DeduplicationIndex:
    """The ids of the jobs in all pages, and those that the pages remember. `contested` ids may have duplicates.

    `finished` counts the jobs that this hub has seen end. It is the clock by which remembered ids age.
    """

    def __init__(self) -> None:
        self._slots: dict[int, PageSlot] = {}  # job id -> slot of one copy
        self._more: dict[int, list[PageSlot]] = {}  # job id -> slots of further copies
        self._former: set[int] = set()
        self._since: dict[int, list[int]] = {}  # slot -> for each id of `Page.former`, `finished` when it came there
        self.contested: dict[int, None] = {}
        self.finished = 0

    def __contains__(self, job: int) -> bool:
        return job in self._slots or job in self._former

    def add(self, job: int, slot: PageSlot) -> None:
        """Record a new job of a page."""
        if job in self._slots:
            self.contested[job] = None
            self._more.setdefault(job, []).append(slot)
        else:
            self._slots[job] = slot
            if job in self._former:
                self.contested[job] = None

    def replace(self, slot: PageSlot, page: Page) -> None:
        """Update the index before `page` replaces the page of a slot."""
        for job in slot.page.jobs:
            if job.id in self._more:
                rest = [self._slots[job.id], *self._more.pop(job.id)]
                rest.remove(slot)
                self._slots[job.id] = rest.pop()
                if rest:
                    self._more[job.id] = rest
            else:
                del self._slots[job.id]
        before = slot.page.former
        new = page.former.index(before[0]) if before and before[0] in page.former else len(page.former)
        self._since[slot.number] = ([self.finished] * new + self._since.get(slot.number, []))[: len(page.former)]
        self._former.difference_update(before)
        self._former.update(page.former)
        self.contested.update(dict.fromkeys(filter(self._slots.__contains__, page.former)))

    def copies(self, job: int) -> Iterator[tuple[PageSlot, int]]:
        """Yield the slot and position of each copy of a job, live or not."""
        if job in self._slots:
            for slot in dict.fromkeys((self._slots[job], *self._more.get(job, ()))):
                yield from ((slot, position) for position, each in enumerate(slot.page.jobs) if each.id == job)

    def verdict(self, slot: PageSlot, position: int) -> Literal["give", "wait", "discard"]:
        """Decide whether an unfinished job may be delivered, must wait for a duplicate, or is to be discarded."""
        job = slot.page.jobs[position].id
        if job not in self.contested:
            return "give"
        copies = list(self.copies(job))
        if any(each.is_outdated for each, _ in copies):
            return "wait"
        others = [(each, at) for each, at in copies if (each, at) != (slot, position)]
        if job in self._former or any(each.delivery(at).is_acknowledged for each, at in others):
            return "discard"
        ranks = [_rank(each, at) for each, at in others if at in each.unfinished]
        if not ranks:
            return "give"
        may_be_with_worker = position in slot.invisible and slot.delivery(position) != UNDELIVERED
        return "discard" if min(ranks) < _rank(slot, position) and not may_be_with_worker else "wait"

    def former_of(self, slot: PageSlot, window: int) -> tuple[int, ...]:
        """Return `Page.former` for the next page of a slot whose jobs are all finished, newest first.

        An id is recent until `window` further jobs of the pool are finished.
        """
        page, found = slot.page, slot.all_deliveries()
        done = [job.id for position, job in enumerate(page.jobs) if found.get(position, UNDELIVERED).is_acknowledged]
        recent = bisect_left(self._since.get(slot.number, ()), window - self.finished, key=neg)
        return (*reversed(done), *page.former)[: min(max(FORMER_MIN, len(done) + recent), FORMER_MAX)]


def _rank(slot: PageSlot, position: int) -> tuple[int, int, int, int]:
    """Rank a copy. The lowest stays: a delivered one, then one enqueued for a waiting worker, then the oldest.

    Of two that were enqueued for waiting workers, the newer one was usually decided first, and its worker has it.
    """
    delivery, first = slot.delivery(position), slot.page.deliveries.get(position, UNDELIVERED)
    is_taken_back = first != UNDELIVERED and (delivery.change, delivery.attempts) == (first.change + 1, 0)
    if delivery.change > first.change and not is_taken_back:
        return 0, slot.page.number, slot.number, position
    if first != UNDELIVERED:
        return 1, -slot.page.number, slot.number, position
    return 2, slot.page.number, slot.number, position
