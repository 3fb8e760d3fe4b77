"""One end of a call in an event loop."""

import time

import anyio
import pytest

from mpreg_client.flow_control.call_windows import CallWindows
from mpreg_client.parts.channel import Channel
from mpreg_client.parts.duplex import LARGE_BYTES, Duplex
from mpreg_client.parts.messages import Segment, segment_of
from mpreg_client.runtime.call_path import CallPath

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


async def test_calls_that_share_a_congestion_window_ask_for_the_acknowledgement_of_each_large_segment():
    windows, sent = CallWindows(), []
    for _ in range(2):
        end, path = Duplex(Channel("call", 0, 1_000_000, time.monotonic())), CallPath()
        end.path, path.windows, path.send = path, windows, lambda payload, _: sent.append(segment_of(payload))
        await end.flush()
        end.channel.sender.put(bytes(LARGE_BYTES + 1))
        await end.flush()
    assert [it.is_probe for it in sent if it.items] == [False, True]
