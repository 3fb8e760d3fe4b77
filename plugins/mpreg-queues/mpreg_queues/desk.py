"""What this hub has the engine of a pool decide about jobs: new pages, and new marks for the jobs in them.

A hub keeps nothing of its own, so any hub of the pool can go on at any moment. There are three decisions in the life of
a job: it is put, it is given to a worker, it is done. Each is made for many jobs at once, because all that comes while
the engine is busy waits for the next decision. Nobody gets an answer before the decision is made.

Whoever changes marks names the marks that he knows (`Proposal.after`). So of two hubs that give the same job away, one
is refused. A job that was given away is free again when its time is over, as each hub measures it from the moment when
it learned of the decision. The worker counts from before it asked, so its own time is always over first.

A hub gives a job away only when it knows all that was decided before the job. So it knows the earlier jobs of the same
key, and other copies of the job (`duplicates`). One read does that for all jobs that have come since the last one.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf

from mpreg_client.wire.jobs import FOREVER, JOBS_MAX, End, Given, GivenJob, JobId, Kept, Put, Settle, Take
from mpreg_core import NS_PER_MS, ConflictError, Decided, NoQuorumError, OverloadedError, ns
from mpreg_core.inside import NodeState, PoolStack
from mpreg_queues.answered import Answered
from mpreg_queues.coming import Coming
from mpreg_queues.dead import DEAD, undertaker
from mpreg_queues.emptying import Emptying
from mpreg_queues.engine import TRY_NS, Engine
from mpreg_queues.options import QueueOptions
from mpreg_queues.place import Place
from mpreg_queues.records import JOBS, MARKS, NO_MARK, Job, Mark, Marks, dead_id, encode, marks, pages
from mpreg_queues.stock import Queue, Stock
from mpreg_queues.waiting import Asked, Change, Reply, Taker, Ticket

TURN_NS = 20 * NS_PER_MS
"""The hub that caused a change may give the jobs away first. The others wait so long, and do not compete with it."""

REST_NS = 10 * NS_PER_MS
"""After another hub was quicker, this one looks again so soon."""

SEARCH_READS, SEARCH_NS = 2, 3 * TRY_NS
"""If a worker does not want to wait for a job, so many reads say that there is none. They take so long at most."""

SEARCH_READS_MORE = 8
"""So many more reads may follow while jobs wait for a read, or for a duplicate to be discarded."""

UNREAD_MAX = 64
"""Unread jobs that are with workers need no read. If there are more, a read costs less than to look at them."""

BEGUN_NS = 100 * NS_PER_MS
"""If a worker has begun a job that it got ahead, that is written down so much later. Most jobs are done by then."""

TAKERS_MAX = 5_000
"""Workers that wait at this hub."""

NEVER_NS = 1 << 62


class Desk:
    """The jobs of one pool at this hub. `due_ns` is when it wants to be called; `on_wake` hears if that is sooner."""

    def __init__(
        self, state: NodeState, stack: PoolStack, options: Callable[[], QueueOptions], on_wake: Callable[[int], None]
    ) -> None:
        self._state = state
        self._options = options
        self.stock = Stock()
        self.engine = Engine(state, stack)
        self._coming = Coming(state, self.stock, self.engine)
        self._emptying = Emptying(state, self.stock, self.engine)
        self._begun: dict[int, list[End]] = {}  # by place, until `_begun_ns`
        self._begun_ns = NEVER_NS
        self._woke = 0, 0.0
        self._read_ns = 0  # after a read has failed, the next one begins then
        self._takers: dict[str, deque[Taker]] = {}
        self._answered = Answered()
        self._changes: dict[int, Change] = {}  # by place
        self._rests: dict[int, int] = {}  # places that this hub leaves alone until then
        self._looks: dict[int, int] = {}  # places with jobs that are free again then
        self._on_wake = on_wake
        self.due_ns = NEVER_NS

    # what programs ask

    def put(self, put: Put, answer: Reply) -> None:
        """Keep jobs. One that is kept already is not kept twice. Raises `OverloadedError` or `InvalidInputError`.

        If this hub stood still, the producer may have put the same jobs at another one meanwhile. If the pool may
        have forgotten them since, they are refused.
        """
        self._coming.check_room(self.stock.queue(put.queue), self.stock.unknown(put.jobs), self._options())
        end_ns, is_late = self._state.now_ns + TRY_NS, self.engine.may_be_behind
        may_have_waited = self._state.now_ns < self._state.woke_ns + TRY_NS
        turnover = self._turnover_before_waking() if is_late and may_have_waited else inf

        def add(has_quorum: bool) -> None:
            fresh = self.stock.unknown(put.jobs)
            jobs = [Job(job.id, job.payload, self._state.wall_ms, job.key) for job in fresh]
            if not jobs:
                answer(Kept())
            elif not has_quorum:
                answer(NoQuorumError("the pool did not answer in time", where=self.engine.pool, definite=True))
            elif self.stock.turnover >= turnover + 1:
                answer(NoQuorumError("this hub stood still, and missed jobs that may be these", where=self._state.id))
            else:
                self._coming.add(put.queue, jobs, Ticket(answer, len(jobs), end_ns))
                self._go_on()

        if is_late or any(job.key for job in put.jobs):
            self.engine.after_read(add)
        else:
            add(True)

    def _turnover_before_waking(self) -> float:
        """`Stock.turnover` when this hub last went on after a freeze. Call it before each change of that."""
        if self._woke[0] != self._state.woke_ns:
            self._woke = self._state.woke_ns, self.stock.turnover
        return self._woke[1]

    def take(self, take: Take, answer: Reply) -> Taker:
        """Give a worker jobs, now or as soon as there are some. Raises `OverloadedError`."""
        if sum(map(len, self._takers.values())) >= TAKERS_MAX:
            raise OverloadedError(f"{TAKERS_MAX} workers wait at this hub already; work at another one")
        now_ns = self._state.now_ns
        taker = Taker(take, answer, now_ns, now_ns + (take.wait_ms * NS_PER_MS or SEARCH_NS))
        self._takers.setdefault(take.queue, deque()).append(taker)
        self._wake(taker.end_ns)
        self._go_on()
        self._search(taker, SEARCH_READS)
        return taker

    def _search(self, taker: Taker, reads: int, has_quorum: bool = True) -> None:
        """A worker does not want to wait. Make sure that this hub knows all jobs, and earlier ones of their keys."""
        waiting = self._takers.get(taker.take.queue, ())
        if taker.take.wait_ms or taker not in waiting:
            return
        if not has_quorum:
            self._takers[taker.take.queue].remove(taker)
            taker.answer(NoQuorumError("the pool did not answer in time", where=self.engine.pool))
        elif reads > 0 or (reads > -SEARCH_READS_MORE and self._is_unsettled(taker.take.queue)):
            taker.end_ns = self._state.now_ns + SEARCH_NS
            self.engine.after_read(partial(self._search, taker, reads - 1))
        else:
            taker.end_ns = self._state.now_ns + 2 * TURN_NS
            self._wake(taker.end_ns)

    def _is_unsettled(self, queue: str) -> bool:
        return bool(self.stock.queue(queue).unread or self.stock.ids.contested)

    def settle(self, settle: Settle, answer: Reply) -> None:
        """Workers are done with jobs, or give them back."""
        ticket = Ticket(answer, len(settle.ends), self._state.now_ns + TRY_NS)
        for end in settle.ends:
            if end.is_begun:
                self._begun.setdefault(end.id.place, []).append(end)
                self._begun_ns = min(self._begun_ns, self._state.now_ns + BEGUN_NS)
                self._wake(self._begun_ns)
                ticket.done()
            else:
                self._changes.setdefault(end.id.place, Change()).ends.append((end, ticket))
        self._go_on()

    def leave(self, taker: Taker) -> None:
        """A worker waits no longer."""
        taker.is_gone = True
        self._take_back(taker, taker.given)
        waiting = self._takers.get(taker.take.queue)
        if waiting is not None and taker in waiting:
            waiting.remove(taker)

    def withdraw(self, take: int, answer: Reply) -> None:
        """A worker never read the answer to a `Take`. If there was none yet, its request is called off: see `leave`."""
        settle = self._answered.pop(take)
        if settle is None:
            answer(Kept())
        else:
            self.settle(settle, answer)

    def _take_back(self, taker: Taker, given: tuple[GivenJob, ...]) -> None:
        """Nobody began these jobs: the next worker may have them at once."""
        if given:
            ends = tuple(job.unseen for job in given)
            self.settle(Settle(taker.take.queue, taker.take.scope, ends), _ignore)

    def dismiss(self) -> None:
        """This node drains: the workers are to wait at another one."""
        waiting = [taker for takers in self._takers.values() for taker in takers]
        self._takers.clear()
        for taker in waiting:
            taker.answer(Given() if taker.take.wait_ms else self._state.refusal())

    def workers(self) -> dict[str, int]:
        """How many wait here for jobs, by queue."""
        return {name: len(waiting) for name, waiting in self._takers.items() if waiting}

    def clean(self) -> None:
        """Jobs that nobody wanted for long go to the dead letters, and those there are forgotten.

        Each hub measures the time by its own monotonic clock.
        """
        self._emptying.clean()
        self._answered.expire(self._state.now_ns)
        if any(queue.unread for queue in self.stock.queues.values()):
            self._read(list(self.stock.queues.values()), self._bury_old)
        else:
            self._bury_old()

    def _bury_old(self) -> None:
        for place, positions in self.stock.old(self._state.now_ns - ns(self._options().max_age)):
            queue = place.page.queue
            taker = undertaker(self, Take(queue, "pool", JOBS_MAX, 0, 0, 0), self._state.now_ns)
            self._changes.setdefault(place.number, Change()).claims.append((taker, place.page.number, positions))
        self._go_on()

    # steps

    def _wake(self, at_ns: int) -> None:
        if at_ns < self.due_ns:
            self.due_ns = at_ns
            self._on_wake(at_ns)

    def on_deadline(self) -> None:
        """Free jobs whose time is over, answer workers that have waited enough, give up what the engine forgot."""
        now_ns = self._state.now_ns
        for number, at_ns in list(self._looks.items()):
            if at_ns <= now_ns:
                self._look(self.stock.places[number])
        self._rests = {number: until_ns for number, until_ns in self._rests.items() if until_ns > now_ns}
        for proposal in self.engine.overdue():
            self.on_decided(Decided(proposal, "", b"", self._state.id, "timeout", {}))
        if self._begun_ns <= now_ns:
            self._begun_ns = NEVER_NS
            for number in list(self._begun):
                self._write_begun(number)
        self._go_on()  # a job may be free only since now
        for taker in [each for waiting in self._takers.values() for each in waiting if each.end_ns <= now_ns]:
            self._takers[taker.take.queue].remove(taker)
            taker.answer(Given())
        takers = (taker.end_ns for waiting in self._takers.values() for taker in waiting)
        opens = (asked.due_ns for asked in self.engine.open.values())
        times = [at_ns for at_ns in (self._read_ns, self._begun_ns, self._emptying.quiet_ns or 0) if at_ns > now_ns]
        self.due_ns = min([NEVER_NS, *times, *self._looks.values(), *self._rests.values(), *takers, *opens])

    def _write_begun(self, number: int) -> None:
        """What workers have begun at a place goes into its next marks. Nobody waits for that."""
        ends = self._begun.pop(number, [])
        ticket = Ticket(_ignore, len(ends), self._state.now_ns + TRY_NS)
        self._changes.setdefault(number, Change()).ends.extend((end, ticket) for end in ends)

    def _go_on(self) -> None:
        """Ask the engine for all that it may be asked for now."""
        self._coming.go_on(self._takers)
        for place, position in self.stock.to_discard() if self.stock.ids.contested else ():
            self._changes.setdefault(place.number, Change()).discards.add(position)
        has_news = True
        while has_news:  # a worker that missed its jobs is the first one to get others
            for name, waiting in self._takers.items():
                self._serve(self.stock.queue(name), waiting)
            has_news = False
            for number in list(self._changes):
                if number not in self._rests and not self.engine.is_busy:
                    has_news |= self._mark(self.stock.place(number), self._changes.pop(number))
        for name in [name for name, waiting in self._takers.items() if not waiting]:
            del self._takers[name]
        self._emptying.go_on()
        self._wake(min((asked.due_ns for asked in self.engine.open.values()), default=NEVER_NS))

    def on_decided(self, event: Decided) -> None:
        """The engine has decided, here or at another hub. Raises `ValueError`, `MsgspecError` for what is no record."""
        if event.status == "committed":
            free_ns = self._state.now_ns + (0 if event.proposer == self._state.id else TURN_NS)
            if event.key.startswith(JOBS):
                place = self.stock.place(int(event.key[len(JOBS) :]))
                self._turnover_before_waking()
                self.stock.learn_page(place, event.index, pages.decode(event.value), free_ns)
            else:
                place = self.stock.place(int(event.key[len(MARKS) :]))
                self.stock.learn_marks(place, event.index, marks.decode(event.value), free_ns)
            self._look(place)
        asked = self.engine.open.pop(event.proposal, None)
        if asked is not None and not asked.is_emptying:
            if asked.queue:
                self._on_put(asked, event)
            else:
                self._on_marked(asked, is_taken=event.status == "committed")
        self._go_on()

    def _read(self, queues: list[Queue], then: Callable[[], None]) -> None:
        """Release the jobs of some queues after a read, and go on."""
        unread = [(place, place.page.number, set(place.unread)) for it in queues for place in it.unread.values()]
        for queue in queues:
            queue.is_reading = True
        self.engine.after_read(partial(self._release, queues, unread, then))

    def _release(
        self,
        queues: list[Queue],
        unread: list[tuple[Place, int, set[int]]],
        then: Callable[[], None],
        has_quorum: bool,
    ) -> None:
        for queue in queues:
            queue.is_reading = False
        if has_quorum:
            for place, page, positions in unread:
                self.stock.release(place, page, positions)
            then()
        else:
            self._read_ns = self._state.now_ns + REST_NS
            self._wake(self._read_ns)

    def _look(self, place: Place) -> None:
        """Free the jobs of a place whose time is over, and look again when the next one's is."""
        next_ns = self.stock.free(place, self._state.now_ns)
        if next_ns is None:
            self._looks.pop(place.number, None)
        else:
            self._looks[place.number] = next_ns
            self._wake(next_ns)

    def _on_put(self, asked: Asked, event: Decided) -> None:
        if event.status == "timeout" and any(ticket.end_ns > self._state.now_ns for _, ticket in asked.jobs):
            self.engine.open[event.proposal] = asked  # the engine missed the decision, as after a restart
            self.engine.after_read(partial(self._find_out, event.proposal, asked))
            return
        is_taken = event.status == "rejected" and event.index > 0
        is_kept, has_room = event.status == "committed", event.status != "rejected"
        self._has_put(asked, is_kept=is_kept, is_taken=is_taken, has_room=has_room)

    def _find_out(self, proposal: str, asked: Asked, has_quorum: bool) -> None:
        """If there is a quorum, this hub knows now what became of a page."""
        if self.engine.open.pop(proposal, None) is not None:  # else the jobs were given up meanwhile
            self.stock.review(asked.place)
            is_there = asked.jobs[0][0] in asked.place.page.jobs
            self._has_put(asked, is_kept=has_quorum and is_there, is_taken=has_quorum, has_room=True)
            self._go_on()

    def _has_put(self, asked: Asked, *, is_kept: bool, is_taken: bool, has_room: bool) -> None:
        if is_kept:
            self._state.count("mpreg_jobs_total", len(asked.jobs), step="put")
            for _, ticket in asked.jobs:
                ticket.done()
            if asked.change.claims:
                self.engine.after_read(partial(self._hand_over, asked.place, asked.change))
            return
        for taker, _, _ in reversed(asked.change.claims):
            self._missed(asked.place, taker, 0, [])
        self._coming.on_refused(asked, is_taken=is_taken, has_room=has_room)

    def _hand_over(self, place: Place, change: Change, has_quorum: bool) -> None:
        """Give workers the jobs that were put for them. A job that may be a duplicate goes back."""
        for taker, page, positions in change.claims:
            is_here = page == place.page.number and not place.is_outdated
            held = [each for each in positions if is_here and place.mark(each) == place.page.marks.get(each)]
            if has_quorum:
                self.stock.release(place, page, positions)
            sure = [each for each in held if has_quorum and self.stock.ids.verdict(place, each) == "give"]
            self._take_back(taker, _given(place, page, sorted({*held}.difference(sure))))
            self._give(place, taker, page, sure)
        self._go_on()

    def _on_marked(self, asked: Asked, *, is_taken: bool) -> None:
        place, change = asked.place, asked.change
        del self._rests[place.number]
        if not is_taken:
            self._again(place, change)
            return
        done = sum(end.free_ms == FOREVER for end, _ in change.ends)
        self._state.count("mpreg_jobs_total", done, step="done")
        if change.discards:
            self._state.count("mpreg_jobs_total", len(change.discards), step="duplicate")
        if not place.left:
            self._emptying.on_finished(place)
            self._wake(self._emptying.quiet_ns or NEVER_NS)
        for _, ticket in change.ends:
            ticket.done()
        for taker, page, positions in change.claims:
            self._give(place, taker, page, positions)

    # who gets what

    def _serve(self, queue: Queue, waiting: deque[Taker]) -> None:
        """Ask for free jobs for those who wait."""
        while waiting and (picked := self.stock.pick(queue, waiting[0].take.most)):
            take = waiting[0].take
            place, positions = picked
            is_dead = {each for each in positions if place.mark(each).charged >= take.attempts}
            claims = self._changes.setdefault(place.number, Change()).claims
            if is_dead and not queue.name.endswith(DEAD):
                claims.append((undertaker(self, take, self._state.now_ns), place.page.number, sorted(is_dead)))
                positions = [each for each in positions if each not in is_dead]
            if positions:
                claims.append((waiting.popleft(), place.page.number, positions))
        if waiting and not queue.is_reading and self._read_ns <= self._state.now_ns and _waits_for_read(queue):
            self._read([queue], self._go_on)

    def _mark(self, place: Place, change: Change) -> bool:
        """Have new marks decided. What needs no decision is answered at once. True if a worker missed its jobs."""
        found, asked = place.known(), Change()
        for end, ticket in change.ends:
            self._end(place, end, ticket, found, asked)
        for position in place.left.intersection(change.discards):
            mark = place.mark(position)
            if found.get(position, NO_MARK) == mark and self.stock.ids.verdict(place, position) == "discard":
                found[position] = mark.next(FOREVER, 0)
                asked.discards.add(position)
        has_missed = False
        for taker, page, positions in change.claims:
            free = [each for each in positions if self._is_still_free(place, page, each, found)]
            if taker.is_gone or not free:
                self._missed(place, taker, page, positions)
                has_missed = True
                continue
            self.stock.unask(place, page, set(positions).difference(free))
            for position in free:
                found[position] = found.get(position, NO_MARK).given(taker.take, is_first=position == free[0])
            taker.asked_ns = self._state.now_ns
            asked.claims.append((taker, page, free))
        if asked.ends or asked.claims or asked.discards:
            self._rests[place.number] = NEVER_NS  # until this is decided
            value = encode(Marks(place.page.number, found))
            self.engine.propose(f"{MARKS}{place.number}", value, place.marks_index, Asked(place, "", [], asked))
        return has_missed

    def _end(self, place: Place, end: End, ticket: Ticket, found: dict[int, Mark], asked: Change) -> None:
        """Change the mark of a job as its worker says, if that means anything now."""
        page, mark = place.page.number, found.get(end.id.position, NO_MARK)
        if ticket.end_ns <= self._state.now_ns:
            ticket.fail(NoQuorumError("the pool did not decide in time", where=self.engine.pool))
        elif end.id.page == page and mark != place.mark(end.id.position):  # the engine may yet refuse that change
            self._changes.setdefault(place.number, Change()).ends.append((end, ticket))
        elif end.id.page > page or place.marks_page > page:  # this hub has not heard of the page, and may have to ask
            self.engine.after_read(lambda _: self._again(place, Change(ends=[(end, ticket)])))
        elif end.is_begun:
            if end.id.page == page and mark.is_ahead and mark.attempts == end.attempt:
                left_ns = max(0, place.busy.get(end.id.position, 0) - self._state.now_ns)
                found[end.id.position] = Mark(mark.change, mark.attempts, -(-left_ns // NS_PER_MS), mark.spared)
                asked.ends.append((end, ticket))
        elif self._is_dead(end, page, mark):
            ticket.dead += (end.id,)
            ticket.done()
        elif end.id.page == page and _would_overtake(end, mark, place):
            ticket.taken += (end,)
            ticket.done()
        elif end.id.page == page and end.free_ms == FOREVER and not mark.is_acknowledged:
            found[end.id.position] = mark.next(FOREVER, max(1, mark.attempts))  # also if it was discarded meanwhile
            asked.ends.append((end, ticket))
        elif end.id.page < page or end.free_ms == FOREVER or mark.is_done or not _is_with(end, mark):
            if end.must:
                ticket.fail(ConflictError("the time for the job was over, and another worker has it or did it"))
            ticket.done()
        else:
            found[end.id.position] = mark.next(end.free_ms, mark.attempts - bool(end.unseen))
            asked.ends.append((end, ticket))

    def _is_dead(self, end: End, page: int, mark: Mark) -> bool:
        """True if somebody acknowledges a job too late: it went to the dead letters."""
        is_late = end.id.page < page or end.attempt < mark.attempts
        return is_late and end.free_ms == FOREVER and dead_id(end.id) in self.stock.ids

    def _is_still_free(self, place: Place, page: int, position: int, found: dict[int, Mark]) -> bool:
        """Another hub may have given the job away since this one picked it, or a worker may have done it late."""
        is_here = page == place.page.number >= place.marks_page
        return is_here and position not in place.busy and not found.get(position, NO_MARK).is_done

    def _missed(self, place: Place, taker: Taker, page: int, positions: list[int]) -> None:
        """A worker did not get the jobs that it was to get. It is the next one to get others."""
        self.stock.unask(place, page, positions)
        if taker.wants_others and not taker.is_gone:
            self._takers.setdefault(taker.take.queue, deque()).appendleft(taker)
            self._search(taker, SEARCH_READS)

    def _again(self, place: Place, change: Change) -> None:
        """Try a change again after a moment, but not while other marks of the place are being decided."""
        for taker, page, positions in change.claims:
            self._missed(place, taker, page, positions)
        if change.ends:
            self._changes.setdefault(place.number, Change()).ends.extend(change.ends)
        rest_ns = round(REST_NS * self._state.rng.uniform(0.2, 2))
        self._rests[place.number] = max(self._rests.get(place.number, 0), self._state.now_ns + rest_ns)
        self._wake(self._rests[place.number])

    def _give(self, place: Place, taker: Taker, page: int, positions: list[int]) -> None:
        """The engine has given a worker jobs."""
        place.asked.difference_update(positions)
        given = _given(place, page, positions)
        if taker.is_gone and given:
            self._take_back(taker, given)
        elif given:
            self._state.count("mpreg_jobs_total", len(given), step="given" if taker.wants_others else "dead")
            taker.given = given
            self._answered.add(taker.take, given, self._state.now_ns)
            taker.answer(Given(taker.given, (taker.asked_ns - taker.since_ns) // NS_PER_MS))
        else:
            self._missed(place, taker, page, [])


def _given(place: Place, page: int, positions: list[int]) -> tuple[GivenJob, ...]:
    """Jobs as a worker gets them. Another hub may have learned of them sooner, and of an acknowledgement, too."""
    given = []
    for position in positions if page == place.page.number else ():
        job, mark = place.page.jobs[position], place.mark(position)
        if not mark.is_done:
            at = JobId(place.number, page, position)
            given.append(
                GivenJob(at, job.payload, mark.attempts, job.key, job.born_ms, mark.change, mark.spared, mark.is_ahead)
            )
    return tuple(given)


def _waits_for_read(queue: Queue) -> bool:
    """True if a read may free a job: it is unread, and with no worker. Also if there are too many to look at."""
    unread = ((place, position) for place in queue.unread.values() for position in place.unread)
    return any(
        count >= UNREAD_MAX or position not in place.busy or not place.mark(position).free_ms
        for count, (place, position) in enumerate(unread)
    )


def _ignore(_: object) -> None:
    """The reply to nobody."""


def _would_overtake(end: End, mark: Mark, place: Place) -> bool:
    """True for a late acknowledgement that would free the next job of a key while another worker has this one."""
    is_late = end.may_fail and end.free_ms == FOREVER and end.attempt < mark.attempts
    return is_late and end.id.position in place.busy and bool(place.page.jobs[end.id.position].key)


def _is_with(end: End, mark: Mark) -> bool:
    """True if no other worker got the job since."""
    if end.unseen:
        return mark.change == end.unseen
    return mark.attempts == end.attempt
