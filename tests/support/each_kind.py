"""Runs one async test against the async client, the sync client and an embedded node."""

import asyncio
import inspect
from functools import partial

import anyio
import pytest
from real_nodes import port_of

from mpreg_client import Client, sync


def each_kind(test):
    """Decorate `async def test(it, *fixtures)`. With the sync client, the test has a thread, and its calls block."""
    _, *fixtures = inspect.signature(test).parameters.values()

    async def run(node, kind, **given):
        hub = node("hub", "global", "us")
        async with hub as running:
            if kind == "node":
                await test(running, **given)
            elif kind == "client":
                async with Client(port_of(hub)) as client:
                    await test(client, **given)
            else:
                await anyio.to_thread.run_sync(_with_sync_client, port_of(hub), partial(test, **given))

    run.__name__, run.__dict__ = test.__name__, dict(test.__dict__)
    run.__signature__ = inspect.Signature([*inspect.signature(run).parameters.values()][:2] + fixtures)
    return pytest.mark.anyio(pytest.mark.parametrize("kind", ["client", "sync", "node"])(run))


def _with_sync_client(hub, test):
    with sync.Client(hub) as client:
        asyncio.run(test(Awaited(client)))


class Awaited:
    """An object of `mpreg_client.sync`, with the syntax of its async twin."""

    def __init__(self, plain):
        self.plain = plain

    def __getattr__(self, name):
        found = getattr(self.plain, name)
        if isinstance(found, sync.Keys):
            return Awaited(found)
        return (lambda *args, **options: Awaited(found(*args, **options))) if callable(found) else found

    def __await__(self):
        yield from ()
        return self.plain

    async def serve(self, service, handler, **options):
        self.plain.serve(service, _plain(handler), **options)

    async def __aenter__(self):
        return Awaited(self.plain.__enter__())

    async def __aexit__(self, *error):
        return self.plain.__exit__(*error)

    def __aiter__(self):
        return Awaited(iter(self.plain))

    async def __anext__(self):
        try:
            item = next(self.plain)
        except StopIteration:
            raise StopAsyncIteration from None
        return Awaited(item) if isinstance(item, sync.Job) else item


def _plain(handler):
    """Return the plain twin of an async handler."""

    def call(*args):
        return asyncio.run(handler(*args))

    def generate(*args):
        async def step():
            return await anext(items, items)

        with asyncio.Runner() as runner:
            items = handler(*args)
            while (item := runner.run(step())) is not items:
                yield item

    plain = generate if inspect.isasyncgenfunction(handler) else call
    plain.__signature__ = inspect.signature(handler)
    return plain
