"""On the real kernel, a dropped connection is replaced, and a slow, lossy or cut one loses nothing.

Each wait ends after 10 s, long before `connection_timeout` would.
"""

import socket
import ssl
from contextlib import asynccontextmanager

import anyio
import pytest
from forgetful_firewall import forget_connections
from namespaces import inside
from network_hosts import network_of
from slow_switch import Way

from mpreg_core import Endpoint
from mpreg_core.sockets import dial, secure

pytestmark = [pytest.mark.anyio, pytest.mark.namespaces, pytest.mark.slow]


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def hosts():
    with network_of(["near", "far"], slow=True) as made:
        yield made


@pytest.fixture
def pair(hosts, serve):
    """Two transports. The near one has a connection to each of two planes of the far one."""

    @asynccontextmanager
    async def connected():
        with inside(hosts.of["far"]):
            async with serve(dict.fromkeys(("gossip", "routing"), Endpoint(hosts.address("far"), 0))) as far:
                with inside(hosts.of["near"]):
                    async with serve({}) as near:
                        for plane, at in far.at.items():
                            await near.transport.send(at, plane, [b"hello"])
                        await far.sink.until(lambda: len(far.sink.frames) == 2)
                        yield near, far

    return connected


async def test_a_dropped_connection_is_replaced_and_so_is_the_idle_one_beside_it(hosts, pair):
    hosts.set_all_ways(Way(30))
    async with pair() as (near, far):
        forget_connections(*hosts.of.values())
        await near.send(far.gossip, b"lost")
        await near.sink.until(lambda: set(near.sink.evidence) == {(at, "reset") for at in far.at.values()})
        await near.transport.send(far.at["routing"], "routing", [b"again"])
        await far.sink.until(lambda: b"again" in far.sink.bodies)
        assert near.transport.stats()["connections_dropped"] == 2


async def test_a_dropped_inbound_connection_ends_once_its_host_has_connected_again(hosts, pair):
    async with pair() as (near, far):
        plane, source, _ = far.sink.frames[0]
        forget_connections(*hosts.of.values())
        await far.transport.send(source, plane, [b"call"])
        await near.send(far.gossip, b"lost")
        await near.sink.until(lambda: len(near.sink.evidence) == 2)
        await near.send(far.gossip, b"again")
        await far.sink.until(lambda: (source, plane) in far.sink.closed)


@pytest.mark.parametrize("way", [Way(10, 5, 0.3), Way(600), Way(loss=1.0)], ids=["lossy", "slow", "cut"])
async def test_a_bad_link_loses_no_frame_and_causes_no_storm(hosts, pair, way):
    frames = [b"%1000d" % number for number in range(20)]
    async with pair() as (near, far), anyio.create_task_group() as tasks:

        async def send():
            for frame in frames:
                await near.send(far.gossip, frame)
                await anyio.sleep(0.05)

        hosts.set_all_ways(way)
        tasks.start_soon(send)
        await anyio.sleep(2.5)  # the fault lasts longer than a verdict takes
        hosts.set_all_ways(Way())
        await far.sink.until(lambda: sorted(far.sink.bodies[2:]) == frames)
        assert near.transport.stats()["connections_out"] <= 3


async def test_a_peer_that_does_not_read_keeps_its_connection(serve):
    with socket.create_server(("127.0.0.1", 0)) as busy:
        async with serve() as one:
            with anyio.move_on_after(2.5) as waiting:
                await one.send(Endpoint(*busy.getsockname()), *[bytes(1_000_000)] * 16)
            assert waiting.cancelled_caught
            assert one.sink.evidence == []


async def test_a_handshake_on_a_dropped_connection_fails(hosts):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with (
        inside(hosts.of["near"]),
        socket.create_server(("127.0.0.1", 0)) as server,
        await dial(Endpoint(*server.getsockname())) as connected,
    ):
        forget_connections(hosts.of["near"])
        with anyio.fail_after(10), pytest.raises(ConnectionAbortedError, match="a firewall may have dropped it"):
            await secure(connected, context, server_side=False, server_hostname="far")
