"""Tells the nodes that were refused as `busy` when there is room again (Lu et al. 2011, "Join-Idle-Queue").

A notice is only a hint. Without it, the other node finds the room when its known capacity has grown.
"""

from collections.abc import Sequence

from mpreg_core.ids import NodeId
from mpreg_core.units import NS_PER_MS
from mpreg_node.compat.peers import BALANCERS_PROTOCOL
from mpreg_node.features.requests.breakers import CircuitBreakers
from mpreg_node.features.requests.frames import RoomFrame
from mpreg_node.features.requests.limiter import KNOWN_NS, Limiter
from mpreg_node.kernel.state import NodeState, has_protocol
from mpreg_node.kernel.timers import TimerQueue
from mpreg_node.wire.channels import REQUEST_CHANNEL

REVIEW_NS = 50 * NS_PER_MS
"""A slot that another request takes meanwhile causes no notice."""

SLOTS_MAX = 64
"""Bound on the slots in a notice, for a backend whose limit was lifted."""


class RoomNotices:
    """The members that wait for a notice, by service. Each gets one for its last refusal."""

    def __init__(self, state: NodeState, breakers: CircuitBreakers) -> None:
        self._state, self._breakers = state, breakers
        self._refused: dict[tuple[str, NodeId], tuple[Sequence[Limiter], int]] = {}  # for which limiters, and when
        self.timers: TimerQueue[tuple[str, NodeId]] = TimerQueue(self._review)

    def on_busy(self, service: str, node: NodeId, limiters: Sequence[Limiter]) -> None:
        """Note that a node's request has found no slot of these limiters. There are none if this node only relays."""
        if (service, node) not in self._refused:
            self.timers.set((service, node), self._state.now_ns + REVIEW_NS)
        self._refused[service, node] = [it for it in limiters if not it.free_slots], self._state.now_ns

    def has_others(self, service: str, node: NodeId | None) -> bool:
        """Return True if requests for a service wait at another node than this one."""
        return any(it == service and other != node for it, other in self._refused)

    def on_notice(self, source: NodeId, notice: RoomFrame) -> None:
        """Use a notice, or pass it on if this node has no choice."""
        if (backend := self._breakers.find(notice.service, source)) is not None:
            for limiter in (backend.limiter, *(it.limiter for it in backend.subsets.values())):
                limiter.on_room(min(notice.slots, SLOTS_MAX))
            return
        for service, node in [key for key in self._refused if key[0] == notice.service]:
            self._notify(service, node, notice.slots)

    def _review(self) -> None:
        now_ns = self._state.now_ns
        for key in self.timers.pop_due(now_ns):
            limiters, refused_ns = self._refused[key]
            if now_ns - refused_ns >= KNOWN_NS:
                del self._refused[key]
            elif slots := sum(it.free_slots for it in limiters):
                self._notify(*key, slots)
            else:
                self.timers.set(key, now_ns + REVIEW_NS)

    def _notify(self, service: str, node: NodeId, slots: int) -> None:
        del self._refused[service, node]
        self.timers.cancel((service, node))
        if (member := self._state.member(node)) is not None and has_protocol(member, BALANCERS_PROTOCOL):
            self._state.send((member.address,), REQUEST_CHANNEL, "routing", RoomFrame(service, min(slots, SLOTS_MAX)))
