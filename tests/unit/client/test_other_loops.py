"""A call from another event loop is refused before it sends or changes anything."""

import contextvars
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client, Cluster, InvalidInputError, reply_body, request_body, serving_body

pytestmark = pytest.mark.anyio


async def elsewhere(call, backend="asyncio"):
    async def run():
        with anyio.fail_after(10):
            return await call()

    return await anyio.to_thread.run_sync(contextvars.Context().run, partial(anyio.run, run, backend=backend))


async def refused(call, backend="asyncio"):
    with pytest.raises(InvalidInputError, match="from another event loop: open a client in each loop") as raised:
        await elsewhere(call, backend)
    assert raised.value.definite


async def enter(context):
    async with context:
        pass


async def echo(request):
    return request.payload


async def items(request):
    yield b"one"


REQUESTS = (
    lambda it: it.request("echo", 1),
    lambda it: anext(it.stream("echo", 1)),
    lambda it: request_body(it, "echo", b"x"),
    lambda it: it.queue("mail").put(1),
    lambda it: anext(it.queue("mail").work()),
)
WRITES = (
    lambda it: it.state.put("k", "x" * 20_000),
    lambda it: it.propose("p", 1),
    lambda it: it.publish("a", 1, at_least_once=True, allow_no_receivers=True),
    lambda it: it.register(Cluster(id="shop", services=["shop"])),
    lambda it: enter(it.lock("l")),
)
OTHERS = (
    lambda it: it.serve("echo", echo),
    lambda it: it.serve("echo", items),
    lambda it: it.stop_serving("echo"),
    lambda it: it.deregister("shop"),
    lambda it: it.publish("a", 1),
    lambda it: it.state.get("k"),
    lambda it: anext(it.state.watch("k")),
    lambda it: it.barrier("b", 2).wait(),
    lambda it: enter(it.subscribe("a")),
    lambda it: enter(it.semaphore("s", 2)),
)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("backend", ["asyncio", "trio"])
async def test_a_client_sends_nothing_and_goes_on(node, backend, anyio_backend_name, monkeypatch):
    async with (hub := node("hub", "global", "us")), Client(port_of(hub)) as client:
        await client.serve("echo", echo)
        sent, put = set(), client._attached.link.put
        monkeypatch.setattr(client._attached.link, "put", lambda it: (sent.add(type(it).__name__), put(it)))
        for call in (*REQUESTS, *WRITES, *OTHERS):
            await refused(partial(call, client), backend)
        assert sent <= {"Ping"}
        assert await client.request("echo", 1, reply=int) == 1


async def test_a_node_refuses_requests(node):
    async with node("hub", "global", "us") as running:
        await running.serve("echo", echo)
        for call in REQUESTS:
            await refused(partial(call, running))
        assert await running.request("echo", 1, reply=int) == 1


@pytest.mark.slow
async def test_a_refused_reader_leaves_a_stream_and_a_body_open(node):
    async def download(request, parts):
        return items(request)

    async with (hub := node("hub", "global", "us")), Client(port_of(hub)) as client:
        await client.serve("items", items)
        async with serving_body(client, "file", download):
            for opened in (client.stream("items", 1), reply_body(client, "file")):
                async with opened as parts:
                    await refused(partial(anext, parts))
                    assert [part async for part in parts] == [b"one"]


@pytest.mark.slow
async def test_another_loop_can_read_an_open_subscription(node):
    seen = []

    async def read():
        seen.append("waiting")
        seen.append((await anext(messages)).payload)

    async with (
        (hub := node("hub", "global", "us")),
        Client(port_of(hub)) as client,
        client.subscribe("a") as messages,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(elsewhere, read)
        await until(lambda: seen)
        await client.publish("a", 1)
        await until(lambda: seen == ["waiting", 1], 5)


@pytest.mark.slow
async def test_a_node_with_a_disk_refuses_writes(node):
    async with node("hub", "global", "us", durable=True) as running:
        for call in WRITES:
            await refused(partial(call, running))
        assert not await running.state.scan("k")


@pytest.mark.slow
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_a_node_in_memory_refuses_only_what_needs_its_peers(node):
    async with (hub := node("hub", "global", "us")) as running, node("below", "regional", "us", above=hub):
        await until(lambda: any(it.member.id == "below" for it in running.members()))
        with ThreadPoolExecutor() as threads:  # the node's loop stands still meanwhile
            threads.submit(anyio.run, partial(running.state.put, "k", 1, consistency="eventual")).result()
        await refused(partial(running.propose, "p", 1))


@pytest.mark.slow
async def test_a_refused_worker_keeps_its_jobs(node):
    async with (hub := node("hub", "global", "us")), Client(port_of(hub)) as client:
        await client.queue("mail").put(1, 2)
        async with client.queue("mail").work(ahead=2) as jobs:
            job = await anext(jobs)
            for call in (job.ack, job.nak, job.extend):
                await refused(call)
            await job.ack()
            await (await anext(jobs)).ack()
