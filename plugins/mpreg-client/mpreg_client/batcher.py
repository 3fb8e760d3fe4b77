"""Request batching: what many tasks want at the same time goes out in one request."""

from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import Any

import anyio

from mpreg_core.errors import InvalidInputError, MpregError

BATCH_BYTES_MAX = 384 * 1024


class _Batch:
    def __init__(self) -> None:
        self.things: list[Any] = []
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
    """Groups concurrent items by kind. `send(kind, things)` sends one batch, and returns its response."""

    def __init__(self, send: Callable[[Any, Sequence[Any]], Awaitable[Any]]) -> None:
        self._send = send
        self._lines: dict[Hashable, _BatchQueue] = {}

    async def add(self, kind: Hashable, things: Sequence[Any], size: int = 0) -> Any:
        """Send items in a batch with others of their kind, and return the batch's response. Raises its `MpregError`.

        The first task in the batch sends for all. If it is cancelled, the next one sends the batch again. If the batch
        is refused as invalid, each task sends its own items.
        """
        line = self._lines.setdefault(kind, _BatchQueue())
        if line.next.size + size > BATCH_BYTES_MAX and line.next.things:
            line.next = _Batch()
        batch = line.next
        batch.things += things
        batch.size += size
        line.waiting += 1
        try:
            async with line.lock:
                if not batch.is_over:
                    if line.next is batch:
                        line.next = _Batch()
                    try:
                        batch.answer = await self._send(kind, batch.things)
                    except MpregError as error:
                        batch.error = error
                    batch.is_over = True
        finally:
            line.waiting -= 1
            if not line.waiting:
                del self._lines[kind]
        if isinstance(batch.error, InvalidInputError) and len(batch.things) > len(things):
            return await self._send(kind, things)
        if batch.error is not None:
            raise batch.error
        return batch.answer
