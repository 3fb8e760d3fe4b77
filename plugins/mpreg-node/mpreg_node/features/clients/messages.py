"""Publish/subscribe for clients: their publications, subscriptions and deliveries."""

from collections.abc import Mapping
from functools import lru_cache
from itertools import accumulate

from msgspec import structs

from mpreg_client.messages.trie import TopicTrie
from mpreg_client.wire.frames import Delivery, Done, Publish, QueueDelivery, Stalled, Subscribe, Took
from mpreg_core.contracts.events import Published, SubscriberStalled
from mpreg_core.errors import MpregError, OverloadedError
from mpreg_core.limits import CLIENT_SUBSCRIPTIONS_MAX
from mpreg_core.names import Endpoint
from mpreg_core.units import NEVER_NS, NS_PER_MS
from mpreg_node.features.clients.access import is_granted
from mpreg_node.features.clients.session import ClientSession, send_to_client
from mpreg_node.features.messages.fanout import TOPICS_REMEMBERED_MAX
from mpreg_node.features.messages.messages import Messages
from mpreg_node.features.messages.unclaimed import Taken
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer

RESEND_NS, RESEND_BYTES = 100 * NS_PER_MS, 2 * 1024 * 1024
"""Pace of the messages that are sent again."""


class ClientMessages(Timer):
    """The subscriptions of the clients in `sessions`."""

    def __init__(self, state: NodeState, messages: Messages, sessions: Mapping[Endpoint, ClientSession]) -> None:
        self._state = state
        self._messages = messages
        self._sessions = sessions
        self._in_groups: dict[int, tuple[Endpoint, str]] = {}  # token -> who, and the queue's name
        self._plain: TopicTrie[dict[Endpoint, None]] = TopicTrie()  # who subscribed outside of queue groups
        self._unsent: dict[Endpoint, list[Delivery]] = {}
        self._receivers = lru_cache(TOPICS_REMEMBERED_MAX)(self._wanting)

    def retire(self, session: ClientSession) -> None:
        """Send a client no more messages."""
        for token in (token for (_, queue), (token, _) in session.subscribed.items() if not queue):
            self._messages.custody.keep_for_return(token)
        for pattern, queue in list(session.wants):
            self._unsubscribe(session, pattern, queue)
        self._receivers.cache_clear()

    def on_took(self, session: ClientSession, took: Took) -> None:
        """Handle a client's acknowledgement of a message."""
        self._messages.custody.backlogs.acknowledge((took.id, took.queue), str(session.source))

    def on_stalled(self, event: SubscriberStalled) -> None:
        """Tell a client that its subscription ends."""
        for source, session in self._sessions.items():
            if str(source) == event.client:
                send_to_client(self._state, source, Stalled(event.topic, event.queue))
                for key, (token, _) in list(session.subscribed.items()):
                    if token not in self._messages.fanout.local:  # it was in a group
                        self._unsubscribe(session, *key)

    def on_unsent(self, to: Endpoint, delivery: Delivery) -> None:
        """Send an at-least-once message again later, because the client's connection had no room for it."""
        if delivery.to_acknowledge:
            self._unsent.setdefault(to, []).append(delivery)
            self.due_ns = min(self.due_ns, self._state.now_ns + RESEND_NS)

    def on_deadline(self) -> None:
        """Send the oldest of those messages to each client."""
        backlogs, unsent, self._unsent = self._messages.custody.backlogs, self._unsent, {}
        for source, deliveries in unsent.items():
            awaited = [each for each in deliveries if backlogs.is_awaited((each.id, ""), str(source))]
            count = 1 + sum(size < RESEND_BYTES for size in accumulate(len(each.payload) for each in awaited))
            for delivery in awaited[:count]:
                send_to_client(self._state, source, delivery)
            if awaited[count:]:
                self._unsent[source] = awaited[count:]
        self.due_ns = self._state.now_ns + RESEND_NS if self._unsent else NEVER_NS

    def on_publish(self, session: ClientSession, publish: Publish) -> None:
        """Publish for a client. The response follows once the message is sent, or durable if it is at-least-once."""
        number, topic, payload = publish.number, publish.topic, publish.payload

        def on_result(outcome: Taken | MpregError) -> None:
            session.publishing -= 1
            if self._sessions.get(session.source) is not session:
                return  # the client has gone
            if isinstance(outcome, MpregError):
                done = Done(number, outcome.code, outcome.message)
            else:
                done = Done(number, id=outcome.id, receivers=outcome.receivers)
            send_to_client(self._state, session.source, done)

        if publish.at_least_once or self._messages.is_bound(topic):
            self._messages.publish_to_receivers(
                topic,
                payload,
                on_result,
                at_least_once=publish.at_least_once,
                allow_no_receivers=publish.allow_no_receivers,
                wait_ns=publish.wait_ms * NS_PER_MS,
                publisher=session.publisher,
                identity=session.principal,
                headers=publish.headers,
            )
            session.publishing += 1  # `on_result` may have been called already: then nothing waits
        else:
            message_id = self._messages.publish(topic, payload, session.principal, publish.headers)
            send_to_client(self._state, session.source, Done(number, id=message_id))

    def on_subscribe(self, session: ClientSession, subscribe: Subscribe) -> None:
        """Add or remove a subscription. Raises `MpregError`."""
        key = (subscribe.pattern, subscribe.queue)
        if not subscribe.until_further_notice:
            if key in session.wants:
                self._unsubscribe(session, *key)
        elif key not in session.wants:
            if len(session.wants) >= CLIENT_SUBSCRIPTIONS_MAX:
                advice = "unsubscribe from some, use wildcards, or connect another client"
                raise OverloadedError(f"a client may have at most {CLIENT_SUBSCRIPTIONS_MAX} subscriptions; {advice}")
            parts = self._granted(session, *key, is_checked=bool(subscribe.number))
            self._set_parts(session, *key, parts)
            for part in parts if subscribe.again and not subscribe.queue else ():
                for record in self._messages.custody.missed(part):
                    delivery = Delivery(
                        record.id, record.topic, record.payload, record.origin, record.identity, record.headers
                    )
                    send_to_client(self._state, session.source, delivery)
        self._receivers.cache_clear()
        send_to_client(self._state, session.source, Done(subscribe.number))

    def reauthorize(self, session: ClientSession) -> None:
        """Narrow or widen each subscription to what the client's roles grant now."""
        for (pattern, queue), before in list(session.wants.items()):
            parts = self._granted(session, pattern, queue, is_checked=False)
            if parts == before:
                continue
            try:
                self._set_parts(session, pattern, queue, parts)  # the new ones first, so that no message is missed
            except MpregError:
                self._set_parts(session, pattern, queue, ())
                self._set_or_tell(session, pattern, queue, parts)
        self._receivers.cache_clear()

    def _set_or_tell(self, session: ClientSession, pattern: str, queue: str, parts: tuple[str, ...]) -> None:
        try:
            self._set_parts(session, pattern, queue, parts)
        except MpregError as error:
            send_to_client(self._state, session.source, Done(0, error.code, f"{pattern}: {error.message}"))

    def _granted(self, session: ClientSession, pattern: str, queue: str, *, is_checked: bool) -> tuple[str, ...]:
        """Return the parts of a pattern to subscribe to. A filter at delivery would take messages from others."""
        if is_checked or is_granted(self._state, session, "join" if queue else "subscribe", pattern):
            return (pattern,) if queue else session.access.topics(pattern)
        return ()

    def _set_parts(self, session: ClientSession, pattern: str, queue: str, parts: tuple[str, ...]) -> None:
        """Replace the parts of a subscription. Raises `MpregError`, and then changes nothing."""
        for done, part in enumerate(parts):
            try:
                self._add(session, part, queue)
            except MpregError:
                self._remove(session, parts[:done], queue)
                raise
        self._remove(session, session.wants.get((pattern, queue), ()), queue)
        session.wants[pattern, queue] = parts

    def _unsubscribe(self, session: ClientSession, pattern: str, queue: str) -> None:
        self._remove(session, session.wants.pop((pattern, queue)), queue)

    def _add(self, session: ClientSession, part: str, queue: str) -> None:
        token, users = session.subscribed.get((part, queue), (0, 0))
        if not users:
            if len(session.subscribed) >= CLIENT_SUBSCRIPTIONS_MAX:
                why = "a wildcard counts once for each grant that it overlaps: use a narrower pattern, or wider grants"
                raise OverloadedError(f"a client may have at most {CLIENT_SUBSCRIPTIONS_MAX} subscriptions; {why}")
            token = self._messages.subscribe(part, queue, client=str(session.source), acknowledges=session.acknowledges)
            if queue:
                self._in_groups[token] = (session.source, queue)
            else:
                (self._plain.get(part) or self._plain.put(part, {}))[session.source] = None
        session.subscribed[part, queue] = token, users + 1

    def _remove(self, session: ClientSession, parts: tuple[str, ...], queue: str) -> None:
        for part in parts:
            token, users = session.subscribed.pop((part, queue))
            if users > 1:
                session.subscribed[part, queue] = token, users - 1
                continue
            if queue:
                del self._in_groups[token]
            else:
                sources = self._plain.get(part, {})
                del sources[session.source]
                if not sources:
                    self._plain.remove(part)
            self._messages.unsubscribe(token)

    def _wanting(self, topic: str) -> tuple[Endpoint, ...]:
        """The clients that want a topic outside of queue groups."""
        return tuple(sorted({source for sources in self._plain.match(topic) for source in sources}))

    def on_published(self, event: Published) -> None:
        """Deliver a message to the subscribed clients, at most once each."""
        if not self._sessions:
            return
        receivers = self._receivers(event.topic) if event.plain else ()
        delivery = Delivery(event.id, event.topic, event.payload, event.origin, event.identity, event.headers)
        for token in event.chosen:
            if token in self._in_groups:
                source, queue = self._in_groups[token]
                send_to_client(
                    self._state, source, QueueDelivery(delivery, (queue,), source in receivers, not event.plain)
                )
                receivers = tuple(each for each in receivers if each != source)
        if receivers:
            delivery = structs.replace(delivery, to_acknowledge=True) if event.at_least_once else delivery
            send_to_client(self._state, receivers, delivery)
