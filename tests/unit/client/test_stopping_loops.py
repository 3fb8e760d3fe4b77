"""After the signal to stop, loops over messages and jobs end when the handlers have, which may wait for them."""

from collections import defaultdict
from contextlib import asynccontextmanager
from functools import partial
from itertools import count

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client, NoRouteError
from mpreg_client.runtime import loops
from mpreg_client.runtime.loops import POLL_S, stop_loops

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


class Shop:
    """A program whose handler `order` waits until its loop has read the payment."""

    def __init__(self, hub):
        self.hub, self.paid, self.replies, self.has_loop = hub, defaultdict(anyio.Event), [], True

    async def order(self, request):
        await self.paid[request.payload].wait()
        return request.payload

    async def order_stream(self, request):
        yield await self.order(request)

    async def read(self, items):
        async for item in items:
            self.paid[item.payload].set()
            if hasattr(item, "ack"):
                await item.ack()
        self.has_loop = False

    async def buy(self, number, timeout=20):
        self.replies.append((await self.hub.request("order", number, timeout=timeout)).payload)

    async def buy_stream(self, number):
        async with self.hub.stream("order_stream", number) as items:
            self.replies += [item async for item in items]

    async def pay(self, number):
        """Pay after the loop has had the time to end wrongly."""
        await anyio.sleep(5 * POLL_S)
        await self.hub.publish("paid", number)
        await self.hub.queue("paid").put(number)
        await until(lambda: number in self.replies)


@asynccontextmanager
async def running(node, server="client", reader="client", source="messages", **options):
    async with (runner := node("g", "global", "us")) as hub, Client(port_of(runner), **options) as client:
        shop, programs = Shop(hub), {"client": client, "node": hub}
        shop.client = client
        await programs[server].serve("order", shop.order)
        await programs[server].serve("order_stream", shop.order_stream)
        async with programs[reader].subscribe("paid") as messages, anyio.create_task_group() as tasks:
            tasks.start_soon(shop.read, messages if source == "messages" else programs[reader].queue("paid").work())
            yield shop, tasks
            await until(lambda: not shop.has_loop)
            tasks.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("server", "reader", "source", "call"),
    [
        ("client", "client", "messages", Shop.buy),
        ("client", "client", "jobs", Shop.buy_stream),
        ("node", "node", "jobs", Shop.buy),
        ("node", "client", "messages", Shop.buy),
    ],
)
async def test_a_loop_outlasts_the_handlers_of_the_signal_and_those_that_begin_meanwhile(
    node, server, reader, source, call
):
    async with running(node, server, reader, source) as (shop, tasks):
        tasks.start_soon(call, shop, 1)
        await until(lambda: 1 in shop.paid)
        stop_loops()
        await anyio.sleep(4 * POLL_S)
        tasks.start_soon(call, shop, 2)
        await until(lambda: 2 in shop.paid)
        await shop.pay(1)
        await shop.pay(2)


async def test_a_loop_outlasts_all_calls_of_a_drain(node):
    async with running(node) as (shop, tasks):
        await shop.client.serve("order", shop.order, concurrency=1)
        for number in range(4):
            tasks.start_soon(shop.buy, number)
        await until(lambda: shop.paid and len(shop.hub._core.requests) >= 4)
        stop_loops()
        tasks.start_soon(shop.client._attached.finish, 30)
        for paid in range(4):
            await until(lambda paid=paid: len(shop.paid) > paid)
            await shop.pay([*shop.paid][paid])


@pytest.mark.parametrize("server", ["client", "node"])
async def test_requests_that_always_overlap_are_withdrawn_and_none_loses_its_loop(node, server, monkeypatch):
    monkeypatch.setattr(loops, "GRACE_S", 0.2)
    async with running(node, server, server) as (shop, tasks):

        async def buy_until_refused(number):
            try:
                await shop.buy(number, timeout=3)
            except NoRouteError:
                shop.paid[number].set()

        for number in count():
            tasks.start_soon(buy_until_refused, number)
            await until(partial(shop.paid.__contains__, number))
            if not number:
                stop_loops()
                continue
            await shop.hub.publish("paid", number - 1)
            await until(partial(shop.replies.__contains__, number - 1))
            if shop.paid[number].is_set():
                break


async def test_an_endless_stream_keeps_a_loop_only_for_the_grace_period(node):
    async with running(node, drain_timeout=0.4) as (shop, tasks):
        tasks.start_soon(shop.buy_stream, 1)
        await until(lambda: shop.paid)
        stop_loops()


@pytest.mark.parametrize("reader", ["client", "node"])
async def test_a_loop_over_messages_outlasts_the_running_job_and_no_other_job_begins(node, reader):
    async with running(node, reader=reader) as (shop, tasks):

        async def work():
            async for job in shop.client.queue("orders").work():
                shop.replies.append(await shop.order(job))
                await job.ack()

        await shop.hub.queue("orders").put(1, 2)
        tasks.start_soon(work)
        await until(lambda: shop.paid)
        stop_loops()
        await shop.pay(1)
    assert [*shop.paid] == [1]


async def test_a_job_that_begins_after_the_signal_prefetches_none_and_is_reported_if_it_is_cut_off(node, caplog):
    async with running(node) as (shop, tasks):

        async def work():
            async for job in shop.client.queue("late").work(ahead=10):
                await shop.order(job)

        tasks.start_soon(work)
        tasks.start_soon(shop.buy, 1)
        await until(lambda: shop.paid)
        stop_loops()
        await shop.hub.queue("late").put(2, 3)
        await until(lambda: 2 in shop.paid)
        with anyio.fail_after(10):
            assert (await anext(shop.hub.queue("late").work())).attempt == 1
        stop_loops("at_once")
        await shop.client._attached.finish(0.3)
        assert "did not end in time: 1;" in caplog.text


async def test_a_loop_begins_no_job_that_would_outlast_the_drain(node):
    async with running(node, drain_timeout=0.4) as (shop, tasks):
        await shop.hub.queue("long").put(1, 2)
        tasks.start_soon(shop.buy, 1)
        await until(lambda: shop.paid)
        async for job in shop.client.queue("long").work():
            assert job.payload == 1
            await anyio.sleep(0.5)
            await job.ack()
            stop_loops()


async def test_loops_can_end_before_the_handlers(node):
    async with running(node) as (shop, tasks):
        tasks.start_soon(shop.buy, 1)
        await until(lambda: shop.paid)
        stop_loops("at_once")


async def test_a_client_does_not_wait_for_a_loop_that_was_cancelled(node):
    errors = []

    async def read(messages):
        try:
            async for _ in messages:
                pass
        except BaseException as error:
            errors.append(error)
            raise

    with anyio.fail_after(10):
        async with (
            (runner := node("g", "global", "us")),
            Client(port_of(runner)) as client,
            client.subscribe("paid") as messages,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(read, messages)
            await client.serve("order", Shop(None).order)
            stop_loops()
            tasks.cancel_scope.cancel()
    assert errors
