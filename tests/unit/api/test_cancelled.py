"""The program of an embedded node is cancelled while it registers, or while it waits for jobs. Nothing stays held."""

import asyncio
from contextlib import asynccontextmanager, suppress

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client, Cluster, NotFoundError
from mpreg_client.runtime import background as alone

pytestmark = [pytest.mark.anyio, pytest.mark.parametrize("anyio_backend", ["asyncio"])]

LONG_S = 600.0
SHOP = Cluster(id="shop", services=("shop",), endpoints=("http://127.0.0.1:1/",))


@asynccontextmanager
async def hub_and_program(node, where):
    top = node("top", "global", "us")
    async with top as hub:
        await until(hub.ready)
        if where == "hub":
            yield hub, hub
        elif where == "client":
            async with Client(port_of(top)) as client:
                yield hub, client
        else:
            region = node("region", "regional", "us", above=top)
            async with region as second:
                await until(second.ready)
                local = node("local", "local", "us", above=region)
                async with local as third, node("member", "cluster", "us", above=local) as member:
                    await until(lambda: third.ready() and member.ready())
                    yield third, member


async def cancelled(call, turns):
    """Cancel a call after so many turns of the loop, and wait for what follows. False if it ended before."""
    task = asyncio.ensure_future(call)
    for _ in range(turns):
        await asyncio.sleep(0)
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task
    await until(lambda: alone._running.isdisjoint(asyncio.all_tasks()))  # it may have those of an earlier loop
    return task.cancelled()


async def until_no_job_is_held(hub):
    with anyio.fail_after(10):
        while any(each.working for each in await hub.feature("queues").seen()):
            await anyio.sleep(0.01)


def is_registered(hub):
    return "shop" in hub._core.registrations.held_keys()


@pytest.mark.slow_except_first
@pytest.mark.parametrize("where", ["hub", "member"])
async def test_a_cancelled_register_leaves_nothing_and_a_cancelled_deregister_is_finished(node, where):
    async with hub_and_program(node, where) as (hub, program):
        for turns in range(1, 8):
            assert await cancelled(program.register(SHOP), turns) != is_registered(hub), turns
            with suppress(NotFoundError):
                await program.deregister("shop")
        await program.register(SHOP)
        assert await cancelled(program.register(SHOP), 1)
        assert is_registered(hub)
        assert await cancelled(program.deregister("shop"), 1)
        assert not is_registered(hub)


@pytest.mark.slow
@pytest.mark.parametrize("where", ["member", "client"])
async def test_a_cancelled_register_does_not_remove_another_application_with_that_id(node, where):
    async with hub_and_program(node, where) as (hub, program):
        await hub.register(SHOP)
        other = Cluster(id="shop", services=("shop",), endpoints=("http://127.0.0.1:2/",))
        assert await cancelled(program.register(other), 1)
        assert is_registered(hub)


@pytest.mark.slow
@pytest.mark.parametrize("where", ["hub", "member", "client"])
async def test_jobs_go_back_wherever_the_answer_is_when_the_fetch_is_cancelled(node, where):
    async with hub_and_program(node, where) as (hub, program):
        queue, turns, is_cancelled = program.queue("q"), 0, True
        await queue.put(1)
        while is_cancelled:
            turns += 1
            fetch = asyncio.ensure_future(anext(queue.work(within=LONG_S)))
            if is_cancelled := await cancelled(fetch, turns):
                await until_no_job_is_held(hub)
        assert fetch.result().attempt == 1


@pytest.mark.slow
async def test_a_node_that_stops_gives_back_the_jobs_that_it_got_ahead(node):
    top = node("top", "global", "us")
    async with top as hub:
        async with node("member", "regional", "us", above=top) as member:
            await until(member.ready)
            await member.queue("q").put(1, 2, 3)
            jobs = member.queue("q").work(ahead=3, within=LONG_S)
            await (await anext(jobs)).ack()
        await until_no_job_is_held(hub)
        assert [each.waiting for each in await hub.feature("queues").seen()] == [2]
