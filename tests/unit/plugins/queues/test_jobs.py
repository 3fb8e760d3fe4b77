"""Jobs between real programs: whoever puts them, whoever does them, and what becomes of those that nobody does."""

from dataclasses import dataclass

import anyio
import pytest
from msgspec import Struct
from real_nodes import port_of, until

from mpreg_client import Client
from mpreg_client.wire.jobs import NewJob, Put, Take
from mpreg_core.errors import (
    ConflictError,
    InvalidInputError,
    NoQuorumError,
    OverloadedError,
    PayloadTooLargeError,
)

pytestmark = pytest.mark.anyio


class Letter(Struct):
    to: str


class NoLetter:
    pass


@dataclass
class Post:
    colour: str

    def __post_init__(self):
        self.price = {"red": 1}[self.colour]


def counted(node):
    """How many jobs were put, given, done and dead."""
    return {key[1][0][1]: count for key, count in node.counters().items() if key[0] == "mpreg_jobs_total"}


@pytest.mark.slow
async def test_jobs_wait_for_a_worker_and_are_done_once(node):
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as producer, Client(port_of(hub)) as worker:
        await producer.queue("mail", scope="pool").put({"to": "ann"}, b"\x00\xff")
        await running.queue("mail", scope="pool").put([3])
        found = []
        with anyio.fail_after(20):
            async for job in worker.queue("mail", scope="pool").work():
                assert job.attempt == 1
                assert 25 < job.left_s <= 30
                found.append(job.payload)
                await job.ack()
                if len(found) == 3:
                    break
        assert found == [{"to": "ann"}, b"\x00\xff", [3]]
        assert await running.feature("queues").seen("pool") == ()
        assert counted(running) == {"put": 3, "given": 3, "done": 3}


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_a_job_that_is_given_back_or_forgotten_comes_again_and_then_goes_to_the_dead_letters(node):
    async with node("hub", "local", "us") as hub:
        queue = hub.queue("mail", scope="pool")
        await queue.put("a", key="ann")
        jobs = queue.work(within=0.2, attempts=3)
        with anyio.fail_after(20):
            first = await anext(jobs)
            await first.nak(delay=0.05)
            second = await anext(jobs)
            await second.extend()
            third = await anext(jobs)
            with pytest.raises(ConflictError, match="another worker has it"):
                await second.extend()
            assert [job.attempt for job in (first, second, third)] == [1, 2, 3]
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(anext, jobs)  # nobody gets it a fourth time
                dead = await anext(hub.queue("mail.dead", scope="pool").work())
                assert (dead.payload, dead.attempt, dead.key) == ("a", 1, "ann")
                await dead.ack()
                tasks.cancel_scope.cancel()
        assert counted(hub) == {"put": 2, "given": 4, "dead": 1, "done": 2}


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["raft", "etcd"])
async def test_each_engine_keeps_jobs(node, engine, request):
    options = {"strategy": engine}
    if engine == "etcd":
        options["endpoints"] = list(request.getfixturevalue("etcd").endpoints)
    async with node("hub", "local", "us", consensus=options) as hub:
        mail = hub.queue("mail", scope="pool")
        with anyio.fail_after(20):
            await mail.put("a", "b", key="ann")
            async for job in mail.work():
                await job.ack()
                if job.payload == "b":
                    break
        assert counted(hub) == {"put": 2, "given": 2, "done": 2}


@pytest.mark.slow
async def test_many_tasks_put_and_acknowledge_at_once(node):
    async with node("hub", "local", "us") as hub:
        queue, done = hub.queue("mail", scope="pool"), []

        async def work(jobs):
            async for job in jobs:
                done.append(job.payload)
                await job.ack()
                if len(done) == 500:
                    tasks.cancel_scope.cancel()

        with anyio.fail_after(20):
            async with anyio.create_task_group() as tasks:
                jobs = queue.work(ahead=64)
                for _ in range(32):
                    tasks.start_soon(work, jobs)
                for number in range(500):
                    tasks.start_soon(queue.put, number)
        assert sorted(done) == list(range(500))


@pytest.mark.slow
async def test_wrong_use_is_an_error_that_says_what_to_do(node):
    async with node("hub", "local", "us") as hub:
        queue = hub.queue("mail", scope="pool")
        with pytest.raises(PayloadTooLargeError, match="at most 131072 bytes"):
            await queue.put(b"x" * 200_000)
        with pytest.raises(InvalidInputError, match="time over 0"):
            queue.work(within=0)
        with pytest.raises(InvalidInputError, match="ahead: expected 1 to 256"):
            queue.work(ahead=1000)
        with pytest.raises(InvalidInputError, match="the name of a queue"):
            hub.queue("")
        with pytest.raises(InvalidInputError, match="scope: expected pool, region, federation, got 'eu'"):
            hub.queue("mail", scope="eu")


async def test_a_queue_of_letters_gives_letters_and_other_jobs_go_to_the_dead_letters(node, monkeypatch, caplog):
    monkeypatch.setattr("mpreg_client.queues.queue.UNFIT_MS", 10)
    async with node("hub", "local", "us") as hub, Client(hub.status().node.routing) as client:
        for who in (hub, client):
            letters, anything = who.queue("mail", Letter, scope="pool"), who.queue("mail", scope="pool")
            with pytest.raises(InvalidInputError, match=r"type Letter, got .* at `\$.to`"):
                await letters.put({"to": 3})
            await anything.put({"to": 3}, b"ann")
            await letters.put(Letter("ann"), {"to": "bob"})
            with anyio.fail_after(20):
                jobs, found = letters.work(attempts=2), []
                while len(found) < 2:
                    found.append((await anext(jobs)).payload)
                assert found == [Letter("ann"), Letter("bob")]
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(anext, jobs)
                    dead = who.queue("mail.dead", scope="pool").work()
                    for _ in range(2):
                        job = await anext(dead)
                        found.append(job.payload)
                        await job.ack()
                    tasks.cancel_scope.cancel()
            assert sorted(found[2:], key=str) == [b"ann", {"to": 3}]
    assert "skipped a job, in attempt 1: mail: expected a value of type Letter, got b'ann'" in caplog.text


@pytest.mark.slow
async def test_a_job_that_its_type_or_nobody_can_read_costs_no_other_job(node, caplog):
    async with node("hub", "local", "us") as hub:
        anything, posts = hub.queue("mail", scope="pool"), hub.queue("mail", Post, scope="pool")
        with pytest.raises(InvalidInputError, match=r"type Post, got .*: KeyError: 'green'"):
            await posts.put({"colour": "green"})
        await anything.put({"colour": "red"}, {"colour": "green"}, {"colour": "red"})
        await anything._channel.ask(Put("mail", "pool", (NewJob(7, b"no JSON", ""),)))
        await anything.put({"colour": "red"})
        found = []
        with anyio.fail_after(20):
            async for job in posts.work(ahead=10, until_empty=True):
                found.append((job.payload, job.attempt))
                await job.ack()
        assert found == [(Post("red"), 1)] * 3
        assert "in attempt 1: mail: expected a value of type Post, got {'colour': 'green'}: KeyError" in caplog.text
        assert "in attempt 1: expected JSON, got b'no JSON'" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("kind", [object(), "Letter", NoLetter, list[NoLetter]])
async def test_a_type_that_nothing_can_have_costs_no_job(node, kind):
    async with node("hub", "local", "us") as hub:
        await hub.queue("mail", scope="pool").put([], [{"to": "ann"}])
        with pytest.raises(InvalidInputError, match="expected a type that JSON can be read as, got "):
            async for _ in hub.queue("mail", kind, scope="pool").work(ahead=2):
                pass
        jobs = [(job.payload, job.attempt) async for job in hub.queue("mail", scope="pool").work(until_empty=True)]
        assert jobs == [([], 1), ([{"to": "ann"}], 1)]


@pytest.mark.slow
async def test_programs_below_ask_the_pool_that_decides_for_the_federation(node):
    async with (
        (top := node("top", "global", "us")),
        (region := node("region", "regional", "us", above=top)) as r,
        (hub := node("hub", "local", "us", above=region)) as h,
        Client(port_of(hub)) as client,
    ):
        await until(lambda: r.ready() and h.ready())
        with anyio.fail_after(20):
            await client.queue("mail").put("a")
            job = await anext(h.queue("mail").work())
            await job.nak()
            job = await anext(client.queue("mail").work())
            assert (job.payload, job.attempt) == ("a", 2)
            assert [(queue.pool, queue.working) for queue in await h.feature("queues").all()] == [("global", 1)]
            await job.ack()
            assert await h.feature("queues").all() == []


@pytest.mark.slow
async def test_a_worker_that_waits_no_longer_takes_no_job_with_it(node):
    async with (hub := node("hub", "local", "us")) as running, Client(port_of(hub)) as client:
        for who in (running, client):
            with anyio.move_on_after(0.2):
                await anext(who.queue("mail", scope="pool").work())
        await until(lambda: not running.feature("queues")._queues.brokers["local:hub"].workers().get("mail"))
        await client.queue("mail", scope="pool").put("a")
        with anyio.fail_after(10):
            job = await anext(client.queue("mail", scope="pool").work())
        assert (job.payload, job.attempt) == ("a", 1)


@pytest.mark.slow
async def test_a_queue_that_is_full_says_so(node):
    bounds = {"options": {"queues": {"max_jobs": 3, "max_bytes": 100}}}
    async with (hub := node("hub", "local", "us", **bounds)), Client(port_of(hub)) as client:
        mail = client.queue("mail", scope="pool")
        await mail.put(1, 2, 3)
        with pytest.raises(OverloadedError, match="the queue mail is full: it has 3 of at most 3 jobs") as caught:
            await mail.put(4)
        assert caught.value.definite
        with pytest.raises(OverloadedError, match="the queue other is full: it has 0 of at most 48 bytes"):
            await client.queue("other", scope="pool").put(b"x" * 100)


@pytest.mark.slow
async def test_a_node_that_drains_sends_its_workers_elsewhere(node):
    async with (top := node("top", "global", "us")) as first, node("region", "regional", "us", above=top) as second:
        await until(second.ready)
        jobs = second.queue("mail").work()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(anext, jobs)
            await until(lambda: second.feature("queues")._queues.brokers["global"].workers().get("mail"))
            await second.drain()
            await until(lambda: not second.feature("queues")._queues.brokers["global"].workers().get("mail"))
            tasks.cancel_scope.cancel()
        assert first.ready()


@pytest.mark.slow
async def test_jobs_that_a_slow_worker_got_ahead_go_back_and_no_attempt_counts(node):
    async with node("hub", "local", "us") as hub:
        mail = hub.queue("mail", scope="pool")
        await mail.put(*range(6))
        jobs, seen = mail.work(within=30, attempts=1, ahead=6), []
        with anyio.fail_after(20):
            for _ in range(6):
                job = await anext(jobs)
                assert job.left_s > 15, "it had lost half of its time, and did not go back"
                seen.append((job.payload, job.attempt))
                for other in jobs._ready:
                    other._ends_at -= 20  # as if the job had taken 20 s
                await job.ack()
        assert seen == [(number, 1) for number in range(6)]
        assert await hub.feature("queues").seen("pool") == ()


@pytest.mark.slow
async def test_extend_begins_the_time_for_a_job_anew(node):
    async with node("hub", "local", "us") as hub:
        await hub.queue("mail", scope="pool").put("a")
        job = await anext(hub.queue("mail", scope="pool").work(within=30))
        job._ends_at -= 20
        await job.extend()
        assert 15 < job.left_s <= 30


@pytest.mark.slow
async def test_a_job_that_does_not_fit_is_free_again_after_5_seconds(node, monkeypatch):
    async with node("hub", "local", "us") as hub:
        await hub.queue("mail", scope="pool").put("no letter")
        jobs, back = hub.queue("mail", Letter, scope="pool").work(until_empty=True), []
        monkeypatch.setattr(jobs._channel, "give_back", lambda take, ends: back.extend(ends))
        assert [job async for job in jobs] == []
        assert [(end.attempt, end.free_ms) for end in back] == [(1, 5000)]


@pytest.mark.slow
async def test_a_wait_that_is_cancelled_when_its_job_comes_counts_no_attempt(node):
    async with node("hub", "local", "us") as hub:
        await hub.queue("mail", scope="pool").put("a")
        for _ in range(3):
            given = []
            errand = hub.feature("queues")._queues.act(Take("mail", "pool", 1, 30_000, 1, 9_000), given.append)
            await until(lambda given=given: given)
            errand.cancel()
            assert [job.attempt for job in given[0].jobs] == [1]
        with anyio.fail_after(20):
            assert (await anext(hub.queue("mail", scope="pool").work(attempts=1))).attempt == 1


@pytest.mark.slow
async def test_an_ack_is_repeated_until_the_time_for_the_job_is_over(node, monkeypatch):
    async with node("hub", "local", "us") as hub:
        mail, asked = hub.queue("mail", scope="pool"), []
        await mail.put("a")
        job = await anext(mail.work())
        ask = job._channel.ask

        async def undecided(*what):
            asked.append(what)
            if len(asked) != 2:
                raise NoQuorumError("the pool did not decide in time")
            return await ask(*what)

        monkeypatch.setattr(job._channel, "ask", undecided)
        with anyio.fail_after(10):
            await job.ack()
        assert (len(asked), await hub.feature("queues").seen("pool")) == (2, ())
        job._ends_at = 0
        with pytest.raises(NoQuorumError):
            await job.ack()


async def test_more_jobs_than_a_queue_ever_takes_are_a_wrong_call_which_harms_no_other_one(node):
    hub = node("hub", "local", "us", options={"queues": {"max_jobs": 5}})
    async with hub as running, Client(port_of(hub)) as client:
        mail, refused = client.queue("mail", scope="pool"), []

        async def put(count):
            try:
                await mail.put(*range(count))
            except InvalidInputError as error:
                refused.append(str(error))

        async with anyio.create_task_group() as tasks:
            for count in (1, 4, 6):  # those that wait for the first one go out together
                tasks.start_soon(put, count)
        assert len(refused) == 1
        assert "the queue mail takes 5 jobs, got 6 in one batch" in refused[0]
        assert [queue.waiting for queue in await running.feature("queues").seen("pool")] == [5]
