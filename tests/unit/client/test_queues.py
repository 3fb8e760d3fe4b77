"""Work queues: a message that is to arrive at least once is another worker's when the first is not done with it."""

from contextlib import suppress

import anyio
import pytest

from mpreg_client import Client, InvalidInputError

pytestmark = pytest.mark.anyio


@pytest.fixture
async def hub(node):
    async with node("hub", "local", "us") as running:
        yield running


def kept(hub):
    """The queue groups' messages in custody."""
    return [entry for entry in hub._driver.core.messages.custody.kept if entry.kept.group]


async def until(condition):
    with anyio.fail_after(10):
        while not condition():
            await anyio.sleep(0.01)


def client_of(hub):
    return Client(hub.status().node.routing)


@pytest.mark.slow
async def test_a_worker_that_asks_for_the_next_is_done_with_the_last(hub):
    async with client_of(hub) as client, client.subscribe("jobs.*", queue="w") as jobs:
        for number in range(3):
            await client.publish("jobs.mail", number, at_least_once=True)
        got = [(await anext(jobs)).payload]
        await until(lambda: len(kept(hub)) == 3)
        got += [(await anext(jobs)).payload]
        await until(lambda: len(kept(hub)) == 2)
        got += [(await anext(jobs)).payload]
        await until(lambda: len(kept(hub)) == 1)
        assert got == [0, 1, 2]
    await until(lambda: not kept(hub))


async def test_what_a_worker_fails_at_is_done_by_another(hub):
    async with client_of(hub) as one, client_of(hub) as two:
        with suppress(ZeroDivisionError):
            async with one.subscribe("jobs.*", queue="w") as jobs:
                await one.publish("jobs.mail", 0, at_least_once=True)
                async for message in jobs:
                    1 / message.payload
        async with two.subscribe("jobs.*", queue="w") as jobs:
            with anyio.fail_after(5):
                assert (await anext(jobs)).payload == 0
    await until(lambda: not kept(hub))


@pytest.mark.slow
async def test_what_a_worker_that_vanishes_had_is_done_by_another(hub):
    async with client_of(hub) as two:
        async with client_of(hub) as one:
            with suppress(ConnectionError):
                async with one.subscribe("jobs.*", queue="w") as jobs, two.subscribe("jobs.*", queue="w") as others:
                    for number in range(4):
                        await two.publish("jobs.mail", number, at_least_once=True)
                    mine = {(await anext(jobs)).payload}
                    await until(lambda: len(kept(hub)) == 4)
                    raise ConnectionError
        async with two.subscribe("jobs.*", queue="w") as others:
            got = set()
            with anyio.fail_after(5):
                while len(got) < 4:
                    got.add((await anext(others)).payload)
            assert mine < got
    await until(lambda: not kept(hub))


@pytest.mark.slow
async def test_once_is_enough_for_a_message_that_need_not_arrive(hub):
    async with client_of(hub) as client:
        with suppress(ZeroDivisionError):
            async with client.subscribe("jobs.*", queue="w") as jobs:
                await client.publish("jobs.mail", 0)
                async for message in jobs:
                    1 / message.payload
        async with client.subscribe("jobs.*", queue="w") as jobs:
            await client.publish("jobs.mail", 1)
            with anyio.fail_after(5):
                assert (await anext(jobs)).payload == 1


@pytest.mark.slow
async def test_each_task_of_a_pool_is_done_only_with_what_it_got_itself(hub):
    begun, ended = [], []

    async def work(jobs):
        async for message in jobs:
            begun.append(message.payload)
            if message.payload == 0:
                await anyio.sleep_forever()
            ended.append(message.payload)

    async with client_of(hub) as client:
        async with client.subscribe("jobs.*", queue="w") as jobs, anyio.create_task_group() as pool:
            for _ in range(3):
                pool.start_soon(work, jobs)
            for number in range(20):
                await client.publish("jobs.mail", number, at_least_once=True)
            await until(lambda: len(ended) == 19 and len(kept(hub)) == 1)
            pool.cancel_scope.cancel()
        assert sorted(begun) == list(range(20))
        async with client.subscribe("jobs.*", queue="w") as jobs:
            with anyio.fail_after(5):
                assert (await anext(jobs)).payload == 0, "a cancelled task was not done with it"


@pytest.mark.slow
async def test_two_tasks_that_ask_for_the_next_message_without_a_loop_are_told_to_loop(hub):
    async with client_of(hub) as client, client.subscribe("jobs.*", queue="w") as jobs:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(anext, jobs)
            await anyio.wait_all_tasks_blocked()
            with pytest.raises(InvalidInputError, match="have each task use `async for`"):
                await anext(jobs)
            tasks.cancel_scope.cancel()
        await client.publish("jobs.mail", 1, at_least_once=True)
        assert (await anext(jobs)).payload == 1


@pytest.mark.slow
@pytest.mark.parametrize("queue", ["", "w"])
@pytest.mark.parametrize("at", ["client", "node"])
async def test_tasks_that_read_one_subscription_share_its_messages_until_it_ends(hub, at, queue):
    got, ended = [], []

    async def read(messages, scope):
        with scope:
            async for message in messages:
                got.append(message.payload)
                await anyio.lowlevel.checkpoint()
        ended.append(scope.cancelled_caught)

    async with client_of(hub) as client, anyio.create_task_group() as tasks:
        async with (client if at == "client" else hub).subscribe("n.*", queue=queue) as messages:
            scopes = [anyio.CancelScope() for _ in range(3)]
            for scope in scopes:
                tasks.start_soon(read, messages, scope)
            await anyio.wait_all_tasks_blocked()
            scopes[-1].cancel()  # the last one that began to wait
            await until(lambda: ended)
            for number in range(10):
                await client.publish("n.x", number)
            await until(lambda: len(got) == 10)
        await until(lambda: len(ended) == 3)
    assert (sorted(got), ended) == (list(range(10)), [True, False, False])
