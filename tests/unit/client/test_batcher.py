"""The calls of concurrent producers and workers share requests."""

from types import SimpleNamespace

import anyio
import pytest

from mpreg_client.queues.batcher import BATCH_ITEMS_MAX, Batcher
from mpreg_client.queues.queue import REPORT_BURST, REPORT_S, Queue, QueueChannel
from mpreg_client.wire.jobs import JOBS_MAX, Given, GivenJob, JobId, Kept, Take, calls, encode
from mpreg_client.wire.payload import encode_payload

pytestmark = pytest.mark.anyio


class Hub:
    """Records the batches, and responds once `is_up` is set."""

    def __init__(self):
        self.batches, self.is_up, self.batcher = [], anyio.Event(), Batcher(self.send)

    async def send(self, kind, items):
        self.batches.append(sorted(items))
        await self.is_up.wait()

    async def add(self, *items, scope=None):
        with scope or anyio.CancelScope():
            await self.batcher.add("kind", items)


@pytest.mark.slow
async def test_tasks_that_got_one_response_share_their_next_request():
    hub = Hub()

    async def repeat(number):
        for _ in range(3):
            await hub.add(number)

    hub.is_up.set()
    async with anyio.create_task_group() as tasks:
        for number in range(16):
            tasks.start_soon(repeat, number)
    assert hub.batches == [list(range(16))] * 3


async def test_a_batch_has_no_more_items_than_a_hub_accepts():
    hub = Hub()
    hub.is_up.set()
    async with anyio.create_task_group() as tasks:
        for _ in range(5):
            tasks.start_soon(hub.add, *range(BATCH_ITEMS_MAX // 2))
    assert [len(batch) for batch in hub.batches] == [BATCH_ITEMS_MAX, BATCH_ITEMS_MAX, BATCH_ITEMS_MAX // 2]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cancelled", "sent"),
    [
        ([0], [[0], [1, 2], [3]]),
        ([1], [[0], [1, 2], [3]]),
        ([0, 1], [[0], [1, 2], [3]]),
        ([1, 2], [[0], [3]]),
    ],
)
async def test_batches_keep_their_order_if_tasks_are_cancelled(cancelled, sent, monkeypatch):
    hub, scopes = Hub(), [anyio.CancelScope() for _ in range(4)]
    monkeypatch.setattr("mpreg_client.queues.batcher.BATCH_ITEMS_MAX", 2)
    async with anyio.create_task_group() as tasks:
        for number, scope in enumerate(scopes):
            tasks.start_soon(lambda number=number, scope=scope: hub.add(number, scope=scope))
            await anyio.wait_all_tasks_blocked()
        for number in reversed(cancelled):
            scopes[number].cancel()
            await anyio.wait_all_tasks_blocked()
        hub.is_up.set()
    assert hub.batches == sent
    assert not hub.batcher._lines


@pytest.mark.slow
async def test_if_the_sender_is_cancelled_another_task_sends_the_batch_again_before_the_next_one():
    hub, scope = Hub(), anyio.CancelScope()

    async def first():
        tasks.start_soon(hub.add, 1)
        await hub.add(0, scope=scope)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(first)
        await anyio.wait_all_tasks_blocked()
        tasks.start_soon(hub.add, 2)
        await anyio.wait_all_tasks_blocked()
        scope.cancel()
        await anyio.wait_all_tasks_blocked()
        hub.is_up.set()
    assert hub.batches == [[0, 1], [0, 1], [2]]


@pytest.mark.slow_except_first
async def test_a_fast_worker_waits_for_no_report_of_a_begun_job_until_it_slows_down(monkeypatch):
    reported, clock = [], SimpleNamespace(now=0.0)
    monkeypatch.setattr(anyio, "current_time", lambda: clock.now)
    jobs = tuple(GivenJob(JobId(0, 1, at), encode_payload(at), 1, "", 0, is_ahead=at > 0) for at in range(JOBS_MAX))

    async def request(service, payload, **_):
        call = calls.decode(payload)
        if isinstance(call, Take):
            return SimpleNamespace(payload=encode(Given(jobs)))
        reported.extend(end.id.position for end in call.ends if end.is_begun)
        return SimpleNamespace(payload=encode(Kept()))

    async def work(count, pause_s):
        reported.clear()
        for _ in range(count):
            await (await anext(worker)).ack()
            clock.now += pause_s
        return len(reported)

    async with Queue(QueueChannel(request), "mail", "pool").work(ahead=JOBS_MAX) as worker:
        assert REPORT_BURST <= await work(3 * REPORT_BURST, 0) <= REPORT_BURST + 1
        assert await work(10, REPORT_S / 2) == 0
        clock.now += 2 * REPORT_BURST * REPORT_S
        assert await work(10, 2 * REPORT_S) == 10
