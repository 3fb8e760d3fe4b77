"""Middleware sees that a stream or a body was cancelled, and their spans have no error."""

import time
from contextlib import contextmanager
from functools import partial

import anyio
import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from real_nodes import port_of, until

from mpreg_client import reply_body, serving_body, sync

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


@pytest.fixture
def outcomes(monkeypatch):
    """A middleware, whose `seen` maps each kind of operation to its outcome."""

    @contextmanager
    def note(operation):
        spans.append(trace.get_current_span())
        try:
            yield
        except anyio.get_cancelled_exc_class():
            note.seen[operation.kind] = "cancelled"
            raise
        note.seen[operation.kind] = "complete"

    note.seen, spans = {}, []
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", TracerProvider(shutdown_on_exit=False))
    yield note
    assert all(it.status.is_ok for it in spans)


async def sleeps(request):
    yield bytes(262_000)
    await anyio.sleep_forever()


async def waits_for_credit(request):
    while True:
        yield bytes(262_000)


@pytest.mark.parametrize("is_body", [False, True])
@pytest.mark.parametrize("handler", [sleeps, waits_for_credit])
async def test_a_handler_whose_caller_leaves_is_cancelled(node, outcomes, handler, is_body):
    async def download(request, body):
        return handler(request)

    async with node("hub", "global", "us") as hub, serving_body(hub, "body", download):
        hub.add_middleware(outcomes)
        await hub.serve("items", handler)
        async with reply_body(hub, "body", None) if is_body else hub.stream("items", None):
            await anyio.wait_all_tasks_blocked()
        await until(lambda: "handle" in outcomes.seen)
    assert outcomes.seen == {"handle": "cancelled", "request": "complete"}


@pytest.mark.parametrize(("then", "outcome"), [("yields", "cancelled"), ("waits", "cancelled"), ("ends", "complete")])
async def test_a_synchronous_handler_is_cancelled_unless_it_runs_to_its_end(node, outcomes, then, outcome):
    def steps(request):
        yield 1
        begun.append(True)
        while not request.is_caller_gone:
            time.sleep(0.01)
        if then == "yields":
            yield 2
        elif then == "waits":
            with server.subscribe("silence") as messages:
                next(messages)

    async with (started := node("hub", "global", "us")) as hub:
        server, begun = sync.Client(port_of(started)), []
        try:
            await anyio.to_thread.run_sync(server.add_middleware, outcomes)
            await anyio.to_thread.run_sync(server.serve, "steps", steps)
            async with hub.stream("steps", None):
                await until(lambda: begun)
            await until(lambda: outcomes.seen)
        finally:
            await anyio.to_thread.run_sync(server.close)
    assert outcomes.seen == {"handle": outcome}


@pytest.mark.parametrize("is_body", [False, True])
async def test_an_opening_is_cancelled(node, outcomes, is_body):
    async with node("hub", "global", "us") as hub:
        hub.add_middleware(outcomes)
        with anyio.move_on_after(0.05):
            async with (partial(reply_body, hub) if is_body else hub.stream)("absent", None, wait_for_ready=True):
                pass
    assert outcomes.seen == {"request": "cancelled"}
