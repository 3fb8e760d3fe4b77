"""Measures the network between this node and a member after a probe got no answer.

Each round sends a few datagrams, and a small frame by TCP. The answers tell the faults apart:

| fault | datagrams | TCP |
|---|---|---|
| `silent` | none is answered, and none comes from the member | no answer |
| `outbound` | none is answered, but the member's own arrive | no answer |
| `loss` | some are answered and some are not, in several rounds | |
| `mtu` | all are answered | a small frame is answered, and the large one after it is not |

A dead member is `silent`, too. `features/operations/causes.py` compares the reports of both ends.
"""

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Annotated

from msgspec import Meta, Struct

from mpreg_core.contracts.members import Member
from mpreg_core.frames.numbers import Natural
from mpreg_core.ids import Lane, NodeId, Plane
from mpreg_core.names import Endpoint, Name
from mpreg_node.features.probes.messages import Probe
from mpreg_node.kernel.state import NodeState, endpoint_of

WATCHED_MAX, WATCHED_BY_LEAF_MAX = 12, 2
"""Members that a hub, and another node, measures at once."""

BURST, TRICKLE = 10, 2
"""Datagrams in a round: until the fault is known, and from then on."""

ROUNDS = 3
"""Rounds that must show a fault. The beginning and the end of an outage make two rounds look lossy."""

WINDOW = 12
"""Rounds over which loss is measured."""

LOSS_MIN, LOST_MIN = 0.1, 6
"""The least share and number of unanswered probes that is reported: about 5 % of the packets in each direction."""

CLEAN_ACKS = 20
"""Consecutive answers after which a link that lost probes counts as working."""

PADDING = bytes(3_000)
"""It fills a packet of 1,500 bytes, however TCP cuts it."""

SMALL, LARGE, FIRST_DATAGRAM = range(3)
"""Offsets from a measurement's token."""


class LinkReport(Struct, frozen=True, array_like=True):
    """The `fault` that `node` measures towards `peer`. `loss_percent` counts round trips."""

    node: Name
    region: Name
    peer: Name
    peer_region: Name
    fault: Name
    since_ms: Natural
    loss_percent: Annotated[int, Meta(ge=0, le=100)] = 0


@dataclass(slots=True)
class Measurement:
    """`tokens` are those of this round's datagrams, and `rounds` has (sent, answered) of the earlier ones.

    `silence` has the latest consecutive rounds without any answer: whether a datagram came from the member in each.
    `stalled_rounds` counts those with a large frame unanswered.
    """

    member: Member
    token: int
    since_ms: int
    tokens: range
    sent_ns: int = 0
    answered: set[int] = field(default_factory=set)
    rounds: deque[tuple[int, int]] = field(default_factory=lambda: deque(maxlen=WINDOW))
    clean_acks: int = 0
    silence: deque[bool] = field(default_factory=lambda: deque(maxlen=ROUNDS + 1))
    stalled_rounds: int = 0
    is_heard: bool = False
    has_other_answer: bool = False
    awaits_large: bool = False
    fault: str = ""
    loss_percent: int = 0

    def end_round(self) -> bool:
        """Judge the link. Return False if there is nothing more to measure."""
        sent, answered = len(self.tokens), len(self.answered)
        self.silence.append(self.is_heard)
        if answered or self.has_other_answer:
            self.silence.clear()
        self.clean_acks = self.clean_acks + sent if answered == sent else 0
        self.stalled_rounds = self.stalled_rounds + 1 if self.awaits_large and answered == sent else 0
        self.rounds.append((sent, answered))
        if len(self.silence) >= ROUNDS:
            self.rounds.clear()
            self.fault = {0: "silent", 1: ""}.get(sum(self.silence), "outbound")
        elif self._is_lossy():
            self.fault = "loss"
        else:
            self.fault = "mtu" if self.stalled_rounds >= ROUNDS else ""
        has_lost = any(answered < sent for sent, answered in self.rounds)
        return self.awaits_large or self.clean_acks < (CLEAN_ACKS if has_lost else BURST)

    def _is_lossy(self) -> bool:
        """The figure is updated only if it is far off, because each change goes to all nodes."""
        sent, answered = map(sum, zip(*self.rounds, strict=True))
        if not answered or self.clean_acks >= CLEAN_ACKS:
            return False
        loss = 1 - answered / sent
        if self.fault != "loss" or abs(100 * loss - self.loss_percent) > 30:
            self.loss_percent = 5 * round(20 * loss)
        lost = [of - got for of, got in self.rounds if 0 < got < of]
        return self.fault == "loss" or (loss >= LOSS_MIN and len(lost) >= ROUNDS and sum(lost) >= LOST_MIN)

    def next_round(self, now_ns: int) -> None:
        is_known = bool(self.fault) or len(self.rounds) == WINDOW
        count = TRICKLE if is_known and (not self.clean_acks or self.fault == "mtu") else BURST
        self.tokens, self.sent_ns = range(self.tokens.stop, self.tokens.stop + count), now_ns
        self.answered.clear()
        self.is_heard = self.has_other_answer = False


class LinkProbe:
    """`send` transmits on the given lane, without a fallback to TCP."""

    def __init__(self, state: NodeState, send: Callable[[Endpoint, Plane, Lane, Struct], None]) -> None:
        self._state = state
        self._transmit = send
        self._rng = state.stream("links")
        self._watched: dict[NodeId, Measurement] = {}

    def watch(self, member: Member) -> None:
        """Measure the link to a member from the next round on. A failed member gives up its place."""
        if member.id in self._watched or not self._state.settings.sends_datagrams:
            return
        if len(self._watched) >= (WATCHED_BY_LEAF_MAX if self._state.settings.tier == "cluster" else WATCHED_MAX):
            failed = next((node for node, it in self._watched.items() if it.member.status == "failed"), None)
            if failed is None:
                return
            del self._watched[failed]
        token = (1 + self._rng.getrandbits(20)) << 32  # above those of the other probes
        first = token + FIRST_DATAGRAM
        self._watched[member.id] = Measurement(member, token, self._state.wall_ms, range(first, first))

    def look(self) -> None:
        """End a round, and begin the next. A round in which this process was paused does not count."""
        state = self._state
        for node, it in list(self._watched.items()):
            member = state.member(node)
            counts = bool(it.tokens) and state.woke_ns <= it.sent_ns
            if member is None or self._is_gone(member, it) or (counts and not it.end_round()):
                del self._watched[node]
                continue
            if it.fault == "silent" and it.member.status == "failed":  # if it is back, that round was too early
                it.fault = ""
            it.member = member
            it.next_round(state.now_ns)
            for token in it.tokens:
                self._send(it, "datagram", Probe(token, "membership"))
            if member.status != "failed":
                self._send(it, "stream", Probe(it.token + SMALL, "membership"))

    def _is_gone(self, member: Member, it: Measurement) -> bool:
        """Hubs of two regions keep probing each other after a failure, because one direction may still work."""
        own = self._state.settings
        is_kept = member.region != own.region and "cluster" not in (member.tier, own.tier)
        is_dead = member.status == "failed" and not is_kept
        return is_dead or member.status == "left" or member.started_ms != it.member.started_ms

    def _send(self, it: Measurement, lane: Lane, probe: Probe) -> None:
        self._transmit(endpoint_of(it.member.address, "membership"), "membership", lane, probe)

    def on_datagram(self, source: NodeId) -> None:
        """A member's own probe has arrived."""
        if (it := self._watched.get(source)) is not None:
            it.is_heard = True

    def on_ack(self, source: NodeId, token: int) -> None:
        """A member has answered a probe, perhaps one of these."""
        it = self._watched.get(source)
        if it is None or not it.token <= token < it.tokens.stop:
            return
        if token in it.tokens:
            it.answered.add(token)
            return
        it.has_other_answer = True
        if token == it.token + LARGE:
            it.awaits_large = False
        elif token != it.token + SMALL:  # late, not lost
            it.rounds.clear()
        elif it.awaits_large or not it.rounds:
            it.awaits_large = True
            self._send(it, "stream", Probe(it.token + LARGE, "membership", PADDING))

    def reports(self) -> Iterator[LinkReport]:
        """Yield the links that have a fault. That a failed member is silent is no news."""
        me, region = self._state.id, self._state.settings.region
        for node, it in self._watched.items():
            if it.fault and (it.member.status != "failed" or it.fault == "outbound"):
                loss_percent = it.loss_percent if it.fault == "loss" else 0
                yield LinkReport(me, region, node, it.member.region, it.fault, it.since_ms, loss_percent)
