"""Compaction of tombstones: the leader appends the next horizon, and each member applies it at the same place."""

from collections.abc import Sequence

from mpreg_consensus_raft.desk import Desk
from mpreg_consensus_raft.leading import Leading
from mpreg_consensus_raft.messages import WIRE
from mpreg_core import Compacted, Horizon, Member, NodeId, Proposal
from mpreg_toolbox import COMPACTION_KEY, begun_at, encode_horizon, is_compaction_due, next_horizon


class Compaction:
    """Proposes the next horizon when it is due, and tells the node when the horizon has moved."""

    def __init__(self, desk: Desk, leading: Leading) -> None:
        self._desk = desk
        self._leading = leading
        self._older: set[NodeId] = set()
        self._proposed = ""
        self._told = self._recovered_ms = 0

    @property
    def horizon(self) -> Horizon:
        """That of the applied log. Before the first compaction, the log's memory begins when it was founded."""
        horizon, cluster = self._desk.applied.horizon, self._desk.cluster
        return horizon if horizon.floor or cluster is None else begun_at(horizon, cluster.founded_ms)

    def on_members(self, members: Sequence[Member]) -> None:
        """Nothing is compacted while a member has a version that cannot do it."""
        for member in members:
            is_older = any(
                (each.family, each.strategy) == ("consensus", "raft") and each.wire_max < WIRE for each in member.speaks
            )
            (self._older.add if is_older and member.status != "left" else self._older.discard)(member.id)

    def on_gone(self, node: NodeId) -> None:
        """A member that failed is not to vote: its version holds nothing up any more."""
        self._older.discard(node)

    def on_recovered(self, wall_ms: int) -> None:
        """The log may lack keys that the lost voters decided, and that other nodes hold. So its memory begins now."""
        self._recovered_ms = wall_ms

    def on_applied(self, now_ns: int) -> None:
        """More of the log is applied, or a snapshot."""
        desk, applied = self._desk, self._desk.applied
        if applied.horizon.floor != self._told:
            self._told = applied.horizon.floor
            desk.emit(Compacted(self._told))
        is_recovered = applied.horizon.oldest < self._recovered_ms
        is_due = is_recovered or is_compaction_due(len(applied.tombstones), len(applied.keys))
        if desk.role != "leader" or self._older or not is_due:
            return
        last = applied.place(COMPACTION_KEY)
        name = f"compaction-{desk.term}-{last}"
        if name != self._proposed and self._leading.has_room:
            self._proposed = name
            if is_recovered:
                value = encode_horizon(begun_at(applied.horizon, self._recovered_ms))
            else:
                value = encode_horizon(next_horizon(self.horizon, applied.tombstones.values()))
            self._leading.propose(now_ns, Proposal(name, COMPACTION_KEY, value, desk.me, 0, 1, after=last))
