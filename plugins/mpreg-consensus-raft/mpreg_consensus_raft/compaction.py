"""Compaction of tombstones: the leader appends the next horizon, and each member applies it at the same place."""

from collections.abc import Sequence

from mpreg_consensus_raft.desk import Desk
from mpreg_consensus_raft.leading import Leading
from mpreg_consensus_raft.messages import WIRE
from mpreg_core import Compacted, Horizon, Member, NodeId, Proposal
from mpreg_toolbox import COMPACTION_KEY, encode_horizon, is_compaction_due, next_horizon


class Compaction:
    """Proposes the next horizon when it is due, and tells the node when the horizon has moved."""

    def __init__(self, desk: Desk, leading: Leading) -> None:
        self._desk = desk
        self._leading = leading
        self._older: set[NodeId] = set()
        self._proposed = ""
        self._told = 0

    @property
    def horizon(self) -> Horizon:
        """That of the applied log. Before the first compaction, the log's memory begins when it was founded."""
        horizon, cluster = self._desk.applied.horizon, self._desk.cluster
        return horizon if horizon.floor or cluster is None else Horizon(max(1, cluster.founded_ms))

    def on_members(self, members: Sequence[Member]) -> None:
        """Nothing is compacted while a member has a version that cannot do it."""
        for member in members:
            is_older = any(
                (each.family, each.strategy) == ("consensus", "raft") and each.wire_max < WIRE for each in member.speaks
            )
            (self._older.add if is_older and member.status != "left" else self._older.discard)(member.id)

    def on_applied(self, now_ns: int) -> None:
        """More of the log is applied, or a snapshot."""
        desk, applied = self._desk, self._desk.applied
        if applied.horizon.floor != self._told:
            self._told = applied.horizon.floor
            desk.emit(Compacted(self._told))
        if desk.role != "leader" or self._older or not is_compaction_due(len(applied.tombstones), len(applied.keys)):
            return
        name, last = f"compaction-{desk.term}-{applied.horizon.floor}", applied.place(COMPACTION_KEY)
        if name != self._proposed and self._leading.has_room:
            self._proposed = name
            value = encode_horizon(next_horizon(self.horizon, applied.tombstones.values()))
            self._leading.propose(now_ns, Proposal(name, COMPACTION_KEY, value, desk.me, 0, 1, after=last))
