"""One writer's writes of a key take effect in their order, or not at all."""

from contextlib import suppress
from copy import copy
from itertools import pairwise

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client
from mpreg_client.keys.write_order import STAMPS_PER_MS, WriteOrder
from mpreg_client.wire.services import CLUSTERS, Late
from mpreg_core import Cluster, NotFoundError, RequestTimeoutError
from mpreg_node.api.state.linearizable import LinearizableAccess

pytestmark = [pytest.mark.anyio, pytest.mark.parametrize("anyio_backend", ["asyncio"])]
consistencies = pytest.mark.parametrize("consistency", ["eventual", "linearizable"])


async def lost(client, write):
    """Return the call of a write that no hub has read yet, and whose caller gave up."""
    calls = []

    async def ask(service, call, *_, **__):
        calls.append(copy(call))
        await anyio.sleep_forever()

    keys = client.state
    keys._ask = ask
    with anyio.move_on_after(0):
        await write(keys)
    return calls[0]


async def value_of(keys):
    with suppress(NotFoundError):
        return (await keys.get("k")).value
    return None


@pytest.mark.slow
@consistencies
@pytest.mark.parametrize(
    ("first", "later", "stays"),
    [("put", "put", "later"), ("delete", "put", "later"), ("put", "delete", None), ("put", "another's put", "other")],
)
async def test_a_write_that_arrives_after_a_later_one_does_nothing(node, consistency, first, later, stays):
    def write(keys, verb, value):
        if verb == "delete":
            return keys.delete("k", consistency=consistency)
        return keys.put("k", value, consistency=consistency)

    async with (hub := node("g", "global", "us")) as g, Client(port_of(hub)) as client:
        await write(client.state, "put", "before")
        call = await lost(client, lambda keys: write(keys, first, "stale"))
        await write(client.state, later, "later")
        if later == "another's put":
            await write(g.state, "put", "other")
        assert isinstance(await g.keys.write(call), Late)
        assert await value_of(g.state) == stays


@pytest.mark.slow
async def test_a_linearizable_delete_that_finds_no_key_shuts_out_an_earlier_put(node):
    async with (hub := node("g", "global", "us")) as g, Client(port_of(hub)) as client:
        call = await lost(client, lambda keys: keys.put("k", "stale", consistency="linearizable"))
        with pytest.raises(NotFoundError):
            await client.state.delete("k", consistency="linearizable")
        assert isinstance(await g.keys.write(call), Late)


@pytest.mark.slow
async def test_an_eventual_write_loses_at_a_hub_that_has_not_heard_of_the_later_one(node):
    async with (
        (one := node("a", "global", "us")) as a,
        node("b", "global", "us") as b,
        Client(port_of(one)) as client,
    ):
        call = await lost(client, lambda keys: keys.put("k", "stale", consistency="eventual"))
        await client.state.put("k", "later", consistency="eventual")
        await b.keys.write(call)
        full = a._core.replication.scopes.full("federation", "k")
        with b._driver.step() as core:
            core.replication.merge("a", [(full, a._core.replication.store.payload(full))])
        assert await value_of(b.state) == "later"


@pytest.mark.slow_except_first
@consistencies
async def test_a_write_that_misses_its_window_is_sent_again_and_takes_effect_once(node, consistency):
    async with (hub := node("g", "global", "us")), Client(port_of(hub)) as client:
        for number in range(2):
            client._attached.clock.set(1)
            assert (await client.state.put("k", number, consistency=consistency)).value == number
        client._attached.clock.set(1)
        assert await client.counter("hits").add() == 1


@pytest.mark.slow
async def test_the_write_of_a_node_that_waited_at_its_hub_does_nothing_after_a_later_one(node, monkeypatch):
    calls = []

    async def frozen(access, call, caller):
        calls.append(call)
        await anyio.sleep_forever()

    async with (top := node("r", "regional", "us")) as r, node("c", "local", "us", above=top) as leaf:
        await until(leaf.ready)
        await leaf.state.put("k", "before", scope="region", consistency="linearizable")
        with monkeypatch.context() as patch:
            patch.setattr(LinearizableAccess, "_decide", frozen)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(lambda: leaf.state.put("k", "stale", scope="region", consistency="linearizable"))
                await until(lambda: calls)
                tasks.cancel_scope.cancel()
        await leaf.state.put("k", "later", scope="region", consistency="linearizable")
        assert isinstance(await r.keys.decided.act(calls[0], "c"), Late)


async def test_writes_that_are_given_up_do_not_push_a_key_far_ahead_and_are_forgotten():
    now_ms, windows = 1_000_000, []
    order = WriteOrder(lambda: now_ms)

    async def send(window, _):
        windows.append(window)
        raise RequestTimeoutError("no answer", definite=False)

    for _ in range(100):
        with suppress(RequestTimeoutError):
            await order.write("pool", "k", 1, send)
    assert all(one.until == other.after < other.until for one, other in pairwise(windows))
    assert windows[-1].until < (now_ms + 2_500) * STAMPS_PER_MS
    now_ms += 400_000
    with suppress(RequestTimeoutError):
        await order.write("pool", "k", 1, send)
    assert windows[-1].after == 0


@pytest.mark.slow
@pytest.mark.parametrize("first", ["register", "deregister"])
async def test_a_registration_or_its_removal_that_arrives_after_the_other_does_nothing(node, monkeypatch, first):
    app, calls = Cluster(id="app", services=("shop",), endpoints=("http://127.0.0.1:9",)), []
    async with (hub := node("g", "global", "us")) as g, Client(port_of(hub)) as client:
        verbs = {"register": lambda: client.register(app), "deregister": lambda: client.deregister("app")}
        ask = client._ask

        async def lose(service, call, *_, **__):
            calls.append(copy(call))
            raise RequestTimeoutError("no answer")

        await client.register(app)
        monkeypatch.setattr(client, "_ask", lose)
        with pytest.raises(RequestTimeoutError):
            await verbs.pop(first)()
        monkeypatch.setattr(client, "_ask", ask)
        await verbs.popitem()[1]()
        assert await ask(CLUSTERS, calls[0], Late)
        assert [each.id for each in g.clusters()] == ([] if first == "register" else ["app"])
