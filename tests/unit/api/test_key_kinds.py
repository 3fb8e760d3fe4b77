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
