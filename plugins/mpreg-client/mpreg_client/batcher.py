"""What many tasks want at the same time goes out in one request."""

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


class _Line:
    """Those who want the same kind of thing. One batch is under way, and `next` grows meanwhile."""

    def __init__(self) -> None:
        self.lock = anyio.Lock(fast_acquire=True)
        self.next = _Batch()
        self.waiting = 0


class Together:
    """`send(kind, things)` sends one batch, and returns when it has been answered."""

    def __init__(self, send: Callable[[Any, Sequence[Any]], Awaitable[Any]]) -> None:
        self._send = send
        self._lines: dict[Hashable, _Line] = {}

    async def add(self, kind: Hashable, things: Sequence[Any], size: int = 0) -> Any:
        """Send things with others of their kind, and wait: gives what `send` gave for all. Raises its `MpregError`.

        Whoever has its turn first sends for all. If it is cancelled, the next one sends the same again. If all together
        are refused as wrong, each sends its own.
        """
        line = self._lines.setdefault(kind, _Line())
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
