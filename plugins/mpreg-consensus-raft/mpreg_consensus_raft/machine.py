"""The `raft` engine: proposals become entries of one replicated log, which all members apply in the same order.

Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (2014); Ongaro's thesis (2014).

    follower -> pre-candidate      the election timeout passes
    pre-candidate -> candidate     a quorum grants the pre-vote
    follower -> candidate          the leader sends TimeoutNow
    candidate -> leader            a quorum grants the vote
    any -> follower                a higher term or a leader is seen, or check quorum fails

This module dispatches inputs and applies committed entries. The roles share one `RaftState`. `election` has pre-vote
and RequestVote, `leader` and `follower` replicate, `requests` tracks local proposals and reads, and `bootstrap` creates
the log.

A key may be decided many times: `Decided.index` grows with each decision. Voters are trusted to follow the protocol.
Invalid messages and those of non-members are dropped and counted.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from msgspec import Struct, msgpack

from mpreg_consensus_raft.bootstrap import BOOTSTRAP_TERM, Bootstrap
from mpreg_consensus_raft.closure import LogClosure
from mpreg_consensus_raft.compaction import Compaction
from mpreg_consensus_raft.election import Election
from mpreg_consensus_raft.follower import Follower
from mpreg_consensus_raft.leader import PROMOTION_DELAY_NS, Leader
from mpreg_consensus_raft.majority import has_majority, members
from mpreg_consensus_raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    ClusterId,
    ClusterQuery,
    ClusterQueryResponse,
    ForwardProposal,
    InstallSnapshot,
    InstallSnapshotResponse,
    Packed,
    RaftMessage,
    ReadIndex,
    ReadIndexResponse,
    RequestVote,
    RequestVoteResponse,
    TimeoutNow,
)
from mpreg_consensus_raft.options import RaftOptions
from mpreg_consensus_raft.requests import LocalRequests
from mpreg_consensus_raft.state import LONG_AGO_NS, RaftState
from mpreg_consensus_raft.state_machine import KeyDecision, SnapshotData
from mpreg_core import (
    MEMBERS_PER_POOL_MAX,
    NOTHING,
    CatchUp,
    ConsensusContext,
    Decided,
    Effects,
    EngineDiscarded,
    Horizon,
    Member,
    NodeId,
    Proposal,
    ProposalView,
    Voters,
)
from mpreg_core.toolbox import are_founded_apart, decompress, first_position

REPLAY_MAX = 1_000
"""Decisions from the journal or from a snapshot that one step reports."""

_decode_packed = msgpack.Decoder(AppendEntries | InstallSnapshot).decode


class RaftSnapshot(Struct, frozen=True):
    """Status for operators. `drops` counts by reason; `log_entries` counts entries not yet compacted."""

    role: str
    leader: str
    term: int
    commit: int
    last_index: int
    log_entries: int
    log_bytes: int
    voters: int
    keys: int
    held_bytes: int
    journal_bytes: int
    proposals_open: int
    reads: int
    drops: dict[str, int]
    newest_ms: int = 0
    """When the last proposal in the log was made. Without a leader, a restarted node has not applied it."""


class Raft:
    """One pool's engine on one node. See `mpreg_core.ConsensusEngine` for the calls."""

    def __init__(self, context: ConsensusContext, options: RaftOptions) -> None:
        """Restore the state from the journal. Raises `StorageError` for a record of another engine."""
        self._me = context.me.id
        state = self._state = RaftState(
            self._me, context.tier, context.me.started_ms, context.rng, options, context.now_ns
        )
        self._leader = Leader(state, self._commit_to, lambda now_ns: self._election.become_follower(now_ns, state.term))
        self._election: Election = Election(state, self._leader.become_leader, self._leader.reset)
        self._follower = Follower(state, self._on_leader_contact, self._commit_to, self._install)
        self._replay: deque[KeyDecision] = deque()
        self._requests = LocalRequests(state, self._leader, self._replay, context.me.started_ms)
        self._bootstrap = Bootstrap(state, context.now_ns, is_first=context.follows is None)
        self._closure = LogClosure(state, self._requests, self._replay, context)
        self._compaction = Compaction(state, self._leader)
        self._leader_seen: NodeId = ""
        self._followed: NodeId = ""  # the last leader; it may leave before a newcomer has a configuration that names it
        state.rebuild(context.records)
        state.skip_to(state.position or first_position(context.me.started_ms))
        self._replay.extend(state.applied.keys.values())
        if options.lease_reads:  # a leader's lease may rely on a response of the previous run
            state.leader_contact_ns = context.now_ns
        if context.follows is not None and context.decided is not None and state.cluster is None:
            self._bootstrap.take_over(context.follows, context.decided)
        self._handlers: dict[type[Struct], Callable[[int, NodeId, Any], None]] = {
            AppendEntries: self._follower.on_append_entries,
            AppendEntriesResponse: self._on_append_entries_response,
            RequestVote: self._election.on_request_vote,
            RequestVoteResponse: self._election.on_request_vote_response,
            InstallSnapshot: self._follower.on_install_snapshot,
            InstallSnapshotResponse: self._on_install_snapshot_response,
            Packed: self._on_packed,
            ForwardProposal: lambda now_ns, sender, message: self._requests.on_forward(now_ns, message),
            ReadIndex: self._requests.on_read_index,
            ReadIndexResponse: lambda now_ns, sender, message: self._requests.on_read_index_response(now_ns, message),
            TimeoutNow: self._on_timeout_now,
            ClusterQuery: self._on_cluster_query,
            ClusterQueryResponse: self._on_cluster_query_response,
        }
        self._timer_handlers: dict[str, Callable[[int], object]] = {
            "election": self._election.on_election_timeout,
            "heartbeat": self._leader.on_heartbeat,
            "batch": self._leader.flush_batch,
            "retry": self._requests.on_retry,
            "bootstrap": self._on_bootstrap_timer,
            "replay": self._replay_decisions,
            "close": self._closure.advance,
        }

    # inputs

    def on_members(self, now_ns: int, members: Sequence[Member]) -> Effects:
        """Update the membership. If the leader failed or left, start an election early, unless leases are on."""
        state = self._state
        for member in members:
            if member.status in ("failed", "left"):
                state.gone.setdefault(member.id, now_ns)
                if member.id == state.leader and member.id != self._me and not state.options.lease_reads:
                    self._election.on_leader_failed(now_ns)
            else:
                state.gone.pop(member.id, None)
            state.note_draining(member)
            if member.status == "left":
                state.members.discard(member.id)
            elif len(state.members) < MEMBERS_PER_POOL_MAX:
                state.members.add(member.id)
        self._closure.on_members(members)
        self._forget([member.id for member in members if member.status == "left"])
        self._leader.transfer_if_draining(now_ns)
        return self._finish(now_ns)

    def _forget(self, gone: Sequence[NodeId]) -> None:
        """Forget members that are gone, unless they are to vote."""
        for node in gone:
            if node not in self._state.desired:
                self._state.gone.pop(node, None)

    def on_voters(self, now_ns: int, voters: Voters) -> Effects:
        """Set the desired voters. The leader moves the log's configuration towards them."""
        state = self._state
        is_first = not state.desired
        state.desired = tuple(sorted(voters.ids))
        self._forget(list(state.gone))
        state.desired_since = {node: state.desired_since.get(node, now_ns) for node in state.desired}
        state.desired_since |= dict.fromkeys(voters.restarted, now_ns - PROMOTION_DELAY_NS)
        self._leader.placement.domains = dict(voters.domains)
        if is_first:
            state.reset_election_timer(now_ns)
            self._replay_decisions(now_ns)
        self._bootstrap.on_voters(now_ns)
        if state.role == "leader":
            self._leader.on_heartbeat(now_ns)
        return self._finish(now_ns)

    def on_proposal(self, now_ns: int, proposal: Proposal) -> Effects:
        """Propose for this node."""
        self._requests.propose(now_ns, proposal)
        return self._finish(now_ns)

    def on_vote(self, now_ns: int, proposal: str, yes: bool) -> Effects:
        """Drop a manual vote: Raft commits every entry that a quorum has stored."""
        self._state.drop("no_votes_on_proposals")
        return NOTHING

    def on_read(self, now_ns: int, read: str, timeout_ns: int) -> Effects:
        """Start a linearizable read: emit `ReadDone` when all earlier commits are applied here, or on timeout."""
        self._requests.read(now_ns, read, timeout_ns)
        return self._finish(now_ns)

    def on_persisted(self, now_ns: int, token: int) -> Effects:
        """Handle a durable record: release held messages, and count this node's own vote and entries."""
        state = self._state
        state.on_durable(now_ns, token)
        self._election.on_durable(now_ns)
        if state.role == "leader":
            self._leader.maybe_commit(now_ns)
        return self._finish(now_ns)

    def on_message(self, now_ns: int, sender: NodeId, message: RaftMessage) -> Effects:
        """Validate and dispatch a message of another member."""
        state = self._state
        if not (sender in state.members or sender in state.desired or sender in (self._followed, *self.voters())):
            state.drop("stranger")
        elif sender == self._me:
            state.drop("own_name")
        elif state.is_stalled:
            state.drop("disk_stalled")
        elif state.is_too_high(now_ns, message):
            state.drop("malformed")
        elif self._check_cluster(now_ns, sender, message):
            self._handlers[type(message)](now_ns, sender, message)
        return self._finish(now_ns)

    def on_deadline(self, now_ns: int) -> Effects:
        """Fire the timers that are due."""
        timers = self._state.timers
        for timer in [each for each, at_ns in timers.items() if at_ns <= now_ns]:
            if timers.get(timer, now_ns + 1) <= now_ns:
                del timers[timer]
                self._timer_handlers[timer](now_ns)
        return self._finish(now_ns)

    def next_deadline(self) -> int | None:
        """The earliest timer."""
        return min(self._state.timers.values()) if self._state.timers else None

    def on_leave(self, now_ns: int) -> Effects:
        """Transfer leadership before this node leaves. Each heartbeat retries, as during a drain."""
        self._state.draining.add(self._me)
        self._follower.is_asked_to_stay = True  # until the leader says otherwise
        if self._state.role == "leader":
            self._leader.transfer_leadership(now_ns)
        return self._finish(now_ns)

    def voters(self) -> Sequence[NodeId]:
        """Return the voters of the log's last configuration."""
        config = self._state.config
        return members(config) if config is not None else ()

    def forgetful(self) -> Sequence[NodeId]:
        """Return the voters known to have lost their state."""
        return self._election.forgetful()

    def may_leave(self) -> bool:
        """False while this member is a voter whose removal is pending.

        One that remains a voter waits until another leader has committed an entry and lets it go, if the others are a
        majority. One of them may have lost its state: it votes only after it has caught up.
        """
        state, voters = self._state, self.voters()
        if state.config is None or not state.desired:
            return True
        if self._me not in voters:  # it may have to lead until its removal is committed (thesis, 4.2.2)
            return state.leader in voters or not state.is_voter
        others = {*voters} - state.gone.keys() - {self._me}
        is_led = state.leader in others and state.log.term_at(state.commit) == state.term
        is_released = is_led and not self._follower.is_asked_to_stay
        return self._me in state.desired and (is_released or not has_majority(state.config, others))

    def on_recover(self, now_ns: int) -> Effects:
        """Recover from the loss of a quorum: lead alone, and keep uncommitted entries, which may have been committed.

        The new cluster id outranks the old one, so all other members adopt this log, even if they return later.
        """
        self._election.become_follower(now_ns, self._state.term)
        if self._bootstrap.force_new_cluster(is_receiving=self._follower.catch_up() is not None):
            self._compaction.on_recovered(self._bootstrap.wall_ms(now_ns))
            self._election.campaign(now_ns)
        return self._finish(now_ns)

    def on_loss(self, now_ns: int, position: int) -> Effects:
        """Stop voting until a leader has sent all committed entries, because the journal has lost records."""
        state = self._state
        state.skip_to(position)
        if state.cluster is not None:
            self._election.become_follower(now_ns, state.term)
            state.is_amnesiac = True
            state.checkpoint()
        return self._finish(now_ns)

    def on_close(self, now_ns: int) -> Effects:
        """Close the log, because the pool changes to another engine."""
        self._closure.begin(now_ns)
        return self._finish(now_ns)

    # queries

    def position(self) -> int:
        """The token of the last record that the journal had at the start."""
        return self._state.position

    def catch_up(self) -> CatchUp | None:
        """Return the progress of this member towards the leader's commits; None if it is not known to lag."""
        keys = max(len(self._state.applied.keys), len(self._replay))
        return CatchUp(keys - len(self._replay), keys, "keys") if self._replay else self._follower.catch_up()

    def decided(self) -> Sequence[Decided]:
        """The last decision of each key, for the engine that follows."""
        return self._state.applied.decided()

    def horizon(self) -> Horizon:
        """Return the range of indexes whose tombstones were compacted."""
        return self._compaction.horizon

    def holds(self, key: str) -> bool:
        """True if the applied log has a decision of the key."""
        return key in self._state.applied.keys

    def proposals(self) -> Sequence[ProposalView]:
        """Proposals of this node and decisions it has seen, ended ones first."""
        return self._requests.views()

    def snapshot(self) -> RaftSnapshot:
        """Counters and sizes."""
        state = self._state
        proposals = (state.log.entry(index).proposal for index in range(state.log.last_index, state.log.base, -1))
        return RaftSnapshot(
            role=state.role,
            leader=state.leader,
            term=state.term,
            commit=state.commit,
            last_index=state.log.last_index,
            log_entries=state.log.last_index - state.log.base,
            log_bytes=state.log.size,
            voters=len(self.voters()),
            keys=len(state.applied.keys),
            held_bytes=state.applied.held_bytes,
            journal_bytes=state.journal_bytes,
            proposals_open=self._requests.open_count,
            reads=self._requests.reads_count,
            drops=dict(sorted(state.drops.items())),
            newest_ms=next((each.created_ms for each in proposals if each is not None), 0),
        )

    # cluster identity

    def _check_cluster(self, now_ns: int, sender: NodeId, message: Any) -> bool:
        """True if the message is to be handled. If it is from another cluster, the older cluster wins."""
        state = self._state
        theirs: ClusterId | None = getattr(message, "cluster", None)
        if isinstance(message, ClusterQueryResponse) or theirs is None or theirs == state.cluster:
            return True
        if state.cluster is None or theirs < state.cluster:
            if not isinstance(message, AppendEntries | InstallSnapshot | RequestVote):
                return False
            self._adopt_cluster(now_ns, theirs, is_new=self._is_first_election(sender, message))
            return True
        state.drop("other_log")
        state.send_after_persist(sender, ClusterQueryResponse(state.cluster))
        return False

    def _on_cluster_query(self, now_ns: int, sender: NodeId, request: ClusterQuery) -> None:
        queries = self._state.cluster_queries
        queries.pop(sender, None)
        queries[sender] = ClusterId(request.wall_ms, sender)
        if len(queries) > MEMBERS_PER_POOL_MAX:
            del queries[next(iter(queries))]
        if self._state.cluster is None:
            self._bootstrap.on_cluster_query(now_ns, sender)
        self._state.send_after_persist(sender, ClusterQueryResponse(self._state.cluster))

    def _on_cluster_query_response(self, now_ns: int, sender: NodeId, response: ClusterQueryResponse) -> None:
        state = self._state
        if state.cluster is None:
            self._bootstrap.on_cluster_query_response(sender, response)
        elif response.cluster is not None and response.cluster < state.cluster:
            self._adopt_cluster(now_ns, response.cluster, is_new=False)

    def _is_first_election(self, sender: NodeId, message: RaftMessage) -> bool:
        """True if a member that had no log during this run has bootstrapped one, and asks for its first votes.

        The times alone prove nothing: the founder may have restarted with an empty disk and an earlier clock.
        """
        query = self._state.cluster_queries.get(sender)
        if query is None or not isinstance(message, RequestVote) or message.last_term != BOOTSTRAP_TERM:
            return False
        return sender == message.cluster.founder and query <= message.cluster

    def _adopt_cluster(self, now_ns: int, theirs: ClusterId, *, is_new: bool) -> None:
        """Discard the local log and state, and join another cluster. This node cannot have voted in a new one."""
        state = self._state
        if state.cluster is not None:
            state.drop("log_given_up")
        self._election.become_follower(now_ns, state.term)
        if state.cluster is not None and are_founded_apart(state.cluster.founded_ms, theirs.founded_ms):
            while self._replay:
                self._replay_decisions(now_ns)
            self._commit_to(now_ns, state.log.last_index)  # after a restart, it is unknown which are committed
            state.emit(EngineDiscarded())
        state.timers.pop("bootstrap", None)
        state.log.reset(0, 0, None)
        state.applied = type(state.applied)()
        state.commit = state.durable_index = state.term = 0
        state.vote = ""
        state.cluster = theirs
        state.leader_contact_ns = LONG_AGO_NS
        state.is_amnesiac = not is_new
        state.checkpoint()

    # handlers

    def _on_leader_contact(self, now_ns: int, term: int, leader: NodeId) -> None:
        state = self._state
        if term > state.term or state.role != "follower":
            self._election.become_follower(now_ns, term, leader)
        state.set_leader(leader)
        state.leader_contact_ns, self._followed = now_ns, leader
        state.reset_election_timer(now_ns)

    def _on_packed(self, now_ns: int, sender: NodeId, packed: Packed) -> None:
        message = decompress(packed.data, _decode_packed)
        if message is None or self._state.is_too_high(now_ns, message):
            self._state.drop("malformed")
        elif self._check_cluster(now_ns, sender, message):
            self._handlers[type(message)](now_ns, sender, message)

    def _on_append_entries_response(self, now_ns: int, sender: NodeId, response: AppendEntriesResponse) -> None:
        if response.term > self._state.term:
            self._election.become_follower(now_ns, response.term)
        elif self._state.role == "leader":
            self._leader.on_append_entries_response(now_ns, sender, response)

    def _on_install_snapshot_response(self, now_ns: int, sender: NodeId, response: InstallSnapshotResponse) -> None:
        if self._state.role == "leader":
            self._leader.on_install_snapshot_response(now_ns, sender, response)

    def _on_timeout_now(self, now_ns: int, sender: NodeId, request: TimeoutNow) -> None:
        state = self._state
        if request.term == state.term and sender == state.leader and state.is_voter:
            self._election.campaign(now_ns, forced=True)

    def _on_bootstrap_timer(self, now_ns: int) -> None:
        if self._bootstrap.on_timer(now_ns):
            self._election.campaign(now_ns)

    def _commit_to(self, now_ns: int, commit: int) -> None:
        """Advance the commit index and apply the newly committed entries in order."""
        state = self._state
        state.commit = max(state.commit, commit)
        applied = state.applied
        while applied.index < state.commit:
            applied.index += 1
            proposal = state.log.entry(applied.index).proposal
            if proposal is None:
                continue
            self._leader.on_applied(proposal.id)
            instance = applied.apply(proposal)
            if instance:
                self._requests.on_decided(now_ns, proposal, instance, is_ordered=not self._replay)
            elif instance is None:
                self._requests.on_condition_failed(now_ns, proposal)
        self._on_applied(now_ns)
        if state.compactable(state.tail) - state.log.base > state.options.snapshot_after:
            state.checkpoint()

    def _install(self, now_ns: int, snapshot: SnapshotData) -> None:
        """Install a snapshot. Matching entries after it stay, because they may be acknowledged (section 7)."""
        state = self._state
        if state.log.term_at(snapshot.index) != snapshot.term:
            state.log.reset(snapshot.index, snapshot.term, snapshot.config)
            state.durable_index = snapshot.index
        self._replay.extend(state.applied.restore(snapshot))
        state.commit = snapshot.index
        state.checkpoint()
        self._replay_decisions(now_ns)

    def _replay_decisions(self, now_ns: int) -> None:
        """Report the decisions of the journal or of a snapshot to the node, `REPLAY_MAX` a step."""
        for _ in range(min(REPLAY_MAX, len(self._replay))):
            kept = self._replay.popleft()
            self._requests.on_decided(now_ns, kept.proposal, kept.instance)
        if self._replay:
            self._state.set_timer("replay", now_ns + 1)
        else:
            self._on_applied(now_ns)

    def _on_applied(self, now_ns: int) -> None:
        if not self._replay:
            self._compaction.on_applied(now_ns)  # before reads are answered: the node drops what was removed meanwhile
            self._closure.on_applied(now_ns)

    def _finish(self, now_ns: int) -> Effects:
        state = self._state
        if state.leader != self._leader_seen:
            self._leader_seen = state.leader
            if state.leader:
                self._requests.on_leader(now_ns)
        return state.take_effects(now_ns)
