"""Handlers under load, in a client and in a node: deadlines, slots, declines and nested requests."""

import asyncio
import threading
import time
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from math import inf, nan

import anyio
import pytest
from anyio import to_thread
from real_nodes import port_of, until

from mpreg_client import Client, Request, sync
from mpreg_client.runtime.calls import HandlerPool
from mpreg_client.runtime.handler_call import outcome_of
from mpreg_client.runtime.slots import Slots
from mpreg_client.wire.error_details import RETRY_AFTER_MS_MAX, details_of
from mpreg_client.wire.frames import RequestEnvelope
from mpreg_core.errors import DeclinedError, InvalidInputError, MpregError, OverloadedError

pytestmark = pytest.mark.anyio
anywhere = pytest.mark.parametrize("kind", ["client", "embedded"])
SENT = "s", RequestEnvelope(b"1", 1000), ("caller",)


@asynccontextmanager
async def program(node, kind):
    async with (runner := node("g", "global", "us")) as hub, Client(port_of(runner)) as client:
        yield client if kind == "client" else hub


@asynccontextmanager
async def sync_client(runner):
    client = sync.Client(port_of(runner))
    try:
        yield client
    finally:
        await to_thread.run_sync(client.close)


def block(seconds):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        threading.Event().wait(0.002)


async def left(request):
    return request.left_s


async def tries(caller, service, payload=None, **how):
    with suppress(MpregError):
        await caller.request(service, payload, **how)


@pytest.mark.slow
@anywhere
async def test_a_concurrency_is_a_positive_integer(node, kind):
    async with program(node, kind) as it:
        for wrong in (0, -1, 1.5, True, "8", nan, 2**70):
            with pytest.raises(InvalidInputError, match="concurrency: expected a positive integer"):
                await it.serve("s", left, concurrency=wrong)


@pytest.mark.slow
async def test_the_hub_knows_the_latest_concurrency_also_after_a_reconnect(node):
    async with (
        (runner := node("g", "global", "us")) as hub,
        Client(port_of(runner)) as client,
        sync_client(runner) as threads,
    ):
        instances = hub._driver.core.itself.directory.instances

        def limits(service):
            return {it.key: (it.concurrency, it.is_adaptive) for it in instances._by_service.get(service, {}).values()}

        await to_thread.run_sync(threads.serve, "sync", lambda request: None)
        assert [*limits("sync").values()] == [(40, True)]
        for concurrency in (8, None, 3):
            await client.serve("s", left, concurrency=concurrency)
            assert [*limits("s").values()] == [(concurrency or 0, not concurrency)]
        before = limits("s")
        client._attached.link._readiness.stop()
        await until(lambda: limits("s") != before and [*limits("s").values()] == [(3, False)])


@pytest.mark.slow
@anywhere
async def test_a_decline_is_definite_but_not_for_the_caller_above(node, kind):
    async def declines(request):
        raise DeclinedError(retry_after_s=2.5)

    async def nests(request):
        await it.request("inner", None)

    async with program(node, kind) as it:
        await it.serve("inner", declines)
        await it.serve("outer", nests)
        for service in ("inner", "outer"):
            with pytest.raises(OverloadedError) as raised:
                await it.request(service, None)
            assert (raised.value.definite, raised.value.retry_after_s) == (service == "inner", 2.5)


@pytest.mark.parametrize(("given", "sent"), [(-1, 0), (nan, 0), (None, 0), (1e-9, 1), (inf, RETRY_AFTER_MS_MAX)])
async def test_an_odd_retry_after_is_clamped(given, sent):
    async def declines(request):
        raise DeclinedError(retry_after_s=given)

    assert details_of((await outcome_of(declines, "c", *SENT))[1]).retry_after_ms == sent


@pytest.mark.slow
@anywhere
async def test_requests_inherit_the_deadline_while_the_handler_runs(node, kind):
    seen, is_over = {}, anyio.Event()

    async def ask(name, **how):
        seen[name] = await it.request("left", None, timeout=60, reply=float, **how)

    async def outlives():
        await is_over.wait()
        await ask("later")

    async def outer(request):
        tasks.start_soon(outlives)
        tasks.start_soon(ask, "background")
        await ask("opted out", inherit_deadline=False)
        async with anyio.create_task_group() as children:
            children.start_soon(ask, "child")
        try:
            async with it.lock("l", ttl=60):
                await anyio.sleep_forever()
        finally:
            with anyio.CancelScope(shield=True):
                await ask("clean-up")
            is_over.set()

    async with program(node, kind) as it, anyio.create_task_group() as tasks:
        await it.serve("left", left)
        await it.serve("outer", outer)
        await tries(it, "outer", timeout=0.7)
        await until(lambda: len(seen) == 5)
        assert 0 < round(seen.pop("child"), 6) <= 0.7
        assert min(seen.values()) > 50
        async with it.lock("l", timeout=10):
            pass


@pytest.mark.slow_except_first
@anywhere
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_only_the_tasks_that_a_handler_awaits_inherit(node, kind, anyio_backend):
    inherits, background, loop = {}, set(), asyncio.get_running_loop()

    async def ask(name):
        inherits[name] = await it.request("left", None, timeout=200, reply=float) <= 30

    async def group(name):
        async with asyncio.TaskGroup() as children:
            children.create_task(ask(name))

    async def outer(request):
        background.add(task := asyncio.create_task(group("background")))
        task.add_done_callback(background.discard)
        await asyncio.gather(ask("gather"), group("nested"), asyncio.wait_for(ask("wait_for"), 60))
        await asyncio.create_task(ask("task"))
        await asyncio.wait([asyncio.create_task(ask("wait"))])
        await asyncio.to_thread(lambda: asyncio.run_coroutine_threadsafe(ask("thread"), loop).result())
        await to_thread.run_sync(anyio.from_thread.run, ask, "from_thread")
        await asyncio.shield(ask("shield"))
        await task

    async with program(node, kind) as it:
        await it.serve("left", left)
        await it.serve("outer", outer)
        await it.request("outer", None, timeout=30)
    assert {name for name in inherits if not inherits[name]} == {"background", "shield"}


@pytest.mark.slow
async def test_a_sync_client_in_a_thread_of_a_handler_inherits(node):
    async def outer(request):
        return await to_thread.run_sync(partial(client.request, "left", None, timeout=200, reply=float))

    async with (runner := node("g", "global", "us")) as hub, sync_client(runner) as client:
        await hub.serve("left", left)
        await hub.serve("outer", outer)
        assert await hub.request("outer", None, timeout=30, reply=float) <= 30


@pytest.mark.slow
async def test_a_synchronous_handler_that_outlasts_its_caller_keeps_the_timeout_of_its_request(node):
    seen, has_given_up = [], threading.Event()

    def export(request):
        has_given_up.wait()
        while request.left_s:
            block(0.01)
        seen.append(client.request("left", None, timeout=60, reply=float))

    async with (runner := node("g", "global", "us")) as hub, sync_client(runner) as client:
        await hub.serve("left", left)
        await to_thread.run_sync(client.serve, "export", export)
        await tries(hub, "export", timeout=0.3)
        has_given_up.set()
        await until(lambda: seen)
    assert seen[0] > 50


@pytest.mark.slow_except_first
@pytest.mark.parametrize("how", ["client", "embedded", "closing client"])
async def test_an_only_instance_that_stops_serves_its_queue_within_its_limit(node, how):
    running, peaks = set(), []

    async def work(request):
        running.add(request.id)
        peaks.append(len(running))
        await until(lambda: "s" not in core.registry.served)
        await anyio.lowlevel.checkpoint()
        running.remove(request.id)

    async with (
        (runner := node("g", "global", "us")) as hub,
        anyio.create_task_group() as tasks,
        Client(port_of(runner)) as client,
    ):
        core, server = hub._driver.core.itself, hub if how == "embedded" else client
        await server.serve("s", work, concurrency=2)
        for _ in range(20):
            tasks.start_soon(partial(hub.request, "s", None, timeout=20))
        await until(lambda: len(core.requests) >= 20 and len(running) == 2)
        if how != "closing client":
            await server.stop_serving("s")
    assert (len(peaks), max(peaks)) == (20, 2)


@pytest.mark.slow
@pytest.mark.parametrize("blocked", ["instance", "hub"])
async def test_time_in_a_socket_buffer_counts(node, blocked):
    started = []

    async def work(request):
        started.append(request.left_s)

    async with (runner := node("g", "global", "us")) as hub, Client(port_of(runner)) as client:
        server, caller = (client, hub) if blocked == "instance" else (hub, client)
        await server.serve("s", work)
        link = client._attached.link
        owner, name = (link._readiness, "_turn") if blocked == "instance" else (link, "_write")
        transfer = getattr(owner, name)
        setattr(owner, name, lambda: block(0.2) or transfer())
        await tries(caller, "s", timeout=0.1)
        await caller.request("s", None, timeout=5)
        assert len(started) == 1
        assert started[0] < 4.85


@pytest.mark.slow
async def test_the_loop_turns_between_handlers_that_block_it_and_other_services_go_first():
    order, busy, quiet = [], Slots(), Slots()

    async def work(request):
        order.append(request.id)
        block(0.02)

    async def send(call):
        await anyio.lowlevel.checkpoint()
        order.append(call.upper())

    async with anyio.create_task_group() as tasks:
        calls = HandlerPool(tasks)
        for call, timeout_s, slots in (("a", 60, busy), ("b", 60, busy), ("x", 0.01, busy), ("q", 60, quiet)):
            run = partial(outcome_of, work, call, *SENT, inf)
            calls.start(call, run, timeout_s, lambda call, *_: tasks.start_soon(send, call), slots)
        await until(lambda: "X" in order)
        tasks.cancel_scope.cancel()
    assert "".join(order) == "aAqQbBX"


@pytest.mark.slow
@pytest.mark.parametrize("concurrency", [1, 45])
async def test_threads_that_have_timed_out_keep_their_slots_and_no_others(node, concurrency):
    started, stored, go_on = [], [], threading.Event()

    def hangs(request):
        started.append(request.id)
        go_on.wait(30)
        stored.append(client.request("other", None, reply=int, timeout=30))

    async with (runner := node("g", "global", "us")) as hub, sync_client(runner) as client:
        serve = partial(client.serve, "s", hangs, concurrency=concurrency)
        try:
            await to_thread.run_sync(client.serve, "other", lambda request: 1)
            await to_thread.run_sync(serve)
            async with anyio.create_task_group() as tasks:
                for _ in range(concurrency):
                    tasks.start_soon(partial(tries, hub, "s", timeout=1))
            await to_thread.run_sync(client.stop_serving, "s")
            await to_thread.run_sync(serve)
            with pytest.raises(OverloadedError):
                await hub.request("s", None, timeout=0.6)
            assert await hub.request("other", None, reply=int) == 1
        finally:
            go_on.set()
        await until(lambda: len(stored) == concurrency)
    assert (len(started), set(stored)) == (concurrency, {1})


@pytest.mark.slow
@pytest.mark.parametrize("how", ["passes it on", "raises its own", "times out"])
async def test_only_one_of_three_layers_retries(node, how):
    runs = []

    async def last(request):
        runs.append(request.payload)
        if how == "times out":
            await anyio.sleep_forever()
        raise MpregError("broken")

    async def layer(client, below, timeout, request):
        with suppress(MpregError if how == "raises its own" else ()):
            await client.request(below, request.payload, idempotent=True, timeout=timeout)
        raise ValueError("no result")

    async with (runner := node("g", "global", "us")) as hub, AsyncExitStack() as stack:
        for _ in range(2):
            client = await stack.enter_async_context(Client(port_of(runner)))
            await client.serve("a", partial(layer, client, "b", 5))
            await client.serve("b", partial(layer, client, "c", 0.2))
            await client.serve("c", last)
        for number in range(3):
            await tries(hub, "a", number, idempotent=True)
            assert 1 <= runs.count(number) <= 2


async def test_the_deadline_is_no_field_of_a_request():
    async def handle(request):
        return [request == Request("1", "pay", 1, "a", ("a",)), request.left_s]

    _, reply, *_ = await outcome_of(handle, "1", "pay", RequestEnvelope(b"1", 0), ("a",), 0.0)
    assert reply == b"[true,0.0]"
