"""One end of a call in an event loop."""

import time

import anyio
import pytest

from mpreg_client.parts.channel import Channel
from mpreg_client.parts.duplex import Duplex
from mpreg_client.parts.messages import Segment

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize("first_to_wake", ["the sender", "the event loop"])
@pytest.mark.parametrize(("pause_s", "waits"), [(5, False), (33, True)])
async def test_after_a_long_pause_a_sender_waits_until_its_item_has_arrived(
    virtual_clock, first_to_wake, pause_s, waits
):
    end, sent = Duplex(Channel("call", 0, 10_000, time.monotonic())), anyio.Event()

    async def send():
        virtual_clock.skip(pause_s)
        if first_to_wake == "the event loop":
            end.notify()
            await end.sleep_until(time.monotonic() + 0.002)
        await end.send(b"1")
        sent.set()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(end.sleep_until, time.monotonic() + 1)
        await anyio.wait_all_tasks_blocked()
        tasks.start_soon(send)
        with anyio.fail_after(60):
            while not end.channel.sender.spent:
                await anyio.lowlevel.checkpoint()
        for _ in range(5):
            await anyio.lowlevel.checkpoint()
        assert sent.is_set() is not waits
        end.on_segment(Segment("call", received=1))
        with anyio.fail_after(1):
            await sent.wait()
