"""A new key is linearizable, and a call that names no consistency follows the kind of its key."""

import anyio
import pytest
from each_kind import each_kind
from real_nodes import port_of

from mpreg_client import Client
from mpreg_core import ConflictError, InvalidInputError, NotFoundError


@each_kind
async def test_the_first_write_sets_the_kind(it):
    for key, how, policy in (
        ("default", {}, "consensus"),
        ("named", {"consistency": "eventual"}, "last_write_wins"),
        ("merged", {"policy": "last_write_wins"}, "last_write_wins"),
        ("ephemeral", {"ephemeral": True}, "last_write_wins"),
        ("mpreg.policy/shop", {}, "last_write_wins"),
    ):
        assert (await it.state.put(key, {}, **how)).policy == policy
        assert (await it.state.put(key, {})).policy == policy
        await it.state.delete(key)
        with pytest.raises(NotFoundError):
            await it.state.get(key)


@each_kind
async def test_a_write_that_does_not_fit_the_kind_is_refused(it):
    entry = await it.state.put("k", 1, consistency="eventual")
    with pytest.raises(InvalidInputError, match="the key is eventual"):
        await it.state.put("k", 2, if_version=entry.version)
    with pytest.raises(ConflictError, match="eventual"):
        await it.state.put("k", 2, consistency="linearizable")
    entry = await it.state.put("k", 1, policy="consensus")
    with pytest.raises(ConflictError, match="the key is linearizable"):
        await it.state.put("k", 2, consistency="eventual")
    assert (await it.state.put("k", 2, if_version=entry.version)).value == 2
    assert [each.key for each in await it.state.scan()] == ["k"]


@pytest.mark.anyio
async def test_additions_under_a_lock_at_two_hubs_all_count(node):
    async def add(hub):
        async with Client(port_of(hub)) as client:
            for _ in range(10):
                async with client.lock("sum"):
                    await client.state.put("sum", (await client.state.get("sum")).value + 1)

    top = node("g", "global", "us")
    async with top as running:
        below = node("r", "regional", "us", above=top)
        async with below:
            await running.state.put("sum", 0)
            async with anyio.create_task_group() as tasks:
                for hub in (top, below):
                    tasks.start_soon(add, hub)
            assert (await running.state.get("sum")).value == 20


@pytest.mark.anyio
async def test_a_node_without_a_hub_above_reads_and_says_how_to_write(node):
    async with node("alone", "local", "us") as alone:
        with pytest.raises(NotFoundError):
            await alone.state.get("k")
        with pytest.raises(InvalidInputError, match='consistency="eventual"'):
            await alone.state.put("k", 1)
        await alone.state.put("k", 1, consistency="eventual")
        assert [entry.value for entry in await alone.state.scan()] == [1]


@each_kind
async def test_a_traffic_policy_cannot_become_linearizable(it):
    for how in ({"if_absent": True}, {"consistency": "linearizable"}, {"policy": "consensus"}):
        with pytest.raises(InvalidInputError, match="a traffic policy is eventual"):
            await it.state.put("mpreg.policy/shop", {}, **how)


@pytest.mark.anyio
async def test_a_proposal_cannot_make_a_traffic_policy_linearizable(node):
    async with node("hub", "global", "us") as hub:
        with pytest.raises(InvalidInputError, match="a traffic policy is eventual"):
            await hub.propose("mpreg.policy/shop", {})


@pytest.mark.anyio
@pytest.mark.slow
@pytest.mark.parametrize("first", ["get", "put", "scan", "publish"])
async def test_the_first_call_of_a_new_node_waits_for_its_hub(node, first):
    async with (top := node("top", "global", "us")) as hub:
        await hub.state.put("k", 1)
        await hub.queue("billing").bind("orders.#")
        async with node("new", "regional", "eu", above=top) as new:
            if first == "publish":
                await new.publish("orders.paid", 7)
                with anyio.fail_after(20):
                    assert (await anext(hub.queue("billing").work())).payload == 7
            elif first == "scan":
                assert [it.value for it in await new.state.scan("k")] == [1]
            else:
                assert (await (new.state.get("k") if first == "get" else new.state.put("k", 1))).value == 1
