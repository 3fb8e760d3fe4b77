"""Receiver queries: a leaf has no table of the federation, so it asks its hub who subscribes to a topic.

The answer has a lease. While that lasts, the hub sends a new answer if the old one becomes wrong. So the leaf does not
ask for each message. Only messages that are to arrive at least once need an answer.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import NamedTuple

from msgspec import structs

from mpreg_core.contracts.members import Member
from mpreg_core.ids import NodeId
from mpreg_core.limits import RECEIVER_ANSWERS_MAX, RECEIVER_LEASES_MAX
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.features.messages.records import Receivers, ReceiversQuery
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer
from mpreg_node.wire.channels import CONTROL_CHANNEL

LEASE_MS = 5_000
RENEW_NS = 3 * NS_PER_S
"""A new message needs a lease of this length: while it lingers, the leaf must learn of new subscribers."""

REVIEW_NS = 50_000
"""Pause per lease between two reviews, so that reviews take a bounded share of a hub's time."""


class Leased(NamedTuple):
    """A cached response: valid until `until_ns`, and usable for new messages until `renew_ns`."""

    answer: Receivers
    until_ns: int
    renew_ns: int


class ReceiverCache:
    """A leaf's cache of its gateway's responses, by topic."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._gateway: Member | None = None
        self._answers: OrderedDict[str, Leased] = OrderedDict()

    def follow(self, gateway: Member | None) -> None:
        """Ask this hub from now on, or none. The leases of another hub, or of another process run, end."""
        held, self._gateway = self._gateway, gateway
        if held is None or gateway is None or (held.id, held.started_ms) != (gateway.id, gateway.started_ms):
            self._answers.clear()

    def get(self, topic: str) -> Receivers | None:
        held = self._answers.get(topic)
        return held.answer if held is not None and self._state.now_ns <= held.until_ns else None

    def is_due(self, topic: str) -> bool:
        """True if a new message of this topic must wait for an answer."""
        held = self._answers.get(topic)
        return self._gateway is not None and (held is None or held.renew_ns < self._state.now_ns)

    def ask(self, topic: str) -> None:
        if self._gateway is not None:
            self._state.send((self._gateway.address,), CONTROL_CHANNEL, "gossip", ReceiversQuery(topic))

    def on_answer(self, source: NodeId, answer: Receivers) -> bool:
        """False if the answer is not from the gateway. One without a lease holds for this step."""
        if self._gateway is None or source != self._gateway.id:
            return False
        self._answers.pop(answer.topic, None)
        until_ns = self._state.now_ns + min(answer.lease_ms, LEASE_MS) * NS_PER_MS
        self._answers[answer.topic] = Leased(answer, until_ns, max(self._state.now_ns, until_ns - RENEW_NS))
        if len(self._answers) > RECEIVER_ANSWERS_MAX:
            self._answers.popitem(last=False)
        return True


class ReceiverLeases(Timer):
    """The leased responses that a hub has sent. `answer` computes one for a topic and a leaf."""

    def __init__(self, state: NodeState, answer: Callable[[str, NodeId], Receivers]) -> None:
        self._state = state
        self._answer = answer
        self._leases: OrderedDict[tuple[str, NodeId], tuple[int, Receivers]] = OrderedDict()  # the oldest first
        self._rest_ns = 0

    def on_query(self, source: NodeId, query: ReceiversQuery) -> None:
        """Answer a member. If too many leases run, it gets none, and asks again for its next message."""
        if self._state.member(source) is None:
            return
        self._expire()
        answer, until_ns = self._answer(query.topic, source), self._state.now_ns
        self._leases.pop((query.topic, source), None)
        if len(self._leases) < RECEIVER_LEASES_MAX:
            until_ns += LEASE_MS * NS_PER_MS
            self._leases[query.topic, source] = (until_ns, answer)
        self._send(source, answer, until_ns)

    def on_changed(self) -> None:
        """Subscribers came or went."""
        if self._leases:
            self.due_ns = max(self._state.now_ns, self._rest_ns)

    def on_deadline(self) -> None:
        """Correct the answers that have become wrong."""
        self._expire()
        self.due_ns, self._rest_ns = NEVER_NS, self._state.now_ns + len(self._leases) * REVIEW_NS
        for (topic, leaf), (until_ns, given) in list(self._leases.items()):
            answer = self._answer(topic, leaf)
            if answer != given:
                self._leases[topic, leaf] = (until_ns, answer)
                self._send(leaf, answer, until_ns)

    def _expire(self) -> None:
        while self._leases and next(iter(self._leases.values()))[0] < self._state.now_ns:
            self._leases.popitem(last=False)

    def _send(self, leaf: NodeId, answer: Receivers, until_ns: int) -> None:
        address = self._state.address_of(leaf)
        if address is not None:
            leased = structs.replace(answer, lease_ms=(until_ns - self._state.now_ns) // NS_PER_MS)
            self._state.send((address,), CONTROL_CHANNEL, "gossip", leased)
