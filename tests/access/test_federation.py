"""Roles with grants across hubs: names that clients choose, and shortcuts."""

from contextlib import AsyncExitStack, asynccontextmanager, suppress

import anyio
import pytest
from node_roles import change_roles, security, token
from real_nodes import node as node
from real_nodes import plugins as plugins
from real_nodes import port_of, until

from mpreg_client import Client, ForbiddenError, NoRouteError, request_body, serving_body

pytestmark = pytest.mark.anyio

ROLES = {name: {"serve": [f"{name}.#"], "call": [f"{name}.#"]} for name in ("pay", "blog")}
TREE = (
    ("top", "global", "us", None), ("us", "regional", "us", "top"), ("eu", "regional", "eu", "top"),
    ("home", "local", "us", "us"), ("next", "local", "us", "us"), ("far", "local", "eu", "eu"),
)  # fmt: skip


@pytest.fixture
def anyio_backend():
    return "asyncio"


@asynccontextmanager
async def federation(node):
    hubs = {}

    async def connect(hub, role, **how):
        return await stack.enter_async_context(Client(port_of(hubs[hub]), token=token(hubs[hub], role), **how))

    with anyio.fail_after(60):
        async with AsyncExitStack() as stack:
            for name, tier, region, above in TREE:
                hubs[name] = node(name, tier, region, hubs.get(above), security=security(ROLES))
                hubs[name].api = await stack.enter_async_context(hubs[name])
            await until(lambda: not any(it.api.feature("security").lacks_revocations for it in hubs.values()), 30)
            yield hubs, connect


async def echo(request):
    return request.payload


async def reached(client, service, **how):
    while True:
        await anyio.sleep(0.01)
        with suppress(NoRouteError):
            return await client.request(service, None, **how)


@pytest.mark.slow
@pytest.mark.parametrize("hub", ["home", "next"])
async def test_a_client_with_the_name_of_a_far_hub_does_not_hide_it_from_another_team(node, hub):
    async def size(request, body):
        return sum([len(part) async for part in body])

    async with federation(node) as (_, connect):
        server, caller = await connect("far", "pay"), await connect("home", "pay")
        namesake, reader = await connect(hub, "blog", name="far"), await connect("home", "blog")
        async with serving_body(server, "pay.scan", size):
            await server.serve("pay.charge", echo)
            await reached(caller, "pay.charge")
            await reached(caller, "pay.charge", target="far")
            await namesake.serve("blog.show", echo)
            await reached(reader, "blog.show")
            assert (await caller.request("pay.charge", None, target="far")).served_by == "far"
            assert (await request_body(caller, "pay.scan", b"four")).payload == 4


@pytest.mark.slow
async def test_a_shortcut_ends_at_its_next_review_if_the_clients_hub_withdraws_the_grant(node, monkeypatch, caplog):
    monkeypatch.setattr("mpreg_client.shortcuts.keepalive.SLOWER_MARGIN_NS", 10**10)
    async with federation(node) as (hubs, connect):
        await (await connect("next", "pay")).serve("pay.charge", echo)
        caller = await connect("home", "pay")
        while (await reached(caller, "pay.charge")).path != ("next",):
            pass
        change_roles(hubs["home"], {"pay": {}})
        with suppress(ForbiddenError):
            while True:
                await reached(caller, "pay.charge")
        assert "has suspended a service" not in caplog.text


async def test_a_waiting_call_ends_when_its_operator_becomes_a_role_without_the_grant(node):
    async def refused(watch):
        with pytest.raises(ForbiddenError):
            await anext(watch)

    hub = node("hub", "global", "us", security=security({}, operator_roles=["blog"]))
    async with hub as hub.api, Client(port_of(hub), token=token(hub, "blog")) as client:
        await client.state.put("pay/limit", 1)
        watch = client.state.watch("pay/limit")
        await anext(watch)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(refused, watch)
            await until(lambda: hub._internal._polls)
            change_roles(hub, ROLES)
