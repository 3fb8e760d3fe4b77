"""Log of slow and failed requests, and the per-hop timings in replies.

Only slow and sampled requests are timed, so the others cost nothing. Each node appends its `Hop` to the reply, so the
first node gets all of them. A client gets none, so its hub adds its own only to a request that it logs.
"""

from collections import deque

from msgspec import Struct, structs

from mpreg_core.contracts.events import RequestPassed
from mpreg_core.limits import PATH_NODES_MAX
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.lifecycle.frames import Hop, ReplyFrame
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.shared.bounded_cache import BoundedCache
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.throttle import EventThrottle

SLOW_NS = 500 * NS_PER_MS
"""Threshold of a slow request. One that is slow at a node is also slow at all earlier hops."""

PAST_MAX = 256
"""Capacity of the log."""

LOST_NS = 30 * NS_PER_S
"""Retention of a reply that may not have reached the previous hop."""

SAMPLED = frozenset("13579bdf")
"""The last digits of a `traceparent` whose trace is recorded (W3C Trace Context, 3.2.2.5.1)."""


class LoggedRequest(Struct, frozen=True):
    """A request that began here at wall-clock `at_ms`. `times` counts equal outcomes since the previous entry."""

    service: str
    at_ms: int
    duration_ns: int
    reply: ReplyFrame
    times: int = 1
    trace: str = ""


class RequestLog:
    """Recent slow and failed requests.

    `past` has those that began here, oldest first. Equal outcomes are logged once a second, so that one failing service
    cannot evict all others. `lost` has replies that may not have reached the previous hop because it timed out first.
    `RequestPassed` is emitted while the log `is_observed`.
    """

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._throttle = EventThrottle()
        self.is_observed = True
        self.past: deque[LoggedRequest] = deque(maxlen=PAST_MAX)
        self.lost: BoundedCache[str, ReplyFrame] = BoundedCache(PAST_MAX)

    def add(self, pending: PendingRequest, reply: ReplyFrame, others: int) -> ReplyFrame:
        """Log a finished request, and return its reply with this node's `Hop`. `others` are still in flight."""
        state, trace = self._state, pending.envelope.trace
        stay_ns = state.now_ns - pending.started_ns
        is_slow, is_sampled = pending.latency_ns(state.now_ns) >= SLOW_NS, trace[-1:] in SAMPLED
        times = 0
        if (is_slow or reply.code) and pending.previous is None:
            times = self._throttle.add(state.now_ns, (pending.flow.service, reply.code, reply.where))
        if (times or pending.client is None) and (is_slow or is_sampled) and len(reply.hops) < PATH_NODES_MAX:
            reply = structs.replace(reply, hops=(*reply.hops, self._hop(pending, reply, stay_ns, others)))
            if (reply.code or is_slow) and pending.previous is not None:
                self.lost.keep(state.now_ns, reply.id, structs.replace(reply, payload=b""), state.now_ns + LOST_NS)
        if times:
            at_ms, kept = state.wall_ms - stay_ns // NS_PER_MS, structs.replace(reply, payload=b"")
            self.past.append(LoggedRequest(pending.flow.service, at_ms, stay_ns, kept, times, trace))
        if self.is_observed and is_sampled and (pending.previous is not None or pending.host):
            is_own = reply.where == state.id and not reply.instance  # its handler has a span, or nobody served it
            if not is_own:
                state.notify("", RequestPassed(pending.flow.service, reply.code or "ok", stay_ns, trace))
        return reply

    def _hop(self, pending: PendingRequest, reply: ReplyFrame, stay_ns: int, others: int) -> Hop:
        last = (
            pending.attempts[-1] if pending.attempts else pending.search.last_failed
        )  # None: the request is still here
        attempt = pending.attempt_to(reply.hops[-1].node if reply.hops else "") or last  # by which the answer came
        before_ns = attempt.sent_ns - pending.started_ns if attempt is not None else 0
        to = attempt.to if attempt is not None else ""
        return Hop(self._state.id, stay_ns // 1000, before_ns // 1000, others, self._state.lag_ns // 1000, to)
