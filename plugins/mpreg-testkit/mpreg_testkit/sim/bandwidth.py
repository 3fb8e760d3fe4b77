"""Bandwidth between regions. Each direction of a link is a bottleneck that all flows between the two regions share.

A flow is one direction of a connection, or the datagrams from one node to another. Flows with a backlog get equal
shares, as TCP's converge to, by deficit round robin (Shreedhar and Varghese 1996). Each flow stays in order. There is
no slow start, and loss does not lower a flow's rate.
"""

from collections import deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from math import ceil

from mpreg_core import NodeId
from mpreg_testkit.sim.network import FRAME_OVERHEAD_BYTES

SEGMENT_BYTES = 1448
SEGMENT_OVERHEAD_BYTES = 52
"""IP and TCP headers, with timestamps."""

TURN_S = 0.002
"""A flow's turn in the round robin. It is never less than one segment."""

QUEUE_S = 0.15
"""A datagram is dropped if those that wait before it would fill the link for longer."""

Then = Callable[[], None]
Later = Callable[[float, Then], None]


@dataclass(slots=True)
class _Flow:
    """`frames` has the offset at which each one ends. `credit` is what is left of the flow's turn, in bytes."""

    frames: deque[tuple[int, Then]] = field(default_factory=deque)
    queued: int = 0
    sent: int = 0
    credit: float = 0


class Bottleneck:
    """One direction of a link. `sent_bytes` has passed it, with headers. `dropped` counts datagrams."""

    def __init__(self, later: Later, bytes_s: float) -> None:
        self.bytes_s = bytes_s
        self.sent_bytes = self.dropped = 0
        self._later = later
        self._flows: dict[Hashable, _Flow] = {}  # those with a backlog; it is the turn of the first
        self._is_busy = False

    def stream(self, flow: Hashable, size: int, then: Then) -> None:
        """Queue bytes of a connection, and call `then` when the last one has passed."""
        self._queue(flow, size + max(1, ceil(size / SEGMENT_BYTES)) * SEGMENT_OVERHEAD_BYTES, then)

    def datagram(self, flow: Hashable, size: int, then: Then) -> None:
        """Queue a datagram, and call `then` when it has passed. It is dropped if the queue is full."""
        waiting = self._flows.get(flow)
        if waiting is not None and waiting.queued - waiting.sent > QUEUE_S * self.bytes_s:
            self.dropped += 1
        else:
            self._queue(flow, size + FRAME_OVERHEAD_BYTES, then)

    def end(self, has_ended: Callable[[Hashable], bool]) -> None:
        """Discard the backlog of the flows that have ended."""
        self._flows = {key: flow for key, flow in self._flows.items() if not has_ended(key)}

    def _queue(self, key: Hashable, size: int, then: Then) -> None:
        flow = self._flows.setdefault(key, _Flow())
        flow.queued += size
        flow.frames.append((flow.queued, then))
        if not self._is_busy:
            self._send()

    def _send(self) -> None:
        self._is_busy = bool(self._flows)
        if self._is_busy:
            key, flow = next(iter(self._flows.items()))
            turn = max(SEGMENT_BYTES + SEGMENT_OVERHEAD_BYTES, TURN_S * self.bytes_s)
            flow.credit = min(flow.credit, turn) if flow.credit > 0 else turn
            size = ceil(min(flow.credit, flow.frames[0][0] - flow.sent))
            self._later(size / self.bytes_s, lambda: self._on_sent(key, flow, size))

    def _on_sent(self, key: Hashable, flow: _Flow, size: int) -> None:
        self.sent_bytes += size
        flow.sent += size
        flow.credit -= size
        if self._flows.get(key) is flow and flow.sent == flow.frames[0][0]:
            flow.frames.popleft()[1]()
        if self._flows.get(key) is flow and (flow.credit <= 0 or not flow.frames):
            del self._flows[key]
            if flow.frames:
                self._flows[key] = flow
        self._send()


class Bandwidth:
    """The links that have a limit. `regions` is node -> region, and `links` is (from, to) -> that direction."""

    def __init__(self, later: Later) -> None:
        self.regions: dict[NodeId, str] = {}
        self.links: dict[tuple[str, str], Bottleneck] = {}
        self._later = later

    def limit(self, region: str, other: str, bytes_s: float) -> None:
        """Set the bandwidth of each direction between two regions, also for the backlog. `math.inf` lifts the limit."""
        if not bytes_s > 0:
            raise ValueError(f"expected a bandwidth above 0, got {bytes_s}: cut a link with Network.partition")
        for pair in ((region, other), (other, region)):
            self.links.setdefault(pair, Bottleneck(self._later, bytes_s)).bytes_s = bytes_s

    def between(self, source: NodeId, target: NodeId) -> Bottleneck | None:
        """Return the bottleneck on the way from one node to another, if there is one."""
        if not self.links or source == target:
            return None
        return self.links.get((self.regions.get(source, ""), self.regions.get(target, "")))

    @property
    def sent_bytes(self) -> int:
        """The bytes that have passed all limited links, in both directions."""
        return sum(link.sent_bytes for link in self.links.values())
