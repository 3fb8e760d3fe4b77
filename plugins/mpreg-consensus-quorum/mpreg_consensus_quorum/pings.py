"""Loss detection for large messages, which a timer must not repeat: on a thin link they may still be on their way.

A connection keeps its order. So a `Ping` is sent behind a request. If the `Pong` comes and the response has not, the
request is repeated. If messages overtake each other after all, that only costs a duplicate.
"""

from mpreg_consensus_quorum.messages import InventoryRequest, Ping, Scan, StateTransferRequest
from mpreg_consensus_quorum.outbox import Outbox
from mpreg_core import NodeId


class Pings:
    """Numbers the pings. A `Pong` of at least the present `number` covers all that was sent to its sender so far."""

    def __init__(self, out: Outbox) -> None:
        self._out = out
        self.number = 1
        self.due: set[NodeId] = set()

    def ping(self, member: NodeId) -> None:
        """Ping a member at the end of this step."""
        self.due.add(member)

    def flush(self) -> None:
        """Send the pings that are `due`."""
        self._out.send(sorted(self.due), Ping(self.number))
        self.due.clear()
        self.number += 1


class PageRequests[Request: (InventoryRequest, StateTransferRequest, Scan)]:
    """Keeps at most one page on its way from each member. A further request waits until that is known as lost."""

    def __init__(self, out: Outbox, pings: Pings) -> None:
        self._out = out
        self._pings = pings
        self._open: dict[NodeId, int] = {}  # -> the first ping behind the request
        self._waiting: dict[NodeId, Request] = {}

    def __len__(self) -> int:
        return len(self._open)

    def __contains__(self, member: NodeId) -> bool:
        return member in self._open

    def send(self, to: NodeId, request: Request) -> None:
        """Request a page."""
        if to in self._open:
            self._pings.ping(to)
            self._waiting[to] = request
        else:
            self._open[to] = self._pings.number
            self._out.send_to(to, request)

    def end(self, member: NodeId) -> Request | None:
        """Stop awaiting a member's page. Return the request that waited behind it."""
        self._open.pop(member, None)
        return self._waiting.pop(member, None)

    def on_pong(self, sender: NodeId, number: int) -> None:
        """Send the waiting request if the page is lost."""
        if sender in self._waiting and self._open[sender] <= number:
            del self._open[sender]
            self.send(sender, self._waiting.pop(sender))

    def clear(self) -> None:
        """Stop awaiting any page."""
        self._open.clear()
        self._waiting.clear()
