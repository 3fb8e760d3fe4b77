"""An error that a client gets is definite only if certainly nothing happened, whoever was lost."""

import socket

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client
from mpreg_client.wire.outcomes import HUB_LOST, INSTANCE_LOST, NO_ANSWER, NOT_CONNECTED, NOT_SENT
from mpreg_core.api.clusters import Cluster
from mpreg_core.errors import MpregError

pytestmark = pytest.mark.anyio


def cut(client):
    """Its connection breaks."""
    client._attached.link._socket.shutdown(socket.SHUT_RDWR)


class Card:
    """A service that charges a card and then takes its time."""

    def __init__(self):
        self.charged = []

    async def charge(self, request):
        self.charged.append(request.payload)
        await anyio.sleep(60 if len(self.charged) == 1 else 0)
        return "charged"


async def failure_of(client, meanwhile, timeout=8, **more):
    """The error that a request ends with if something happens while its handler runs."""
    caught = []

    async def ask():
        with pytest.raises(MpregError) as error:
            await client.request("charge", 1, timeout=timeout, **more)
        caught.append(error.value)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(ask)
        await meanwhile()
    return caught[0]


@pytest.mark.slow
async def test_the_programs_own_connection_breaks(node):
    hub, card = node("hub", "local", "us"), Card()
    async with hub as running, Client(port_of(hub)) as client:
        await running.serve("charge", card.charge)

        async def meanwhile():
            await until(lambda: card.charged)
            cut(client)

        error = await failure_of(client, meanwhile)
        assert (error.code, error.definite, error.where) == (HUB_LOST.code, HUB_LOST.definite, "hub")


@pytest.mark.slow
async def test_the_program_that_serves_is_lost(node):
    hub, card = node("hub", "local", "us"), Card()
    async with hub, Client(port_of(hub)) as client, Client(port_of(hub)) as server:
        await server.serve("charge", card.charge)

        async def meanwhile():
            await until(lambda: card.charged)
            cut(server)

        error = await failure_of(client, meanwhile)
        assert (error.code, error.definite) == (INSTANCE_LOST.code, INSTANCE_LOST.definite)
        assert card.charged == [1], "nobody charged it again"


@pytest.mark.slow
async def test_an_idempotent_request_goes_to_another_program_when_the_first_is_lost(node):
    hub, card = node("hub", "local", "us"), Card()
    async with hub, Client(port_of(hub)) as client, Client(port_of(hub)) as one, Client(port_of(hub)) as two:
        asked, replies = [], []
        for server in (one, two):

            async def charge(request, server=server):
                asked.append(server)
                return await card.charge(request)

            await server.serve("charge", charge)

        async def ask():
            replies.append((await client.request("charge", 1, timeout=8, idempotent=True)).payload)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(ask)
            await until(lambda: card.charged)
            cut(asked[0])
        assert replies == ["charged"]


async def test_the_next_hub_refuses_what_the_lost_one_may_have_run(node):
    hub, card = node("hub", "local", "us"), Card()
    async with hub as running, Client(port_of(hub)) as client:
        await running.serve("charge", card.charge)

        async def meanwhile():
            await until(lambda: card.charged)
            await running.stop_serving("charge")
            cut(client)

        error = await failure_of(client, meanwhile, idempotent=True)
        assert (error.code, error.definite) == ("no_route", False)


@pytest.mark.slow
async def test_the_cluster_that_serves_takes_no_connection(node):
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        shop = Cluster(id="shop", services=("charge",), endpoints=("http://127.0.0.1:9/",))
        await running.register(shop)
        with pytest.raises(MpregError) as caught, anyio.fail_after(5):
            await client.request("charge", 1, timeout=60)
    assert (caught.value.code, caught.value.definite) == (NOT_CONNECTED.code, NOT_CONNECTED.definite)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("is_killed", [False, True], ids=["it stops", "it is killed"])
async def test_no_hub_is_there_to_send_it_to(node, is_killed):
    hub, stop = node("hub", "local", "us"), anyio.Event()

    async def run(*, task_status):
        with anyio.CancelScope() as scope:
            async with hub:
                task_status.started(scope)
                await stop.wait()

    async with anyio.create_task_group() as tasks:
        scope = await tasks.start(run)
        async with Client(port_of(hub)) as client:
            scope.cancel() if is_killed else stop.set()
            await until(lambda: client.hub is None)
            with pytest.raises(MpregError) as caught:
                await client.request("charge", 1, timeout=0.05)
    assert (caught.value.code, caught.value.definite) == (NOT_SENT.code, NOT_SENT.definite)


@pytest.mark.slow
async def test_the_hub_that_may_have_run_it_is_lost_and_no_other_comes(node):
    hub, card = node("hub", "local", "us"), Card()

    async def run(*, task_status):
        with anyio.CancelScope() as scope:
            async with hub as running:
                await running.serve("charge", card.charge)
                task_status.started(scope)
                await anyio.sleep_forever()

    async with anyio.create_task_group() as tasks:
        scope = await tasks.start(run)
        async with Client(port_of(hub)) as client:

            async def meanwhile():
                await until(lambda: card.charged)
                scope.cancel()

            error = await failure_of(client, meanwhile, timeout=2, idempotent=True)
    assert (error.code, error.definite) == (NO_ANSWER.code, NO_ANSWER.definite)
