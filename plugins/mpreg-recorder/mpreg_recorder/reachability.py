"""Reachability of each member in a recording, whatever the failure detector said: when it responded, and when not."""

from collections import defaultdict
from typing import Any, NamedTuple

import msgspec
from msgspec import Struct

from mpreg_core import DECODE_ERRORS, Member, MemberChanged, NodeId, Occurrence, PoolId
from mpreg_recorder.replay import Step

PATIENCE_NS = 500_000_000
"""A member is silent if it has not responded this long after a second frame."""

LATE_NS = 200_000_000
"""If the node handles a deadline this much too late, its process was paused."""

_envelopes = msgspec.msgpack.Decoder(tuple[int, int, str, msgspec.Raw])


class Silence(Struct):
    """A member did not respond from `begun_ns` on. `ended_ns` is None if it never did again.

    `troubles` are the errors that the transport reported for it, with their times.
    """

    begun_ns: int
    ended_ns: int | None = None
    troubles: list[tuple[int, str]] = []
    restarted: bool = False

    def has(self, at_ns: int) -> bool:
        """True if the member was silent then."""
        return self.begun_ns <= at_ns and (self.ended_ns is None or at_ns < self.ended_ns)


class Accusation(NamedTuple):
    """A member was suspected, or declared failed."""

    at_ns: int
    member: NodeId
    status: str


class Reachability:
    """Observer of a replay of `core`. Times are those of the input log.

    `silences` and `accusations` are its findings, and `pauses` are those of the node's own process. `moves` has the
    first members of each pool, and later joins and leaves. `stacks` has the node's pools, and `detectors` which
    strategies were active there, and since when.
    """

    def __init__(self, core: Any) -> None:
        self._core = core
        self._unanswered: dict[NodeId, list[int]] = {}
        self._troubles: defaultdict[NodeId, list[tuple[int, str]]] = defaultdict(list)
        self._due_ns: int = core.next_deadline()
        self.begun_ns = self.now_ns = 0
        self.pauses: list[Silence] = []
        self.silences: defaultdict[NodeId, list[Silence]] = defaultdict(list)
        self.accusations: defaultdict[PoolId, list[Accusation]] = defaultdict(list)
        self.moves: dict[PoolId, list[tuple[int, Member]]] = {}
        self.stacks: dict[PoolId, Any] = {}
        self.detectors: defaultdict[PoolId, list[tuple[int, Any]]] = defaultdict(list)

    def observe(self, step: Step) -> None:
        """Take note of one step."""
        self._detect_pause(step.now_ns)
        for stack in self._core.state.lowest_first():
            if stack.pool not in self.moves:
                self.moves[stack.pool] = [(self.now_ns, entry.member) for entry in stack.table]
            self.stacks[stack.pool] = stack
            led, part = self.detectors[stack.pool], stack.detector.part
            if not led or led[-1][1] is not part:
                led.append((self.now_ns, part))
        senders = {self._note_frame(frame) for frame in step.arguments[2]} if step.name == "on_frames" else set()
        if step.name == "on_evidence":
            endpoint, trouble = step.arguments[0]
            for member in self._listening_at(endpoint):
                self._troubles[member].append((step.now_ns, trouble))
        for action in step.actions:
            if isinstance(action, Occurrence):
                if isinstance(action.event, MemberChanged):
                    self._note(action.pool, action.event)
            elif getattr(action, "plane", "") == "membership":
                probed = {member for endpoint in action.to for member in self._listening_at(endpoint)}
                for member in probed - senders:  # a response expects no response
                    self._unanswered.setdefault(member, []).append(step.now_ns)

    def _listening_at(self, endpoint: Any) -> set[NodeId]:
        return {member.id for _, member in self._core.state.members_at(endpoint)}

    def _detect_pause(self, now_ns: int) -> None:
        due_ns = max(self._due_ns, self.now_ns)
        if self.begun_ns and now_ns > due_ns + LATE_NS:
            self.pauses.append(Silence(due_ns, now_ns))
            # The responses may wait in the sockets.
            self._unanswered = {member: sent for member, sent in self._unanswered.items() if self._silence(member)}
        self.begun_ns = self.begun_ns or now_ns
        self.now_ns, self._due_ns = max(now_ns, self.now_ns), self._core.next_deadline()

    def _note_frame(self, frame: bytes) -> NodeId:
        """End the silence of a frame's sender, and return its id."""
        try:
            source = _envelopes.decode(frame)[2]
        except DECODE_ERRORS:
            return ""
        if silence := self._silence(source):
            silence.ended_ns = self.now_ns
            self.silences[source].append(silence)
        self._forget(source)
        return source

    def _forget(self, member: NodeId) -> None:
        self._unanswered.pop(member, None)
        self._troubles.pop(member, None)

    def _silence(self, member: NodeId) -> Silence | None:
        """Return the member's current silence, or None if it responds."""
        sent = self._unanswered.get(member, ())
        if len(sent) < 2 or self.now_ns - sent[1] < PATIENCE_NS:
            return None
        troubles = self._troubles.get(member, [])
        return Silence(min([sent[0], *(at_ns for at_ns, _ in troubles)]), troubles=troubles)

    def _note(self, pool: PoolId, event: MemberChanged) -> None:
        member = event.member
        if event.change in ("suspect", "failed"):
            self.accusations[pool].append(Accusation(self.now_ns, member.id, event.change))
        elif event.change in ("joined", "left"):
            self.moves.setdefault(pool, []).append((self.now_ns, member))
            if "left" in (event.change, event.previous):  # else only this node has changed its pool
                self._forget(member.id)

    def end(self) -> None:
        """Finish after the last step: add open silences, and mark those in which a member restarted."""
        for member in sorted(self._unanswered):
            if silence := self._silence(member):
                self.silences[member].append(silence)
        past_ns = self._core.state.wall_ms * 1_000_000 - self.now_ns
        for stack in self._core.state.lowest_first():
            for entry in stack.table:
                for silence in self.silences.get(entry.member.id, ()):
                    started_ns = (entry.member.started_ms - 1) * 1_000_000 - past_ns  # the clock may be rounded up
                    silence.restarted = silence.ended_ns is not None and silence.has(started_ns)
