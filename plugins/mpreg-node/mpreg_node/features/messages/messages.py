"""Publishes messages and routes them to the pool members that lead to subscribers.

A message goes directly to the interested members of a pool if they are few, else by the pool's gossip. One member of
each queue group gets it: a local one if there is any, else one behind a next hop, which chooses again. At-least-once
messages use `store_and_forward.py` instead.

A leaf chooses only among its own subscribers, and sends the message to its hub. The hub routes it on, also to the other
leaves of the pool.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from msgspec import structs

from mpreg_client.wire.payload import is_payload
from mpreg_core.api.headers import decode_headers
from mpreg_core.api.identity import Principal
from mpreg_core.contracts.events import MemberChanged, NodeStateChanged, Published
from mpreg_core.contracts.gossip import Item
from mpreg_core.errors import InvalidInputError, PayloadTooLargeError
from mpreg_core.ids import NodeId
from mpreg_core.limits import MESSAGE_BYTES_MAX, REQUEST_TIMEOUT_S_MAX, UNCLAIMED_S_MAX
from mpreg_core.names import is_topic
from mpreg_core.units import NS_PER_S
from mpreg_node.features.messages.bound_queues import BINDINGS
from mpreg_node.features.messages.fanout import Fanout, GroupAssignment
from mpreg_node.features.messages.publishers import WaitingPublishers
from mpreg_node.features.messages.queries import ReceiverLeases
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
from mpreg_node.features.messages.recovery import InterestRecovery
from mpreg_node.features.messages.store_and_forward import StoreAndForward
from mpreg_node.features.messages.unclaimed import HeldMessage, PublishCallback, Taken, UnclaimedMessages
from mpreg_node.features.shared.notices import is_present
from mpreg_node.features.shared.tables import Tables
from mpreg_node.kernel.feature import CONTROL, Feature, Problem
from mpreg_node.kernel.pacer import Pacer
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.topics import UNREADABLE, Topic
from mpreg_node.wire.channels import CONTROL_CHANNEL

DIRECT_MAX = 3
"""Most members of a pool that get a message directly. For more, it is gossiped."""

FRESH_NS = 5 * NS_PER_S
"""For this long after joining a pool, a node gossips all messages, because it may not know all interests yet."""

WAIT_NS = UNCLAIMED_S_MAX * NS_PER_S
"""Time that a message is held for its first receiver, unless its publisher waits for less."""


class Messages(Feature):
    """Publishes local messages and forwards received ones."""

    def __init__(self, state: NodeState, tables: Tables, pacer: Pacer) -> None:
        self._state = state
        self.fanout = Fanout(state, tables, on_announced=self._on_interests)
        self.subscribe = self.fanout.subscribe
        self.custody = StoreAndForward(state, self.fanout, pacer)
        self._unclaimed = UnclaimedMessages(state, self.fanout, self._publish_when_room)
        self._publishers = WaitingPublishers(state, self.fanout, self.custody)
        self._leases = ReceiverLeases(state, self.fanout.answer)
        recovery = InterestRecovery(state, self.fanout.propagation.table, pacer)
        self.timed = (
            self.custody.due,
            self._unclaimed,
            self._leases,
            recovery,
            self._publishers,
            self.custody.backlogs,
        )
        self.events = {
            MemberChanged: recovery.on_member,
            NodeStateChanged: lambda _, event: self.custody.on_draining() if event.state == "draining" else None,
        }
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
        """Restore the spooled messages of an earlier process run. Raises `StorageError`."""
        self.custody.restore()

    def problems(self) -> Sequence[Problem]:
        return [*self.fanout.bound.problems(self.custody.kept), *self.custody.backlogs.problems()]

    def unsubscribe(self, token: int) -> None:
        """Remove a subscriber, with its backlog."""
        self.custody.backlogs.release(token)
        self.fanout.unsubscribe(token)

    def on_read(self, message_id: str, group: str = "") -> None:
        """Note that the subscribers in this process have read an at-least-once message, or a member of a group has."""
        self.custody.backlogs.acknowledge((message_id, group), "")

    # publishing

    def is_bound(self, topic: str) -> bool:
        """True if a queue is bound to a topic. Each message on it must then go through `publish_to_receivers`."""
        return bool(self.fanout.bound.matching(topic))

    def publish(self, topic: str, payload: bytes, identity: Principal | None = None, headers: bytes = b"") -> str:
        """Publish a message at most once to all subscribers in the federation, and return its id.

        Raises `InvalidInputError`, `PayloadTooLargeError`.
        """
        record = self._record(topic, payload, identity, headers, at_least_once=False)
        self._forward(record, message_item(record, self._state.wall_ms), None)
        return record.id

    def publish_to_receivers(
        self,
        topic: str,
        payload: bytes,
        done: PublishCallback,
        *,
        at_least_once: bool = True,
        allow_no_receivers: bool = False,
        wait_ns: int = WAIT_NS,
        publisher: str = "",
        identity: Principal | None = None,
        headers: bytes = b"",
    ) -> None:
        """Publish at least once, and call `done` with the number of receivers once the message is durable.

        Unless it is `at_least_once`, only the bound queues get it so, and all other receivers at most once.

        If nobody subscribes within `wait_ns`, at most `WAIT_NS`, that is a `NoReceiversError`, unless it is allowed. If
        the spool has no room within `wait_ns`, it is an `OverloadedError`. Raises as `publish` does. `publisher` is the
        client that publishes: it may take only a part of the room.
        """
        record = self._record(topic, payload, identity, headers, at_least_once=at_least_once)
        now_ns, wait_ns = self._state.now_ns, min(wait_ns, int(REQUEST_TIMEOUT_S_MAX * NS_PER_S))
        until_ns = now_ns + min(wait_ns, WAIT_NS)
        held = HeldMessage(record, now_ns, until_ns, done, publisher, allow_no_receivers, now_ns + wait_ns)
        if at_least_once:
            self._unclaimed.add(held)
        else:
            self._publishers.when_room(held, partial(self._publish_to_queues, held))

    def _record(
        self, topic: str, payload: bytes, identity: Principal | None, headers: bytes, *, at_least_once: bool
    ) -> MessageRecord:
        if len(topic) > TOPIC_CHARACTERS_MAX or not is_topic(topic):
            raise InvalidInputError(f"expected a topic of dot-separated words, without * and #, got {topic!r:.80}")
        if len(payload) > MESSAGE_BYTES_MAX:
            raise PayloadTooLargeError(f"expected a message of at most {MESSAGE_BYTES_MAX} bytes, got {len(payload)}")
        if not is_payload(payload):
            raise InvalidInputError(f"expected a message of JSON text or of marked bytes, got {payload[:40]!r}")
        decode_headers(headers)  # raises for an invalid block
        return MessageRecord(self._state.new_id(), topic, payload, self._state.id, at_least_once, identity, headers)

    def _publish_to_queues(self, held: HeldMessage) -> None:
        record, wall_ms = held.record, self._state.wall_ms
        self._forward(record, message_item(record, wall_ms), None)
        self.custody.take_for_queues(structs.replace(record, at_least_once=True), wall_ms)
        self._publishers.confirm(held, Taken(record.id, None))

    def _publish_when_room(self, held: HeldMessage, receivers: int | None) -> None:
        self._publishers.when_room(held, partial(self._publish_durably, held, receivers))

    def _publish_durably(self, held: HeldMessage, receivers: int | None) -> None:
        """Send a message of this node that is to arrive at least once. Unknown `receivers` count as one: the hub."""
        record = held.record
        taken = Taken(record.id, 1 if receivers is None else receivers)
        item = message_item(record, self._state.wall_ms)
        self._is_new_everywhere(item)
        self._deliver_locally(None, record, ())
        is_unconfirmed = receivers is None and not held.allow_no_receivers
        self.custody.take(record, item.born_ms, publisher=held.publisher, is_unconfirmed=is_unconfirmed)
        self._publishers.confirm(held, taken)

    def _on_interests(self) -> None:
        self._unclaimed.on_changed()
        self._leases.on_changed()

    # forwarding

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
            self._take_custody(source, stack, record, item, deliver)
        elif stack.items.mark_seen(item.stamp):
            self._forward(record, item, stack, deliver.served, leaf=source if deliver.relay else "")

    def _take_custody(
        self, source: NodeId, stack: PoolStack, record: MessageRecord, item: Item, deliver: Deliver
    ) -> None:
        """Accept an at-least-once message. A full node does not acknowledge it, so the sender retransmits."""
        acknowledge = partial(self.custody.acknowledge, source, TookCustody(stack.pool, record.id, deliver.group))
        if deliver.group and deliver.group.startswith(BINDINGS):
            self._take_for_queue(source, record, deliver, acknowledge)
            return
        if not self.custody.has_room(record):
            return
        if deliver.group:
            if not self.custody.take_for_group(record, source, deliver):
                return
        elif self._is_new_everywhere(item):
            self.custody.take_from(record, source, deliver)
            self._deliver_locally(stack, record, ())
        acknowledge()

    def _is_new_everywhere(self, item: Item) -> bool:
        """Mark a message as seen in all pools. Return True if none had seen it."""
        news = [stack.items.mark_seen(item.stamp) for stack in self._state.lowest_first()]
        return all(news)

    def _take_for_queue(
        self, source: NodeId, record: MessageRecord, deliver: Deliver, acknowledge: Callable[[], None]
    ) -> None:
        """A hub of the queue's pool acknowledges the committed job, and the sender tries other hubs meanwhile.

        A leaf or a draining hub cannot wait for a queue that is full, so its message is spooled if there is room.
        """
        enqueue = partial(self.fanout.bound.enqueue, record, deliver.group, acknowledge)
        if not deliver.relay and enqueue():
            return
        if self.custody.take_for_queue(record, source, deliver):
            acknowledge()
        elif deliver.relay:
            enqueue()

    def _forward(
        self,
        record: MessageRecord,
        item: Item,
        source_pool: PoolStack | None,
        served: tuple[str, ...] = (),
        leaf: NodeId = "",
    ) -> None:
        """Forward and deliver a message. One from a `leaf`'s default route also goes back into `source_pool`."""
        if source_pool is not None and record.origin == self._state.id and self.fanout.propagation.is_leaf:
            return  # the hub gave it to the pool's gossip
        stacks = self._state.lowest_first()
        others = (
            stacks
            if source_pool is None
            else [each for each in stacks if each is not source_pool and each.items.is_news(item)]
        )
        is_new = source_pool is None or len(others) == len(stacks) - 1
        if source_pool is not None and leaf:
            others = [source_pool, *others]
        if not is_new and not others:
            return
        share = self.fanout.share(record.topic, others, served, but=leaf)
        for stack in others:
            self._send_into(stack, record.topic, item, share, served, leaf)
        if is_new:
            self._deliver_locally(source_pool, record, share.here.values())

    def _deliver_locally(self, source_pool: PoolStack | None, record: MessageRecord, chosen: Iterable[int]) -> None:
        event = Published(
            record.id,
            record.topic,
            record.payload,
            record.origin,
            tuple(sorted(chosen)),
            identity=record.identity,
            headers=record.headers,
            at_least_once=record.at_least_once,
        )
        self._state.emit(source_pool, event)

    def _send_into(
        self, stack: PoolStack, topic: str, item: Item, share: GroupAssignment, served: tuple[str, ...], leaf: NodeId
    ) -> None:
        plain = self.fanout.wanting(stack, topic, is_present)
        groups = set(served).union(share.here, *share.elsewhere.values())
        gateway = self.fanout.propagation.gateway
        relay = gateway.id if gateway is not None and gateway.status != "failed" else None
        if relay is None:  # a leaf leaves it unmarked: it must pass the message on if its hub gossips it
            is_fresh = self._state.now_ns - stack.entered_ns < FRESH_NS
            if not groups and (is_fresh or len(plain) > DIRECT_MAX):
                stack.publish(item)
                return
            stack.items.mark_seen(item.stamp)
        for node in sorted({*plain, *share.elsewhere} - {self._state.id, leaf}):
            member = stack.table.member(node)
            if member is not None:
                given = tuple(sorted(groups - share.elsewhere.get(node, set())))
                deliver = Deliver(stack.pool, item.key, item.payload, item.born_ms, given, "", node == relay)
                self._state.send((member.address,), CONTROL_CHANNEL, "gossip", deliver)
