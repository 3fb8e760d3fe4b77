"""A handler with `yield`, and a caller that iterates."""

import asyncio
import threading
from dataclasses import dataclass
from itertools import count

import anyio
import pytest
from each_kind import each_kind
from real_nodes import port_of, until

from mpreg_client import (
    Client,
    HandlerError,
    InvalidInputError,
    MpregError,
    NotFoundError,
    OverloadedError,
    PayloadTooLargeError,
    ReplyTypeError,
    Request,
    RequestTimeoutError,
    sync,
)
from mpreg_client.streams.protocol import STREAM, WINDOW_BYTES
from mpreg_core.limits import STREAM_ITEM_BYTES_MAX

WINDOW_ITEMS = 512


@dataclass
class Row:
    number: int


class Endless:
    made = closed = 0

    async def rows(self, request):
        try:
            for self.made in count():
                yield self.made
        finally:
            self.closed += 1


async def rows(last: Row):
    for number in range(last.number):
        yield Row(number)


async def read(stream, into=None):
    into = [] if into is None else into
    async for item in stream:
        into.append(item)
    return into


@pytest.mark.slow
@each_kind
async def test_typed_items_arrive_in_order(it):
    await it.serve("rows", rows)
    for total in (0, 1, 2 * WINDOW_ITEMS):
        assert await read(it.stream("rows", Row(total), item=Row)) == [*map(Row, range(total))]
    assert [service.name for service in await it.services("rows")] == ["rows"]


@pytest.mark.slow
@each_kind
async def test_an_item_arrives_before_the_next_is_made(it):
    got = []

    async def echo(total: int, request: Request):
        for number in range(total):
            yield dict(request.headers) if number else None
            await until(lambda number=number: len(got) > number)

    await it.serve("echo", echo)
    assert await read(it.stream("echo", 3, headers={"a": "1"}), got) == [None, {"a": "1"}, {"a": "1"}]


@pytest.mark.slow_except_first
@each_kind
async def test_an_error_follows_the_items_before_it(it, caplog):
    async def fails(how: str):
        yield bytes(WINDOW_BYTES // 2 - 2)
        yield bytes(STREAM_ITEM_BYTES_MAX - 1)
        if how == "own":
            raise NotFoundError("no row")
        yield {"large": bytes(STREAM_ITEM_BYTES_MAX), "object": object()}[how]

    await it.serve("fails", fails)
    errors = {"own": NotFoundError, "large": PayloadTooLargeError, "object": HandlerError, "bug": HandlerError}
    for how, error in errors.items():
        with pytest.raises(error) as caught:
            await read(it.stream("fails", how, item=bytes), got := [])
        assert (len(got), caught.value.definite) == (2, False)
    assert caplog.text.count("the handler of fails failed") == 1


@pytest.mark.slow
@each_kind
async def test_wrong_use_is_explained(it):
    async def plain(request):
        return 1

    await it.serve("rows", rows)
    await it.serve("plain", plain)
    with pytest.raises(InvalidInputError, match="call it with `stream`"):
        await it.request("rows", Row(1))
    with pytest.raises(InvalidInputError, match="call it with `request`"):
        await read(it.stream("plain", 1))
    with pytest.raises(InvalidInputError, match="rows takes a value of type Row"):
        await read(it.stream("rows", "many"))
    with pytest.raises(ReplyTypeError):
        await read(it.stream("rows", Row(1), item=str))


@pytest.mark.slow_except_first
@each_kind
async def test_a_handler_waits_for_its_reader_and_ends_with_it(it):
    endless = Endless()
    await it.serve("rows", endless.rows, concurrency=1)
    async with it.stream("rows", None) as items:
        assert await anext(items) == 0
        await until(lambda: endless.made >= WINDOW_ITEMS - 1)
        with pytest.raises(OverloadedError, match=r"no instance had room|at its limit"):
            await read(it.stream("rows", None, timeout=0.2))
    await until(lambda: endless.closed == 1)
    assert endless.made <= 1.5 * WINDOW_ITEMS

    await it.serve("more", endless.rows)
    async for _ in it.stream("more", None):
        break
    await until(lambda: endless.closed == 2)


@pytest.mark.slow
@each_kind
async def test_the_timeout_is_for_each_item(it):
    got = []

    async def stalls(request):
        yield 1
        await until(lambda: "gave up" in got)

    await it.serve("stalls", stalls)
    with pytest.raises(RequestTimeoutError, match=r"stalls sent no item in 0\.3 s"):
        await read(it.stream("stalls", None, timeout=0.3), got)
    got.append("gave up")
    assert got[0] == 1


@pytest.mark.slow
@pytest.mark.anyio
async def test_a_timeout_counts_against_the_instance(node):
    async def stalls(request):
        yield 1
        await anyio.sleep_forever()

    async with node("hub", "global", "us") as hub:
        await hub.serve("stalls", stalls)
        async with hub.stream("stalls", None, timeout=0.3) as items:
            await anext(items)
            call = items._source
            with pytest.raises(RequestTimeoutError):
                await anext(items)
        await call.wait_closed()
        assert call.channel.reset.code == RequestTimeoutError.code


@pytest.mark.slow
@each_kind
async def test_a_caller_that_would_poll_is_refused_before_the_handler_runs(it):
    await it.serve("rows", (endless := Endless()).rows)
    with pytest.raises(InvalidInputError, match="cannot be polled") as caught:
        await it.request("rows", None, headers={STREAM: "1"})
    assert (caught.value.definite, endless.made) == (True, 0)


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.parametrize("drain_s", [10, 0.01])
async def test_a_stopping_server_finishes_its_streams_or_breaks_them_with_an_error(node, drain_s):
    is_open, is_closed, got = anyio.Event(), anyio.Event(), []

    async def serve(task_status):
        async with Client(port_of(hub), drain_timeout=drain_s) as server:
            await server.serve("rows", rows)
            task_status.started()
            await is_open.wait()
        is_closed.set()

    async with (hub := node("hub", "global", "us")) as running, anyio.create_task_group() as tasks:
        await tasks.start(serve)
        async with running.stream("rows", Row(2000)) as items:
            is_open.set()
            if drain_s > 1:
                while await running.discover("rows"):
                    await anyio.sleep(0.01)
                assert len(await read(items)) == 2000
            else:
                await is_closed.wait()
                with pytest.raises(MpregError, match=r"the stream of rows broke after \d+ items"):
                    await read(items, got)


@pytest.mark.slow
@pytest.mark.anyio
async def test_a_withdrawn_service_finishes_its_streams_and_leaves_nothing(node):
    async with (hub := node("hub", "global", "us")), Client(port_of(hub)) as client:
        await client.serve("rows", rows)
        await client.serve("rows", rows)
        async with client.stream("rows", Row(2000)) as items:
            await client.stop_serving("rows")
            await until(lambda: len(client._serving.offers) == 1)
            assert len(await read(items)) == 2000
        await until(lambda: not client._serving.offers)


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.parametrize(("waits_for", "concurrency"), [("a message", 1), ("something else", None)])
async def test_a_caller_that_leaves_frees_the_slot_of_a_waiting_thread(node, monkeypatch, waits_for, concurrency):
    monkeypatch.setattr("mpreg_client.sync.thread.SERVICE_THREADS", 1)
    never = threading.Event()

    def program():
        def feed(request):
            with client.subscribe("news") as messages:
                yield "hello"
                yield next(messages) if waits_for == "a message" else never.wait()

        with sync.Client(port_of(hub)) as client:
            client.serve("feed", feed, concurrency=concurrency)
            try:
                for _ in range(3):
                    with client.stream("feed", None, timeout=5) as items:
                        assert next(items) == "hello"
                    assert next(client.stream("feed", None, timeout=5)) == "hello", "and the stream is dropped"
            finally:
                never.set()

    async with (hub := node("hub", "global", "us")):
        await anyio.to_thread.run_sync(program)


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_a_cancelled_task_drops_its_stream(node, anyio_backend):
    got = []

    async def idle(request):
        try:
            yield "first"
            await anyio.sleep_forever()
        finally:
            got.append("closed")

    async def reader():
        async for item in hub.stream("idle", None):
            got.append(item)

    async with node("hub", "global", "us") as hub:
        await hub.serve("idle", idle)
        task = asyncio.create_task(reader())
        await until(lambda: got)
        task.cancel()
        await until(lambda: got == ["first", "closed"])


@pytest.mark.slow
@pytest.mark.anyio
async def test_a_client_refuses_an_idempotent_that_its_hub_could_not_read(node):
    async with (hub := node("hub", "global", "us")), Client(port_of(hub)) as client:
        for call in (client.request("rows", 1, idempotent=1), read(client.stream("rows", 1, idempotent="yes"))):
            with pytest.raises(InvalidInputError, match="idempotent: expected True or False"):
                await call
