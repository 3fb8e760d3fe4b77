"""A handler that cannot be cancelled learns from `Request.is_caller_gone` that nobody waits for it."""

import socket
import time
from contextlib import asynccontextmanager, suppress

import anyio
import pytest
from anyio import to_thread
from real_nodes import port_of, until

from mpreg_client import Client, MpregError, Request, request_body, serving_body, sync
from mpreg_client.runtime.handler_call import outcome_of
from mpreg_client.wire.frames import RequestEnvelope

pytestmark = pytest.mark.anyio


class Work:
    """Handlers whose thread works until the caller has gone. `seen` is what it has read before and after."""

    def __init__(self):
        self.seen, self.is_over = [], False

    def plain(self, request):
        self.seen.append(request.is_caller_gone)
        while not (request.is_caller_gone or self.is_over):
            time.sleep(0.002)
        self.seen.append(request.is_caller_gone)

    def generator(self, request):
        yield 1
        self.plain(request)

    async def in_thread(self, request, parts=None):
        await to_thread.run_sync(self.plain, request)

    async def check(self, call, leave=None):
        async def ask():
            with suppress(MpregError):
                await call()

        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(ask)
                await until(lambda: self.seen)
                leave() if leave else tasks.cancel_scope.cancel()
                with anyio.CancelScope(shield=True):
                    await until(lambda: self.seen == [False, True])
        finally:
            self.is_over = True


@asynccontextmanager
async def served(node, handler):
    async with (hub := node("hub", "global", "us")), Client(port_of(hub)) as client:
        server = sync.Client(port_of(hub))
        try:
            await to_thread.run_sync(server.serve, "work", handler)
            yield client, server
        finally:
            await to_thread.run_sync(server.close)


def cut(client):
    client._attached.link._socket.shutdown(socket.SHUT_RDWR)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("why", ["cancelled", "caller lost", "hub lost"])
async def test_a_plain_handler_learns_it(node, why):
    async with served(node, (work := Work()).plain) as (client, server):
        leave = {"caller lost": lambda: cut(client), "hub lost": lambda: cut(server._thread.client)}.get(why)
        await work.check(lambda: client.request("work", 1, timeout=50), leave)


@pytest.mark.slow
async def test_a_generator_learns_it(node):
    async def read():
        async with client.stream("work", 1):
            await anyio.sleep_forever()

    async with served(node, (work := Work()).generator) as (client, _):
        await work.check(read)


@pytest.mark.slow
async def test_the_threads_of_a_node_and_of_a_body_learn_it(node, anyio_backend_name):
    async with node("hub", "global", "us") as running:
        await running.serve("work", (work := Work()).in_thread)
        await work.check(lambda: running.request("work", 1, timeout=50))
        async with serving_body(running, "body", (work := Work()).in_thread):
            await work.check(lambda: request_body(running, "body", b"x"))


async def test_the_caller_is_gone_at_the_deadline(virtual_clock):
    seen = [Request("1", "work", 1, "a", ("a",)).is_caller_gone]

    async def handle(request):
        seen.append(request.is_caller_gone)
        virtual_clock.skip(50)
        seen.append(request.is_caller_gone)

    await outcome_of(handle, "1", "work", RequestEnvelope(b"1", 0), ("a",), time.monotonic() + 50)
    assert seen == [False, False, True]
