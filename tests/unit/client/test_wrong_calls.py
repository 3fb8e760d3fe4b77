"""A call that does not fit its method is an error of mpreg: at both clients, and at a node."""

import inspect
from functools import partial

import pytest
from anyio.to_thread import run_sync
from real_nodes import port_of

from mpreg_client import Client, InvalidInputError, sync
from mpreg_client.wire.arguments import explains_wrong_calls

pytestmark = pytest.mark.anyio

WRONG = [
    (lambda it: it.request("a", 1, timout=1), "there is no option 'timout', did you mean 'timeout'?"),
    (lambda it: it.request("a"), "missing a required argument: 'payload'"),
    (lambda it: it.lock("a", blocking=False), "lock(name, ttl=..., scope=..., timeout=...): there is no option 'bl"),
    (lambda it: it.lock("a", 5), "too many positional arguments"),
    (lambda it: it.subscribe("a", cb=1), "no option 'cb'"),
    (lambda it: it.members(foo=1), "members(): there is no option 'foo'"),
    (lambda it: it.state.put("k", 1, ex=3), "no option 'ex'"),
    (lambda it: it.state.get("k", default=1), "no option 'default'"),
    (lambda it: it.state.watch("k", start=1), "no option 'start'"),
    (lambda it: it.counter("c").add(1, by=1), "add(amount): there is no option 'by'"),
    (lambda it: it.barrier("b", 2).wait(time=1), "did you mean 'timeout'?"),
    (lambda it: it.queue("q").put(1, priority=5), "delay=..., headers=...): there is no option 'priority'"),
    (lambda it: it.register({"id": "x"}), "expected a `mpreg_client.Cluster("),
    (lambda it: it.lock("").__enter__() if isinstance(it, sync.Client) else it.lock("").__aenter__(), "a name"),
]


async def said(call):
    try:
        made = call()
        if inspect.isawaitable(made):
            await made
    except InvalidInputError as error:
        return str(error)
    return "nothing"


async def test_a_wrong_call_says_what_the_method_takes(node):
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        plain = sync.Client(port_of(hub))
        try:
            for call, says in WRONG:
                for each in (partial(call, client), partial(call, running), partial(run_sync, call, plain)):
                    assert says in await said(each)
        finally:
            await run_sync(plain.close)
        await client.queue("q", scope="pool").put(1)
        async with client.queue("q", scope="pool").work() as jobs:
            job = await anext(jobs)
            assert await said(partial(job.extend, 30)) == "extend(): too many positional arguments"


async def test_a_method_stays_what_it_was_and_keeps_its_own_type_error():
    @explains_wrong_calls
    class Thing:
        def plain(self, value):
            return len(value)

        async def waits(self, value: int, *, more: int = 1):
            """Its words."""
            return len(value)

    with pytest.raises(TypeError, match="has no len"):
        Thing().plain(1)
    with pytest.raises(TypeError, match="has no len"):
        await Thing().waits(1)
    assert (inspect.iscoroutinefunction(Thing.waits), inspect.iscoroutinefunction(Thing.plain)) == (True, False)
    assert str(inspect.signature(Thing().waits)) == "(value: int, *, more: int = 1)"
    assert Thing.waits.__doc__ == "Its words."
