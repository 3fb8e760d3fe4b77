"""State of the network paths to the members of a node's pools. `features/probes/reachability.py` tests them."""

from typing import NamedTuple

from mpreg_core.ids import Lane, NodeId, Plane
from mpreg_core.names import Endpoint


class Path(NamedTuple):
    """One port of a member, by UDP (`datagram`) or TCP (`stream`)."""

    node: NodeId
    plane: Plane
    lane: Lane


class Paths:
    """Observations of senders and receivers. The probes consume them every few seconds.

    - `sent`, `heard`: when the first datagram went to a member's port, and when the last one came from it.
    - `doubted`: the paths that had a failure, in order.
    - `by_stream`: the ports that UDP does not reach. Their datagrams fall back to TCP.
    - `faulty`: the members to which the link is down or loses packets, although others may reach them.
    """

    def __init__(self) -> None:
        self.sent: dict[tuple[NodeId, Plane], int] = {}
        self.heard: dict[tuple[NodeId, Plane], int] = {}
        self.doubted: dict[Path, None] = {}
        self.by_stream: set[Endpoint] = set()
        self.faulty: frozenset[NodeId] = frozenset()

    def doubt(self, node: NodeId, plane: Plane, lane: Lane = "stream") -> None:
        """Schedule a test of the path to a member."""
        self.doubted[Path(node, plane, lane)] = None
