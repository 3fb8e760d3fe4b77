"""The keys of this node's pools: which datagrams come from members, and how members with different keys agree.

The hub that begins a pool makes its key, and each `Welcome` brings it. Two keys meet if a pool was begun twice: by two
global hubs, or by a hub that came back without its disk. So a node keeps several keys, and the highest of them seals.
If a datagram of a member cannot be opened, the two tell each other their keys, by stream.
"""

from collections.abc import Sequence
from typing import Any, TypeVar

from mpreg_core.ids import NodeId, Plane
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.kernel.events import NonMemberSeen
from mpreg_node.kernel.frames import PoolKeys
from mpreg_node.kernel.pool_stack import AWAY_NS, PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.strategy_runner import StrategyRunner
from mpreg_node.wire.seal import is_sealed

DatagramT = TypeVar("DatagramT", bound=tuple[bytes, Any])

TELL_NS = NS_PER_S
TOLD_MAX = 8
"""How many members are told the keys in this time. Each is told once, even if many datagrams come in its name."""

LOOK_NS = 10 * NS_PER_MS
"""Of the datagrams with another seal, `TOLD_MAX` are looked at in this time. A member with another key sends more."""


class DatagramVerifier:
    """Opens datagrams. `_told_ns` is when members were told the keys, within the last `TELL_NS`."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._told_ns: dict[NodeId, int] = {}
        self._looks = dict.fromkeys((True, False), (0, 0))  # for a crowd or not: when they were counted, and how many

    def open(self, plane: Plane, frame: bytes) -> tuple[PoolStack, StrategyRunner] | None:
        """The machine that a datagram is for, if a member of the machine's pool sealed it."""
        for stack in self._state.lowest_first():
            for hosted in stack.by_plane[plane]:
                if hosted.sealer.knows(frame):
                    return stack, hosted
        return None

    def screen(self, now_ns: int, plane: Plane, datagrams: Sequence[DatagramT]) -> list[DatagramT]:
        """A crowd of datagrams, each with its sender: those that members sealed, and a few others. This is no step."""
        sealers = [hosted.sealer for stack in self._state.lowest_first() for hosted in stack.by_plane[plane]]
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
        """True if a datagram that could not be opened is not worth a look, because `TOLD_MAX` had one a moment ago.

        So a flood of forged ones costs little.
        """
        since_ns, looks = self._looks[in_crowd]
        if now_ns - since_ns >= LOOK_NS:
            since_ns, looks = now_ns, 0
        self._looks[in_crowd] = since_ns, looks + 1
        return looks >= TOLD_MAX and is_sealed(frame)

    def on_unknown(self, source: NodeId, sender: Endpoint) -> None:
        """A datagram has another seal, or a sender that its pool lacks. A member may have another key.

        If this node came a moment ago, and leads a pool or knows nobody in it, it may have forgotten the member.
        """
        now_ns = self._state.now_ns
        self._told_ns = {node: at_ns for node, at_ns in self._told_ns.items() if now_ns - at_ns < TELL_NS}
        if source in self._told_ns or len(self._told_ns) >= TOLD_MAX:
            return
        led = self._state.settings.tier if self._state.member(source) is None else None
        for stack in self._state.lowest_first():
            member = stack.table.member(source)
            if member is not None and member.status != "left":
                self._told_ns[source] = now_ns
                self._state.tell((member.address,), PoolKeys(stack.pool, stack.keys))
            elif now_ns < stack.entered_ns + AWAY_NS and (len(stack.table) == 1 or stack.tier == led):
                self._told_ns[source] = now_ns
                self._state.emit(stack, NonMemberSeen(source, sender))

    def on_keys(self, source: NodeId, sender: Endpoint, told: PoolKeys) -> None:
        """A member has these keys: answer if this node has others. Nodes of other pools get no answer."""
        stack = self._state.stacks.get(told.pool)
        if stack is not None and stack.table.get(source) is not None:
            stack.learn_keys(told.keys)
            if set(stack.keys) - set(told.keys):
                self._state.tell((sender,), PoolKeys(stack.pool, stack.keys))
