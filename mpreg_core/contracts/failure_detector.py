"""Failure detectors: which members of the pool are alive.

A detector only concludes. The core holds the pool's table of members: it merges the verdicts by incarnation and status,
and the gossip strategy spreads each change. If a verdict accuses this node itself, the core refutes it with a higher
incarnation. A detector may also send verdicts in its own messages, as SWIM does: the table can merge a verdict twice.
"""

from collections.abc import Sequence
from typing import Literal, Protocol

from msgspec import Struct

from mpreg_core.contracts.effects import Effects
from mpreg_core.contracts.machine import Machine
from mpreg_core.contracts.members import Member
from mpreg_core.ids import NodeId

Trouble = Literal["refused", "reset", "unreachable", "absent"]
"""Why a transport cannot reach a peer.

`refused`: the host answered that nobody listens at this port. `reset`: a connection broke, or the peer closed it.
`unreachable`: there is no route to the host, or the connection attempt timed out. `absent`: a broker says that nobody
listens under this address now. The peer may be alive and reconnecting to the broker: probe it, and never give a
verdict on this alone.
"""

Evidence = Literal[Trouble, "heard"]
"""Evidence about a peer from the network.

`heard`: a frame from it arrived on any plane (reported once a second at most). `unreachable` also comes if another
member says that the peer is gone.
"""


class FailureDetector[MessageT: Struct](Machine[MessageT], Protocol):
    """Emits `Verdict` if its opinion of a member changes, and `RoundTrip` if it has measured one.

    It watches the members that are alive or suspect. If a failed member responds, its verdict is `alive`.
    """

    def on_members(self, now_ns: int, members: Sequence[Member]) -> Effects:
        """These members are new or changed in the pool's table. The first call has all of them, and this node, too.

        If a record says `suspect` or `failed`, another member may have found that out: treat it like your own verdict.
        Forget members that have `left`.
        """

    def on_evidence(self, now_ns: int, peer: NodeId, evidence: Evidence) -> Effects:
        """The transport has evidence about a member. This is a hint: confirm it before you give a verdict."""
