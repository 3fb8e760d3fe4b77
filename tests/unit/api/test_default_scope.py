"""`federation.default_scope`: where a node takes it from, and that nodes and clients apply it."""

import anyio
import pytest
from real_nodes import port_of

from mpreg_client import Client, sync

pytestmark = pytest.mark.anyio


async def use_keys(program, name):
    """The scopes in which calls without a scope wrote and read."""
    written = await program.state.put(name, 1)
    scopes = [program.state.default_scope, written.scope, (await program.state.get(name)).scope]
    watch = program.state.watch(name)
    assert await anext(watch) == 1
    scopes += [watch.entry.scope, (await anext(program.state.watch_prefix(name))).scope]
    await program.state.delete(name)
    await program.counter(f"{name}-count").add(2)
    assert await program.counter(f"{name}-count", scope=written.scope).get() == 2
    await program.propose(f"{name}-decided", 1)
    assert (await program.state.get(f"{name}-decided", scope=written.scope)).value == 1
    return set(scopes)


@pytest.mark.slow
@pytest.mark.parametrize(("configured", "scope"), [(None, "federation"), ("pool", "pool")])
async def test_a_node_and_its_clients_use_the_default(node, configured, scope):
    hub = node("hub", "global", "eu", federation={"default_scope": configured})

    def blocking():
        with sync.Client(port_of(hub)) as client:
            return {client.state.default_scope, client.state.put("blocking", 1).scope}

    async with hub as api, Client(port_of(hub)) as client:
        assert api.status().node.default_scope == scope
        assert await use_keys(api, "node") == await use_keys(client, "client") == {scope}
        assert await anyio.to_thread.run_sync(blocking) == {scope}
        assert (await client.state.put("named", 1, scope="federation")).scope == "federation"
        async with client.lock("report"):
            assert {entry.scope for entry in api.state.list()[0] if "report" in entry.key} == {"federation"}


@pytest.mark.slow
async def test_a_new_node_takes_the_default_of_its_hub_and_keeps_it_over_a_restart(node):
    hub = node("hub", "local", "eu", federation={"default_scope": "pool"})
    async with hub, node("leaf", "cluster", "eu", above=hub, durable=True) as leaf:
        while not leaf.ready():
            await anyio.sleep(0.01)
        assert leaf.state.default_scope == "pool"
    async with node("leaf", "cluster", "eu", durable=True) as alone:
        assert alone.state.default_scope == "pool"
    async with node("leaf", "cluster", "eu", durable=True, federation={"default_scope": "region"}) as configured:
        assert configured.state.default_scope == "region"
