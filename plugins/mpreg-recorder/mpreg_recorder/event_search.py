"""Finds an event in a replay. For a suspected or failed member, it also lists the last frames from and to it."""

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Sequence
from logging import DEBUG
from typing import Any, NamedTuple

import msgspec

from mpreg_core import DECODE_ERRORS, Endpoint, Member, MemberChanged, NodeId, Occurrence
from mpreg_node.api.events.log import EventLogger
from mpreg_recorder.replay import Step

SENT_MAX = 1_000
"""Send times that are kept for each endpoint."""

_envelopes = msgspec.msgpack.Decoder(tuple[int, int, str, msgspec.Raw])


class Line(NamedTuple):
    """A line of output, with its time by the clock of the input log."""

    at_ns: int
    says: str


class EventSearch:
    """Observer of a replay. `lines` are what the node would have logged, up to the first event with these words.

    The event must not be before `since_ns`. `is_found` is true once there was one. With `core`, the lines also say when
    a pool changes a strategy.
    """

    def __init__(self, text: str = "", since_ns: int = 0, core: Any = None) -> None:
        self._words = text.split()
        self._since_ns = since_ns
        self._core = core
        self._event_logger = EventLogger()
        self._hosted: dict[Any, Sequence[Any]] = {}  # pool -> its machines: the first four are the active ones
        self.is_found = False
        self.lines: list[Line] = []
        self.last: Occurrence | None = None
        self._sender: NodeId = ""
        self._last_received: dict[NodeId, Line] = {}
        self._errors: dict[Endpoint, Line] = {}
        self._sent: defaultdict[Endpoint, deque[int]] = defaultdict(lambda: deque(maxlen=SENT_MAX))

    def observe(self, step: Step) -> None:
        """Take note of one step."""
        sender = self._note_frames(step) if step.name == "on_frames" else ""
        if step.name == "on_evidence":
            endpoint, evidence = step.arguments[0]
            self._errors[endpoint] = Line(step.now_ns, f"{endpoint} could not be reached: {evidence}")
        for line, occurrence in self._lines(step):
            self._note(line, occurrence, sender)
        for action in step.actions:
            if hasattr(action, "frame"):
                for endpoint in action.to:
                    self._sent[endpoint].append(step.now_ns)

    def _note_frames(self, step: Step) -> NodeId:
        """Note who sent the frames of a step, and return the last sender."""
        source = ""
        plane, (host, port), frames = step.arguments[:3]
        for frame in frames:
            try:
                source = _envelopes.decode(frame)[2]
            except DECODE_ERRORS:
                continue
            self._last_received[source] = Line(
                step.now_ns, f"{source} was last seen, from {host}:{port} on the {plane} port"
            )
        return source

    def _lines(self, step: Step) -> Iterator[tuple[Line, Occurrence | None]]:
        for action in step.actions:
            line = self._event_logger.line_of(action) if isinstance(action, Occurrence) else None
            if line is not None and line[0] > DEBUG:
                yield Line(action.at_ns, line[1]), action
        for stack in self._core.state.lowest_first() if self._core is not None else ():
            before, self._hosted[stack] = self._hosted.get(stack, stack.hosted), stack.hosted
            if before is not stack.hosted:
                for old, new in zip(before[:4], stack.hosted[:4], strict=True):
                    if old.part.strategy != new.part.strategy:
                        says = f"{stack.pool} runs {new.part.strategy} as its {new.part.family} from now on"
                        yield Line(step.now_ns, says), None

    def _note(self, line: Line, occurrence: Occurrence | None, sender: NodeId) -> None:
        if not self.is_found:
            self.lines.append(line)
            self.last = occurrence
            self._sender = sender
            self.is_found = bool(self._words or self._since_ns) and self._is_wanted(line)

    def _is_wanted(self, line: Line) -> bool:
        return line.at_ns >= self._since_ns and all(word in line.says for word in self._words)

    def later(self, steps: Iterable[Step]) -> list[Line]:
        """Return the events with the same words in these steps."""
        if not self._words:
            return []
        return [line for step in steps for line, _ in self._lines(step) if self._is_wanted(line)]

    def why(self) -> list[Line]:
        """Return the causes of the last event, in order. Empty unless it is about a suspected or failed member."""
        event: Any = self.last.event if self.last is not None else None
        if not isinstance(event, MemberChanged) or event.change not in ("failed", "suspect"):
            return []
        return sorted({*self._about(event.member), *self._reported_by(event)})

    def _about(self, member: Member) -> Iterator[Line]:
        received = self._last_received.get(
            member.id, Line(0, f"nothing was received from {member.id} in this recording")
        )
        yield received
        address = member.address
        for port in {address.gossip, address.membership, address.consensus, address.routing}:
            endpoint = Endpoint(address.host, port)
            unanswered = [at_ns for at_ns in self._sent.get(endpoint, ()) if at_ns > received.at_ns]
            if unanswered:
                yield Line(unanswered[0], f"the first of {len(unanswered)} frames to {endpoint} without a response")
            error = self._errors.get(endpoint)
            if error is not None and error.at_ns >= received.at_ns:
                yield error

    def _reported_by(self, event: MemberChanged) -> Iterator[Line]:
        if event.by in self._last_received:
            yield self._last_received[event.by]
        elif self._sender and event.cause == "gossip":
            yield Line(self.lines[-1].at_ns, f"{self._sender} reported it by gossip")
