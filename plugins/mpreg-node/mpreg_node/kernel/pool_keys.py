"""Datagram authentication by pool keys, and key agreement between members.

The hub that creates a pool generates its key, and each `Welcome` carries it. A pool has two keys if it was created
twice: by two global hubs, or by a hub that restarted without its disk. So a node keeps several keys, and seals with the
highest. If a member's datagram does not verify, the two nodes exchange their keys by stream.
"""

from collections.abc import Sequence
from typing import Any

from mpreg_core.ids import NodeId, Plane
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.kernel.events import NonMemberSeen
from mpreg_node.kernel.frames import PoolKeys
from mpreg_node.kernel.pool_stack import AWAY_NS, PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.strategy_runner import StrategyRunner
from mpreg_node.wire.seal import is_sealed

TELL_NS = NS_PER_S
TOLD_MAX = 8
"""Members that are sent the keys in `TELL_NS`. Each gets them once, however many datagrams claim its id."""

LOOK_NS = 10 * NS_PER_MS
"""In this time, `TOLD_MAX` datagrams with an unknown seal are decoded. A member with another key sends more."""


class DatagramVerifier:
    """Verifies seals, and starts key exchanges. `_sent_ns` is member -> time of an exchange in the last `TELL_NS`."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._sent_ns: dict[NodeId, int] = {}
        self._looks = dict.fromkeys((True, False), (0, 0))  # in a burst or not -> window start, count

    def open(self, plane: Plane, frame: bytes) -> tuple[PoolStack, StrategyRunner] | None:
        """Return the pool and the runner of a datagram, or None if no member sealed it."""
        for stack in self._state.deciding.values():
            for hosted in stack.by_plane[plane]:
                if hosted.sealer.knows(frame) and (stack is not self._state.retained or hosted is stack.consensus):
                    return stack, hosted
        return None

    def screen[DatagramT: tuple[bytes, Any]](
        self, now_ns: int, plane: Plane, datagrams: Sequence[DatagramT]
    ) -> list[DatagramT]:
        """Filter a burst of (datagram, sender) pairs: keep those that verify, and a few others. This is no step."""
        sealers = [hosted.sealer for stack in self._state.deciding.values() for hosted in stack.by_plane[plane]]
        kept = []
        for each in datagrams:
            for sealer in sealers:
                if sealer.knows(each[0]):
                    kept.append(each)
                    break
            else:
                if not self.is_one_of_many(now_ns, each[0], in_crowd=True):
                    kept.append(each)
        return kept

    def is_one_of_many(self, now_ns: int, frame: bytes, *, in_crowd: bool = False) -> bool:
        """True if an unverified datagram is over the rate limit, and is to be dropped undecoded.

        This keeps a flood of forged datagrams cheap.
        """
        since_ns, looks = self._looks[in_crowd]
        if now_ns - since_ns >= LOOK_NS:
            since_ns, looks = now_ns, 0
        self._looks[in_crowd] = since_ns, looks + 1
        return looks >= TOLD_MAX and is_sealed(frame)

    def on_unknown(self, source: NodeId, sender: Endpoint, plane: Plane) -> None:
        """Handle a datagram with an unknown seal or sender. If it is from a member, send that member the keys.

        If this node entered the pool a moment ago, and leads it or is alone in it, it may have forgotten the sender.
        """
        now_ns = self._state.now_ns
        self._sent_ns = {node: at_ns for node, at_ns in self._sent_ns.items() if now_ns - at_ns < TELL_NS}
        if source in self._sent_ns or len(self._sent_ns) >= TOLD_MAX:
            return
        led = self._state.settings.tier if self._state.member(source) is None else None
        for stack in self._state.lowest_first():
            member = stack.table.member(source)
            if member is not None and member.status != "left":
                self._sent_ns[source] = now_ns
                self._state.tell((member.address,), PoolKeys(stack.pool, stack.keys))
            elif now_ns < stack.entered_ns + AWAY_NS and (len(stack.table) == 1 or stack.tier == led):
                self._sent_ns[source] = now_ns
                self._state.emit(stack, NonMemberSeen(source, sender, plane))

    def on_keys(self, source: NodeId, sender: Endpoint, message: PoolKeys) -> None:
        """Merge a member's keys, and reply if this node has more. Non-members get no reply."""
        stack = self._state.stacks.get(message.pool)
        if stack is not None and stack.table.get(source) is not None:
            stack.learn_keys(message.keys)
            if set(stack.keys) - set(message.keys):
                self._state.tell((sender,), PoolKeys(stack.pool, stack.keys))
