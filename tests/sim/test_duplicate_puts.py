"""A put that reaches several hubs is kept once, in order, whenever they freeze or die. Done jobs free memory."""

from random import Random

import pytest
from seeds import seeds

from mpreg_client.wire.jobs import End, Given, Kept, Look, NewJob, Put, Settle, Take
from mpreg_queues import batcher, deduplication, job_index

pytestmark = pytest.mark.usefixtures("replays")

HUBS = ["r-us", "l-us-1", "l-us-2"]
TICK_S = 0.005


def region(fleet, seed=1, engine="raft"):
    fed = fleet(seed, engine)
    fed.grow(regions=("us",), clusters=0)
    fed.world.run_until(fed.complete, 30)
    fed.world.run(10)
    return fed.world


def begin(world, hub, call):
    """Gives a function that gives the answer, or None while there is none."""
    life = world.nodes[hub].life
    token = world.ask(hub, lambda core, answer: core.plugin_features["queues"].act(call, answer))
    return lambda: world.nodes[hub].results.get(token) if world.nodes[hub].life == life else None


def ask(world, hub, call):
    answer = begin(world, hub, call)
    world.run_until(lambda: answer() is not None, 10)
    return answer()


def put(number, key="", queue="mail", size=0):
    return Put(queue, "region", (NewJob(number, b"%d" % number + b" " * size, key),))


def take(queue="mail", wait_ms=1_000, within_ms=20_000, most=1):
    return Take(queue, "region", most, within_ms, 3, wait_ms, tells_begun=True)


def done(jobs, queue="mail"):
    return Settle(queue, "region", tuple(End(job.id, job.attempt) for job in jobs))


def broker_of(world, hub):
    return world.nodes[hub].core.plugin_features["queues"].brokers["regional:us"]


def worker(world, hub, got):
    """Does the jobs that a hub gives it. It yields whenever it waits."""
    call = take(within_ms=8_000)
    while True:
        sim = world.nodes[hub]
        if not sim.alive or sim.paused or "regional:us" not in sim.core.state.stacks:
            yield
            continue
        answer, life, asked_ns = begin(world, hub, call), sim.life, world.now_ns
        yield
        while answer() is None and sim.life == life and sim.alive:
            yield
        if isinstance(answer(), Given) and answer().jobs and world.now_ns - asked_ns < 8e9:
            got += [int(job.payload) for job in answer().jobs]
            call = done(answer().jobs)
        elif answer() == Kept():
            call = take(within_ms=8_000)


def play(world, rng, key, has_workers):
    """Each job goes to a hub that fails a moment later, and then to another one. Gives the jobs as workers got them."""
    got = []
    workers = [worker(world, hub, got) for hub in HUBS]

    def run(seconds, condition=lambda: False, *, at_work=has_workers):
        end_ns = world.now_ns + seconds * 1e9
        while world.now_ns < end_ns and not condition():
            for each in workers if at_work else ():
                next(each)
            world.run(TICK_S if seconds < 1 else 10 * TICK_S)

    for number in range(8):
        first, second = rng.sample(HUBS, 2)
        fault = rng.choice(["none", "freeze", "freeze", "crash"])
        begin(world, first, put(number, key))
        if fault != "none":
            world.run(rng.uniform(0, 0.03))
            (world.pause if fault == "freeze" else world.crash)(first)
            world.later(
                rng.uniform(0.01, 2.5),
                lambda hub=first, act=fault: (world.resume if act == "freeze" else world.start)(hub),
            )
            run(rng.uniform(0, 0.9))
        for _ in range(5):
            answer = begin(world, second, put(number, key))
            run(7, lambda answer=answer: answer() is not None)
            if answer() == Kept():
                break
        assert answer() == Kept()
        run(3)
        run(20, lambda: all("regional:us" in world.nodes[hub].core.state.stacks for hub in HUBS))
    run(60, lambda: len(set(got)) == 8 and not broker_of(world, "r-us").job_index.queues, at_work=True)
    run(2, at_work=True)
    assert not broker_of(world, "r-us").job_index.queues
    return got


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 10))
@pytest.mark.parametrize(("key", "has_workers"), [("", True), ("", False), ("k", True)])
@pytest.mark.parametrize("engine", ["default", "raft"])
def test_a_put_that_reaches_two_hubs_is_done_once(fleet, engine, key, has_workers, seed):
    got = play(region(fleet, seed, engine), Random(seed), key, has_workers)
    assert (got if key else sorted(got)) == list(range(8))


@pytest.mark.slow
def test_without_deduplication_a_job_is_done_twice(fleet, monkeypatch):
    monkeypatch.setattr(deduplication.DeduplicationIndex, "verdict", lambda *_: "give")
    assert len(play(region(fleet), Random(1), "", has_workers=True)) > 8


def work_off(world, hub, numbers, **how):
    for number in numbers:
        call = put(number, **{name: each(number) for name, each in how.items()})
        assert ask(world, hub, call) == Kept()
        (job,) = ask(world, hub, take(call.queue)).jobs
        assert ask(world, hub, done([job], call.queue)) == Kept()


@pytest.mark.slow
def test_hubs_that_take_turns_keep_their_own_slots(fleet, monkeypatch):
    monkeypatch.setattr(job_index, "VACANT_MIN", job_index.SLOT_CHOICES)
    world, places = region(fleet, engine="default"), set()
    for number, hub in enumerate(HUBS[:2] * 10):
        assert ask(world, hub, put(number)) == Kept()
        (job,) = ask(world, hub, take()).jobs
        assert ask(world, hub, done([job])) == Kept()
        if number >= 10:
            places.add((hub, job.id.place))
    assert len(places) == 2


@pytest.mark.slow
def test_lone_jobs_fill_long_pages_only_in_a_backlog(fleet, monkeypatch):
    monkeypatch.setattr(batcher, "LONE_PAGES", 3)
    world = region(fleet)
    for number in range(13):
        assert ask(world, "r-us", put(number, size=1_024)) == Kept()
    assert [len(it.page.jobs) for it in broker_of(world, "r-us").job_index.slots_of("mail")] == [2, 2, 8, 1]


@pytest.fixture
def few_places(monkeypatch):
    monkeypatch.setattr(job_index, "VACANT_MIN", 2)


@pytest.mark.slow
@pytest.mark.usefixtures("few_places")
def test_a_hub_that_never_saw_a_job_knows_that_it_is_done(fleet):
    world = region(fleet)
    world.crash("l-us-1")
    work_off(world, "r-us", range(20))
    world.start("l-us-1")
    world.run(10)
    assert ask(world, "l-us-1", put(0)) == Kept()
    assert ask(world, "r-us", Look("region")).queues == ()


@pytest.mark.slow
@pytest.mark.usefixtures("few_places")
def test_a_hub_that_was_frozen_for_longer_than_the_pool_remembers_refuses_what_waited(fleet, monkeypatch):
    for module in (deduplication, job_index):
        monkeypatch.setattr(module, "FORMER_MIN", 2)
    world = region(fleet, engine="default")
    world.pause("l-us-1")
    world.run(30)
    work_off(world, "r-us", range(20))
    world.run(30)
    answer = begin(world, "l-us-1", put(0))
    world.resume("l-us-1")
    world.run(10)
    assert answer().code == "no_quorum"
    assert ask(world, "r-us", Look("region")).queues == ()


@pytest.mark.slow_except_first
@pytest.mark.parametrize("engine", ["default", "raft"])
def test_done_jobs_and_their_names_and_keys_leave_only_ids(fleet, engine):
    world = region(fleet, engine=engine)
    work_off(
        world,
        "l-us-1",
        range(10),
        queue="q-{}".format,
        key="k-{}".format,
        size=lambda number: (0, 2_000, 0, 70_000)[number % 4],
    )
    world.run(1)

    def held(hub):
        return [len(job.payload) for slot in broker_of(world, hub).job_index.slots.values() for job in slot.page.jobs]

    assert max(held("r-us")) < 70_000, "large ones go at once"
    world.run(3)
    assert [held(hub) for hub in HUBS] == [[1] * 5] * 3
    assert len(broker_of(world, "l-us-1")._batcher._last) <= 1
    world.command("r-us", lambda core: core.plugin_features["queues"].clean())
    world.run(2)
    for hub in HUBS:
        kept = broker_of(world, hub).job_index
        assert (held(hub), kept.queues, kept.bytes) == ([], {}, 0)
        assert {slot.page.queue for slot in kept.slots.values()} == {""}
        assert all(number in kept.ids for number in range(10))


@pytest.mark.slow
def test_a_hub_without_workers_keeps_nothing_of_the_jobs_that_passed_a_long_queue(fleet):
    world = region(fleet)
    for first in range(0, 2_000, 200):
        jobs = tuple(NewJob(number, b"x" * 50) for number in range(first, first + 200))
        assert ask(world, "r-us", Put("mail", "region", jobs)) == Kept()
        if not first:
            ask(world, "r-us", take(within_ms=60_000))  # so the queue is never empty
        world.run(0.1)
        assert ask(world, "r-us", done(ask(world, "r-us", take(most=200)).jobs)) == Kept()
    assert len(broker_of(world, "l-us-1").job_index.queues["mail"].ready) < 600


@pytest.mark.slow
@pytest.mark.parametrize("is_begun", [False, True])
@pytest.mark.parametrize("waits", [False, True])
def test_a_silent_worker_costs_an_attempt_only_of_the_jobs_that_it_began(fleet, waits, is_begun):
    world = region(fleet)
    answer = begin(world, "l-us-1", take(most=3, within_ms=2_000)) if waits else None
    assert ask(world, "l-us-1", Put("mail", "region", tuple(NewJob(number, b"") for number in range(3)))) == Kept()
    world.run(0.2)
    jobs = (answer() if waits else ask(world, "l-us-1", take(most=3, within_ms=2_000))).jobs
    if is_begun:
        begun = End(jobs[1].id, jobs[1].attempt, 2_000, is_begun=True)
        assert ask(world, "l-us-2", Settle("mail", "region", (begun,))) == Kept()
    assert ask(world, "r-us", take(wait_ms=1_000)) == Given(), "they are the worker's until its time is over"
    world.run(3)
    again = ask(world, "r-us", take(most=3)).jobs
    assert [job.attempt - job.spared for job in again] == [2, 1 + is_begun, 1]
    late = End(jobs[2].id, jobs[2].attempt, 2_000, must=True)
    assert ask(world, "l-us-1", Settle("mail", "region", (late,))).code == "conflict"
