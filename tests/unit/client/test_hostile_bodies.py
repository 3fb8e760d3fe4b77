"""Programs that break the rules of bodies in parts: they reach no other body, and cost no more than others."""

import gc
import tracemalloc
from contextlib import AsyncExitStack

import anyio
import msgspec
import pytest

from mpreg_client import Client, reply_body, request_body, serving_body
from mpreg_client.bodies.compat import server as body_server
from mpreg_client.bodies.compat.messages import AHEAD, Ended, Fetch, Opened, Part
from mpreg_client.bodies.parts import PART_BYTES, Open
from mpreg_client.bodies.server import BodyServer
from mpreg_core.api.messages import Request
from mpreg_core.errors import HandlerError, InvalidInputError, NotFoundError

pytestmark = pytest.mark.anyio

BEGIN = msgspec.to_builtins(Open(None, body_follows=True))


@pytest.fixture
async def hub_and_client(node):
    async with AsyncExitStack() as stack:
        hub = await stack.enter_async_context(node("hub", "local", "us", recorder={"minutes": 0}))
        yield hub, await stack.enter_async_context(Client(hub.status().node.routing, name="mallory"))


async def send(client, opened, message):
    return (await client.request(opened.parts, msgspec.to_builtins(message), timeout=10)).payload


@pytest.mark.slow
async def test_nobody_reaches_a_body_by_the_id_of_its_request(hub_and_client):
    hub, mallory = hub_and_client
    ids = []

    async def secret(request, body):
        ids.append(request.id)
        return pieces_of(b"secret")

    async with serving_body(hub, "secret", secret, drain_timeout=0), reply_body(hub, "secret") as parts:
        theirs = msgspec.convert((await mallory.request("body.secret", BEGIN)).payload, Opened)
        for body in ids:
            for message in (Fetch(body, 0), Fetch(body, 0, stop=True), Part(body, 0, b"changed")):
                with pytest.raises(NotFoundError, match="is open here"):
                    await send(mallory, theirs, message)
        assert [part async for part in parts] == [b"secret"]


async def pieces_of(*parts):
    for part in parts:
        yield part


@pytest.mark.slow
async def test_two_bodies_that_come_under_one_request_id_are_two(hub_and_client):
    hub, client = hub_and_client

    async def joined(request, body):
        return b"".join([part async for part in body]).decode()

    async with anyio.create_task_group() as tasks:
        bodies = BodyServer(hub, "joined", joined, tasks, 2)
        await hub.serve(bodies.calls.parts, bodies.follow)
        request = Request("the same id", "joined", BEGIN, "hub", ("hub",))
        both = [msgspec.convert(await bodies.open(request), Opened) for _ in range(2)]
        for opened, data in zip(both, (b"one", b"two"), strict=True):
            await send(client, opened, Part(opened.body, 0, data))
        ends = [await send(client, opened, Part(opened.body, 1, last=True)) for opened in both]
        assert [msgspec.convert(end, Ended).whole for end in ends] == ["one", "two"]
        tasks.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.parametrize("number", [10**9, 2 * AHEAD, -1])
async def test_a_reply_is_not_made_faster_for_a_caller_that_asks_for_parts_far_ahead(hub_and_client, number):
    hub, client = hub_and_client
    made = [0]

    async def endless(request, body):
        async def parts():
            while True:
                made[0] += 1
                yield b"x"

        return parts()

    async with serving_body(hub, "endless", endless, drain_timeout=0):
        opened = msgspec.convert((await client.request("body.endless", BEGIN)).payload, Opened)
        await send(client, opened, Part(opened.body, 0, last=True))
        with pytest.raises(InvalidInputError, match=r"expected the number of a part from 0 to \d+, got"):
            await send(client, opened, Fetch(opened.body, number))
        await anyio.wait_all_tasks_blocked()
        assert made[0] <= 2 * AHEAD


@pytest.mark.slow
async def test_requests_for_parts_end_when_their_caller_stops_the_body(hub_and_client):
    hub, client = hub_and_client
    ended = []

    async def silent(request, body):
        async def parts():
            await anyio.sleep_forever()
            yield b""

        return parts()

    async def ask(opened):
        with pytest.raises(NotFoundError, match="is open here"):
            await send(client, opened, Fetch(opened.body, 0))
        ended.append(opened)

    async with serving_body(hub, "silent", silent), anyio.create_task_group() as tasks:
        opened = msgspec.convert((await client.request("body.silent", BEGIN)).payload, Opened)
        await send(client, opened, Part(opened.body, 0, last=True))
        tasks.start_soon(ask, opened)
        await anyio.wait_all_tasks_blocked()
        await send(client, opened, Fetch(opened.body, 0, stop=True))
    assert ended == [opened]


@pytest.mark.slow_except_first
@pytest.mark.parametrize("payload", [None, b"\xff", {"type": "part"}, {"type": "fetch", "body": "b", "number": "x"}])
async def test_what_is_no_part_is_refused_as_such(hub_and_client, payload):
    hub, client = hub_and_client
    async with serving_body(hub, "any", takes_one, drain_timeout=0):
        opened = msgspec.convert((await client.request("body.any", BEGIN)).payload, Opened)
        with pytest.raises(InvalidInputError, match="expected a part of a body, or a request for one"):
            await client.request(opened.parts, payload)


async def takes_one(request, body):
    async for _ in body:
        break


async def sends(request, body):
    return pieces_of(*(bytes(PART_BYTES) for _ in range(3 * AHEAD)))


@pytest.mark.slow
@pytest.mark.parametrize("handler", [takes_one, sends])
async def test_a_body_that_is_over_keeps_no_memory(hub_and_client, handler):
    hub, client = hub_and_client
    bodies = 8

    async def one():
        opened = msgspec.convert((await client.request("body.any", BEGIN)).payload, Opened)
        if handler is takes_one:
            for number in range(1, AHEAD):
                await send(client, opened, Part(opened.body, number, bytes(PART_BYTES)))
        await send(client, opened, Part(opened.body, 0, last=True))
        if handler is sends:
            await send(client, opened, Fetch(opened.body, AHEAD - 1))
            await send(client, opened, Fetch(opened.body, 0, stop=True))

    async with serving_body(hub, "any", handler):
        await one()
        tracemalloc.start()
        try:
            for _ in range(bodies):
                await one()
            await anyio.wait_all_tasks_blocked()
            gc.collect()
            assert tracemalloc.get_traced_memory()[0] < bodies * PART_BYTES
        finally:
            tracemalloc.stop()


@pytest.mark.slow
async def test_only_the_last_bodies_that_ended_are_remembered(hub_and_client, monkeypatch):
    monkeypatch.setattr(body_server, "REMEMBERED_MAX", 2)
    hub, client = hub_and_client
    async with serving_body(hub, "any", takes_one):
        ended = []
        for _ in range(4):
            ended.append(msgspec.convert((await client.request("body.any", BEGIN)).payload, Opened))
            await send(client, ended[-1], Part(ended[-1].body, 0, last=True))
        await anyio.wait_all_tasks_blocked()
        for forgotten in ended[:2]:
            with pytest.raises(NotFoundError, match="is open here"):
                await send(client, forgotten, Part(forgotten.body, 0, last=True))
        for remembered in ended[2:]:
            await send(client, remembered, Part(remembered.body, 0, last=True))


@pytest.mark.slow
@pytest.mark.parametrize("opened", [5, {"body": "b", "parts": "odd"}])
async def test_a_service_that_answers_a_body_with_something_else_has_failed(hub_and_client, opened):
    hub, client = hub_and_client

    async def answers(request):
        return opened if request.service == "body.odd" else 5

    for service in ("body.odd", "odd"):
        await hub.serve(service, answers)
    with pytest.raises(HandlerError, match=r"expected a response from mpreg_client\.serving_body"):
        await request_body(client, "odd", b"")
