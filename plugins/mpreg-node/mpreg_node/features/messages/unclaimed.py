"""Holds at-least-once messages until this node knows a receiver for them.

Subscribers restart and move between hubs, so a message without a receiver is held briefly. If a subscriber appears, the
message is published. Otherwise the publisher gets an error. The hold ends before the publisher's time-out, or the
publisher would not know the outcome and would publish again.

A leaf first queries its hub (`queries.py`). If the hub does not respond, the leaf accepts the message and spools it for
the hub, so that programs can publish while their hub restarts. Without a disk, it confirms it only later
(`publishers.py`).
"""

from bisect import insort
from collections.abc import Callable

from msgspec import Struct

from mpreg_core.errors import MpregError, NoReceiversError, OverloadedError
from mpreg_core.ids import NodeId
from mpreg_core.limits import CUSTODY_BYTES_MAX, CUSTODY_MESSAGES_MAX, UNCLAIMED_MESSAGES_MAX
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.features.messages.fanout import Fanout
from mpreg_node.features.messages.records import MessageRecord, Receivers
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer

ANSWER_NS = NS_PER_S
"""Time that a leaf waits for the response of a hub that counts as alive."""

QUERY_AGAIN_NS = 250 * NS_PER_MS


class Taken(Struct, frozen=True):
    """Confirms that a message is durable at this node, for this many `receivers`: see `Fanout.receivers`.

    They are not counted for a message that is kept only for bound queues.
    """

    id: str
    receivers: int | None


type PublishCallback = Callable[[Taken | MpregError], None]


class HeldMessage(Struct, frozen=True):
    """A message that is not published yet. `publisher` is the client that it came from.

    It waits `until_ns` for a receiver, and until `deadline_ns` for room.
    """

    record: MessageRecord
    since_ns: int
    until_ns: int
    done: PublishCallback
    publisher: str
    allow_no_receivers: bool
    deadline_ns: int


class UnclaimedMessages(Timer):
    """Messages without a known receiver. `send` publishes one, with the number of receivers or None if unknown."""

    def __init__(self, state: NodeState, fanout: Fanout, send: Callable[[HeldMessage, int | None], None]) -> None:
        self._state = state
        self._fanout = fanout
        self._send = send
        self._held: list[HeldMessage] = []  # by the time at which they are given up
        self._asking: dict[str, list[HeldMessage]] = {}  # those that wait for the gateway's answer, by topic
        self._asking_count = self._asking_bytes = 0
        self._query_ns = NEVER_NS

    def add(self, held: HeldMessage) -> None:
        """Publish a message, hold it or refuse it."""
        topic, propagation = held.record.topic, self._fanout.propagation
        if self._fanout.answers.is_due(topic):
            self._ask(held)
            return
        receivers = self._fanout.receivers(topic)
        if not receivers and propagation.gateway is not None and not propagation.is_gateway_alive:
            self._send(held, None)
        elif receivers or held.allow_no_receivers:
            self._send(held, receivers)
        elif len(self._held) < UNCLAIMED_MESSAGES_MAX:
            insort(self._held, held, key=lambda each: each.until_ns)
            self.due_ns = min(self.due_ns, held.until_ns)
            if propagation.is_gateway_alive:
                self._query_by(self._state.now_ns + QUERY_AGAIN_NS)
        else:
            self._give_up(held)

    def on_changed(self) -> None:
        """Publish the held messages that have a receiver after a change of the subscribers or the gateway."""
        if not self._fanout.propagation.is_gateway_alive:
            for topic in list(self._asking):
                self._resume(topic)
        elif self._held:
            self._query_by(self._state.now_ns + QUERY_AGAIN_NS)
        self._release(list(self._held))

    def on_answer(self, source: NodeId, answer: Receivers) -> None:
        if self._fanout.answers.on_answer(source, answer):
            self._release([held for held in self._held if held.record.topic == answer.topic])
            self._resume(answer.topic)

    def on_deadline(self) -> None:
        """Drop the messages that found no receiver in time, and repeat unanswered queries."""
        now_ns = self._state.now_ns
        while self._held and self._held[0].until_ns <= now_ns:
            self._give_up(self._held.pop(0))
        if self._query_ns <= now_ns:
            self._query_ns = NEVER_NS
            for topic in list(self._asking):
                self._time_out(topic)
            topics = dict.fromkeys((*self._asking, *(held.record.topic for held in self._held)))
            for topic in filter(self._fanout.answers.is_due, topics):
                self._fanout.answers.ask(topic)
            if topics and self._fanout.propagation.is_gateway_alive:
                self._query_by(now_ns + QUERY_AGAIN_NS)
        self.due_ns = min(self._query_ns, self._held[0].until_ns if self._held else NEVER_NS)

    def _release(self, candidates: list[HeldMessage]) -> None:
        for held in candidates:
            if receivers := self._fanout.receivers(held.record.topic):
                self._held.remove(held)
                self._send(held, receivers)

    def _give_up(self, held: HeldMessage) -> None:
        why = f"no subscriber of {held.record.topic!r} is known here; the message was not published"
        held.done(NoReceiversError(why, where=self._state.id))

    # at a leaf

    def _ask(self, held: HeldMessage) -> None:
        topic, size = held.record.topic, held.record.size
        if self._asking_count >= CUSTODY_MESSAGES_MAX or self._asking_bytes + size > CUSTODY_BYTES_MAX:
            why = f"{self._asking_count} messages wait at this node for its hub's acknowledgement; publish more slowly"
            held.done(OverloadedError(why, where=self._state.id))
            return
        if topic not in self._asking:
            self._fanout.answers.ask(topic)
        self._wait(held)
        self._query_by(self._state.now_ns + QUERY_AGAIN_NS)

    def _wait(self, held: HeldMessage) -> None:
        self._asking.setdefault(held.record.topic, []).append(held)
        self._asking_count += 1
        self._asking_bytes += held.record.size
        self._query_by(min(held.until_ns, held.since_ns + ANSWER_NS))

    def _query_by(self, due_ns: int) -> None:
        self._query_ns = min(self._query_ns, due_ns)
        self.due_ns = min(self.due_ns, due_ns)

    def _pop(self, topic: str) -> list[HeldMessage]:
        waiting = self._asking.pop(topic, [])
        self._asking_count -= len(waiting)
        self._asking_bytes -= sum(held.record.size for held in waiting)
        return waiting

    def _resume(self, topic: str) -> None:
        for held in self._pop(topic):
            self.add(held)

    def _time_out(self, topic: str) -> None:
        now_ns = self._state.now_ns
        for held in self._pop(topic):
            if now_ns < min(held.until_ns, held.since_ns + ANSWER_NS):
                self._wait(held)
                continue
            receivers = self._fanout.receivers(topic)
            if receivers or held.allow_no_receivers or now_ns >= held.since_ns + ANSWER_NS:
                self._send(held, receivers or None)
            else:
                self._give_up(held)
