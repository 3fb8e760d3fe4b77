"""A body that was begun is running work: it ends, in both directions, though a hub that it passes drains and stops."""

from contextlib import AsyncExitStack

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client, reply_body, serving_body
from mpreg_client.bodies.caller import Exchange
from mpreg_client.connection.link import Link

pytestmark = pytest.mark.anyio

PAUSE_S = 0.3
"""Longer than a hub waits for further requests if none runs."""


async def copy(request, body):
    whole = [part async for part in body]

    async def parts():
        for part in whole:
            yield part

    return parts()


@pytest.mark.slow_except_first
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.parametrize(
    ("server", "caller", "stops_when"),
    [
        ("one, then two", "one, then two", "a part has come"),
        ("one, then two", "two", "a part has come"),
        ("one, then two", "two", "the server is found"),
        ("two", "one, then two", "a part has come"),
        ("two", "one", "a part has come"),
        ("one", "one", "a part has come"),
        ("node one", "two", "a part has come"),
        ("node one", "one", "a part has come"),
        ("two", "node one", "a part has come"),
    ],
)
async def test_a_body_that_was_begun_ends_though_hub_one_stops(
    node, monkeypatch, anyio_backend, server, caller, stops_when
):
    two = node("two", "global", "us")
    stops, gone, connect, find = anyio.Event(), anyio.Event(), Link.open, Exchange.open

    async def farther(host, port, name, *more):
        if name == "moving" and f"{host}:{port}" == port_of(two):
            await stops.wait()
        return await connect(host, port, name, *more)

    monkeypatch.setattr(Link, "open", farther)

    async def run(one, *, task_status):
        async with one as api, AsyncExitStack() as served:
            if server == "node one":
                await served.enter_async_context(serving_body(api, "copy", copy))
            task_status.started(api)
            await stops.wait()
            await api.drain()
        gone.set()

    async def pause():
        with anyio.move_on_after(PAUSE_S):
            await gone.wait()

    async def find_and_stop(self, *asked):
        await find(self, *asked)
        stops.set()
        await pause()

    if stops_when == "the server is found":
        monkeypatch.setattr(Exchange, "open", find_and_stop)

    async def source():
        yield b"begun"
        stops.set()
        await pause()
        yield b"ended"

    async with two as staying, anyio.create_task_group() as tasks, AsyncExitStack() as stack:
        one = node("one", "regional", "us", above=two)
        api = await tasks.start(run, one)
        await until(api.ready)

        async def program(place):
            if place == "node one":
                return api
            hubs = [port_of(each) for name, each in (("one", one), ("two", two)) if name in place]
            return await stack.enter_async_context(Client(*hubs, name="moving" if len(hubs) > 1 else ""))

        asks = await program(caller)
        if server != "node one":
            await stack.enter_async_context(serving_body(await program(server), "copy", copy))
        for hub in (staying, api):
            with anyio.fail_after(10):
                while not await hub.discover("body.copy"):
                    await anyio.sleep(0.01)
        parts = []
        async with reply_body(asks, "copy", None, source(), timeout=20) as reply:
            async for part in reply:
                parts.append(part)
                await pause()
        assert parts == [b"begun", b"ended"]
        with anyio.fail_after(10):
            await gone.wait()
