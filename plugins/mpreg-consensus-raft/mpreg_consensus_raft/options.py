"""The options of `raft`. Times are seconds."""

from typing import Annotated

from msgspec import Meta, Struct

from mpreg_core import PROPOSALS_MAX, PoolTier

ELECTION_S: dict[PoolTier, float] = {"local": 0.5, "regional": 1.0, "global": 2.0}
"""Default election timeout of each tier."""


class RaftOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Election timing, voters and log compaction.

    - `election_timeout`: after one to two times this without a heartbeat, followers start an election. Set it well
      above the pool's slowest round trip plus the disk sync time. By default: 0.5 in a local pool, 1 in a regional one,
      2 in the global one. If the failure detector declares the leader dead, the election starts immediately.
    - `heartbeat_interval`: the interval of an idle leader's heartbeats. At most half of `election_timeout`; by default,
      a fifth of it.
    - `lease_reads`: if true, the leader serves linearizable reads from its lease without a quorum round, which is
      faster. This is safe only if the voters' clock rates differ by at most 20 %. A dead leader is then not replaced
      early. Set it for all voters of a pool, or for none.
    - `voters_max`: how many members vote. The others are learners, and replace voters that leave or that have been dead
      for a minute. Odd numbers are best: 7 voters tolerate 3 failures.
    - `max_proposals`: proposals of this node that may be in flight. Further writes wait for room. The node also
      retains this many finished ones.
    - `snapshot_after`: the number of entries after which the log is compacted into a snapshot.
    """

    election_timeout: Annotated[float, Meta(ge=0.05, le=600)] | None = None
    heartbeat_interval: Annotated[float, Meta(ge=0.01, le=60)] | None = None
    lease_reads: bool = False
    voters_max: Annotated[int, Meta(ge=1, le=99)] = 7
    max_proposals: Annotated[int, Meta(ge=1, le=PROPOSALS_MAX)] = 1_000
    snapshot_after: Annotated[int, Meta(ge=16, le=1_000_000)] = 4_096

    def __post_init__(self) -> None:
        for tier in ELECTION_S:
            election_s, heartbeat_s = self.times_s(tier)
            if heartbeat_s * 2 > election_s:
                raise ValueError(
                    f"expected a heartbeat_interval of at most half of election_timeout ({election_s} s), got "
                    f"{heartbeat_s}: one lost heartbeat would trigger an election"
                )

    def times_s(self, tier: PoolTier) -> tuple[float, float]:
        """The election time-out and the heartbeat interval in a pool of a tier."""
        election_s = ELECTION_S[tier] if self.election_timeout is None else self.election_timeout
        return election_s, election_s / 5 if self.heartbeat_interval is None else self.heartbeat_interval
