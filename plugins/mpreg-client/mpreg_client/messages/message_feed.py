"""The feed of a subscription. It acknowledges an at-least-once message when the program reads it, and drops none."""

import time
from collections.abc import Callable

from mpreg_client.messages.feeds import Drops, Feed
from mpreg_client.runtime.loops import call_in, current_event_loop
from mpreg_core.api.messages import Message
from mpreg_core.errors import OverloadedError
from mpreg_core.limits import EVENT_QUEUE_MAX, UNREAD_S_MAX


class Receipt:
    """Acknowledges a message once `readers` feeds have read it."""

    __slots__ = ("_acknowledge", "_message_id", "readers")

    def __init__(self, acknowledge: Callable[[str], None], message_id: str, readers: int) -> None:
        self._acknowledge, self._message_id, self.readers = acknowledge, message_id, readers

    def sign(self) -> None:
        """One feed has read the message, or never will."""
        self.readers -= 1
        if not self.readers:
            self._acknowledge(self._message_id)


class MessageFeed(Feed[Message]):
    """The node bounds the unread messages that have a receipt, so they do not count against the feed's own bound.

    The feed of a queue group's member never acknowledges an unread message: the node gives that to another member.
    """

    def __init__(self, pattern: str, drops: Drops, *, is_in_group: bool = False) -> None:
        super().__init__(f"messages on {pattern}", drops)
        self._event_loop = current_event_loop()
        self._receipts: dict[str, Receipt] = {}  # by the id of an unread message
        self._of_group: set[str] | None = set() if is_in_group else None  # the ids of all unread messages
        self._read_s = 0.0  # when it last read a message with a receipt, or had none
        self.error: OverloadedError | None = None

    def put(self, value: Message, receipt: Receipt | None = None) -> None:
        """Append a message. Without room, drop the oldest one, or this one if the oldest must arrive."""
        if receipt is not None:
            if not self._receipts:
                self._read_s = time.monotonic()
            self._receipts[value.id] = receipt
        elif len(self._queue) - len(self._receipts) >= EVENT_QUEUE_MAX:
            self._count_drop()
            if self._queue[0].id in self._receipts:
                return
            dropped = self._queue.popleft()
            if self._of_group:
                self._of_group.discard(dropped.id)
        if self._of_group is not None:
            self._of_group.add(value.id)
        self._queue.append(value)
        if self._waiting:
            self._wake()

    @property
    def unread(self) -> int:
        return len(self._queue)

    def holds(self, message_id: str) -> bool:
        """True if a message that may come again is unread here."""
        return message_id in (self._of_group or self._receipts)

    def hand_over(self, heir: MessageFeed) -> None:
        """Give the unread messages to another member of the group."""
        while self._queue:
            if not heir.holds((message := self._queue.popleft()).id):
                heir.put(message, self._receipts.get(message.id))

    @property
    def is_stalled(self) -> bool:
        """True if this may be a feed that has held its node up."""
        return bool(self._receipts) and time.monotonic() - self._read_s >= UNREAD_S_MAX / 2

    def fail(self, topic: str) -> None:
        """Take no more messages. The reader gets an error after the last one, or in a group at once."""
        message = (
            f"this subscriber has read nothing for {UNREAD_S_MAX} s with a full backlog, so it gets no later "
            "messages; subscribe again and read faster, or bind a queue to the topic"
        )
        self.error = OverloadedError(message, where=topic)
        self._sign_all()
        if self._of_group is not None:
            self._queue.clear()

    def end(self) -> None:
        super().end()
        self._sign_all()

    def _sign_all(self) -> None:
        receipts, self._receipts = self._receipts, {}
        for receipt in receipts.values() if self._of_group is None else ():
            receipt.sign()

    async def __anext__(self) -> Message:
        if self.error is not None and not self._queue:
            raise self.error
        message = await super().__anext__()
        if self._of_group:
            self._of_group.discard(message.id)
        if self._receipts:
            self._read_s = time.monotonic()
            if (receipt := self._receipts.pop(message.id, None)) is not None:
                call_in(self._event_loop, Receipt.sign, receipt)
        return message
