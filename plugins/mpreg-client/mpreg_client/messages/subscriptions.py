"""A client's subscriptions: each message that comes goes to the feeds whose pattern matches its topic."""

from collections import OrderedDict
from collections.abc import AsyncIterator, Callable

from mpreg_client.messages.feeds import Drops, received
from mpreg_client.messages.message_feed import MessageFeed, Receipt
from mpreg_client.messages.trie import TopicTrie
from mpreg_client.runtime.awaiters import current_task
from mpreg_client.runtime.loops import Loop, Loops, call_in, current_event_loop
from mpreg_client.wire.frames import Delivery
from mpreg_core.api.messages import Message
from mpreg_core.errors import InvalidInputError
from mpreg_core.limits import CLIENT_SEEN_MAX

TOPICS_REMEMBERED_MAX = 1_024


class GroupReader:
    """The iterator of a queue group's member. It acknowledges a message at the next iteration, or at a clean exit.

    Each task other than the subscribing one gets a reader of its own, so no task acknowledges another's message. If
    such a task ends, its last message is redelivered, because the task may have failed.
    """

    def __init__(self, feed: MessageFeed, finish: Callable[[Message], None]) -> None:
        self._feed = feed
        self._finish = finish
        self._task = current_task()
        self._event_loop = current_event_loop()
        self._last: Message | None = None
        self._is_reading = False

    def __aiter__(self) -> AsyncIterator[Message]:
        is_shared = current_task() is self._task or current_event_loop() is not self._event_loop  # a blocking client
        return Loop(self._feed, self if is_shared else GroupReader(self._feed, self._finish))

    async def __anext__(self) -> Message:
        if self._is_reading:
            raise InvalidInputError("another task waits for the next message: have each task use `async for`")
        self.done()
        self._is_reading = True
        try:
            self._last = message = await anext(self._feed)
        finally:
            self._is_reading = False
        return message

    def done(self) -> None:
        """Acknowledge the last message."""
        last, self._last = self._last, None
        if last is not None:
            call_in(self._event_loop, self._finish, last)


class Subscriptions:
    """Feeds by pattern and queue group, with a cache of the matches by topic. The empty group means no group."""

    def __init__(self, loops: Loops | None = None) -> None:
        self._feeds: TopicTrie[dict[str, list[MessageFeed]]] = TopicTrie()
        self._of_topic: dict[tuple[str, str], list[MessageFeed]] = {}
        self._seen: OrderedDict[str, None] = OrderedDict()  # ids of plain messages, oldest first
        self.drops = Drops()
        self.loops = loops or Loops()

    def __bool__(self) -> bool:
        return bool(self._feeds)

    @property
    def wanted(self) -> tuple[tuple[str, str], ...]:
        """The patterns and groups to subscribe to at the hub."""
        return tuple((pattern, queue) for pattern, queues in self._feeds.items() for queue in queues)

    def add(self, pattern: str, queue: str = "") -> MessageFeed:
        """Add a subscription, and return its feed."""
        feed = MessageFeed(pattern, self.drops, is_in_group=bool(queue))
        feed.outlasts_jobs = not queue
        self.loops.add(feed)
        queues = self._feeds.get(pattern) or self._feeds.put(pattern, {})
        queues.setdefault(queue, []).append(feed)
        self._of_topic.clear()
        return feed

    def remove(self, pattern: str, queue: str, feed: MessageFeed) -> bool:
        """Remove a subscription. Return True if it was the last one of its pattern and group."""
        queues = self._feeds.get(pattern, {})
        feeds = queues[queue]
        feeds.remove(feed)
        if queue and (heir := next((it for it in feeds if it.error is None), None)):
            feed.hand_over(heir)
        feed.end()
        self._of_topic.clear()
        if not feeds:
            del queues[queue]
        if not queues:
            self._feeds.remove(pattern)
        return not feeds

    def take(
        self,
        delivery: Delivery,
        acknowledge: Callable[[str], None] | None = None,
        queues: tuple[str, ...] = (),
        *,
        plain: bool = True,
    ) -> None:
        """Deliver a message to all plain feeds, and to the shortest feed of each of its queue groups.

        `acknowledge` gets its id when all of them have read it. During a failover, two hubs may send the same message.
        Plain feeds get it once, and the second copy is acknowledged at once.
        """
        feeds = self._wanting(delivery.topic, "") if plain and self._is_new(delivery.id) else []
        for queue in queues:
            if in_group := self._wanting(delivery.topic, queue):
                chosen = min(in_group, key=lambda it: (it.holds(delivery.id), it.unread))
                in_group.remove(chosen)
                in_group.append(chosen)  # equal ones take turns
                if not chosen.holds(delivery.id):
                    feeds = [*feeds, chosen]
        if queues and not feeds:
            return  # the node keeps the message until a member has read it
        receipt = None if acknowledge is None else Receipt(acknowledge, delivery.id, 1)
        it, message = delivery, None
        for feed in feeds:
            if message is None or type(message.payload) in (dict, list):  # a subscriber may change those
                message = received(it.topic, it.payload, it.origin, it.id, it.identity, it.headers)
            if message is None:
                break
            if receipt is not None and not feed.holds(it.id):
                receipt.readers += 1
                feed.put(message, receipt)
            else:
                feed.put(message)
        if receipt is not None:
            receipt.sign()

    def end_stalled(self, topic: str, queue: str) -> None:
        """End the feeds of a topic that have long read nothing. The node has ended all that are in the group."""
        for feed in self._wanting(topic, queue):
            if queue or feed.is_stalled:
                feed.fail(topic)
        self._of_topic.clear()

    def _is_new(self, id: str) -> bool:
        if id in self._seen:
            return False
        self._seen[id] = None
        if len(self._seen) > CLIENT_SEEN_MAX:
            self._seen.popitem(last=False)  # a plain dict would scan all the slots that were freed before
        return True

    def _wanting(self, topic: str, queue: str) -> list[MessageFeed]:
        feeds = self._of_topic.get((topic, queue))
        if feeds is None:
            if len(self._of_topic) >= TOPICS_REMEMBERED_MAX:
                self._of_topic.clear()
            found = [feed for queues in self._feeds.match(topic) for feed in queues.get(queue, ())]
            feeds = self._of_topic[topic, queue] = [feed for feed in found if feed.error is None]
        return feeds
