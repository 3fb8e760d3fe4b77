"""Request batching: the items of concurrent tasks are sent in one request."""

from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import Any

import anyio

from mpreg_core.errors import InvalidInputError, MpregError

BATCH_BYTES_MAX = 384 * 1024


class _Batch:
    def __init__(self) -> None:
        self.items: list[Any] = []
        self.size = 0
        self.is_over = False
        self.answer: Any = None
        self.error: MpregError | None = None


class _BatchQueue:
    """The batches of one kind: one is in flight, and `next` grows meanwhile."""

    def __init__(self) -> None:
        self.lock = anyio.Lock(fast_acquire=True)
        self.next = _Batch()
        self.waiting = 0


class Batcher:
    """Groups concurrent items by kind. `send(kind, items)` sends one batch, and returns its response."""

    def __init__(self, send: Callable[[Any, Sequence[Any]], Awaitable[Any]]) -> None:
        self._send = send
        self._queues: dict[Hashable, _BatchQueue] = {}

    async def add(self, kind: Hashable, items: Sequence[Any], size: int = 0) -> Any:
        """Send items in a batch with others of their kind, and return the batch's response. Raises its `MpregError`.

        The first task in the batch sends for all. If it is cancelled, the next one sends the batch again. If the batch
        is refused as invalid, each task sends its own items.
        """
        line = self._queues.setdefault(kind, _BatchQueue())
        if line.next.size + size > BATCH_BYTES_MAX and line.next.items:
            line.next = _Batch()
        batch = line.next
        batch.items += items
        batch.size += size
        line.waiting += 1
        try:
            async with line.lock:
                if not batch.is_over:
                    if line.next is batch:
                        line.next = _Batch()
                    try:
                        batch.answer = await self._send(kind, batch.items)
                    except MpregError as error:
                        batch.error = error
                    batch.is_over = True
        finally:
            line.waiting -= 1
            if not line.waiting:
                del self._queues[kind]
        if isinstance(batch.error, InvalidInputError) and len(batch.items) > len(items):
            return await self._send(kind, items)
        if batch.error is not None:
            raise batch.error
        return batch.answer
