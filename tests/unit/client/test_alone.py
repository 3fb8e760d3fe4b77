"""Work that nobody waits for."""

import anyio
import pytest
from real_nodes import until

from mpreg_client.runtime.background import DelayedTask, spawn_detached
from mpreg_core.errors import UnavailableError

pytestmark = pytest.mark.anyio


async def test_work_that_fails_ends_no_program_and_only_a_surprise_is_logged(caplog):
    done = []

    async def work(error):
        await anyio.lowlevel.checkpoint()
        done.append(error)
        raise error

    for error in (UnavailableError("no hub"), ZeroDivisionError("a surprise")):
        assert spawn_detached(lambda error=error: work(error))
    await until(lambda: len(done) == 2 and "a surprise" in caplog.text)
    assert "no hub" not in caplog.text


async def test_a_thread_without_an_event_loop_starts_nothing():
    assert not await anyio.to_thread.run_sync(spawn_detached, anyio.sleep_forever)


@pytest.mark.slow
async def test_later_work_begins_in_time_and_can_be_cancelled_at_any_time():
    done = []

    async def work(name):
        done.append(name)
        await anyio.sleep_forever()

    async def ended():
        try:
            await anyio.sleep_forever()
        finally:
            done.append("ended")

    for each in (DelayedTask(0, lambda: work("never")), DelayedTask(0.01, lambda: work("never"))):
        each.cancel()
    begun = anyio.current_time()
    later = DelayedTask(0.5, lambda: work("late"))
    DelayedTask(0.01, lambda: work("soon"))
    running = DelayedTask(0, ended)
    await until(lambda: done == ["soon", "late"])
    assert anyio.current_time() - begun > 0.4
    later.cancel()
    running.cancel()
    await until(lambda: done == ["soon", "late", "ended"])
