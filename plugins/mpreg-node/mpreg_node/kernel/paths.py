"""What a node knows of the network paths to the members of its pools. `features/probes/reachability.py` tests them."""

from typing import NamedTuple

from mpreg_core.ids import Lane, NodeId, Plane
from mpreg_core.names import Endpoint


class Path(NamedTuple):
    """One port of a member, by UDP (`datagram`) or TCP (`stream`)."""

    node: NodeId
    plane: Plane
    lane: Lane


class Paths:
    """Filled by whoever sends and receives, and emptied by the probes every few seconds.

    - `sent`, `heard`: when the first datagram went to a member's port, and when the last one came from it.
    - `doubted`: paths on which something failed, in order.
    - `by_stream`: the ports with which no datagrams can be exchanged. Their datagrams go by stream.
    """

    def __init__(self) -> None:
        self.sent: dict[tuple[NodeId, Plane], int] = {}
        self.heard: dict[tuple[NodeId, Plane], int] = {}
        self.doubted: dict[Path, None] = {}
        self.by_stream: set[Endpoint] = set()

    def doubt(self, node: NodeId, plane: Plane, lane: Lane = "stream") -> None:
        """Have the path to a member tested soon."""
        self.doubted[Path(node, plane, lane)] = None
