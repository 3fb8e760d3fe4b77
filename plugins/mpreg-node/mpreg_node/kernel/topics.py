"""Dispatch of gossip items by topic. A key's first segment selects the handler and the version order."""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from mpreg_core.contracts.events import Delivered
from mpreg_core.contracts.gossip import Item
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_node.kernel.item_store import topic_of
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.unverified_quota import TopicQuota

UNREADABLE = (*DECODE_ERRORS, ValueError)
"""Exceptions that decoding another node's item may raise."""


type Version = tuple[int, int]
"""Version of a record: its owner's process run, and a sequence number within that run."""


class OwnRecord(NamedTuple):
    """Handlers for this node's own record in a topic where each node writes one, under `<topic>/<its id>`.

    A record of this node that is newer than the one it has `written` is forged, or from an earlier process run. All
    others accept it, so this node must `refute` it with a higher version. `version` reads an item, and raises one of
    `UNREADABLE` for an impossible version. No node accepts such a record.

    `quota` bounds the topic's records of unverified nodes.
    """

    version: Callable[[Item], Version]
    written: Callable[[PoolStack], Version]
    refute: Callable[[PoolStack, Version], None]
    quota: TopicQuota = TopicQuota()

    def is_news(self, stack: PoolStack, item: Item) -> bool:
        """True if the record is false, or newer than the one that this node holds for the pool."""
        held = stack.items.get(item.key)
        is_newer = held is None or (held.stamp != item.stamp and self.version(item) >= self.version(held))
        return is_newer or self.is_false(stack, item)

    def is_false(self, stack: PoolStack, item: Item) -> bool:
        """True if this node did not write the record, and it would win: it is newer, or differs at the same version."""
        version, written, held = self.version(item), self.written(stack), stack.items.get(item.key)
        return version > written or (version == written and held is not None and held.stamp != item.stamp)


class Topic(NamedTuple):
    """Handlers of a topic. `take` applies an item. `is_news` judges a version of a kept item.

    Without `is_news`, the topic's items are transient. If `own` is set, it gets this node's records instead.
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
        """Return the topic of an item. None if it is unknown, or disagrees with the item on whether it is kept."""
        topic = self._topics.get(topic_of(item.key))
        return topic if topic is not None and (topic.is_news is not None) is item.kept else None

    def on_delivered(self, stack: PoolStack, event: Delivered) -> None:
        """Apply an item that gossip delivered. One that does not decode is counted and dropped."""
        item = Item(event.key, event.stamp, event.payload, event.origin, event.born_ms, event.priority, kept=event.kept)
        try:
            self.take(stack, item)
        except UNREADABLE:
            self._state.count("mpreg_items_rejected_total", pool=stack.pool)

    def take(self, stack: PoolStack, item: Item) -> None:
        """Pass an item to its topic. Raises one of `UNREADABLE`."""
        topic = self.topic(item)
        if topic is None:
            raise ValueError(f"{item.key!r} has an unknown topic, or its retention does not match its topic")
        own = self._own(topic, item)
        if own is None:
            self._take(stack, topic, item)
        elif own.is_false(stack, item):
            own.refute(stack, own.version(item))
        elif own.is_news(stack, item):
            stack.items.put(item)  # another node relays an old one: hold it, too, or the replicas never agree

    def _take(self, stack: PoolStack, topic: Topic, item: Item) -> None:
        """Apply an item that is not this node's own record, within the quota for unverified nodes."""
        if topic.own is None:
            topic.take(stack, item)
        elif _has_room(stack, topic.own, item):
            topic.take(stack, item)
            if stack.items.get(item.key) is item:
                name, _, node = item.key.partition("/")
                for evicted in stack.unverified.keep(name, node, len(item.payload), topic.own.quota):
                    stack.drop_record(name, evicted)
        else:
            raise ValueError("too many records of nodes that never contacted this node")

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
            if topic.own is not None and topic.own.quota.is_for_members and stack.has_forgotten(item):
                return False
            return topic.is_news(stack, item) and (topic.own is None or _has_room(stack, topic.own, item))
        except UNREADABLE:
            self._state.count("mpreg_items_rejected_total", pool=stack.pool)
        except Exception as error:  # the strategy that asks is not at fault
            self._state.core_errors.add("validating an item", error, f"{item.key!r:.80} of {item.origin!r:.80}")
        return False


def _has_room(stack: PoolStack, own: OwnRecord, item: Item) -> bool:
    topic, _, node = item.key.partition("/")
    if stack.unverified.has_room(topic, node, len(item.payload), own.quota):
        return True
    stack.state.exceeded("UNHEARD_BYTES_MAX" if own.quota.is_for_members else "UNHEARD_HUBS_BYTES_MAX")
    return False
