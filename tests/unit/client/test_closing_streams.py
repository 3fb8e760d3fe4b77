"""A stream ends with its reader, and only then."""

import gc
from collections.abc import AsyncGenerator, Generator
from contextlib import aclosing, closing
from types import SimpleNamespace

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import InvalidInputError, sync
from mpreg_client.runtime.silence import Silence
from mpreg_client.streams import orphans

pytestmark = pytest.mark.anyio


class Chat:
    def __init__(self):
        self.running, self.go_on = 0, anyio.Event()

    async def generate(self) -> AsyncGenerator[int]:
        self.running += 1
        try:
            yield 0
            await self.go_on.wait()
            yield 1
        finally:
            self.running -= 1


@pytest.fixture
def collections(monkeypatch):
    """Only mpreg collects garbage, and soon. This lists its collections."""
    made = []
    monkeypatch.setattr(
        orphans,
        "gc",
        SimpleNamespace(
            isenabled=lambda: True, get_threshold=gc.get_threshold, collect=lambda: made.append(gc.collect(0))
        ),
    )
    monkeypatch.setattr(orphans, "CHECK_S", 0.01)
    monkeypatch.setattr(orphans, "TIME_SHARE_MAX", 1)
    gc.disable()
    yield made
    gc.enable()


@pytest.mark.slow
async def test_a_stream_closes_as_an_async_generator_does(node):
    async with node("hub", "global", "us") as hub:
        await hub.serve_all(Chat, model := Chat())
        async with aclosing(hub.stub(Chat).generate()) as tokens:
            assert isinstance(tokens, AsyncGenerator)
            assert await tokens.asend(None) == 0
            with pytest.raises(InvalidInputError, match="only to its caller"):
                await tokens.asend(1)
        await until(lambda: not model.running)
        with pytest.raises(LookupError):
            await (unopened := hub.stub(Chat).generate()).athrow(LookupError())
        assert [it async for it in tokens] == [it async for it in unopened] == []


@pytest.mark.slow
async def test_another_task_closes_a_stream_that_waits_for_an_instance(node):
    async def read():
        assert [it async for it in tokens] == []

    async with node("hub", "global", "us") as hub, anyio.create_task_group() as tasks:
        tokens = hub.stub(Chat, wait_for_ready=True, timeout=300).generate()
        tasks.start_soon(read)
        await until(lambda: tokens._opening)
        await tokens.aclose()


@pytest.mark.slow
@pytest.mark.parametrize("how", ["closing", "a cycle"])
async def test_a_blocking_stream_closes_as_a_generator_does(node, collections, how):
    def respond(client, cycle):
        with closing(client.stub(Chat).generate()) as tokens:
            assert isinstance(tokens, Generator)
            yield from tokens

    def block():
        with sync.Client(port_of(runner)) as client:
            cycle = []
            cycle.append(respond(client, cycle))
            assert next(cycle[0]) == 0
            if how == "closing":
                cycle[0].close()
            del cycle
            anyio.from_thread.run(until, lambda: not model.running)

    async with (runner := node("hub", "global", "us")) as hub:
        await hub.serve_all(Chat, model := Chat())
        await anyio.to_thread.run_sync(block)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["its task ends", "its read is cancelled"])
async def test_a_stream_that_only_a_cycle_keeps_is_closed(node, collections, how, anyio_backend_name):
    async def respond():
        cycle = [hub.stub(Chat).generate()]
        cycle.append(cycle)
        await anext(cycle[0])
        if how == "its read is cancelled":
            with anyio.move_on_after(0):
                await anext(cycle[0])

    async with node("hub", "global", "us") as hub:
        await hub.serve_all(Chat, model := Chat())
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(respond) if how == "its task ends" else await respond()
        await until(lambda: not model.running)


@pytest.mark.slow
async def test_a_browser_that_leaves_a_fastapi_response_frees_the_slot(node, collections, anyio_backend_name):
    fastapi, sent = pytest.importorskip("fastapi"), []
    app = fastapi.FastAPI()

    @app.get("/")
    async def chat():
        tokens = hub.stub(Chat).generate()
        first = await anext(tokens)

        async def events():
            yield f"data: {first}"
            async for token in tokens:
                yield f"data: {token}"

        return fastapi.responses.StreamingResponse(events())

    async def send(message):
        sent.append(message.get("body"))

    async def receive():
        await until(lambda: b"data: 0" in sent)
        return {"type": "http.disconnect"}

    async with node("hub", "global", "us") as hub:
        await hub.serve_all(Chat, model := Chat())
        await app({"type": "http", "method": "GET", "path": "/", "query_string": b"", "headers": []}, receive, send)
        await until(lambda: not model.running)


@pytest.mark.slow
async def test_a_stream_that_the_program_keeps_outlasts_its_first_reader(node, collections):
    async def begin():
        await anext(tokens)

    async with node("hub", "global", "us") as hub:
        await hub.serve_all(Chat, model := Chat())
        tokens = hub.stub(Chat).generate()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(begin)
        await until(lambda: collections)
        model.go_on.set()
        assert [it async for it in tokens] == [1]


@pytest.mark.slow
async def test_a_blocking_stream_outlasts_a_generator_that_yields_from_it(node):
    def delegate(tokens):
        yield from tokens

    def block():
        with sync.Client(port_of(runner)) as client:
            tokens = client.stub(Chat).generate()
            return [next(delegate(tokens)), *tokens]

    async with (runner := node("hub", "global", "us")) as hub:
        await hub.serve_all(Chat, model := Chat())
        model.go_on.set()
        assert await anyio.to_thread.run_sync(block) == [0, 1]


async def test_a_slow_reader_causes_no_collection_and_a_kept_orphan_ever_fewer():
    reader, due = orphans.Reader(), []
    reader.on_wait()
    assert not any(reader.check() for _ in range(100))
    reader.on_cancelled()
    for number in range(1, 100):
        if reader.check():
            reader.on_survived()
            due.append(number)
    assert due == [2, 4, 8, 16, 32, 64]


@pytest.mark.parametrize("checks_s", [(10, 20, 29, 30), (500, 510, 520), (10, 20, 500, 510), (100, 200, 300, 400)])
def test_a_pause_is_one_step_of_a_silence_and_not_its_last(checks_s):
    silence = Silence(30, 0)
    assert [it for it in checks_s if silence.is_too_long(it)] == [checks_s[-1]]
