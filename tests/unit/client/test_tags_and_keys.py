"""Tags and keys at each kind of program. `tests/unit/features/requests` has their routes."""

from collections import Counter
from contextlib import AsyncExitStack

import pytest
from each_kind import each_kind
from node_roles import security, token
from real_nodes import port_of, until

from mpreg_client import Client, InvalidInputError, NoRouteError

V1, V2 = {"version": "1"}, {"version": "2"}
WRONG_TAGS = [{"version": 2}, {"": "x"}, {"a": "é" * 65}, {"a": "\ud800"}, ["a=1"], {str(it): "" for it in range(17)}]


def replying(value):
    async def handle(request):
        return value

    return handle


@pytest.mark.slow_except_first
@each_kind
async def test_tags_are_listed_selected_and_replaced(it):
    await it.serve("pay", replying(1), tags={**V1, "gpu": ""})
    assert await it.request("pay", None, tags=V1, key="user-7", reply=int) == 1
    with pytest.raises(NoRouteError, match="no instance of 'pay' has version='2'; its instances have version='1'"):
        await it.request("pay", None, tags=V2)
    await it.serve("pay", replying(2), tags=V2)
    assert await it.request("pay", None, tags=V2, reply=int) == await it.request("pay", None, tags={}, reply=int) == 2
    assert [each.tags for each in (await it.services("pay"))[0].instances] == [V2]
    with pytest.raises(NoRouteError, match="no known instance of 'pey', did you mean 'pay'"):
        await it.request("pey", None)


@pytest.mark.slow_except_first
@each_kind
async def test_invalid_tags_and_keys_are_refused(it):
    for tags in WRONG_TAGS:
        with pytest.raises(InvalidInputError, match="tags: expected"):
            await it.serve("pay", replying(1), tags=tags)
        with pytest.raises(InvalidInputError, match="tags: expected"):
            await it.request("pay", None, tags=tags)
    for key in ("", 7, b"7"):
        with pytest.raises(InvalidInputError, match="key: expected a string"):
            await it.request("pay", None, key=key)
    with pytest.raises(InvalidInputError, match="names the instance already"):
        await it.request("pay", None, key="user-7", target="hub")
    with pytest.raises(InvalidInputError, match="expected a service policy"):
        await it.state.put("mpreg.policy/pay", {"split": 5}, scope="federation")


@pytest.mark.slow
@pytest.mark.anyio
async def test_clients_with_one_name_share_the_keys_alike_for_all_callers(node):
    async def owners(caller):
        return [await caller.request("cart", None, key=f"user-{it}", reply=int) for it in range(60)]

    async with AsyncExitStack() as stack:
        top = node("top", "global", "us")
        callers = [await stack.enter_async_context(top)]
        region = node("us", "regional", "us", top)
        callers.append(await stack.enter_async_context(region))
        for number, hub in enumerate((top, region, region)):
            client = await stack.enter_async_context(Client(port_of(hub), name="cart"))
            await client.serve("cart", replying(number))
        await until(lambda: all(sum(each.healthy for each in it._core.directory.groups("cart")) == 3 for it in callers))
        first = await owners(client)
        assert set(first) == {0, 1, 2}
        assert [await owners(it) for it in callers] == [first, first]


@pytest.mark.anyio
async def test_a_split_is_in_force_after_a_restart_until_it_is_deleted(node):
    async def served():
        return Counter([await running.request("pay", None, reply=int) for _ in range(20)])

    async with node("hub", "global", "us", durable=True) as running:
        await running.state.put("mpreg.policy/pay", {"split": [{"tags": V2, "percent": 100}]}, scope="federation")
    hub = node("hub", "global", "us", durable=True)
    async with hub as running, Client(port_of(hub)) as client:
        await running.serve("pay", replying(1))
        await client.serve("pay", replying(2), tags=V2)
        assert await served() == {2: 20}
        await running.state.delete("mpreg.policy/pay", scope="federation")
        assert await served() == {1: 20}


@pytest.mark.slow
@pytest.mark.anyio
async def test_a_suggestion_skips_a_closer_name_that_grants_hide(node):
    hub = node("hub", "global", "us", security=security({"blog": {"call": ["blog.#"]}}))
    async with hub as hub.api, Client(port_of(hub), token=token(hub, "blog")) as client:
        for service in ("blogs.drafts", "blog.dates"):
            await hub.api.serve(service, replying(1))
        for caller, suggested in ((hub.api, "blogs.drafts"), (client, "blog.dates")):
            with pytest.raises(NoRouteError, match=f"did you mean '{suggested}'"):
                await caller.request("blog.drafts", None)
