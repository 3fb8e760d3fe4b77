"""Publish/subscribe for clients: their publications, subscriptions and deliveries."""

from collections.abc import Mapping
from functools import lru_cache

from mpreg_client.trie import TopicTrie
from mpreg_client.wire.frames import Delivery, Done, Publish, QueueDelivery, Subscribe, Took
from mpreg_core.contracts.events import Published
from mpreg_core.errors import MpregError, OverloadedError
from mpreg_core.limits import CLIENT_SUBSCRIPTIONS_MAX
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.clients.session import ClientSession, send_to_client
from mpreg_node.features.messages.fanout import TOPICS_REMEMBERED_MAX
from mpreg_node.features.messages.messages import Messages
from mpreg_node.features.messages.records import TookCustody
from mpreg_node.features.messages.store_and_forward import CLIENT
from mpreg_node.features.messages.unclaimed import Taken
from mpreg_node.kernel.state import NodeState


class ClientMessages:
    """The subscriptions of the clients in `sessions`."""

    def __init__(self, state: NodeState, messages: Messages, sessions: Mapping[Endpoint, ClientSession]) -> None:
        self._state = state
        self._messages = messages
        self._sessions = sessions
        self._in_groups: dict[int, tuple[Endpoint, str]] = {}  # token -> who, and the queue's name
        self._plain: TopicTrie[dict[Endpoint, None]] = TopicTrie()  # who subscribed outside of queue groups
        self._receivers = lru_cache(TOPICS_REMEMBERED_MAX)(self._wanting)

    def retire(self, session: ClientSession) -> None:
        """Send a client no more messages."""
        is_in_groups = any(queue for _, queue in session.wants)
        for pattern, queue in list(session.wants):
            self._unsubscribe(session, pattern, queue)
        self._receivers.cache_clear()
        if is_in_groups:
            self._messages.custody.on_gone(str(session.source))

    def on_took(self, session: ClientSession, took: Took) -> None:
        """Handle a client's acknowledgement of a queue group's message."""
        self._messages.custody.on_taken(str(session.source), TookCustody(CLIENT, took.id, took.queue))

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

        if publish.at_least_once:
            self._messages.publish_to_receivers(
                topic,
                payload,
                on_result,
                allow_no_receivers=publish.allow_no_receivers,
                wait_ns=publish.wait_ms * NS_PER_MS,
                publisher=session.publisher,
                identity=session.principal,
            )
            session.publishing += 1  # `on_result` may have been called already: then nothing waits
        else:
            message_id = self._messages.publish(topic, payload, session.principal)
            send_to_client(self._state, session.source, Done(number, id=message_id))

    def on_subscribe(self, session: ClientSession, subscribe: Subscribe) -> None:
        """Add or remove a subscription. Raises `MpregError`."""
        key = (subscribe.pattern, subscribe.queue)
        if not subscribe.until_further_notice:
            if key in session.wants:
                self._unsubscribe(session, *key)
                if subscribe.queue:
                    self._messages.custody.on_gone(str(session.source), subscribe.queue)
        elif key not in session.wants:
            if len(session.wants) >= CLIENT_SUBSCRIPTIONS_MAX:
                advice = "unsubscribe from some, use wildcards, or connect another client"
                raise OverloadedError(f"a client may have at most {CLIENT_SUBSCRIPTIONS_MAX} subscriptions; {advice}")
            token = session.wants[key] = self._messages.subscribe(*key, client=str(session.source))
            if subscribe.queue:
                self._in_groups[token] = (session.source, subscribe.queue)
            else:
                sources = self._plain.get(subscribe.pattern) or self._plain.put(subscribe.pattern, {})
                sources[session.source] = None
                for record in self._messages.custody.missed(subscribe.pattern) if subscribe.again else ():
                    delivery = Delivery(record.id, record.topic, record.payload, record.origin, record.identity)
                    send_to_client(self._state, session.source, delivery)
        self._receivers.cache_clear()
        send_to_client(self._state, session.source, Done(subscribe.number))

    def _unsubscribe(self, session: ClientSession, pattern: str, queue: str) -> None:
        token = session.wants.pop((pattern, queue))
        if queue:
            del self._in_groups[token]
        else:
            sources = self._plain.get(pattern, {})
            del sources[session.source]
            if not sources:
                self._plain.remove(pattern)
        self._messages.unsubscribe(token)

    def _wanting(self, topic: str) -> tuple[Endpoint, ...]:
        """The clients that want a topic outside of queue groups."""
        return tuple(sorted({source for sources in self._plain.match(topic) for source in sources}))

    def on_published(self, event: Published) -> None:
        """Deliver a message to the subscribed clients, at most once each."""
        if not self._sessions:
            return
        receivers = self._receivers(event.topic) if event.plain else ()
        delivery = Delivery(event.id, event.topic, event.payload, event.origin, event.identity)
        for token in event.chosen:
            if token in self._in_groups:
                source, queue = self._in_groups[token]
                send_to_client(
                    self._state, source, QueueDelivery(delivery, (queue,), source in receivers, not event.plain)
                )
                receivers = tuple(each for each in receivers if each != source)
        if receivers:
            send_to_client(self._state, receivers, delivery)
