"""Gossip items by topic: the first part of an item's key says who understands the payload and which version wins."""

from collections.abc import Callable, Mapping
from typing import NamedTuple, TypeAlias

from msgspec import MsgspecError

from mpreg_core.contracts.events import Delivered
from mpreg_core.contracts.gossip import Item
from mpreg_node.kernel.item_store import topic_of
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.unverified_quota import TopicQuota

UNREADABLE = (MsgspecError, RecursionError, UnicodeDecodeError, OverflowError, ValueError)
"""What may be raised when an item of another node is read."""


Version: TypeAlias = tuple[int, int]
"""The version of a record: which life of its owner wrote it, and a number that counts up in that life."""


class OwnRecord(NamedTuple):
    """This node's own record of a topic in which each node writes one, under `<topic>/<its id>`.

    If a record of this node is newer than what this node wrote, it is false, or an earlier life wrote it. All others
    believe it, so this node writes its record again, with a higher life. `version` reads an item. It raises one of
    `UNREADABLE` if the version cannot be true. Nobody believes such a record.

    `unheard` is the room for records of nodes that this node never heard.
    """

    version: Callable[[Item], Version]
    written: Callable[[PoolStack], Version]
    refute: Callable[[PoolStack, Version], None]
    unheard: TopicQuota = TopicQuota()

    def is_news(self, stack: PoolStack, item: Item) -> bool:
        """True if the record is false, or newer than the one that this node holds for the pool."""
        held = stack.items.get(item.key)
        is_newer = held is None or (held.stamp != item.stamp and self.version(item) >= self.version(held))
        return is_newer or self.is_false(stack, item)

    def is_false(self, stack: PoolStack, item: Item) -> bool:
        """True if this node did not write the record, and others may believe it: newer, or another one as new."""
        version, written, held = self.version(item), self.written(stack), stack.items.get(item.key)
        return version > written or (version == written and held is not None and held.stamp != item.stamp)


class Topic(NamedTuple):
    """What to do with the items of a topic. `is_news` judges a version of a kept item; other items only pass.

    If there is an `own`, it gets the records of this node, and `take` and `is_news` do not.
    """

    take: Callable[[PoolStack, Item], None]
    is_news: Callable[[PoolStack, Item], bool] | None = None
    own: OwnRecord | None = None


class Topics:
    """The table of all topics of a node."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._topics: dict[str, Topic] = {}

    def add(self, topics: Mapping[str, Topic]) -> None:
        self._topics.update(topics)

    def topic(self, item: Item) -> Topic | None:
        """The topic of an item. None if nobody knows it, or its items are kept and this one passes, or the reverse."""
        topic = self._topics.get(topic_of(item.key))
        return topic if topic is not None and (topic.is_news is not None) is item.kept else None

    def on_delivered(self, stack: PoolStack, event: Delivered) -> None:
        """An item came in by gossip. One that does not decode is counted and forgotten."""
        item = Item(event.key, event.stamp, event.payload, event.origin, event.born_ms, event.priority, kept=event.kept)
        try:
            self.take(stack, item)
        except UNREADABLE:
            self._state.count("mpreg_items_rejected_total", pool=stack.pool)

    def take(self, stack: PoolStack, item: Item) -> None:
        """Have an item understood. Raises one of `UNREADABLE`."""
        topic = self.topic(item)
        if topic is None:
            raise ValueError(f"{item.key!r} has an unknown topic, or is kept though it should pass, or passes")
        own = self._own(topic, item)
        if own is None:
            self._take(stack, topic, item)
        elif own.is_false(stack, item):
            own.refute(stack, own.version(item))
        elif own.is_news(stack, item):
            stack.items.put(item)  # another node relays an old one: hold it, too, or the replicas never agree

    def _take(self, stack: PoolStack, topic: Topic, item: Item) -> None:
        """Have a record of another node understood, or any item of a topic that has no such records."""
        if topic.own is None:
            topic.take(stack, item)
        elif _has_room(stack, topic.own, item):
            topic.take(stack, item)
            if stack.items.get(item.key) is item:
                name, _, node = item.key.partition("/")
                for useless in stack.unverified.keep(name, node, len(item.payload), topic.own.unheard):
                    stack.drop_record(name, useless)
        else:
            raise ValueError("too many records of nodes that were never heard")

    def _own(self, topic: Topic, item: Item) -> OwnRecord | None:
        """The topic's `own`, if an item has the key of this node's own record."""
        return topic.own if topic.own is not None and item.key == f"{topic_of(item.key)}/{self._state.id}" else None

    def is_news(self, stack: PoolStack, item: Item) -> bool:
        """True if an item would change anything in a pool. One that cannot be read never does."""
        topic = self.topic(item)
        if topic is None or topic.is_news is None:
            return topic is not None
        try:
            own = self._own(topic, item)
            if own is not None:
                return own.is_news(stack, item)
            if topic.own is not None and topic.own.unheard.is_for_members and stack.has_forgotten(item):
                return False
            return topic.is_news(stack, item) and (topic.own is None or _has_room(stack, topic.own, item))
        except UNREADABLE:
            self._state.count("mpreg_items_rejected_total", pool=stack.pool)
        except Exception as error:  # the strategy that asks is not at fault
            self._state.core_errors.add("judging an item", error, f"{item.key!r:.80} of {item.origin!r:.80}")
        return False


def _has_room(stack: PoolStack, own: OwnRecord, item: Item) -> bool:
    topic, _, node = item.key.partition("/")
    if stack.unverified.has_room(topic, node, len(item.payload), own.unheard):
        return True
    stack.state.exceeded("UNHEARD_BYTES_MAX" if own.unheard.is_for_members else "UNHEARD_HUBS_BYTES_MAX")
    return False
