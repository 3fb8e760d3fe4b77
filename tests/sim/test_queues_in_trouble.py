"""Queues, whatever fails: hubs crash, freeze and are cut off. No job is lost, and none is with two workers."""

from collections import defaultdict
from random import Random

import pytest
from seeds import seeds

from mpreg_client.wire.jobs import FOREVER, End, Given, Kept, NewJob, Put, Settle, Take
from mpreg_queues import broker

pytestmark = pytest.mark.usefixtures("replays")

HUBS = ["r-us", *(f"l-us-{number}" for number in range(1, 5))]
TICK_S, TROUBLED_S, CALM_S = 0.1, 40, 40
WITHIN_MS = 3_000


class Program:
    """Asks one hub after the other. If a hub crashes, or says nothing for long, it asks the next one the same."""

    def __init__(self, world, rng):
        self.world, self.rng, self.call, self.at = world, rng, None, None

    def ask(self, call):
        self.call, self.asked_ns, self.at = call, self.world.now_ns, None
        self.try_again()

    def try_again(self):
        hub = self.rng.choice(HUBS)
        sim = self.world.nodes[hub]
        if sim.alive and not sim.paused and "regional:us" in sim.core.state.stacks:
            self.asked_ns = self.world.now_ns
            token = self.world.ask(hub, lambda core, answer: core.plugin_features["queues"].act(self.call, answer))
            self.at = hub, sim.life, token

    def turn(self):
        """Look for the answer."""
        if self.call is None:
            self.idle()
        elif self.at is None:
            self.try_again()
        else:
            hub, life, token = self.at
            sim = self.world.nodes[hub]
            if not sim.alive or sim.life != life:
                self.at = None
            elif token in sim.results and not sim.paused:
                call, self.call = self.call, None
                self.heard(call, sim.results.pop(token))
            elif self.world.now_ns - self.asked_ns > 12e9:
                self.at = None


class Producer(Program):
    """Puts jobs, each until a hub says that it is kept. Some have a key: `last` is the one before."""

    def __init__(self, world, rng, book, name):
        super().__init__(world, rng)
        self.book, self.name, self.last, self.is_over = book, name, None, False

    def idle(self):
        chance = self.rng.random()
        if self.is_over or chance > 0.5:
            return
        has_key = chance < 0.2 and self.book.has_order
        ids = [self.rng.getrandbits(62) for _ in range(self.rng.randint(1, 5))]
        if has_key:
            del ids[1:]
            self.book.before[ids[0]] = self.last
            self.last = ids[0]
        key = self.name if has_key else ""
        self.ask(Put("mail", "region", tuple(NewJob(each, b"%d" % each, key) for each in ids)))

    def heard(self, call, answer):
        if answer == Kept():
            self.book.kept.update(job.id for job in call.jobs)
        elif not self.is_over:
            self.ask(call)


class Worker(Program):
    """Takes jobs, and does not always wait for them. Most of them it does, some it gives back, some it forgets."""

    def __init__(self, world, rng, book, attempts, queue="mail"):
        super().__init__(world, rng)
        self.book, self.attempts, self.queue = book, attempts, queue

    def idle(self):
        wait_ms = self.rng.choice([0, 1_000, 1_000])
        self.ask(Take(self.queue, "region", self.rng.randint(1, 8), WITHIN_MS, self.attempts, wait_ms))

    def heard(self, call, answer):
        until_ns = self.asked_ns + (getattr(answer, "waited_ms", 0) + WITHIN_MS) * 1_000_000
        if isinstance(answer, Given) and answer.jobs and self.world.now_ns < until_ns:
            ends = []
            for job in answer.jobs:
                self.book.given(job, self.asked_ns, self.world.now_ns, until_ns)
                chance = self.rng.random()
                if 0.8 < chance < 0.83:
                    ends.append(job.unseen)
                elif chance < 0.9:
                    free_ms = FOREVER if chance < 0.8 else self.rng.choice([0, 700])
                    ends.append(End(job.id, job.attempt, free_ms, may_fail=True))
            self.book.ending(ends)
            if ends:
                self.ask(Settle(self.queue, "region", tuple(ends)))
        elif isinstance(call, Settle):
            if not isinstance(answer, Kept):
                self.ask(call)
                return
            ends = [end for end in call.ends if end.free_ms == FOREVER and end.id not in answer.dead]
            done = {end.id: self.world.now_ns for end in ends if end not in answer.taken}
            self.book.done = done | self.book.done


class Book:
    """What programs heard: jobs that are kept, who had which one until when, and what is done.

    `before` is the job of the same key that was kept before.

    If a hub dies before it says that a job is kept, its producer puts the job again. So there may be two of it, which
    the pool keeps in two places.
    """

    def __init__(self, has_order):
        self.has_order = has_order
        self.kept, self.done, self.turns, self.numbers = set(), {}, defaultdict(list), {}
        self.before, self.finished = {}, {None}

    def given(self, job, asked_ns, now_ns, until_ns):
        assert self.done.get(job.id, now_ns) > asked_ns, f"{job} was done, and came again"
        assert not self.turns[job.id] or self.turns[job.id][-1] <= now_ns, f"two workers have {job}"
        self.turns[job.id].append(until_ns)
        self.numbers[job.id] = number = int(job.payload)
        assert self.before.get(number) in self.finished, f"{job} came before the last job of its key was done"

    def ending(self, ends):
        for end in ends:
            if end.free_ms != FOREVER:
                self.turns[end.id][-1] = 0
            else:
                self.finished.add(self.numbers[end.id])

    def missing(self):
        """Jobs that were kept, and that nobody has done."""
        return self.kept - {self.numbers[job] for job in self.done}


def trouble(world, rng):
    """One fault, or the end of all cuts."""
    hub = rng.choice(HUBS)
    sim = world.nodes[hub]
    match rng.randrange(7):
        case 0 | 1 if sim.alive:
            world.crash(hub)
            world.later(rng.uniform(0.1, 8), lambda: world.start(hub))
        case 2 if sim.alive and not sim.paused:
            world.pause(hub)
            world.later(rng.uniform(0.5, 6), lambda: sim.paused and world.resume(hub))
        case 3 | 4:
            world.network.partition(rng.sample(HUBS, rng.randint(1, 2)))
        case 5:
            world.jump(hub, rng.uniform(-3600, 3600))
        case _:
            world.network.heal()


def play(fed, seed, attempts=1_000):
    """Programs and trouble, then calm: every job that a hub kept is done, perhaps as a dead letter."""
    fed.grow(regions=("us",), hubs=4, clusters=0)
    fed.world.run_until(fed.complete, 30)
    fed.world.run(5)
    rng, book = Random(seed), Book(has_order=attempts == 1_000)
    producers = [Producer(fed.world, Random(f"{seed}/p{at}"), book, f"p{at}") for at in range(2)]
    workers = [Worker(fed.world, Random(f"{seed}/w{at}"), book, attempts) for at in range(4)]
    workers.append(Worker(fed.world, Random(f"{seed}/dead"), book, attempts, "mail.dead"))
    for tick in range(round((TROUBLED_S + CALM_S) / TICK_S)):
        for each in (*producers, *workers):
            each.turn()
        if tick * TICK_S < TROUBLED_S:
            if tick % 15 == 0:
                trouble(fed.world, rng)
        else:
            fed.world.network.heal()
            for producer in producers:
                producer.is_over = True
            if not book.missing():
                break
        fed.world.run(TICK_S)
    assert len(book.kept) > 20, "jobs were put all the time"
    assert not book.missing(), f"{len(book.missing())} jobs of {len(book.kept)} are lost"


@pytest.mark.slow_except_first
@pytest.mark.parametrize("seed", seeds(1, 2))
@pytest.mark.parametrize("engine", ["default", "raft"])
def test_no_job_is_lost_and_none_is_with_two_workers(fleet, engine, seed):
    play(fleet(seed, engine, loss=0.02), seed)


@pytest.mark.slow
def test_dead_letters_are_not_lost_either(fleet):
    play(fleet(0, "raft", loss=0.02), 0, attempts=2)


def test_an_acknowledgement_that_leaves_before_the_write_is_noticed(fleet, monkeypatch):
    put = broker.QueueBroker.put

    def hasty(self, call, answer):
        put(self, call, lambda outcome: None)
        answer(Kept())

    monkeypatch.setattr(broker.QueueBroker, "put", hasty)
    with pytest.raises(AssertionError, match=r"are lost|before the last job of its key"):
        play(fleet(0, "raft", loss=0.02), 0)
