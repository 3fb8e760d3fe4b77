"""What a node notes of requests: how long they were here, and which of them were slow or failed.

Only slow requests and those that somebody follows are noted on their way, so the others cost nothing. Each node adds
its note to the reply. The node where the request began has them all.
"""

from collections import deque

from msgspec import Struct, structs

from mpreg_core.contracts.events import RequestPassed
from mpreg_core.limits import PATH_NODES_MAX
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.bounded_cache import BoundedCache
from mpreg_node.features.requests.frames import Hop, ReplyFrame
from mpreg_node.features.requests.pending import Pending
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.throttle import EventThrottle

SLOW_NS = 500 * NS_PER_MS
"""A request that takes so long is slow. If it is slow at one node, it is slow at all nodes before."""

PAST_MAX = 256
"""So many slow and failed requests are kept."""

LOST_NS = 30 * NS_PER_S
"""So long a node can be asked for a reply that may have been lost."""

_SAMPLED = frozenset("13579bdf")
"""The last digits of a `traceparent` whose trace is recorded (W3C Trace Context, 3.2.2.5.1)."""


class Past(Struct, frozen=True):
    """A request that began at this node, `at_ms` by the wall clock. `times` is how many ended so since the last one."""

    service: str
    at_ms: int
    duration_ns: int
    reply: ReplyFrame
    times: int = 1
    trace: str = ""


class Notes:
    """`past` has the slow and the failed requests that began here, the oldest first.

    If many end the same way, one a second is kept: a service that always fails must not push out all others.

    `lost` has the replies of this node that may not have reached the node before, because it gave up first.
    """

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._seldom = EventThrottle()
        self.past: deque[Past] = deque(maxlen=PAST_MAX)
        self.lost: BoundedCache[str, ReplyFrame] = BoundedCache(PAST_MAX)

    def add(self, pending: Pending, reply: ReplyFrame, others: int) -> ReplyFrame:
        """A request has its answer, while so many `others` are here. Gives the answer with this node's note."""
        state, frame = self._state, pending.frame
        stay_ns = state.now_ns - pending.started_ns
        is_slow, is_followed = stay_ns >= SLOW_NS, frame.trace[-1:] in _SAMPLED
        if (is_slow or is_followed) and len(reply.hops) < PATH_NODES_MAX:
            last = pending.ways[-1] if pending.ways else pending.failed  # None: the request is still here
            way = pending.way_to(reply.hops[-1].node if reply.hops else "") or last  # by which the answer came
            before_ns = way.sent_ns - pending.started_ns if way is not None else 0
            to = way.to if way is not None else ""
            hop = Hop(state.id, stay_ns // 1000, before_ns // 1000, others, state.lag_ns // 1000, to)
            reply = structs.replace(reply, hops=(*reply.hops, hop))
            if reply.code or is_slow:
                self.lost.keep(state.now_ns, reply.id, structs.replace(reply, payload=b""), state.now_ns + LOST_NS)
        if pending.previous is None and (is_slow or reply.code):
            times = self._seldom.add(state.now_ns, (frame.service, reply.code, reply.where))
            if times:
                at_ms = state.wall_ms - stay_ns // NS_PER_MS
                kept = structs.replace(reply, payload=b"")
                self.past.append(Past(frame.service, at_ms, stay_ns, kept, times, frame.trace))
        is_own = reply.where == state.id and not reply.instance  # its handler has a span, or nobody served it
        if is_followed and not is_own and (pending.previous is not None or pending.host):
            state.notify("", RequestPassed(frame.service, reply.code or "ok", stay_ns, frame.trace))
        return reply
