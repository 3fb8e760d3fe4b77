"""Deduplication of jobs by their ids, from what the engine has decided.

A producer whose hub fails puts the same jobs at another hub. The engine may decide both pages, in any order, because
they are at different places. So each hub applies these rules to the decisions:

1. A hub gives a job away only after a read that began after it learned of the job. Of two copies, whoever gives away
   the later one therefore knows the earlier one.
2. Nobody gets a copy while another one is live. The copy with the worse rank is discarded by a compare-and-swap of its
   marks. A rank only improves, so two hubs never discard both copies.
3. A copy of a job that is done is discarded. A page carries the ids that were done at its place before (`Page.former`).
"""

from collections.abc import Iterator
from typing import Literal

from mpreg_queues.place import Place
from mpreg_queues.records import NO_MARK, Page

FORMER_MIN = 64
"""A page remembers so many done jobs of its place, or all of the page before. A copy of an older one is kept again."""


class Duplicates:
    """The ids of the jobs in all pages, and those that the pages remember. `contested` ones may have a live copy."""

    def __init__(self) -> None:
        self._places: dict[int, Place] = {}
        self._more: dict[int, list[Place]] = {}  # where the second and further copies are
        self._former: set[int] = set()
        self.contested: dict[int, None] = {}

    def __contains__(self, job: int) -> bool:
        return job in self._places or job in self._former

    def add(self, job: int, place: Place) -> None:
        """A page has a new job."""
        if job in self:
            self.contested[job] = None
        if job in self._places:
            self._more.setdefault(job, []).append(place)
        else:
            self._places[job] = place

    def replace(self, place: Place, page: Page) -> None:
        """The page of a place is about to be replaced by this one."""
        for job in place.page.jobs:
            if job.id in self._more:
                rest = [self._places[job.id], *self._more.pop(job.id)]
                rest.remove(place)
                self._places[job.id] = rest.pop()
                if rest:
                    self._more[job.id] = rest
            else:
                del self._places[job.id]
        self._former.difference_update(place.page.former)
        self._former.update(page.former)
        self.contested.update(dict.fromkeys(filter(self._places.__contains__, page.former)))

    def copies(self, job: int) -> Iterator[tuple[Place, int]]:
        """The places and positions of a job's copies, live or not."""
        if job in self._places:
            for place in dict.fromkeys((self._places[job], *self._more.get(job, ()))):
                yield from ((place, position) for position, each in enumerate(place.page.jobs) if each.id == job)

    def verdict(self, place: Place, position: int) -> Literal["give", "wait", "discard"]:
        """What to do with a job that is not done."""
        job = place.page.jobs[position].id
        if job not in self.contested:
            return "give"
        copies = list(self.copies(job))
        if any(each.is_outdated for each, _ in copies):
            return "wait"
        others = [(each, at) for each, at in copies if (each, at) != (place, position)]
        if job in self._former or any(each.mark(at).is_acknowledged for each, at in others):
            return "discard"
        ranks = [_rank(each, at) for each, at in others if at in each.left]
        if not ranks:
            return "give"
        may_be_with_worker = position in place.busy and place.mark(position) != NO_MARK
        return "discard" if min(ranks) < _rank(place, position) and not may_be_with_worker else "wait"


def former_of(place: Place) -> tuple[int, ...]:
    """`Page.former` for the next page of a place whose jobs are all done: the newest first."""
    page = place.page
    if not page.jobs:
        return page.former
    done = [job.id for position, job in enumerate(page.jobs) if place.mark(position).is_acknowledged]
    return (*reversed(done), *page.former)[: max(FORMER_MIN, len(done))]


def _rank(place: Place, position: int) -> tuple[int, int, int, int]:
    """The lowest copy stays: one that a worker got, then one that was put for a waiting worker, then the oldest.

    Of two that were put for waiting workers, the newer one was usually decided first, and its worker has it.
    """
    mark, first = place.mark(position), place.page.marks.get(position, NO_MARK)
    is_taken_back = first != NO_MARK and (mark.change, mark.attempts) == (first.change + 1, 0)
    if mark.change > first.change and not is_taken_back:
        return 0, place.page.number, place.number, position
    if first != NO_MARK:
        return 1, -place.page.number, place.number, position
    return 2, place.page.number, place.number, position
