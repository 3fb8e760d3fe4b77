"""Tells the nodes that were refused as `busy` when there is room again (Lu et al. 2011, "Join-Idle-Queue").

Notices repeat, also without room, for as long as the other node remembers the refusal. They show it that the requests
which it has sent meanwhile were taken, and did not go to a node that hangs.
"""

from collections.abc import Sequence

from msgspec import Struct

from mpreg_core.ids import NodeId
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.requests.capacity.limiter import KNOWN_NS, Limiter
from mpreg_node.features.requests.health.breakers import CircuitBreakers
from mpreg_node.features.requests.lifecycle.frames import RoomFrame
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue
from mpreg_node.wire.channels import REQUEST_CHANNEL

REVIEW_NS = 50 * NS_PER_MS
"""A slot that another request takes meanwhile causes no notice."""

REPEAT_NS = 200 * NS_PER_MS
"""The interval between notices. It is below the limiter's `SILENT_NS`."""

SLOTS_MAX = 64
"""Bound on the slots in a notice, for a backend whose limit was lifted."""


class Refused(Struct):
    """The last refusal of a node's request, for lack of these `limiters`. It `is_waiting` until it is told of room."""

    limiters: Sequence[Limiter]
    refused_ns: int
    told_ns: int
    is_waiting: bool = True


class RoomNotices:
    """The members that get notices, by service."""

    def __init__(self, state: NodeState, breakers: CircuitBreakers) -> None:
        self._state, self._breakers = state, breakers
        self._refused: dict[tuple[str, NodeId], Refused] = {}
        self.timers: TimerQueue[tuple[str, NodeId]] = TimerQueue(self._review)

    def on_busy(self, service: str, node: NodeId, limiters: Sequence[Limiter]) -> None:
        """Note that a node's request has found no slot of these limiters. There are none if this node only relays."""
        now_ns = self._state.now_ns
        if (service, node) not in self._refused:
            self.timers.set((service, node), now_ns + REVIEW_NS)
        self._refused[service, node] = Refused([it for it in limiters if not it.free_slots], now_ns, now_ns)

    def has_others(self, service: str, node: NodeId | None) -> bool:
        """Return True if requests for a service wait at another node than this one."""
        return any(name == service and other != node and it.is_waiting for (name, other), it in self._refused.items())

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
            it = self._refused[key]
            slots = sum(limiter.free_slots for limiter in it.limiters)
            is_relay = key[0] not in self._breakers.services
            if (slots and it.is_waiting) or (now_ns - it.told_ns >= REPEAT_NS and not is_relay):
                self._notify(*key, slots if it.is_waiting else 0)
            if now_ns - it.refused_ns < KNOWN_NS:
                self.timers.set(key, now_ns + REVIEW_NS)
            else:
                del self._refused[key]

    def _notify(self, service: str, node: NodeId, slots: int) -> None:
        it = self._refused[service, node]
        it.told_ns, it.is_waiting = self._state.now_ns, it.is_waiting and not slots
        if (member := self._state.member(node)) is not None:
            self._state.send((member.address,), REQUEST_CHANNEL, "routing", RoomFrame(service, min(slots, SLOTS_MAX)))
