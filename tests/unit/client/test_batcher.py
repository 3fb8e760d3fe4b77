"""The calls of concurrent producers and workers share requests."""

import anyio
import pytest

from mpreg_client.batcher import BATCH_ITEMS_MAX, Batcher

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
    monkeypatch.setattr("mpreg_client.batcher.BATCH_ITEMS_MAX", 2)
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
