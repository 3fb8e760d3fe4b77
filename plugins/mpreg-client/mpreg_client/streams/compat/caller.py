"""The caller of a polled stream."""

from collections import deque
from contextlib import suppress
from functools import partial

import anyio
from msgspec import msgpack

from mpreg_client.compat.polling import request_part
from mpreg_client.parts.caller import NoItemError
from mpreg_client.parts.messages import STOP_S, End
from mpreg_client.runtime.background import DelayedTask, spawn_detached
from mpreg_client.streams.compat.messages import POLL_S, Batch, Cancel, KeepAlive, Poll
from mpreg_client.streams.protocol import STREAM
from mpreg_client.wire.parts import IDLE_S
from mpreg_core.api.messages import MessagesApi, Reply
from mpreg_core.errors import HandlerError, MpregError
from mpreg_core.frames.codec import DECODE_ERRORS


class PolledStream:
    """The stream that a `reply` has opened. Its methods are those of `OutgoingCall`. Raises `HandlerError`."""

    def __init__(self, caller: MessagesApi, reply: Reply) -> None:
        self._id, _, parts = reply.headers[STREAM].partition(" ")
        self.where = reply.served_by
        self.ending: End | None = None
        self._request = partial(request_part, caller, parts, self.where)
        self._items: deque[bytes] = deque()
        self._received = 0
        self._lock = anyio.Lock(fast_acquire=True)
        self._closed = anyio.Event()
        self._keepalive = DelayedTask(POLL_S, self._keep_alive)
        self._add(reply)

    def take(self) -> bytes | None:
        return self._items.popleft() if self._items else None

    async def receive(self, timeout_s: float) -> bytes | None:
        async with self._lock:
            with anyio.move_on_after(timeout_s) as scope:
                while not self._items and self.ending is None:
                    self._add(await self._request(Poll(self._id, self._received), 2 * POLL_S))
        if scope.cancelled_caught:
            raise NoItemError
        if not self._items and self.ending is not None and self.ending.code:
            raise self.ending.error(self.where)
        return self.take()

    def close(self, reset: End) -> None:
        if self.ending is None:
            self.ending = End()
            spawn_detached(self._cancel)

    async def wait_closed(self) -> None:
        with anyio.move_on_after(STOP_S, shield=True):
            await self._closed.wait()

    def _add(self, reply: Reply) -> None:
        if self.ending is not None:  # another task has closed the stream
            return
        try:
            batch = msgpack.decode(reply.payload, type=Batch)
        except (*DECODE_ERRORS, TypeError) as error:
            self.close(End())
            raise HandlerError(f"expected items of a stream, got something else: {error}", where=self.where) from None
        self._items += batch.items
        self._received += len(batch.items)
        if batch.is_last:
            self.ending = End(batch.code, batch.message, batch.retry_after_ms, batch.details)
            self._keepalive.cancel()
            self._closed.set()

    async def _keep_alive(self) -> None:
        while self.ending is None:  # an error ends this too, and the next poll reports it
            await self._request(KeepAlive(self._id), IDLE_S - POLL_S)
            await anyio.sleep(POLL_S)

    async def _cancel(self) -> None:
        self._keepalive.cancel()
        with suppress(MpregError):
            await self._request(Cancel(self._id), STOP_S)
        self._closed.set()
