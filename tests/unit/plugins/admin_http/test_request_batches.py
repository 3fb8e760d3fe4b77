"""Finished requests reach the metrics in batches, also if they end one by one."""

from types import SimpleNamespace

import anyio
import pytest

from mpreg_admin_http.metrics import request_batches
from mpreg_admin_http.metrics.request_batches import BATCH_SIZE, RequestBatches
from mpreg_core import Occurrence, RequestDone
from mpreg_node.api.events.streams import Broadcast

pytestmark = pytest.mark.anyio
DONE = Occurrence(0, "n", "", RequestDone("s", "ok", 1, 1000))


def counting(sizes):
    events = Broadcast()
    return events, RequestBatches(SimpleNamespace(events=events.listen), lambda it: sizes.append(len(it.durations_ns)))


async def test_lone_requests_wait_for_a_full_batch_or_a_scrape(monkeypatch):
    monkeypatch.setattr(request_batches, "BATCH_S", 1000)
    events, batches = counting(sizes := [])
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(batches.run)
        for count in (0, 1, 1, 1, BATCH_SIZE - 2, 1, 1):
            events.put(*[DONE] * count)
            await anyio.wait_all_tasks_blocked()
        batches.flush()
        tasks.cancel_scope.cancel()
    assert sizes == [1, BATCH_SIZE, 2]


async def test_a_batch_that_does_not_fill_is_counted_in_time(monkeypatch):
    monkeypatch.setattr(request_batches, "BATCH_S", 0.02)
    events, batches = counting(sizes := [])
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(batches.run)
        await anyio.wait_all_tasks_blocked()
        with anyio.fail_after(5):
            for count in range(1, 5):
                events.put(DONE)
                while sum(sizes) < count:
                    await anyio.sleep(0.001)
        tasks.cancel_scope.cancel()
    assert sizes == [1] * 4
