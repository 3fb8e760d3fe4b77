"""Cluster bootstrap: the founder (`FounderChoice`) creates the log after asking whether another member has one.

All other members adopt the log that they are sent. Members that cannot reach each other may bootstrap two logs. These
never merge: the younger log is discarded (docs/guarantees.md, "Split brain").
"""

from collections.abc import Sequence

from mpreg_consensus_raft.messages import ClusterId, ClusterQuery, ClusterQueryResponse, Config, Entry
from mpreg_consensus_raft.state import LONG_AGO_NS, RaftState
from mpreg_consensus_raft.state_machine import KeyDecision, SnapshotData
from mpreg_core import NS_PER_MS, NS_PER_S, Closed, Decided, NodeId
from mpreg_core.toolbox import FounderChoice, proposal_of

BOOTSTRAP_TERM = 1
"""The term of the first entry. It has no leader."""

QUERY_INTERVAL_NS = 500 * NS_PER_MS
"""Time between two `ClusterQuery` rounds, and before the first, so that the pool has time to form."""

QUERY_ALL_NS = 4 * NS_PER_S
"""Timeout for responses from all voters. After that a majority is enough."""


class Bootstrap:
    """Creates the log. Only a pool's first engine (`is_first`) bootstraps; a later one takes over the decisions."""

    def __init__(self, state: RaftState, created_ns: int, *, is_first: bool) -> None:
        self._state = state
        self._is_first = is_first
        self._created_ns = created_ns
        self._begun_ns: int | None = None
        self._without_log: set[NodeId] = set()
        self._choice = FounderChoice()

    def on_voters(self, now_ns: int) -> None:
        """Arm the bootstrap timer if this node has no log."""
        if self._state.cluster is None and self._is_first:
            self._begun_ns = now_ns if self._begun_ns is None else self._begun_ns
            self._state.timers.setdefault("bootstrap", now_ns + QUERY_INTERVAL_NS)

    def on_cluster_query(self, now_ns: int, sender: NodeId) -> None:
        """Record that another member has no log, although this node may not reach it."""
        if sender in self._state.desired:
            self._choice.on_query(now_ns, sender)

    def on_cluster_query_response(self, sender: NodeId, response: ClusterQueryResponse) -> None:
        """Record whether another member has a log."""
        self._choice.reached.add(sender)
        if response.cluster is None:
            self._without_log.add(sender)
        else:
            self._without_log.discard(sender)

    def on_timer(self, now_ns: int) -> bool:
        """Query the other voters, or bootstrap. Return True if this node bootstrapped."""
        state = self._state
        assert state.cluster is None
        assert self._begun_ns is not None
        state.set_timer("bootstrap", now_ns + QUERY_INTERVAL_NS)
        wall_ms = self.wall_ms(now_ns)
        voters = [node for node in state.desired if node not in state.gone]
        is_late = now_ns - self._begun_ns >= QUERY_ALL_NS
        if (founder := self._choice.founder(now_ns, voters)) != state.me:
            if founder is not None and is_late:  # one of the two may be unreachable
                state.send(founder, ClusterQuery(wall_ms))
            return False
        others = [node for node in voters if node != state.me]
        missing = [node for node in others if node not in self._without_log]
        unknown = [node for node in missing if not self._choice.is_querying(now_ns, node)]
        is_majority = 2 * (len(voters) - len(unknown)) > len(state.desired)  # the failed may have a log
        if not is_majority or (missing and not is_late):
            for node in others:
                state.send(node, ClusterQuery(wall_ms))
            return False
        state.timers.pop("bootstrap", None)
        state.set_cluster(ClusterId(wall_ms, state.me))
        state.set_term(BOOTSTRAP_TERM)
        state.append((Entry(BOOTSTRAP_TERM, config=Config(self._first_voters())),))
        return True

    def take_over(self, closed: Closed, decided: Sequence[Decided]) -> None:
        """Start from the previous engine's decisions as a snapshot, as all members do. There is no leader yet."""
        state, config = self._state, Config(closed.voters)
        state.set_cluster(ClusterId(closed.number, closed.voters[0]))
        kept = tuple(KeyDecision(each.index, proposal_of(each)) for each in decided)
        state.log.reset(1, 0, config)
        state.applied.restore(SnapshotData(1, 0, config, kept, tuple(each.proposal for each in decided)))
        state.commit = 1
        state.is_amnesiac = closed.forgot
        state.checkpoint()
        if not closed.forgot:
            state.leader_contact_ns = LONG_AGO_NS

    def wall_ms(self, now_ns: int) -> int:
        """Return the wall clock, as used in `ClusterId`."""
        return self._state.boot + (now_ns - self._created_ns) // NS_PER_MS

    def force_new_cluster(self, *, is_receiving: bool) -> bool:
        """Make this node the only voter, under an id that outranks the old one. Return whether it could.

        Without a configuration, that gives up all decisions. So no voter may be away then. Only a node that
        `is_receiving` a snapshot knows that: after a restart, it has not heard of the voters that are down.
        """
        state = self._state
        is_any_away = any(node in state.gone or node not in state.members for node in {*state.desired} - {state.me})
        if state.cluster is None or (state.config is None and (is_any_away or not is_receiving)):
            return False
        state.set_cluster(ClusterId(max(0, state.cluster.founded_ms - 1), state.me))
        state.mark_caught_up()
        state.append((Entry(state.term + 1, config=Config((state.me,))),))
        return True

    def _first_voters(self) -> tuple[NodeId, ...]:
        """Return this node and those that have responded. The others begin as learners."""
        state = self._state
        others = sorted(self._without_log.intersection(state.desired))
        others.sort(key=lambda node: node in state.gone)
        return tuple(sorted([state.me, *others[: state.options.voters_max - 1]]))
