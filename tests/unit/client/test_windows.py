"""The windows of streams between two programs, over a path with a delay and a bandwidth, in virtual time."""

import asyncio
import time
from contextlib import asynccontextmanager
from functools import partial

import anyio
import pytest

from mpreg_client.flow_control.call_windows import CallWindows
from mpreg_client.parts.channel import Channel
from mpreg_client.parts.duplex import Duplex
from mpreg_client.parts.messages import End, segment_of
from mpreg_client.runtime.call_path import CallPath
from mpreg_client.streams.protocol import WINDOW_BYTES
from mpreg_core.limits import OUTBOX_BYTES_MAX, WINDOW_GROWTH_BYTES_MAX
from mpreg_core.units import MIB

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.slow,
    pytest.mark.usefixtures("skipping_clock"),
    pytest.mark.parametrize("anyio_backend", ["asyncio"]),
]
ITEM = bytes(64 * 1024)


class Way:
    """One direction, and the windows of the program that sends on it."""

    def __init__(self, bytes_per_s, delay_s):
        self.bytes_per_s, self.delay_s, self.windows = bytes_per_s, delay_s, CallWindows()
        self.free_s = self.backlog_max = 0

    def send(self, to, payload, has_items):
        loop = asyncio.get_running_loop()
        self.free_s = max(self.free_s, loop.time()) + len(payload) / self.bytes_per_s
        self.backlog_max = max(self.backlog_max, (self.free_s - loop.time()) * self.bytes_per_s)
        if not to.is_over:
            loop.call_at(self.free_s + self.delay_s, to.on_segment, segment_of(payload))


class Stream:
    def __init__(self, tasks, ways, *, pause_s=0.0, peer="reader"):
        self.pause_s, self.read = pause_s, 0
        self.sender = Duplex(Channel("c", 0, WINDOW_BYTES, time.monotonic()))
        self.reader = Duplex(Channel("c", WINDOW_BYTES, 0, time.monotonic()))
        for end, other, way in zip((self.sender, self.reader), (self.reader, self.sender), ways, strict=True):
            end.path, end.peer = CallPath(), peer
            end.path.send, end.path.windows = partial(way.send, other), way.windows
            tasks.start_soon(self._flush, end)
        tasks.start_soon(self._produce)
        tasks.start_soon(self._consume)

    @property
    def ahead(self):
        return self.sender.channel.sender.spent - self.read

    async def _flush(self, end):
        while True:
            await end.flush()
            await end.sleep_until(end.channel.due_s)

    async def _produce(self):
        while await self.sender.send(ITEM):
            pass

    async def _consume(self):
        while True:
            while (item := self.reader.take()) is None:
                await self.reader.changed()
            self.read += len(item)
            await anyio.sleep(self.pause_s)


@asynccontextmanager
async def link(bytes_per_s, delay_s=0.075):
    ways = Way(bytes_per_s, delay_s), Way(bytes_per_s, delay_s)
    async with anyio.create_task_group() as tasks:
        yield partial(Stream, tasks, ways), ways
        tasks.cancel_scope.cancel()


@pytest.mark.parametrize(("bytes_per_s", "delay_s"), [(12 * MIB, 0.075), (6 * MIB, 0.3), (MIB, 0.075)])
async def test_one_stream_fills_the_link_beside_a_slow_reader_that_keeps_its_first_window(bytes_per_s, delay_s):
    async with link(bytes_per_s, delay_s) as (stream, _):
        slow, quick = stream(pause_s=3), stream()
        await anyio.sleep(4)
        before = quick.read
        await anyio.sleep(4)
        assert quick.read - before > 0.85 * 4 * bytes_per_s
        assert slow.ahead <= WINDOW_BYTES


async def test_a_reader_that_slows_down_gets_its_first_window_back():
    async with link(12 * MIB) as (stream, ways):
        it = stream()
        await anyio.sleep(1)
        assert it.ahead > 4 * WINDOW_BYTES
        it.pause_s = 0.2
        await anyio.sleep(60)
        assert it.ahead <= WINDOW_BYTES
        assert not ways[1].windows.grown


async def test_many_streams_fit_into_the_buffer_of_a_hub_and_leave_nothing_behind():
    async with link(12 * MIB) as (stream, ways):
        streams = [stream() for _ in range(200)]
        await anyio.sleep(6)
        assert all(it.read for it in streams)
        assert ways[0].backlog_max < OUTBOX_BYTES_MAX
        assert sum(it.reader.channel.receiver.granted_growth for it in streams) <= WINDOW_GROWTH_BYTES_MAX
        for it in streams:
            it.reader.abort(End())
        await anyio.sleep(2)
        assert not any(way.windows.of_peer or way.windows.grown for way in ways)


async def test_a_frozen_program_stops_only_its_own_streams():
    async with link(12 * MIB) as (stream, _):
        for _ in range(40):
            stream(peer="frozen").reader.is_over = True
        await anyio.sleep(1)
        it = stream()
        await anyio.sleep(2)
        assert it.read > 12 * MIB
