"""`priority`, `wait_for_ready` and `report_load`, at clients and embedded nodes."""

from contextlib import asynccontextmanager
from functools import partial
from math import inf, nan

import anyio
import pytest
from applications import Application
from real_nodes import port_of, until

from mpreg_client import Client, Cluster, request_body, serving_body, sync
from mpreg_client.wire.load import checked_load
from mpreg_core import InvalidInputError, RequestTimeoutError

pytestmark = pytest.mark.anyio

DOORS = pytest.mark.parametrize("door", ["client", "node"])


@asynccontextmanager
async def opened(node, door):
    made = node("hub", "global", "us")
    async with made as hub, Client(port_of(made)) as client:
        yield hub, client if door == "client" else hub


async def which(request, body=None):
    return request.priority


def demand(hub, service):
    return hub.counters().get(("mpreg_service_demand", (("service", service),)), 0)


def loads(made):
    return [dict(it.reported) for it in made._core.directory.instances.of("which")]


@pytest.mark.slow
@DOORS
async def test_the_requests_of_each_kind_of_handler_inherit_its_priority(node, door):
    async with opened(node, door) as (_, it):

        async def outer(request, body=None):
            own = await it.request("which", None, reply=int, priority=0)
            inherited = await it.request("which", None, reply=int), (await request_body(it, "inner", b"")).payload
            return [request.priority, *inherited, own]

        async def items(request):
            yield await outer(request)

        for handler in (which, outer, items):
            await it.serve(handler.__name__, handler)
        async with serving_body(it, "upload", outer), serving_body(it, "inner", which):
            for priority in (10, -10, None):
                expected = [priority or 0] * 3 + [0]
                assert (await it.request("outer", None, priority=priority)).payload == expected
                assert [item async for item in it.stream("items", None, priority=priority)] == [expected]
                assert (await request_body(it, "upload", b"x", priority=priority)).payload == expected


@pytest.mark.slow
async def test_the_sync_client_has_all_three(node):
    def run():
        with sync.Client(port_of(made)) as client:

            def outer(request):
                client.report_load("which", {"seen": request.priority})
                return client.request("which", None, reply=int)

            def items(request):
                yield client.request("outer", None, reply=int)

            client.serve("which", lambda request: request.priority)
            client.serve("outer", outer)
            client.serve("items", items)
            assert list(client.stream("items", None, priority=4, wait_for_ready=True)) == [4]
            assert client.services("which")[0].instances[0].reported_load == {"seen": 4}

    async with (made := node("hub", "global", "us")):
        await anyio.to_thread.run_sync(run)


@pytest.mark.slow
async def test_an_application_gets_the_priority_as_a_header(node):
    with Application("app") as application:
        async with opened(node, "client") as (_, client):
            await client.register(Cluster(id="app", services=["pay"], endpoints=[application.url]))
            for priority, header in ((-2, "-2"), (0, None)):
                await client.request("pay", None, priority=priority)
                assert application.headers["x-mpreg-priority"] == header


@pytest.mark.slow
@DOORS
async def test_wrong_options_are_refused(node, door):
    wrong = [("priority", it) for it in (11, -11, "high", 1.0, True)] + [("wait_for_ready", it) for it in (30, None)]
    async with opened(node, door) as (_, it):
        for call in (it.request, partial(request_body, it), lambda *args, **how: anext(it.stream(*args, **how))):
            for name, value in wrong:
                with pytest.raises(InvalidInputError, match=f"{name}: expected .*, got {value!r}"):
                    await call("which", b"", **{name: value})


@pytest.mark.slow
@DOORS
async def test_each_kind_of_call_waits_and_counts_as_demand(node, door):
    async def items(request):
        yield 1
        await done.wait()

    async def read():
        got.extend([item async for item in it.stream("items", None, wait_for_ready=True)])

    got, done = [], anyio.Event()
    async with opened(node, door) as (hub, it), anyio.create_task_group() as tasks:
        tasks.start_soon(partial(it.request, "which", None, wait_for_ready=True))
        tasks.start_soon(partial(request_body, it, "upload", b"x", wait_for_ready=True))
        tasks.start_soon(read)
        with pytest.raises(RequestTimeoutError, match="no known instance of 'which'") as raised:
            await it.request("which", None, wait_for_ready=True, timeout=0.3)
        assert raised.value.definite
        with anyio.move_on_after(0.05):
            await it.request("which", None, wait_for_ready=True)
        await until(lambda: [demand(hub, name) for name in ("which", "upload", "items")] == [1, 1, 1])
        await it.serve("items", items)
        await it.serve("which", which)
        async with serving_body(it, "upload", which):
            await until(lambda: [demand(hub, name) for name in ("which", "upload", "items")] == [0, 0, 1])
        done.set()
    assert got == [1]


@pytest.mark.slow
async def test_a_waiting_request_and_the_load_follow_a_client_to_its_next_hub(node):
    one, two = node("one", "global", "us"), node("two", "global", "us")
    async with one as a, two as b, Client(port_of(one), port_of(two)) as client:
        first, second = (a, b) if client.hub == "one" else (b, a)
        await client.serve("which", which)
        await client.report_load("which", {"queue": 2})
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(partial(client.request, "late", None, wait_for_ready=True, timeout=15))
            await until(lambda: demand(first, "late"))
            await first.drain()
            await until(lambda: demand(second, "late") and loads(second) == [{"queue": 2}])
            await second.serve("late", which)


@pytest.mark.slow
@pytest.mark.parametrize("is_remote", [False, True])
async def test_the_queue_of_an_instance_that_stops_waits_for_its_replacement(node, is_remote):
    started, replaced = [], anyio.Event()

    async def old(request):
        started.append("old")
        await replaced.wait()

    async def new(request):
        started.append("new")
        replaced.set()

    one = node("one", "global", "us")
    async with one as a, node("two", "regional", "us", above=one) as b, Client(port_of(one)) as client:
        await client.serve("s", old, concurrency=1)
        queues = a._driver.core.itself.requests.locator.planner.breakers.queues.services
        async with anyio.create_task_group() as tasks:
            for _ in range(4):
                tasks.start_soon(partial((b if is_remote else a).request, "s", None, wait_for_ready=True, timeout=15))
            await until(lambda: started and queues["s"].length == 3)
            tasks.start_soon(client.stop_serving, "s")
            await until(lambda: "s" not in queues)
            await b.serve("s", new)
    assert started == ["old", "new", "new", "new"]


@pytest.mark.slow
@DOORS
async def test_the_last_of_many_reports_is_in_the_catalog(node, door):
    async with opened(node, door) as (hub, it):
        await it.serve("which", which)
        (before,) = (await it.services("which"))[0].instances
        for number in range(200):
            await it.report_load("which", {f"n{number}": number})
        await until(lambda: loads(hub) == [{"n199": 199}])
        (after,) = (await it.services("which"))[0].instances
        assert (after.reported_load, after.steady()) == ({"n199": 199}, before.steady())
        with pytest.raises(InvalidInputError, match=r"got 'whch'.*'which'"):
            await it.report_load("whch", {})
        await it.stop_serving("which")
        await it.report_load("which", {"late": 1})
        assert await it.services() == []


@pytest.mark.parametrize(
    "load",
    [0.5, {"": 1}, {"a\n": 1}, {1: 1}, dict.fromkeys(map(str, range(17)), 1)]
    + [{"a": it} for it in (nan, -inf, 10**400, "1", None)],
)
def test_a_wrong_load_is_refused(load):
    with pytest.raises(InvalidInputError, match=r"expected .*, got"):
        checked_load(load)
