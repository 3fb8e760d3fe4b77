"""Tombstone compaction: the leader appends the next horizon, and all members apply it at the same log index."""

from mpreg_consensus_raft.leader import Leader
from mpreg_consensus_raft.state import RaftState
from mpreg_core import Compacted, Horizon, Proposal
from mpreg_core.toolbox import COMPACTION_KEY, begun_at, encode_horizon, is_compaction_due, next_horizon


class Compaction:
    """Proposes the next horizon when it is due, and emits `Compacted` when the horizon moves."""

    def __init__(self, state: RaftState, leader: Leader) -> None:
        self._state = state
        self._leader = leader
        self._proposed = ""
        self._reported_floor = self._recovered_ms = 0

    @property
    def horizon(self) -> Horizon:
        """The applied horizon. Before the first compaction, the log's history begins at its bootstrap."""
        horizon, cluster = self._state.applied.horizon, self._state.cluster
        return horizon if horizon.floor or cluster is None else begun_at(horizon, cluster.founded_ms)

    def on_recovered(self, wall_ms: int) -> None:
        """Restart the log's history now: it may lack keys that lost voters decided and other nodes hold."""
        self._recovered_ms = wall_ms

    def on_applied(self, now_ns: int) -> None:
        """Report a moved horizon. On the leader, propose the next one if it is due."""
        state, applied = self._state, self._state.applied
        if applied.horizon.floor != self._reported_floor:
            self._reported_floor = applied.horizon.floor
            state.emit(Compacted(self._reported_floor))
        is_recovered = applied.horizon.oldest < self._recovered_ms
        is_due = is_recovered or is_compaction_due(len(applied.tombstones), len(applied.keys))
        if state.role != "leader" or not is_due:
            return
        last = applied.last_index_of(COMPACTION_KEY)
        name = f"compaction-{state.term}-{last}"
        if name != self._proposed and self._leader.has_room:
            self._proposed = name
            if is_recovered:
                value = encode_horizon(begun_at(applied.horizon, self._recovered_ms))
            else:
                value = encode_horizon(next_horizon(self.horizon, applied.tombstones.values()))
            self._leader.propose(now_ns, Proposal(name, COMPACTION_KEY, value, state.me, 0, 1, after=last))
