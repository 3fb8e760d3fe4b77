"""The instance's end of a stream, with the test as its hub and its caller."""

from contextlib import asynccontextmanager
from contextvars import ContextVar

import anyio
import pytest

from mpreg_client.middleware.chain import MiddlewareChain
from mpreg_client.parts.messages import LAST_SEGMENT, End, Segment, segment_of
from mpreg_client.parts.server import AFTER_CANCEL_S, AFTER_HUB_S, STOPPED, CallServer
from mpreg_client.runtime.call_path import ServedPath
from mpreg_client.runtime.slots import Slots
from mpreg_client.wire.parts import GO_AWAY, IDLE_S, INTERRUPTED
from mpreg_core.api.messages import Request
from mpreg_core.errors import MpregError

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("skipping_clock")]


@pytest.fixture
def anyio_backend():
    return "asyncio"


served_path = ContextVar("served_path")


@pytest.fixture(autouse=True)
def _paths_of_the_test(monkeypatch):
    monkeypatch.setattr("mpreg_client.parts.server._served_path", served_path.get)


class Path:
    """One request to the instance. Its `outcome` becomes a response or the code of an error."""

    def __init__(self):
        self.sent, self.outcome, self.scope = [], None, anyio.CancelScope()
        self.served = ServedPath(10_000, lambda payload, has_items: self.sent.append(payload), "client")

    @property
    def segments(self):
        return [segment_of(it) for it in self.sent if it != GO_AWAY]

    @property
    def items(self):
        return [item for segment in self.segments for item in segment.items]

    async def run(self, serve):
        served_path.set(self.served)
        with self.scope:
            try:
                self.outcome = await serve(self.served)
            except MpregError as error:
                self.outcome = error.code

    async def is_lost(self, *, is_cancelled=False):
        self.served.is_cancelled = is_cancelled
        self.scope.cancel()
        await anyio.sleep(0.2)


class Instance:
    """Its handler sends one item, and a last one after `go_on`. `running` counts the handlers."""

    def __init__(self, tasks, shared=None):
        self.tasks, self.go_on, self.running = tasks, anyio.Event(), 0
        self.server = CallServer("feed", self.handle, MiddlewareChain(), 1, shared, is_set=True)

    async def handle(self, request, call):
        self.running += 1
        try:
            await call.send(b"1")
            await self.go_on.wait()
            await call.send(b"2")
        finally:
            self.running -= 1

    async def takes(self, serve):
        path = Path()
        self.tasks.start_soon(path.run, serve)
        await anyio.sleep(0.2)
        return path

    async def opens(self, wait_s=0.0):
        return await self.takes(lambda path: self.server.open(request_of(None), wait_s))

    async def resumes(self, first, attempt, *, next_hub=""):
        async def resume(path):
            path.next_hub = next_hub
            return await self.server.resume(request_of({"call": first.segments[0].call, "attempt": attempt}))

        return await self.takes(resume)


def request_of(payload):
    return Request("id", "feed", payload, "near", ("near", "far"))


@asynccontextmanager
async def streaming():
    """An instance with one slot, and the path of the call that has it."""
    async with anyio.create_task_group() as tasks:
        instance = Instance(tasks)
        yield instance, await instance.opens()
        await instance.server.close()
        tasks.cancel_scope.cancel()


async def test_a_handler_outlasts_its_path_and_sends_what_its_caller_lacks_on_the_next():
    async with streaming() as (instance, first):
        await first.is_lost()
        second = await instance.resumes(first, 1)
        second.served.receive(Segment(first.segments[0].call, received=1, credit=10_000).encode(), False)
        await anyio.sleep(AFTER_HUB_S + 1)
        instance.go_on.set()
        await anyio.sleep(0.1)
        assert (first.items, second.items, second.outcome) == ([b"1"], [b"2"], None)
        second.served.receive(Segment(first.segments[0].call, received=2, credit=10_000).encode(), False)
        await anyio.sleep(0.2)
        assert LAST_SEGMENT in second.outcome.headers


@pytest.mark.slow
async def test_only_a_newer_attempt_takes_the_call_from_its_path():
    async with streaming() as (instance, first):
        second = await instance.resumes(first, 2)
        late = [await instance.resumes(first, 1), await instance.resumes(first, 2)]
        late.append(await instance.resumes(first, 3, next_hub="other"))
        assert (first.outcome, second.outcome) == (INTERRUPTED.code, None)
        assert [(it.outcome, it.sent) for it in late] == [("overloaded", [])] * 3


@pytest.mark.slow
@pytest.mark.parametrize(("is_cancelled", "wait_s"), [(True, AFTER_CANCEL_S), (False, AFTER_HUB_S)])
async def test_a_handler_is_cancelled_if_its_caller_does_not_return_in_time(is_cancelled, wait_s):
    async with streaming() as (instance, first):
        await first.is_lost(is_cancelled=is_cancelled)
        await anyio.sleep(wait_s - 0.4)
        assert instance.running == 1
        await anyio.sleep(0.6)
        assert (instance.running, (await instance.resumes(first, 1)).outcome) == (0, "conflict")
        assert (await instance.opens()).items == [b"1"], "its slot is free"


@pytest.mark.slow
async def test_a_call_that_its_hub_has_lost_soon_leaves_its_slot_to_a_new_one_of_that_hub():
    async with streaming() as (instance, first):
        await first.is_lost()
        second = await instance.opens(wait_s=AFTER_HUB_S / 2)
        await anyio.sleep(AFTER_CANCEL_S + 0.2)
        assert (second.items[:1], instance.running) == ([b"1"], 1)


@pytest.mark.slow
async def test_a_call_with_a_path_keeps_its_slot():
    async with streaming() as (instance, first):
        second = await instance.opens(wait_s=2)
        await anyio.sleep(2)
        assert (first.outcome, second.outcome) == (None, "overloaded")


@pytest.mark.slow
async def test_a_handler_is_cancelled_if_its_caller_is_silent():
    async with streaming() as (instance, first):
        await anyio.sleep(IDLE_S - 1)
        assert instance.running == 1
        await anyio.sleep(3)
        assert (instance.running, first.outcome) == (0, INTERRUPTED.code)


@pytest.mark.slow
async def test_a_call_that_has_ended_can_be_resumed_for_a_while_because_its_last_parts_may_be_lost():
    async with streaming() as (instance, first):
        instance.go_on.set()
        await anyio.sleep(IDLE_S - 1)
        second = await instance.resumes(first, 1)
        second.served.receive(Segment(first.segments[0].call, credit=10_000, gap_in=1).encode(), False)
        await anyio.sleep(IDLE_S + 1)
        assert second.items[:2] == [b"1", b"2"]
        await anyio.sleep(IDLE_S + 1)
        assert (await instance.resumes(first, 2)).outcome == "conflict"


@pytest.mark.slow
async def test_an_instance_that_moves_tells_its_caller_where_to_resume():
    async with streaming() as (_, first):
        first.served.next_hub = "other"
        first.served.receive(GO_AWAY, False)
        assert (first.sent[-1], first.segments[-1].address.node) == (GO_AWAY, "other")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("part", "outcome"), [(b"\x00\xc1", "invalid"), (Segment("another call", reset=End()).encode(), None)]
)
async def test_a_malformed_part_ends_the_call_and_one_of_another_call_does_not(part, outcome):
    async with streaming() as (instance, first):
        first.served.receive(part, False)
        await anyio.sleep(0.5)
        assert (first.outcome, instance.running) == (outcome, outcome is None)


@pytest.mark.slow
async def test_an_instance_that_stops_ends_its_calls_and_declines_the_queued_ones():
    async with streaming() as (instance, first):
        queued = await instance.opens(wait_s=5)
        await instance.server.close()
        await anyio.sleep(0.2)
        assert (first.segments[-1].reset, instance.running) == (STOPPED, 0)
        assert (queued.outcome, queued.sent) == ("overloaded", [])


@pytest.mark.slow
async def test_services_that_share_a_limit_take_the_same_slots():
    async with anyio.create_task_group() as tasks:
        slots = Slots()
        one, other = Instance(tasks, slots), Instance(tasks, slots)
        assert ((await one.opens()).items[:1], (await other.opens()).outcome) == ([b"1"], "overloaded")
        await one.server.close()
        assert (await other.opens()).items[:1] == [b"1"]
        await other.server.close()
