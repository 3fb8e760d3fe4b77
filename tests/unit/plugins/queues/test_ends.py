"""Loops over jobs that end, and workers that are too late or are cancelled: no job and no attempt is lost."""

import asyncio

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client, sync
from mpreg_client.wire.jobs import Take
from mpreg_core.errors import ConflictError, UnavailableError

pytestmark = pytest.mark.anyio


async def done(jobs):
    seen = []
    async for job in jobs:
        seen.append((job.payload, job.attempt))
        await job.ack()
    return seen


@pytest.mark.slow
async def test_a_loop_until_the_queue_is_empty_ends_when_no_job_is_free(node):
    top = node("top", "global", "us")
    async with top, node("region", "regional", "us", above=top) as second, Client(port_of(top)) as client:
        await until(second.ready)
        with anyio.fail_after(20):
            for round in range(5):  # the other hub has heard of the jobs a moment before, or not yet
                key = "k" * (round % 2)
                await second.queue("mail").put(1, 2, 3, key=key)
                mail = client.queue("mail")
                assert await done(mail.work(until_empty=True)) == [(1, 1), (2, 1), (3, 1)]
            await mail.put(4)
            held = await anext(mail.work())
            assert await done(mail.work(until_empty=True)) == []
            await held.ack()


@pytest.mark.slow
async def test_a_hub_that_drains_does_not_say_that_the_queue_is_empty(node):
    async with node("hub", "local", "us") as hub:
        broker, said = hub.feature("queues")._queues.brokers["local:hub"], []
        broker.take(Take("mail", "pool", 1, 1_000, 5, 0), said.append)
        broker.dismiss()
        assert isinstance(said[0], UnavailableError)


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_an_ack_that_comes_after_the_job_became_a_dead_letter_is_an_error(node):
    async with node("hub", "local", "us") as hub:
        mail = hub.queue("mail", scope="pool")
        await mail.put("a", "b")
        late, second = [await anext(mail.work(within=0.2, attempts=1)) for _ in range(2)]
        with anyio.fail_after(20), anyio.move_on_after(1):
            await anext(mail.work(attempts=1))
        for _ in range(2):
            with pytest.raises(ConflictError, match=r"it is in the queue mail\.dead now"):
                await late.ack()
        await second.nak()
        assert await done(hub.queue("mail.dead", scope="pool").work(until_empty=True)) == [("a", 1), ("b", 1)]


@pytest.mark.slow
@pytest.mark.parametrize("who", ["node", "client"])
async def test_jobs_that_were_got_ahead_go_back_if_the_loop_ends(node, who):
    async with (hub := node("hub", "local", "us")) as running, Client(port_of(hub)) as client:
        mail = (client if who == "client" else running).queue("mail", scope="pool")
        await mail.put(*range(5))
        async for job in mail.work(ahead=5):
            await job.ack()
            break
        with anyio.fail_after(10):
            for number in range(1, 5):
                job = await anext(mail.work())
                assert (job.payload, job.attempt) == (number, 1)
                await job.ack()


@pytest.mark.slow
async def test_jobs_that_were_got_ahead_go_back_if_the_program_ends(node):
    async with (hub := node("hub", "local", "us")) as running:
        mail = running.queue("mail", scope="pool")
        await mail.put(*range(5))

        def program():
            with sync.Client(port_of(hub)) as client:
                for job in client.queue("mail", scope="pool").work(ahead=3):
                    job.ack()
                    break

        await anyio.to_thread.run_sync(program)
        async with Client(port_of(hub)) as client:
            async for job in client.queue("mail", scope="pool").work(ahead=3):
                await job.ack()
                break
        with anyio.fail_after(10):
            for number in range(2, 5):
                job = await anext(mail.work())
                assert (job.payload, job.attempt) == (number, 1)
                await job.ack()


@pytest.mark.slow_except_first
@pytest.mark.parametrize("answer_is", ["on its way", "there"])
async def test_a_job_that_came_for_a_worker_that_was_cancelled_goes_back(node, answer_is, anyio_backend_name):
    if anyio_backend_name == "trio" and answer_is == "there":
        pytest.skip("trio cancels nobody whose answer is there")
    async with (hub := node("hub", "local", "us")) as running, Client(port_of(hub)) as client:
        mail, pending = client.queue("mail", scope="pool"), client._attached.pending
        answer, came, worker = pending.answer, [], None
        async with anyio.create_task_group() as tasks:

            def held(each):
                if answer_is == "there":
                    answer(each)
                    worker.cancel()
                else:
                    came.append(each)
                    tasks.cancel_scope.cancel()

            async def work():
                await anext(mail.work(within=60, attempts=1))

            pending.answer = held
            if answer_is == "there":
                worker = asyncio.create_task(work())
            else:
                tasks.start_soon(work)
            await running.queue("mail", scope="pool").put("a")
            await until(lambda: came or (worker is not None and worker.cancelled()))
        pending.answer = answer
        for each in came:
            answer(each)
        with anyio.fail_after(10):
            job = await anext(mail.work(attempts=1))
        assert (job.payload, job.attempt) == ("a", 1)


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_a_loop_until_the_queue_is_empty_waits_for_jobs_that_were_lost_on_their_way(node):
    async with node("hub", "local", "us") as hub, Client(hub.status().node.routing) as client:
        mail, attached = client.queue("mail", scope="pool"), client._attached
        answer, lost = attached.pending.answer, []

        def lose(each):
            if lost:
                answer(each)
            else:  # the hub has answered, and the connection breaks
                lost.append(each)
                attached._interrupted(attached.link)

        await mail.put(1, 2, 3)
        attached.pending.answer = lose
        with anyio.fail_after(20):
            assert await done(mail.work(ahead=2, within=1.0, until_empty=True)) == [(3, 1), (1, 2), (2, 1)]


@pytest.mark.slow
async def test_after_the_context_of_a_loop_another_client_gets_the_jobs_that_were_got_ahead(node):
    async with node("hub", "local", "us") as hub, Client(hub.status().node.routing) as client:
        mail = hub.queue("mail", scope="pool")
        await mail.put(*range(4))
        async with client.queue("mail", scope="pool").work(ahead=4) as jobs:
            await (await anext(jobs)).ack()
        assert await done(mail.work(until_empty=True)) == [(1, 1), (2, 1), (3, 1)]
        await mail.put(*range(4))

        def program():
            with sync.Client(hub.status().node.routing) as client:
                with client.queue("mail", scope="pool").work(ahead=4) as jobs:
                    next(jobs).ack()
                client.queue("mail", scope="pool").put("end")
                return [(job.payload, job.ack()) for job in client.queue("mail", scope="pool").work(until_empty=True)]

        assert await anyio.to_thread.run_sync(program) == [(1, None), (2, None), (3, None), ("end", None)]


@pytest.mark.slow
async def test_a_late_ack_of_a_job_with_a_key_is_an_error_while_another_worker_has_the_job(node):
    async with node("hub", "local", "us") as hub:
        mail = hub.queue("mail", scope="pool")
        await mail.put("a", "b", key="k")
        late, second = [await anext(mail.work(within=within)) for within in (0.2, 30)]
        with pytest.raises(ConflictError, match="another worker has it"):
            await late.ack()
        await second.ack()
        await late.ack()
        assert await done(mail.work(until_empty=True)) == [("b", 1)]
