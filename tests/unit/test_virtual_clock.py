"""The fixture `virtual_clock`, on each event loop."""

import time

import anyio
import pytest
from real_nodes import anyio_backend  # noqa: F401  # a fixture
from real_time import Pause


@pytest.mark.slow_except_first
@pytest.mark.anyio
@pytest.mark.usefixtures("virtual_clock")
async def test_a_pause_expires_no_timeout_and_waiting_does():
    begun = (anyio.current_time(), time.monotonic(), time.time())
    with anyio.move_on_after(0.3) as scope:
        with Pause(0, 0.4).armed():
            await anyio.sleep(0.01)
        now = (anyio.current_time(), time.monotonic(), time.time())
        await anyio.sleep_forever()
    assert all(0.01 <= after - before < 0.3 for before, after in zip(begun, now, strict=True))
    assert scope.cancelled_caught
    assert time.monotonic() >= begun[1] + 0.3
