"""Request batching: the items of concurrent tasks are sent in one request."""

from collections import deque
from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import Any

import anyio
from anyio.lowlevel import checkpoint

from mpreg_client.wire.jobs import ENDS_MAX
from mpreg_core.errors import InvalidInputError, MpregError

BATCH_BYTES_MAX = 384 * 1024
BATCH_ITEMS_MAX = ENDS_MAX

QUIET_TURNS = 2
"""One turn is too few on Trio, which runs the tasks of a turn in any order."""


class _Batch:
    """The items of one request. `tasks` wait for its response, and one of them is its sender."""

    def __init__(self) -> None:
        self.items: list[Any] = []
        self.size = self.tasks = 0
        self.is_open = True
        self.has_sender = self.is_over = False
        self.released = anyio.Event()
        self.answer: Any = None
        self.error: MpregError | None = None

    def has_room(self, items: int, size: int) -> bool:
        return self.is_open and self.size + size <= BATCH_BYTES_MAX and len(self.items) + items <= BATCH_ITEMS_MAX

    async def gather(self) -> None:
        """Let other tasks add items, until `QUIET_TURNS` of the event loop bring none."""
        quiet = 0
        while self.is_open and quiet < QUIET_TURNS:
            count = len(self.items)
            await checkpoint()
            quiet = quiet + 1 if count == len(self.items) else 0
        self.is_open = False

    def release(self) -> None:
        """Wake all tasks that wait for the sender, which has finished or is cancelled."""
        self.has_sender = False
        self.released.set()
        if not self.is_over:
            self.released = anyio.Event()


class Batcher:
    """Groups concurrent items by kind. `send(kind, items)` sends one batch, and returns its response.

    The batches of a kind are sent in order, one at a time.
    """

    def __init__(self, send: Callable[[Any, Sequence[Any]], Awaitable[Any]]) -> None:
        self._send = send
        self._lines: dict[Hashable, deque[_Batch]] = {}  # kind -> batches that are not over, oldest first

    async def add(self, kind: Hashable, items: Sequence[Any], size: int = 0) -> Any:
        """Send items in a batch with others of their kind, and return the batch's response. Raises its `MpregError`.

        The first task in the batch sends for all. If it is cancelled, the next one sends the batch again. If the batch
        is refused as invalid, each task sends its own items.
        """
        line = self._lines.get(kind)
        if line is None:
            line = self._lines[kind] = deque([_Batch()])
        elif not line[-1].has_room(len(items), size):
            line[-1].is_open = False
            line.append(_Batch())
        batch = line[-1]
        batch.items += items
        batch.size += size
        batch.tasks += 1
        try:
            while not batch.is_over:
                await (batch.released.wait() if batch.has_sender else self._send_for_all(kind, line, batch))
        finally:
            batch.tasks -= 1
            if not batch.tasks and not batch.is_over:
                self._end(kind, batch)
        if isinstance(batch.error, InvalidInputError) and len(batch.items) > len(items):
            return await self._send(kind, items)
        if batch.error is not None:
            raise batch.error
        return batch.answer

    async def _send_for_all(self, kind: Hashable, line: deque[_Batch], batch: _Batch) -> None:
        batch.has_sender = True
        try:
            while line[0] is not batch:
                await line[0].released.wait()
            await batch.gather()
            batch.answer = await self._send(kind, batch.items)
        except MpregError as error:
            batch.error = error
        except BaseException:
            batch.release()
            raise
        self._end(kind, batch)

    def _end(self, kind: Hashable, batch: _Batch) -> None:
        """Remove a batch that has its response, or whose tasks are all cancelled."""
        batch.is_over = True
        batch.release()
        self._lines[kind].remove(batch)
        if not self._lines[kind]:
            del self._lines[kind]
