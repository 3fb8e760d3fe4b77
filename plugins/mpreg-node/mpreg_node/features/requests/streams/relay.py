"""Relays the parts of open calls along their paths, and interrupts a call whose path has ended.

A node keeps no part and reads none. The two ends number them, control the flow, and resume an interrupted call with a
request to a private service of its instance (`mpreg_client/parts`).
"""

from collections.abc import Callable

from mpreg_client.calls.states import TRANSITIONS
from mpreg_client.wire.frames import Part
from mpreg_client.wire.parts import GO_AWAY, INTERRUPTED, PATH_IDLE_S, service_of
from mpreg_core.frames.codec import CLIENT_CHANNEL
from mpreg_core.ids import NodeId
from mpreg_core.names import BODY, PARTS, Endpoint
from mpreg_core.units import NEVER_NS, NS_PER_S, ns
from mpreg_node.features.requests.lifecycle.admission import AdmissionControl
from mpreg_node.features.requests.lifecycle.attempt import HERE, Attempt
from mpreg_node.features.requests.lifecycle.frames import PartFrame, ReplyFrame
from mpreg_node.features.requests.lifecycle.replies import send_back
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest, StreamTimes
from mpreg_node.features.requests.routing.planner import Planner
from mpreg_node.features.requests.streams.open_attempts import SETTLED_NS, OpenAttempts
from mpreg_node.kernel.actions import PassPart
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round
from mpreg_node.wire.channels import REQUEST_CHANNEL

SWEEP_NS = NS_PER_S
PATH_IDLE_NS = ns(PATH_IDLE_S)


class PartRelay:
    """The requests in the states `open` and `streaming`. `finish` ends a request whose attempt has ended."""

    def __init__(
        self,
        state: NodeState,
        admission: AdmissionControl,
        planner: Planner,
        finish: Callable[[PendingRequest, ReplyFrame], None],
    ) -> None:
        self._state = state
        self._admission = admission
        self._pending = admission.pending
        self._planner = planner
        self._finish = finish
        self._sources: set[Endpoint | None] = set()  # of the open calls; most connections that close have none
        self.attempts = OpenAttempts(planner.breakers)
        self._round = Round(state, lambda: SWEEP_NS, self._sweep)
        self._round.due_ns = NEVER_NS
        self.timed = (self._round, self.attempts.timers)

    def on_frame(self, source: NodeId, endpoint: Endpoint, part: PartFrame) -> None:
        """Handle a part from a neighbour on the path of its request."""
        pending = self._pending.get(part.id)
        if pending is not None and pending.previous == source:
            self.from_caller(part.id, part.payload, part.has_items)
        elif source != HERE:
            self.from_instance(part.id, part.payload, part.has_items, source)

    def from_caller(self, request_id: str, payload: bytes, has_items: bool) -> None:
        """Pass a part on to the instance."""
        pending, state = self._pending.get(request_id), self._state
        if pending is None or pending.stream is None or payload == GO_AWAY:
            return
        (attempt,) = pending.attempts
        if has_items and pending.state == "open":
            self._commit(pending)
            if attempt.opened is not None:
                attempt.opened.on_idle()
        if attempt.client is not None:
            state.send_to((attempt.client.source,), CLIENT_CHANNEL, "routing", Part(request_id, payload, has_items))
        elif attempt.to == HERE:
            state.actions.append(PassPart(request_id, payload, has_items, is_for_handler=True))
        elif (address := attempt.endpoint or state.address_of(attempt.to)) is not None:
            state.send((address,), REQUEST_CHANNEL, "routing", PartFrame(request_id, payload, has_items))

    def from_instance(self, request_id: str, payload: bytes, has_items: bool, source: NodeId = HERE) -> None:
        """Pass a part back to the caller. The first one accepts the call."""
        pending = self._pending.get(request_id)
        if pending is None or len(pending.attempts) != 1 or pending.envelope.credit <= 0:
            return
        (attempt,) = pending.attempts
        if attempt.to != source:
            return
        stream = pending.stream or self._accept(pending, attempt)
        stream.heard_ns = self._state.now_ns
        if has_items and pending.state == "open":
            self._commit(pending)
            if stream.heard_ns - attempt.sent_ns < SETTLED_NS:
                stream.first_item_ns, stream.opened = stream.heard_ns, attempt.opened
        if has_items and attempt.opened is not None:
            attempt.opened.on_item()
            if attempt.observed is not None:
                attempt.observed.on_item(attempt.sent_ns)
        if attempt.shortcut is not None:
            attempt.shortcut[1].path.is_heard = True
        self._to_caller(pending, payload, has_items)

    def _to_caller(self, pending: PendingRequest, payload: bytes, has_items: bool) -> None:
        state = self._state
        if (client := pending.client) is not None:
            if not client.is_closed:
                state.send_to((client.source,), CLIENT_CHANNEL, "routing", Part(pending.number, payload, has_items))
        elif pending.previous is not None:
            send_back(state, pending.previous, pending.endpoint, PartFrame(pending.id, payload, has_items))
        else:
            state.actions.append(PassPart(pending.id, payload, has_items, is_for_handler=False))

    def _accept(self, pending: PendingRequest, it: Attempt) -> StreamTimes:
        now_ns = self._state.now_ns
        pending.state, it.is_accepted = TRANSITIONS[pending.state]["accept"], True
        stream = pending.stream = StreamTimes(now_ns, now_ns)
        self._admission.stop_timer(pending)
        self._sources.add(pending.endpoint)
        self._round.hurry(now_ns + SWEEP_NS)
        if it.backend is not None:
            it.backend.service.has_bodies = pending.flow.service.startswith(BODY)
            judge = self._planner.breakers
            it.opened = self.attempts.open(judge, it.backend, pending.sample, it.sent_ns, it.budget_ms, it.in_flight)
        if it.shortcut is not None:
            it.shortcut[1].on_accepted(now_ns)
        if pending.flow.service.startswith(PARTS):
            self._on_resumed(pending, it)
        return stream

    def _on_resumed(self, pending: PendingRequest, attempt: Attempt) -> None:
        """Count a call for the service that it has opened, and not for the private one."""
        self._commit(pending)
        service, key = service_of(pending.flow.service), attempt.to if attempt.backend is None else attempt.backend.key
        if attempt.opened is not None:
            attempt.opened.end(None, "")
        attempt.backend = self._planner.find(BODY + service, key) or self._planner.find(service, key)
        caller = pending.path[0], pending.envelope.client
        attempt.opened = None if attempt.backend is None else self.attempts.resume(attempt.backend, caller)

    def _commit(self, pending: PendingRequest) -> None:
        pending.state = TRANSITIONS[pending.state]["commit"]
        self._admission.drop_payload(pending)

    def of_program_at(self, source: Endpoint) -> list[PendingRequest]:
        """Return the open calls that another node's own program has sent on a connection."""
        if source not in self._sources:
            return []
        came = (it for it in self._admission if it.stream is not None and it.endpoint == source)
        return [it for it in came if it.previous == it.path[0] and not it.envelope.client]

    def interrupt(self, request_id: str, lost: NodeId = "") -> None:
        """End the path of a request if it is open, without cancelling its handler. Its caller may resume it."""
        pending = self._pending.get(request_id)
        if pending is not None and pending.stream is not None:
            pending.attempts[0].end(self._planner.breakers, pending.sample, "abandoned")
            self._finish(pending, pending.refusal(lost, INTERRUPTED, INTERRUPTED.when))

    def _sweep(self) -> None:
        """Interrupt the silent calls. A draining node asks those that only pass through to take another path."""
        now_ns, streams = self._state.now_ns, [(it, it.stream) for it in self._admission if it.stream is not None]
        self._sources = {pending.endpoint for pending, _ in streams}
        for pending, stream in streams:
            if pending.state == "open" and now_ns >= pending.deadline_ns:
                self._commit(pending)
            if now_ns - stream.heard_ns >= PATH_IDLE_NS:
                self.interrupt(pending.id)
            elif self._state.draining and pending.previous is not None and pending.attempts[0].to != HERE:
                self._to_caller(pending, GO_AWAY, False)
        if not streams:
            self._round.due_ns = NEVER_NS
