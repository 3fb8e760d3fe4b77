"""The items that a handler has yielded, and its caller has not acknowledged."""

import anyio
from msgspec import structs

from mpreg_client.streams.compat.messages import AHEAD_BYTES, AHEAD_ITEMS, Batch
from mpreg_client.streams.protocol import encode_item
from mpreg_core.api.messages import Payload
from mpreg_core.errors import InvalidInputError


class ItemBuffer:
    """A bounded buffer with one producer. `closed` is set once the last batch is taken, or the stream is aborted."""

    def __init__(self) -> None:
        self.closed = anyio.Event()
        self._items: list[bytes] = []
        self._acknowledged = 0
        self._sent = 0  # the first items are a batch that may be asked for again
        self._bytes = 0  # of the others
        self._ending: Batch | None = None
        self._changed = anyio.Event()

    @property
    def _is_full(self) -> bool:
        return len(self._items) - self._sent >= AHEAD_ITEMS or self._bytes >= AHEAD_BYTES

    async def put(self, item: Payload) -> bool:
        """Add an item, and wait until there is room for another. Return False if nobody wants more."""
        if self._ending is None:
            self._items.append(encoded := encode_item(item))
            self._bytes += len(encoded)
            self._notify()
        await anyio.lowlevel.checkpoint()
        while self._is_full and self._ending is None:
            await self._changed.wait()
        return self._ending is None

    def end(self, code: str = "", message: str = "", retry_after_ms: int = 0, details: bytes = b"") -> None:
        """End the stream after the items so far, perhaps with an error. The first call counts."""
        self._ending = self._ending or Batch([], True, code, message, retry_after_ms, details)
        self._notify()

    def abort(self, code: str, message: str) -> None:
        """End the stream, and do not wait for the caller."""
        self.end(code, message)
        self.closed.set()

    async def take(self, received: int, wait_s: float) -> Batch:
        """Return the items after the first `received`. If there are none, wait for one, but no longer than `wait_s`."""
        if received == self._acknowledged + self._sent:
            del self._items[: self._sent]
            self._acknowledged, self._sent = received, 0
        elif received != self._acknowledged:
            raise InvalidInputError(f"expected {self._acknowledged + self._sent} received items, got {received}")
        with anyio.move_on_after(wait_s):
            while not self._items and self._ending is None:
                await self._changed.wait()
        if not self._sent:
            self._sent, self._bytes = len(self._items), 0
            self._notify()
        if self._ending is None or self._sent < len(self._items):
            return Batch(self._items[: self._sent])
        self.closed.set()
        return structs.replace(self._ending, items=self._items[:])

    def _notify(self) -> None:
        changed, self._changed = self._changed, anyio.Event()
        changed.set()
