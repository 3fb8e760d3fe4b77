"""Published messages on their way: to the pools, and there to the members, behind which somebody waits for them.

Where a few members of a pool want a message it goes to them straight; where many do, by the pool's gossip. Of a queue
group one member gets it: one of this node if there is any, else one behind another member, which chooses in its turn.
A message that is to arrive at least once goes another way: `custody.py`.
A leaf chooses among its own subscribers only, and sends the message to its hub. The hub routes it on, also to the other
leaves of the pool.
"""

from collections.abc import Iterable

from mpreg_client.wire.payload import is_payload
from mpreg_core.contracts.events import MemberChanged, Published
from mpreg_core.contracts.gossip import Item
from mpreg_core.errors import InvalidInputError, OverloadedError, PayloadTooLargeError
from mpreg_core.ids import NodeId
from mpreg_core.limits import MESSAGE_BYTES_MAX, UNCLAIMED_S_MAX
from mpreg_core.names import is_topic
from mpreg_core.units import NS_PER_S
from mpreg_node.features.messages.fanout import Audience, Share
from mpreg_node.features.messages.queries import Leases
from mpreg_node.features.messages.records import (
    MESSAGE,
    TOPIC_CHARACTERS_MAX,
    Deliver,
    InterestsCopy,
    InterestsQuery,
    MessageRecord,
    Receivers,
    ReceiversQuery,
    TookCustody,
    message_item,
    read_message,
)
from mpreg_node.features.messages.recovery import Recovery
from mpreg_node.features.messages.store_and_forward import Custody
from mpreg_node.features.messages.unclaimed import Held, Taken, Told, Unclaimed
from mpreg_node.features.notices import is_present
from mpreg_node.features.tables import Tables
from mpreg_node.kernel.feature import CONTROL, Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.topics import UNREADABLE, Topic
from mpreg_node.wire.channels import CONTROL_CHANNEL

STRAIGHT_MAX = 3
"""Members of a pool that a message goes to straight; to more it goes by gossip."""

FRESH_NS = 5 * NS_PER_S
"""So long after a node entered a pool its messages go to all there: it may not know yet who wants them."""

WAIT_NS = UNCLAIMED_S_MAX * NS_PER_S
"""How long a message is held for its first receiver, unless its publisher waits for less."""


class Messages(Feature):
    """Publishes messages, and hands on those that come."""

    def __init__(self, state: NodeState, tables: Tables) -> None:
        self._state = state
        self.audience = Audience(state, tables, on_told=self._on_interests)
        self.subscribe, self.unsubscribe = self.audience.subscribe, self.audience.unsubscribe
        self.custody = Custody(state, self.audience)
        self._unclaimed = Unclaimed(state, self.audience, self._send_safely)
        self._leases = Leases(state, self.audience.answer)
        recovery = Recovery(state, self.audience.propagation.table)
        self.timed = (self.custody.due, self._unclaimed, self._leases, recovery)
        self.events = {MemberChanged: recovery.on_member}
        self.at_end = self.custody.journaled.write
        self.items = {MESSAGE: Topic(self.on_gossip)}
        self.frames = {
            CONTROL: {
                Deliver: lambda source, _, deliver: self.on_deliver(source, deliver),
                TookCustody: lambda source, _, took: self.custody.on_taken(source, took),
                ReceiversQuery: lambda source, _, query: self._leases.on_query(source, query),
                Receivers: lambda source, _, answer: self._unclaimed.on_answer(source, answer),
                InterestsQuery: lambda source, _, query: recovery.on_query(source, query),
                InterestsCopy: lambda source, _, copy: recovery.on_copy(source, copy),
            }
        }

    def start(self) -> None:
        """Take in the messages that an earlier life had in custody. Raises `StorageError`."""
        self.custody.restore()

    # publishing

    def publish(self, topic: str, payload: bytes) -> str:
        """Publish a message to whoever subscribed, in this node's pools and beyond. Gives its id.

        Raises `InvalidInputError`, `PayloadTooLargeError`.
        """
        record = self._record(topic, payload, at_least_once=False)
        self._forward(record, message_item(record, self._state.wall_ms), None)
        return record.id

    def publish_to_receivers(
        self,
        topic: str,
        payload: bytes,
        told: Told,
        *,
        allow_no_receivers: bool = False,
        wait_ns: int = WAIT_NS,
        publisher: str = "",
    ) -> None:
        """Publish at least once, and tell for how many receivers the message is kept, once it is safe.

        If nobody subscribes within `wait_ns`, at most `WAIT_NS`, that is a `NoReceiversError`, unless it is allowed; if
        too many messages wait here, an `OverloadedError`. Raises as `publish` does. `publisher` is the client that
        publishes: it may take only a part of the room.
        """
        record, now_ns = self._record(topic, payload, at_least_once=True), self._state.now_ns
        held = Held(record, now_ns, now_ns + min(wait_ns, WAIT_NS), told, publisher, allow_no_receivers)
        if not self._refuse_if_full(held):
            self._unclaimed.add(held)

    def _record(self, topic: str, payload: bytes, *, at_least_once: bool) -> MessageRecord:
        if len(topic) > TOPIC_CHARACTERS_MAX or not is_topic(topic):
            raise InvalidInputError(f"expected a topic of words between dots, without * and #, got {topic!r:.80}")
        if len(payload) > MESSAGE_BYTES_MAX:
            raise PayloadTooLargeError(f"expected a message of at most {MESSAGE_BYTES_MAX} bytes, got {len(payload)}")
        if not is_payload(payload):
            raise InvalidInputError(f"expected a message of JSON text or of marked bytes, got {payload[:40]!r}")
        return MessageRecord(self._state.new_id(), topic, payload, self._state.id, at_least_once)

    def _refuse_if_full(self, held: Held) -> bool:
        if self.custody.has_room(len(held.record.payload), held.publisher):
            return False
        why = f"{len(self.custody)} messages wait at this node until others have taken them on"
        held.told(OverloadedError(why, where=self._state.id))
        return True

    def _send_safely(self, held: Held, receivers: int | None) -> None:
        """Send a message of this node that is to arrive at least once. Unknown `receivers` count as one: the hub."""
        if self._refuse_if_full(held):
            return
        record = held.record
        taken = Taken(record.id, 1 if receivers is None else receivers)
        item = message_item(record, self._state.wall_ms)
        self._is_new_everywhere(item)
        self._tell(None, record, ())
        is_unconfirmed = receivers is None and not held.allow_no_receivers
        self.custody.take(record, item.born_ms, publisher=held.publisher, is_unconfirmed=is_unconfirmed)
        self.custody.journaled.when_durable(lambda: held.told(taken))

    def _on_interests(self) -> None:
        self._unclaimed.on_changed()
        self._leases.on_changed()

    # on the way

    def on_gossip(self, stack: PoolStack, item: Item) -> None:
        """A message came by a pool's gossip. It goes on into the other pools."""
        record = read_message(item.payload)
        stack.items.mark_seen(item.stamp)
        self._forward(record, item, stack)

    def on_deliver(self, source: NodeId, deliver: Deliver) -> None:
        stack = self._state.stacks.get(deliver.pool)
        try:
            if stack is None or len(deliver.payload) > 2 * MESSAGE_BYTES_MAX:
                raise ValueError("a message of another pool, or too large")
            record = read_message(deliver.payload)
            item = message_item(record, deliver.born_ms)
            if item.key != deliver.key:
                raise ValueError("a message under another key")
        except UNREADABLE:
            self._state.count("mpreg_items_rejected_total", pool=deliver.pool if stack is not None else "")
            return
        if record.at_least_once:
            self._take_on(source, stack, record, item, deliver)
        elif stack.items.mark_seen(item.stamp):
            self._forward(record, item, stack, deliver.served, leaf=source if deliver.relay else "")

    def _take_on(self, source: NodeId, stack: PoolStack, record: MessageRecord, item: Item, deliver: Deliver) -> None:
        """A message that is to arrive at least once came; a full node lets the source send it again later."""
        if not self.custody.has_room(len(record.payload)):
            return
        if deliver.group:
            if not self.custody.take_for_group(record, source, deliver):
                return
        elif self._is_new_everywhere(item):
            self.custody.take_from(record, source, deliver)
            self._tell(stack, record, ())
        self.custody.acknowledge(source, TookCustody(stack.pool, record.id, deliver.group))

    def _is_new_everywhere(self, item: Item) -> bool:
        news = [stack.items.mark_seen(item.stamp) for stack in self._state.lowest_first()]
        return all(news)

    def _forward(
        self, record: MessageRecord, item: Item, came: PoolStack | None, served: tuple[str, ...] = (), leaf: NodeId = ""
    ) -> None:
        """`leaf` sent it by its default route: then it also goes back into the pool that it `came` from."""
        if came is not None and record.origin == self._state.id and self.audience.propagation.is_leaf:
            return  # the hub gave it to the pool's gossip
        stacks = self._state.lowest_first()
        others = stacks if came is None else [each for each in stacks if each is not came and each.items.is_news(item)]
        is_new = came is None or len(others) == len(stacks) - 1
        if came is not None and leaf:
            others = [came, *others]
        if not is_new and not others:
            return
        share = self.audience.share(record.topic, others, served, but=leaf)
        for stack in others:
            self._into(stack, record.topic, item, share, served, leaf)
        if is_new:
            self._tell(came, record, share.here.values())

    def _tell(self, came: PoolStack | None, record: MessageRecord, chosen: Iterable[int]) -> None:
        event = Published(record.id, record.topic, record.payload, record.origin, tuple(sorted(chosen)))
        self._state.emit(came, event)

    def _into(
        self, stack: PoolStack, topic: str, item: Item, share: Share, served: tuple[str, ...], leaf: NodeId
    ) -> None:
        plain = self.audience.wanting(stack, topic, is_present)
        groups = set(served).union(share.here, *share.elsewhere.values())
        gateway = self.audience.propagation.gateway
        relay = gateway.id if gateway is not None and gateway.status != "failed" else None
        if relay is None:  # a leaf leaves it unmarked: it must pass the message on if its hub gossips it
            is_fresh = self._state.now_ns - stack.entered_ns < FRESH_NS
            if not groups and (is_fresh or len(plain) > STRAIGHT_MAX):
                stack.publish(item)
                return
            stack.items.mark_seen(item.stamp)
        for node in sorted({*plain, *share.elsewhere} - {self._state.id, leaf}):
            member = stack.table.member(node)
            if member is not None:
                given = tuple(sorted(groups - share.elsewhere.get(node, set())))
                deliver = Deliver(stack.pool, item.key, item.payload, item.born_ms, given, "", node == relay)
                self._state.send((member.address,), CONTROL_CHANNEL, "gossip", deliver)
