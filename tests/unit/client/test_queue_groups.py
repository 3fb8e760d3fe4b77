"""More queue groups than an interest record names, between real nodes."""

from contextlib import AsyncExitStack

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

GROUPS = 300


async def test_each_of_300_queue_groups_at_a_hub_gets_the_messages_of_a_leaf_below_another_hub(node):
    region = node("us", "regional", "us")
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(region)
        near, far = node("near", "local", "us", region), node("far", "local", "us", region)
        apis = [await stack.enter_async_context(each) for each in (near, far)]
        leaf = await stack.enter_async_context(node("leaf", "cluster", "us", near))
        await until(lambda: all(api.status().parent_hub for api in (*apis, leaf)), 20)
        client = await stack.enter_async_context(Client(port_of(far)))
        feeds = [await stack.enter_async_context(client.subscribe(f"jobs.{n}", queue=f"q{n}")) for n in range(GROUPS)]
        with anyio.fail_after(20):
            for number in reversed(range(GROUPS)):
                assert (await leaf.publish(f"jobs.{number}", "safe", at_least_once=True)).receivers == 1
                await leaf.publish(f"jobs.{number}", "plain")
            for feed in feeds:
                assert {(await anext(feed)).payload for _ in range(2)} == {"safe", "plain"}
