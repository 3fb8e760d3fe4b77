"""Pacing of control messages that their senders repeat by a timer, such as stored messages and member lists.

On a thin link, such a timer expires while the first copy is still on its way. So each chunk of messages is followed by
a `Mark` on the same connection, and the peer echoes it. The echo frees room in a `SendWindow`, and shows that earlier
chunks without one were lost. Until then, a repetition is not sent. Traffic of less than a chunk a second has no marks.
"""

from collections import OrderedDict
from collections.abc import Hashable
from dataclasses import dataclass, field

from msgspec import Struct

from mpreg_core.contracts.events import MemberChanged
from mpreg_core.contracts.members import Member
from mpreg_core.ids import NodeId, Plane
from mpreg_core.names import Endpoint
from mpreg_core.toolbox.send_window import SendWindow, pop_lost
from mpreg_core.toolbox.silence import PROBE_NS, silence_ns_max
from mpreg_core.units import NEVER_NS
from mpreg_node.kernel.frames import Mark, MarkEcho
from mpreg_node.kernel.state import NodeState, endpoint_of
from mpreg_node.kernel.timers import Timer
from mpreg_node.wire.channels import CONTROL_CHANNEL

Messages = dict[Hashable, tuple[Struct, int]]
"""Name -> a message and its size."""


@dataclass(slots=True)
class _Connection:
    """Messages are `waiting`, then sent but `unmarked`, and then in one of the `chunks`, by the number of its mark."""

    to: Endpoint
    plane: Plane
    started_ms: int
    waiting: OrderedDict[Hashable, tuple[Struct, int]] = field(default_factory=OrderedDict)
    unmarked: Messages = field(default_factory=dict)
    chunks: dict[int, Messages] = field(default_factory=dict)
    window: SendWindow[int] = field(default_factory=SendWindow)
    unmarked_bytes: int = 0
    heard_ns: int = 0

    def holds(self, name: Hashable) -> bool:
        return bool(self.chunks) and any(name in it for it in (self.waiting, self.unmarked, *self.chunks.values()))


class Pacer(Timer):
    """Sends named messages. Those to a peer that stays silent are discarded, so callers keep their own timers.

    Callers also bound the memory: a name waits only once.
    """

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._connections: dict[tuple[NodeId, Plane], _Connection] = {}
        self._number = 0

    def is_underway(self, node: NodeId, plane: Plane, name: Hashable) -> bool:
        """True if a message waits for the link, or is known not to have had the time to arrive."""
        connection = self._connections.get((node, plane))
        return connection is not None and connection.holds(name)

    def send(self, to: Member, plane: Plane, name: Hashable, message: Struct, size: int) -> None:
        """Send a message of about `size` bytes in its turn, unless one with this name is underway."""
        connection, endpoint = self._connections.get((to.id, plane)), endpoint_of(to.address, plane)
        if connection is None or connection.started_ms != to.started_ms or connection.to != endpoint:
            connection = self._connections[to.id, plane] = _Connection(endpoint, plane, to.started_ms)
            self.due_ns = min(self.due_ns, self._state.now_ns + PROBE_NS)
        if not connection.holds(name):
            connection.waiting[name] = message, size
            self._fill(connection)

    def cancel(self, node: NodeId, plane: Plane, name: Hashable) -> None:
        """Discard a message that has been acknowledged, or is no longer needed."""
        if (connection := self._connections.get((node, plane))) is not None:
            for messages in (connection.waiting, connection.unmarked, *connection.chunks.values()):
                messages.pop(name, None)

    def flush(self) -> None:
        """Send all that waits, because the node stops."""
        for connection in self._connections.values():
            for message, _ in connection.waiting.values():
                self._transmit(connection, message)
        self._connections.clear()

    def on_member(self, event: MemberChanged) -> None:
        """Give up a member that is gone, so that its messages may take another route."""
        if event.change in ("failed", "left"):
            self._connections = {key: it for key, it in self._connections.items() if key[0] != event.member.id}

    def on_mark(self, sender: Endpoint, mark: Mark) -> None:
        """Echo on the mark's connection, where this node's own bulk does not delay that."""
        self._state.send_to((sender,), CONTROL_CHANNEL, mark.plane, MarkEcho(mark.plane, mark.number))

    def on_echo(self, source: NodeId, echo: MarkEcho) -> None:
        """End a chunk, send the earlier ones again, and fill the window."""
        connection = self._connections.get((source, echo.plane))
        if connection is None or connection.chunks.pop(echo.number, None) is None:
            return
        connection.heard_ns = self._state.now_ns
        if earlier := pop_lost(connection.chunks, echo.number):
            lost = [it for chunk in earlier for it in chunk.items()]
            connection.waiting = OrderedDict((*lost, *connection.waiting.items()))
            connection.window.on_lost()
        elif echo.number in connection.window:
            connection.window.on_arrived(self._state.now_ns, echo.number)
        self._fill(connection)

    def on_deadline(self) -> None:
        """Probe silent connections with a mark, and forget those that are idle or stay silent."""
        now_ns = self._state.now_ns
        for key, connection in list(self._connections.items()):
            oldest = next(iter(connection.chunks.values()), {})
            if now_ns - connection.heard_ns >= (silence_ns_max(_size(oldest)) if connection.chunks else PROBE_NS):
                del self._connections[key]
            elif now_ns - connection.heard_ns >= PROBE_NS:
                self._mark(connection)
        self.due_ns = now_ns + PROBE_NS // 2 if self._connections else NEVER_NS

    def _fill(self, connection: _Connection) -> None:
        while connection.waiting and connection.window.has_room:
            name, (message, size) = connection.waiting.popitem(last=False)
            self._transmit(connection, message)
            connection.unmarked[name] = message, size
            connection.unmarked_bytes += size
            if connection.unmarked_bytes >= connection.window.chunk_bytes:
                self._mark(connection)

    def _mark(self, connection: _Connection) -> None:
        self._number += 1
        if not connection.chunks:
            connection.heard_ns = self._state.now_ns
        if connection.unmarked:
            connection.window.on_sent(self._state.now_ns, self._number, connection.unmarked_bytes)
        connection.chunks[self._number] = connection.unmarked
        connection.unmarked, connection.unmarked_bytes = {}, 0
        self._transmit(connection, Mark(connection.plane, self._number))

    def _transmit(self, connection: _Connection, message: Struct) -> None:
        self._state.send_to((connection.to,), CONTROL_CHANNEL, connection.plane, message)


def _size(messages: Messages) -> int:
    return sum(size for _, size in messages.values())
