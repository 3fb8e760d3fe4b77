"""What a hub knows of the jobs of a pool: every page and every mark that the engine has decided on.

All hubs of the pool know the same, a moment earlier or later. So any of them can take jobs in, give them to workers and
take back what workers say. If two hubs change the same place at once, the engine takes the first change and refuses the
second one, whose hub looks again.
"""

from bisect import insort
from collections import deque
from collections.abc import Iterable, Iterator
from heapq import heappop, heappush
from itertools import islice
from typing import TypeAlias

from mpreg_client.wire.jobs import JOBS_MAX, PLACES_MAX, NewJob
from mpreg_core import NS_PER_MS
from mpreg_queues.duplicates import FORMER_MIN, Duplicates, former_of
from mpreg_queues.place import Place
from mpreg_queues.records import Mark, Marks, Page

Spot: TypeAlias = tuple[int, int, int]
"""A job: the number of its page, its place and its position. So the oldest comes first."""

CHOICE = 8
"""So many free places are there to choose from, so that two hubs rarely choose the same one."""

VACANT_MIN = 256
"""So many free places are used in turn. Each remembers some jobs that are done: see `duplicates`."""


class Queue:
    """One queue. `free` may have spots that are not free any more. `lines` are the jobs of each key, in order.

    `unread` are the places with `Place.unread` jobs. `is_reading`: a read for them is under way.
    """

    __slots__ = ("bytes", "count", "free", "is_reading", "lines", "name", "unread")

    def __init__(self, name: str) -> None:
        self.name = name
        self.count = self.bytes = 0
        self.free: list[Spot] = []
        self.lines: dict[str, deque[Spot]] = {}
        self.unread: dict[int, Place] = {}
        self.is_reading = False


class Stock:
    """The places and queues of a pool. `newest` is the highest number of a page, `ids` has the jobs in all pages.

    `bytes` are those of all jobs that are not done. `vacant` places may take another page, the one that has
    waited longest first. `turnover` grows by 1 for as many new jobs as the pool remembers, and if this hub missed some.
    """

    def __init__(self) -> None:
        self.places: dict[int, Place] = {}
        self.queues: dict[str, Queue] = {}
        self.newest = self.bytes = 0
        self.turnover = 0.0
        self.ids = Duplicates()
        self.vacant: dict[int, None] = {}
        self._next = 0  # all places with lower numbers were made

    def unknown(self, jobs: Iterable[NewJob]) -> list[NewJob]:
        """The jobs that are in no page, and that no page remembers."""
        return [job for job in jobs if job.id not in self.ids]

    def place(self, number: int) -> Place:
        """A place, made when it is new."""
        found = self.places.get(number)
        if found is None:
            found = self.places[number] = Place(number)
            self.vacant[number] = None
        return found

    def free_places(self) -> list[int]:
        """Some places that may take another page."""
        while len(self.vacant) < VACANT_MIN and self._next < PLACES_MAX:
            self.place(self._next)
            self._next += 1
        return list(islice(self.vacant, CHOICE))

    def next_page(self, place: Place, queue: str, wall_ms: int) -> Page:
        """A page without jobs that may follow at a vacant place."""
        self.newest = max(wall_ms, self.newest + 1)
        return Page(self.newest, queue, former=former_of(place))

    def queue(self, name: str) -> Queue:
        """A queue. It is remembered only while it has jobs: callers may name any number of others."""
        return self.queues.get(name) or Queue(name)

    # what the engine decided

    def learn_page(self, place: Place, index: int, page: Page, free_ns: int) -> None:
        """There is a page at a place. Nobody may take its new jobs before `free_ns`, nor before they are released."""
        if index <= place.page_index:
            return
        place.page_index, place.since_ns = index, free_ns
        self.newest = max(self.newest, page.number)
        known = len(place.page.jobs)
        if page.number != place.page.number:
            self.turnover += len(page.former) >= FORMER_MIN and page.former[-1] not in self.ids
            self.ids.replace(place, page)
            self._clear(place)
            known = 0
        place.page = page
        queue = self.queue(page.queue)
        if known < len(page.jobs):
            self.queues[page.queue] = queue
            queue.unread[place.number] = place
            self.turnover += (len(page.jobs) - known) / (VACANT_MIN * FORMER_MIN)
        for position in range(known, len(page.jobs)):
            job = page.jobs[position]
            self.ids.add(job.id, place)
            place.left.add(position)
            place.unread.add(position)
            place.busy[position] = free_ns
            queue.count += 1
            self._weigh(queue, len(job.payload))
            if job.key:
                insort(queue.lines.setdefault(job.key, deque()), (page.number, place.number, position))
        for position, mark in place.known().items():
            if known <= position < len(page.jobs):
                self._apply(place, queue, position, mark, free_ns)
        self.review(place)

    def release(self, place: Place, page: int, positions: Iterable[int]) -> None:
        """This hub knows all that was decided before these jobs."""
        if page == place.page.number:
            queue = self.queue(place.page.queue)
            for position in place.unread.intersection(positions):
                place.unread.remove(position)
                heappush(queue.free, (page, place.number, position))
            if not place.unread:
                queue.unread.pop(place.number, None)

    def learn_marks(self, place: Place, index: int, marks: Marks, free_ns: int) -> None:
        """Jobs at a place have other marks. What counts from now on counts from `free_ns`."""
        if index <= place.marks_index:
            return
        place.marks_index = index
        before = place.known()
        place.marks, place.marks_page = marks.marks, marks.page
        if marks.page == place.page.number:  # else they are of an old page, or the new one has not come here yet
            queue = self.queue(place.page.queue)
            for position, mark in marks.marks.items():
                if before.get(position) != mark and position < len(place.page.jobs):
                    self._apply(place, queue, position, mark, free_ns)
            self.review(place)

    def _apply(self, place: Place, queue: Queue, position: int, mark: Mark, free_ns: int) -> None:
        if position not in place.left:
            return
        if not mark.is_done:
            place.busy[position] = free_ns + mark.free_ms * NS_PER_MS
            return
        place.busy.pop(position, None)
        self._leave(place, queue, position)

    def _leave(self, place: Place, queue: Queue, position: int) -> None:
        """A job is done. The next one of its key is free."""
        job = place.page.jobs[position]
        place.left.remove(position)
        place.unread.discard(position)
        if not place.unread:
            queue.unread.pop(place.number, None)
        queue.count -= 1
        if not queue.count:
            self.queues.pop(queue.name, None)
        elif len(queue.free) > 2 * queue.count + JOBS_MAX:  # the workers are at other hubs
            queue.free = sorted({spot for spot in queue.free if self._is_left(spot)})
        self._weigh(queue, -len(job.payload))
        if job.key:
            line = queue.lines[job.key]
            line.remove((place.page.number, place.number, position))
            if line:
                heappush(queue.free, line[0])
            else:
                del queue.lines[job.key]

    def _is_left(self, spot: Spot) -> bool:
        place = self.places[spot[1]]
        return spot[0] == place.page.number and spot[2] in place.left

    def _weigh(self, queue: Queue, size: int) -> None:
        queue.bytes += size
        self.bytes += size

    def _clear(self, place: Place) -> None:
        """The page of a place is replaced, so all its jobs are done. This hub may not have heard of all of that."""
        queue = self.queue(place.page.queue)
        for position in sorted(place.left):
            self._leave(place, queue, position)
        place.busy.clear()
        place.asked.clear()

    def review(self, place: Place) -> None:
        """A place may take another page if all jobs there are done."""
        if place.left:
            self.vacant.pop(place.number, None)
        else:
            self.vacant[place.number] = None

    # who may have what

    def free(self, place: Place, now_ns: int) -> int | None:
        """Free the jobs whose time has come. Gives when to look again."""
        due = [position for position, free_ns in place.busy.items() if free_ns <= now_ns]
        if due:
            queue = self.queue(place.page.queue)
            for position in due:
                del place.busy[position]
                heappush(queue.free, (place.page.number, place.number, position))
        return min(place.busy.values(), default=None)

    def pick(self, queue: Queue, most: int) -> tuple[Place, list[int]] | None:
        """The oldest free jobs of a queue, all at one place. They are marked as asked for."""
        while queue.free:
            number, at, _ = queue.free[0]
            place = self.places[at]
            found: list[int] = []
            while queue.free and len(found) < most and queue.free[0][:2] == (number, at):
                spot = heappop(queue.free)
                if self._is_free(queue, place, spot):
                    place.asked.add(spot[2])
                    found.append(spot[2])
            if found:
                return place, found
        return None

    def _is_free(self, queue: Queue, place: Place, spot: Spot) -> bool:
        number, _, position = spot
        if number != place.page.number or position in place.busy or position in place.asked:
            return False
        if place.is_outdated or position in place.unread or place.mark(position).is_done:
            return False
        if self.ids.verdict(place, position) != "give":
            return False
        key = place.page.jobs[position].key
        return not key or queue.lines[key][0] == spot

    def to_discard(self) -> Iterator[tuple[Place, int]]:
        """The duplicates that are to be discarded now. A job whose duplicates are gone is free again."""
        for job in list(self.ids.contested):
            live = [(place, position) for place, position in self.ids.copies(job) if position in place.left]
            verdicts = [self.ids.verdict(place, position) for place, position in live]
            yield from (each for each, verdict in zip(live, verdicts, strict=True) if verdict == "discard")
            if verdicts in ([], ["give"]):
                del self.ids.contested[job]
                for place, position in live:
                    heappush(self.queue(place.page.queue).free, (place.page.number, place.number, position))

    def old(self, before_ns: int) -> Iterator[tuple[Place, list[int]]]:
        """Free jobs at places without news since then. They are marked as asked for."""
        for place in self.places.values():
            if place.left and place.since_ns < before_ns:
                found = sorted(place.left - place.busy.keys() - place.asked - place.unread)
                found = [each for each in found if self.ids.verdict(place, each) == "give"]
                place.asked.update(found)
                if found:
                    yield place, found

    def unask(self, place: Place, page: int, positions: Iterable[int]) -> None:
        """This hub did not get the jobs that it had asked for."""
        if page == place.page.number:
            queue = self.queue(place.page.queue)
            for position in positions:
                place.asked.discard(position)
                heappush(queue.free, (page, place.number, position))
