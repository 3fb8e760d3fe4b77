"""What a client does while its connection takes no more: it refuses what is new, and all that runs goes on."""

from contextlib import suppress

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client
from mpreg_client.connection import link as link_module
from mpreg_core.errors import HandlerError, UnavailableError

pytestmark = pytest.mark.anyio


@pytest.mark.slow
async def test_answers_wait_for_room(node, monkeypatch):
    monkeypatch.setattr(link_module, "OUTBOX_BYTES_MAX", 10_000)
    asked, answers, go_on = [], [], anyio.Event()

    async def large(request):
        asked.append(request)
        await go_on.wait()
        return b"x" * 6_000

    async def ask(client):
        answers.append((await client.request("large", None)).payload)

    hub = node("hub", "local", "us")
    async with hub, Client(port_of(hub)) as server, Client(port_of(hub)) as client:
        await server.serve("large", large)
        async with anyio.create_task_group() as tasks:
            for _ in range(10):
                tasks.start_soon(ask, client)
            await until(lambda: len(asked) == 10)
            go_on.set()
    assert answers == [b"x" * 6_000] * 10


async def test_a_program_that_repeats_at_once_what_was_refused_leaves_others_their_turn(node, monkeypatch):
    hub = node("hub", "local", "us")
    async with hub, Client(port_of(hub)) as client:
        monkeypatch.setattr(link_module, "OUTBOX_BYTES_MAX", 10)
        with anyio.move_on_after(0.01):
            for _ in range(10_000):
                with suppress(UnavailableError):
                    await client.publish("t", 1)
            pytest.fail("it was never interrupted")


@pytest.mark.slow
@pytest.mark.parametrize("message", ["x" * 2_000_000, "\udcff" * 4_000], ids=["long", "halves of characters"])
async def test_any_error_of_a_handler_reaches_the_caller_and_harms_no_program(node, message):
    async def fail(request):
        raise ValueError(message)

    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        for server in (client, running):
            await server.serve("fail", fail)
            with pytest.raises(HandlerError, match="ValueError: "):
                await client.request("fail", 1)
            await server.stop_serving("fail")
