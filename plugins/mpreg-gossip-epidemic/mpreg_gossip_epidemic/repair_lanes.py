"""Moves anti-entropy with a ring neighbour to the stream lane while the two replicas keep differing.

An exchange takes up to six messages. If half of all datagrams are lost, 1 in 64 completes. Only the two neighbours
qualify, so a pool under constant writes does not open a connection between each pair.
"""

from mpreg_core import NodeId, Send
from mpreg_gossip_epidemic.peers import Peers
from mpreg_gossip_epidemic.selection import Selection

DIFFERING_MAX = 3
"""Comparisons that may find a difference before the exchange uses the stream."""

DATAGRAM_EVERY = 5
"""One exchange in so many still uses datagrams, in case a firewall blocks the stream."""


class RepairLanes:
    """Counts, for each ring neighbour, the comparisons that found a difference since the replicas were last equal."""

    def __init__(self, selection: Selection, peers: Peers) -> None:
        self._selection = selection
        self._peers = peers
        self._differing: dict[NodeId, int] = {}

    def on_compared(self, peer: NodeId, *, differs: bool) -> None:
        """Note the result of a comparison of the roots."""
        count = self._differing.pop(peer, 0)
        if differs:
            neighbours = [self._selection.beside(self._peers, step) for step in (1, -1)]
            counts = self._differing | {peer: count + 1}
            self._differing = {node: each for node, each in counts.items() if node in neighbours}

    def on_quiet(self) -> None:
        """Return to datagrams: nothing has differed for some rounds."""
        self._differing.clear()

    def route(self, peer: NodeId, sends: list[Send]) -> list[Send]:
        """Return the responses to a peer, on the lane that is due."""
        count = self._differing.get(peer, 0)
        if count <= DIFFERING_MAX or count % DATAGRAM_EVERY == 0:
            return sends
        return [Send(each.to, each.message, "stream") for each in sends]
