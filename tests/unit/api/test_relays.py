"""Pools with a transport of their own: a hub speaks by one above, and by another below."""

from contextlib import AsyncExitStack

import pytest
from bus import KEYS, Bus, riding
from real_nodes import until

from mpreg_client.wire.frames import ClientHello
from mpreg_core import Endpoint, FrameDropped
from mpreg_core.frames.codec import CLIENT_CHANNEL, encode_body, encode_frame
from mpreg_core.limits import PROTOCOL_VERSION
from mpreg_node import ConfigProblems

__all__ = ["riding"]

pytestmark = pytest.mark.anyio


async def price(request):
    return request.payload


@pytest.mark.slow
async def test_a_hub_speaks_by_one_transport_above_and_by_another_below(riding):
    async with AsyncExitStack() as stack:
        g = riding("g", "global", "us")
        await stack.enter_async_context(g)
        r, s = (riding(name, "regional", name, g) for name in "rs")
        for runner in (r, s):
            api = await stack.enter_async_context(runner)
        below = await stack.enter_async_context(riding("l", "local", "r", r))
        await until(lambda: below.ready() and len(api.members()) >= 3)
        await api.serve("price", price)
        assert (await below.request("price", 7, target="s")).payload == 7
        by = {pool.tier: pool.strategies["transport"] for pool in r._node.status().pools}
        assert by == {"global": "bus", "regional": "tcp"}
        assert Bus.stops[r.endpoints["routing"]].carried > 0
        connected = {to for _, to in r.driver.transport.sockets._outbound}
        assert connected.isdisjoint({*g.endpoints.values(), *s.endpoints.values()})


@pytest.mark.slow
async def test_a_pool_changes_its_transport_one_member_after_the_other(riding):
    async with AsyncExitStack() as stack:
        g = riding("g", "global", "us", tiers={})
        await stack.enter_async_context(g)
        old, new = riding("r", "regional", "r", g, tiers={}), riding("s", "regional", "s", g)
        apis = [await stack.enter_async_context(runner) for runner in (old, new)]
        await until(lambda: all(len([m for m in api.members() if m.pool == "global"]) == 3 for api in apis))
        assert (await apis[0].request("mpreg.echo", 1, target="s")).payload == 1
        assert (await apis[1].request("mpreg.echo", 2, target="r")).payload == 2


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("security", "reason"), [(KEYS, "unsealed"), ({"strangers_are_nodes": True}, "not_a_node")], ids=["keys", "no keys"]
)
async def test_only_nodes_are_heard_by_a_transport_that_proves_no_source(riding, security, reason):
    """It says that the client is on this machine, where clients need no token."""
    g = riding("g", "global", "us", security=security)
    async with g as api, api.events() as events:
        hello = encode_frame(CLIENT_CHANNEL, "me", encode_body(ClientHello("", 1, protocol=PROTOCOL_VERSION)))
        Bus.stops[g.endpoints["routing"]].sink.on_frames("routing", Endpoint("127.0.0.1", 9), [hello], "stream")
        while not isinstance(event := (await anext(events)).event, FrameDropped):
            pass
        assert (event.plane, event.reason) == ("routing", reason)


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("security", "why"),
    [
        ({}, "bus needs security.gossip_keys, which must not be optional"),
        (KEYS | {"gossip_keys_optional": True}, "bus needs security.gossip_keys, which must not be optional"),
    ],
)
async def test_a_transport_that_everybody_may_write_to_needs_keys(riding, security, why):
    with pytest.raises(ConfigProblems, match=why):
        async with riding("g", "global", "us", security=security):
            pass
