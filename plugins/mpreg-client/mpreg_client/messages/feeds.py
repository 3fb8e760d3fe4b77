"""Bounded buffers for subscribers. A full one drops the oldest value, so a slow consumer never fills the memory."""

import logging
from collections import deque
from collections.abc import Callable, Sequence

import anyio

from mpreg_client.runtime.loops import POLL_S, Source
from mpreg_client.runtime.own_loop import OwnLoop
from mpreg_client.runtime.timers import OneShot, one_shots
from mpreg_client.values.marks import MARK, keep_marks
from mpreg_client.wire.payload import decode_payload
from mpreg_core.api.headers import NO_HEADERS, decode_headers
from mpreg_core.api.identity import Principal
from mpreg_core.api.messages import Message
from mpreg_core.errors import HandlerError, InvalidInputError
from mpreg_core.limits import EVENT_QUEUE_MAX

logger = logging.getLogger("mpreg.messages")


def received(
    topic: str, payload: bytes, origin: str, id: str, identity: Principal | None = None, headers: bytes = b""
) -> Message | None:
    """A message for subscribers. None if it cannot be decoded here, which is logged.

    How deeply JSON may be nested depends on the stack of the program, so other nodes may have decoded it.
    """
    try:
        decoded = decode_headers(headers) if headers else NO_HEADERS
        message = Message(topic, decode_payload(payload), origin, id, None, identity, decoded)
    except (HandlerError, InvalidInputError) as error:
        text = "dropped a message on %s that %s published: %s"
        logger.warning(text, topic, origin, error, extra={"event": "MessageDropped"})
        return None
    if MARK in payload:
        keep_marks(message, payload)
    return message


class Drops:
    """The number of values that some feeds dropped together. `on_drop` is called after each."""

    def __init__(self) -> None:
        self.count = 0
        self.on_drop: Callable[[], object] = lambda: None


class Feed[T](Source[T]):
    """The unread values of one subscriber. `dropped` counts those that it was too slow for.

    Several tasks may read it; each value goes to one of them. `what` names the values in the log. `drops` also counts
    what was dropped.
    """

    def __init__(self, what: str = "values", drops: Drops | None = None) -> None:
        super().__init__()
        self._own_loop = OwnLoop()
        self._what = what
        self._drops = drops or Drops()
        self._queue: deque[T] = deque()
        self._waiting: dict[OneShot[None], None] = {}  # one for each blocked reader
        self._has_ended = False
        self.dropped = 0
        self.batch_size = 1
        """`put_all` wakes a blocked reader once so many values are unread."""
        self.leave_group: Callable[[], None] | None = None
        """Set if nobody would redeliver unread values. `stop` then calls it, and loops read the rest first."""

    def put(self, value: T) -> None:
        """Append a value. If the buffer is full, drop the oldest."""
        if len(self._queue) >= EVENT_QUEUE_MAX:
            self._queue.popleft()
            self._count_drop()
        self._queue.append(value)
        if self._waiting:
            self._wake()

    def put_all(self, values: Sequence[T]) -> None:
        """Append several values, as `put` does."""
        if len(self._queue) + len(values) > EVENT_QUEUE_MAX:
            for value in values:
                self.put(value)
        elif values:
            self._queue.extend(values)
            if self._waiting and len(self._queue) >= self.batch_size:
                self._wake()

    def _count_drop(self) -> None:
        """Log the first drop, and then one in `EVENT_QUEUE_MAX`."""
        self.dropped += 1
        self._drops.count += 1
        self._drops.on_drop()
        if (self.dropped - 1) % EVENT_QUEUE_MAX == 0:
            text = "a slow consumer has %d unread %s and loses the oldest, %d so far: read them faster"
            logger.warning(text, EVENT_QUEUE_MAX, self._what, self.dropped, extra={"event": "SlowConsumer"})

    def take_all(self) -> list[T]:
        """Remove and return the unread values."""
        values = [*self._queue]
        self._queue.clear()
        return values

    def stop(self) -> None:
        super().stop()
        if self.leave_group is not None:
            self.leave_group()
        self._has_ended = True
        self._wake()

    def end(self) -> None:
        """Close the feed: loops that still read it end."""
        if self.is_stopping and self._queue:
            text = "the program stops with %d unread %s: only a client's queue group gets at-least-once ones again"
            logger.warning(text, len(self._queue), self._what, extra={"event": "MessageDropped"})
        self._has_ended = True
        self._queue.clear()
        self._wake()

    def _wake(self) -> None:
        waiting, self._waiting = self._waiting, {}
        for news in waiting:
            if not news.done():
                news.set_result(None)

    async def __anext__(self) -> T:
        while not self._queue or (self.is_stopped and self.leave_group is None):
            if self._has_ended:
                raise StopAsyncIteration
            if not self._own_loop.is_current:  # a future would not wake this reader's event loop
                await anyio.sleep(POLL_S)
                continue
            news = one_shots()()
            self._waiting[news] = None
            try:
                await news
            finally:
                self._waiting.pop(news, None)
        return self._queue.popleft()
