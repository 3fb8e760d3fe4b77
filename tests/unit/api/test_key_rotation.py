"""The keys of a running federation change one node after another, and nobody notices."""

import base64
from contextlib import AsyncExitStack
from functools import partial

import anyio
import pytest
from msgspec import structs
from real_nodes import until

from mpreg_core import MemberChanged
from mpreg_node.features.probes import health

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

FIRST, SECOND = (base64.b64encode(bytes((number,)) * 32).decode() for number in (1, 2))
STEPS = [
    {"gossip_keys": (FIRST, SECOND)},
    {"gossip_keys": (SECOND, FIRST)},
    {"gossip_keys": (SECOND,)},
]


async def test_keys_change_while_the_nodes_serve(node):
    membership = {"probe_interval": 0.1, "probe_timeout": 0.5}
    node = partial(node, membership=membership)
    above = node("g", "global", "us", security={"gossip_keys": [FIRST]})
    changes, spread = [], []
    async with AsyncExitStack() as stack:
        g = await stack.enter_async_context(above)
        runners = [above, *(node(name, "regional", name, above, security={"gossip_keys": [FIRST]}) for name in "rs")]
        nodes = [g, *[await stack.enter_async_context(runner) for runner in runners[1:]]]
        await until(lambda: len(g.members()) == 3 and all(each.ready() for each in nodes))
        tasks = await stack.enter_async_context(anyio.create_task_group())

        async def watch():
            async with g.events() as events:
                async for occurrence in events:
                    if isinstance(occurrence.event, MemberChanged):
                        changes.append(occurrence.event.change)

        tasks.start_soon(watch)
        for step in STEPS:
            for runner in runners:
                security = structs.replace(runner._config.security, **step)
                runner.change(structs.replace(runner._config, security=security))
                spread.append((await g.gossip_test())["reached"])
        await until(lambda: all(len(runner.driver.seals._known) >= 2 for runner in runners))
        await stack.enter_async_context(node("t", "regional", "t", above, security={"gossip_keys": [SECOND]}))
        await until(lambda: len(g.members()) == 4)
        tasks.cancel_scope.cancel()
    assert {"suspect", "failed"}.isdisjoint(changes)
    assert set(spread) == {2}


async def test_the_http_api_its_metrics_and_its_streams_go_on_if_keys_change(node):
    runner = node("g", "global", "us", services=True, monitoring={"metrics_port": 0}, security={"gossip_keys": [FIRST]})
    async with runner:
        serving = runner._serving
        security = structs.replace(runner._config.security, **STEPS[0])
        runner.change(structs.replace(runner._config, security=security))
        assert not serving.cancel_called


@pytest.mark.usefixtures("virtual_clock")
async def test_a_node_with_another_key_than_all_others_is_degraded_until_it_has_theirs(node, monkeypatch):
    monkeypatch.setattr(health, "LOCKED_OUT_S", 0.3)
    membership = {"probe_interval": 0.1, "probe_timeout": 0.5}
    above = node("g", "global", "us", membership=membership, security={"gossip_keys": [FIRST]})
    async with above as g:
        wrong = node("r", "regional", "us", above, membership=membership, security={"gossip_keys": [FIRST]})
        async with wrong as r:
            await until(lambda: len(g.members()) == 2 and r.ready())
            security = structs.replace(wrong._config.security, gossip_keys=(SECOND,))
            wrong.change(structs.replace(wrong._config, security=security))
            await until(lambda: r.health().checks["transport"].status == "degraded")
            assert "compare security.gossip_keys" in str(r.health().checks["transport"].details)
            security = structs.replace(wrong._config.security, gossip_keys=(FIRST,))
            wrong.change(structs.replace(wrong._config, security=security))
            await until(lambda: r.health().checks["transport"].status == "healthy")
