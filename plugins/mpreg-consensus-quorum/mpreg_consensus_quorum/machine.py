"""The engine `quorum`: decides proposals by votes of the configured voters, one decision for (key, instance) for ever.

A key may be decided again and again: its decisions are its numbered instances, in one order on every member.
`Decided.index` grows with them (`messages.Decision.index`). Inside an instance runs Paxos (Lamport, "Paxos Made
Simple", 2001, section 2):

    proposer                       acceptor
    Prepare(ballot)            ->  promises to ignore lower ballots, durably
                               <-  Promise: the value that it accepted last
    with `needed` promises: the proposal that may have been chosen, else its own
    Accept(ballot, proposal)   ->  votes, durably: yes for the ballot, or no to the proposal for good
                               <-  Vote
    with `needed` yes: decided -> Commit to all voters; a node that asks later gets it too

`needed` is above one half, so two quorums share an acceptor, which reports a chosen value. A proposal ends as:

- committed: for ever.
- rejected: more voters refused it, durably, than can be spared, so that it can never be decided; or another proposal
  broke its compare-and-swap condition; or this node has no room for it.
- timeout: undecided. What a few voted for may still be chosen, by a late vote or because the next proposer for the key
  finds it and finishes it; a `committed` then follows the `timeout`, on this member as on all.

A proposal that loses an instance to another goes on to the next one until its time is up: rivals are ordered, not
lost. A proposal's id is decided at most once. Messages about several keys travel together: see `batches`.
A `series` of proposals needs fewer messages.

Each configuration (epoch) is decided by the voters of the one before, towards the desired voters (`on_voters`);
messages name the epoch, and no vote is cast across two of them. See `reconfiguration`. Tombstones are dropped by
`compaction`.

The `acceptor`, `proposer`, `reader` and `reconfiguration` share one `PaxosState`. `records` make the `ledger` durable.
Voters are trusted to follow the protocol; invalid messages and those of non-members are dropped and counted.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from msgspec import Struct, structs

from mpreg_consensus_quorum.acceptor import Acceptor, Validator, commits_for, is_plausible_decision
from mpreg_consensus_quorum.batches import packed, unpacked
from mpreg_consensus_quorum.closure import Closure
from mpreg_consensus_quorum.compaction import Compaction
from mpreg_consensus_quorum.fetcher import Fetcher
from mpreg_consensus_quorum.initial_state import inherits_decisions, records_of
from mpreg_consensus_quorum.ledger import Ledger
from mpreg_consensus_quorum.messages import (
    FETCH_MAX,
    NO_BALLOT,
    VOTERS_KEY,
    Accept,
    Batch,
    Chosen,
    Commit,
    ConfigId,
    Decision,
    Fetch,
    Inventory,
    InventoryRequest,
    Nack,
    Packed,
    Ping,
    Pong,
    Prepare,
    Promise,
    QuorumMessage,
    Reject,
    Scan,
    ScanPage,
    StateTransferPage,
    StateTransferRequest,
    Vote,
    VoterStatus,
    is_internal,
)
from mpreg_consensus_quorum.options import QuorumOptions
from mpreg_consensus_quorum.outbox import Outbox
from mpreg_consensus_quorum.proposer import Proposer
from mpreg_consensus_quorum.reader import Reader
from mpreg_consensus_quorum.reconfiguration import Reconfiguration
from mpreg_consensus_quorum.records import position_of
from mpreg_consensus_quorum.snapshot import QuorumSnapshot, snapshot_of
from mpreg_consensus_quorum.state import AHEAD_MS_MAX, WRITE_NS, PaxosState
from mpreg_core import (
    MEMBERS_PER_POOL_MAX,
    NOTHING,
    NS_PER_MS,
    CatchUp,
    Compacted,
    ConsensusContext,
    Decided,
    Effects,
    Horizon,
    Member,
    NodeId,
    Proposal,
    ProposalView,
    Voters,
)
from mpreg_core.toolbox import first_position

REPLAY_MAX = 1_000
"""Decisions from the journal that one step reports after a restart."""

REQUESTS = frozenset((Prepare, Accept))

RESPONSES = (Promise, Vote, Nack, Reject, Inventory)
"""Messages that a node drops until it is active in its configuration."""

CLUSTER_SCOPED = (Commit, Chosen, Fetch, Scan, ScanPage)


class Quorum:
    """One pool's engine on one node. See `mpreg_core.ConsensusEngine` for the calls."""

    def __init__(
        self, context: ConsensusContext, options: QuorumOptions, validate: Validator = lambda proposal: True
    ) -> None:
        """Restore the state from the journal. Raises `StorageError` for a record of another engine."""
        self._me = context.me.id
        records = records_of(context)
        ledger, self._position = Ledger(options.max_proposals, records), position_of(records)
        boot = max(ledger.boot + 1, context.me.started_ms)
        position = self._position or first_position(context.me.started_ms)
        out = Outbox(self._me, ledger, sum(map(len, context.records)), position)
        self._state = PaxosState(self._me, boot, context.rng, options, ledger, out)
        self._wall_ms = context.me.started_ms - context.now_ns // NS_PER_MS  # when `now_ns` was 0
        self._fetcher = Fetcher(self._state)
        self._acceptor = Acceptor(
            self._state, self._fetcher, is_auto_voting=options.voting == "auto", validate=validate
        )
        self._proposer = Proposer(
            self._state, learn=self._learn, found_empty=lambda now_ns, key: self._reader.on_empty(now_ns, key)
        )
        self._reader = Reader(self._state, self._proposer, self._fetcher)
        self._reconfiguration = Reconfiguration(
            self._state, self._proposer, self._reader, self._fetcher, context, ready=self._on_ready, learn=self._learn
        )
        self._closure = Closure(self._state, self._proposer, self._reader, context, self._learn)
        self._compaction = Compaction(self._state, self._proposer, self._reader, self._fetcher, self._on_rebased)
        self._members: dict[NodeId, int] = {}  # -> the start of its process, ms
        self._proposers: set[NodeId] = set()  # members that have sent a request since they last failed or started
        self._has_begun = False
        self._replay: deque[Decision] = deque()
        self._is_unannounced = inherits_decisions(context)  # the others do not know yet that this node runs the engine
        if self._is_unannounced:
            out.reset()
        else:
            self._replay.extend(each for each in ledger.all_decisions() if not is_internal(each.proposal.key))
        self._conflicts = 0
        self._batch_ns: int | None = None  # when the effects of the last proposals are due
        self._handlers: dict[type[Struct], Callable[[int, NodeId, Any], None]] = {
            Prepare: self._on_prepare,
            Promise: self._proposer.on_promise,
            Accept: self._acceptor.on_accept,
            Vote: self._proposer.on_vote,
            Nack: self._proposer.on_nack,
            Commit: self._on_commit,
            Chosen: self._on_chosen,
            Packed: self._on_packed,
            Reject: self._on_reject,
            Fetch: self._on_fetch,
            InventoryRequest: lambda now_ns, sender, message: self._reader.on_inventory_request(sender, message),
            Inventory: self._reader.on_inventory,
            VoterStatus: self._on_voter_status,
            StateTransferRequest: lambda now_ns, sender, message: self._reconfiguration.on_transfer_request(
                sender, message
            ),
            StateTransferPage: self._reconfiguration.on_transfer_page,
            Scan: lambda now_ns, sender, message: self._compaction.on_scan(sender, message),
            ScanPage: self._compaction.on_page,
            Ping: lambda now_ns, sender, message: out.send_last(sender, Pong(message.number)),
            Pong: self._on_pong,
        }

    # inputs

    def on_members(self, now_ns: int, members: Sequence[Member]) -> Effects:
        """Update the membership. Messages are accepted from members and voters."""
        lost = {
            each.id
            for each in members
            if each.id in self._proposers
            if each.status in ("failed", "left") or each.started_ms != self._members.get(each.id, each.started_ms)
        }
        for member in members:
            if member.status in ("failed", "left"):
                self._reader.pages.end(member.id)
                self._fetcher.give_up(member.id)
            elif member.status == "alive" and member.id in self._state.voter_set.others:
                self._reader.retry_soon(now_ns)
            if member.status == "left":
                self._members.pop(member.id, None)
                self._state.early.discard(member.id)
            elif len(self._members) < MEMBERS_PER_POOL_MAX:
                self._members[member.id] = member.started_ms
        self._reconfiguration.on_members(now_ns, members)
        if lost:
            self._on_proposers_lost(now_ns, lost)
        self._reader.on_change(now_ns)
        return self._finish(now_ns)

    def on_voters(self, now_ns: int, voters: Voters) -> Effects:
        """Set the desired voters. This starts a reconfiguration, or the bootstrap."""
        if not self._has_begun:
            self._has_begun = True
            self._reconfiguration.begin()
            self._replay_decisions(now_ns)
        self._reconfiguration.on_desired(now_ns, voters)
        self._reader.on_change(now_ns)
        self._acceptor.reconsider_held(now_ns)
        return self._finish(now_ns)

    def on_proposal(self, now_ns: int, proposal: Proposal) -> Effects:
        """Propose for this node. Beside others, it waits for the next step, to share their messages and records."""
        if is_internal(proposal.key):
            self._state.drop("refused_proposal")
            self._state.end(now_ns, proposal, "rejected", {})
        else:
            self._proposer.propose(now_ns, proposal)
            self._reconfiguration.bootstrap.hurry(now_ns)
        if len(self._proposer.open) < 2 or proposal.id not in self._proposer.open:
            return self._finish(now_ns)
        self._handle_own(now_ns)
        if self._batch_ns is None:
            self._batch_ns = now_ns + 1
        return NOTHING

    def on_vote(self, now_ns: int, proposal: str, yes: bool) -> Effects:
        """Record the operator's manual vote. It may arrive before the proposal."""
        self._acceptor.on_operator(now_ns, proposal, yes)
        return self._finish(now_ns)

    def on_read(self, now_ns: int, read: str, timeout_ns: int) -> Effects:
        """Start a linearizable read: emit `ReadDone` when all earlier commits are applied here, or on timeout."""
        self._reader.on_read(now_ns, read, timeout_ns)
        self._reconfiguration.bootstrap.hurry(now_ns)
        return self._finish(now_ns)

    def on_persisted(self, now_ns: int, token: int) -> Effects:
        """Handle a durable record: count this node's own responses, and activate a new configuration."""
        self._state.out.on_durable(token)
        self._reconfiguration.on_durable(now_ns, token)
        return self._finish(now_ns)

    def on_message(self, now_ns: int, sender: NodeId, message: QuorumMessage) -> Effects:
        """Validate and dispatch a message of another member, or each one of a batch."""
        state = self._state
        state.number_max = self._wall_ms + now_ns // NS_PER_MS + AHEAD_MS_MAX
        if not (sender in state.voter_set.ids or sender in self._members or sender in state.ledger.config.before):
            state.drop("stranger")
        elif sender == self._me:
            state.drop("own_name")
        elif state.out.is_stalled:
            state.drop("disk_stalled")
        else:
            self._dispatch(now_ns, sender, message.messages if isinstance(message, Batch) else (message,))
        return self._finish(now_ns)

    def _dispatch(self, now_ns: int, sender: NodeId, messages: Sequence[QuorumMessage]) -> None:
        """Handle the messages of one frame. What they show about the sender is noted once."""
        state, voter_set, is_observed = self._state, self._state.voter_set, False
        if not REQUESTS.isdisjoint(map(type, messages)):
            self._proposers.add(sender)
            self._proposer.series.end()
        for message in messages:
            if not self._has_begun or (not voter_set.ready and isinstance(message, RESPONSES)):
                state.drop("not_ready")
                continue
            if not is_observed:
                is_observed = True
                self._reconfiguration.reports.observe(sender, message)
            if isinstance(message, CLUSTER_SCOPED) and message.cluster != voter_set.config_id.cluster:
                state.drop("other_cluster")
                self._reconfiguration.reconcile(sender, ConfigId(0, message.cluster))
            else:
                self._handlers[type(message)](now_ns, sender, message)
            if state.out.inbox:
                self._handle_own(now_ns)

    def on_deadline(self, now_ns: int) -> Effects:
        """Fire the timers that are due."""
        while (due := self._state.timers.pop(now_ns)) is not None:
            kind, name = due
            match kind:
                case "proposal":
                    self._proposer.on_timeout(now_ns, name)
                case "campaign":
                    self._proposer.on_timer(now_ns, name)
                case "read":
                    self._reader.on_read_timeout(name)
                case "round":
                    self._reader.on_timer(now_ns)
                case "sync":
                    self._reader.on_sync(now_ns)
                    self._reconfiguration.on_sync()
                case "fetch":
                    self._fetcher.on_timer(now_ns)
                case "replay":
                    self._replay_decisions(now_ns)
                case "bootstrap":
                    self._reconfiguration.on_bootstrap_timer(now_ns)
                case "change":
                    self._reconfiguration.on_change(now_ns)
                case "activate":
                    self._reconfiguration.on_activation_timer(now_ns)
                    self._reconfiguration.try_activate(now_ns)
                case "leave":
                    self._reconfiguration.on_leave_timer(now_ns)
                case "forget":
                    self._reconfiguration.on_forget_timer(now_ns)
                case "end":
                    self._closure.advance(now_ns)
                    self._acceptor.reconsider_held(now_ns)
                case "compaction":
                    self._compaction.on_timer(now_ns)
                    self._acceptor.reconsider_held(now_ns)
        self._state.out.on_deadline(now_ns)
        return self._finish(now_ns)

    def next_deadline(self) -> int | None:
        """The earliest timer."""
        return self._batch_ns or self._state.out.next_deadline(self._state.timers.next())

    def on_leave(self, now_ns: int) -> Effects:
        """Write pending decisions. The others then get a quorum without this voter (`may_leave`)."""
        self._reconfiguration.on_leave(now_ns)
        self._proposer.series.end()
        self._state.out.flush()
        return self._finish(now_ns)

    def voters(self) -> Sequence[NodeId]:
        """Return the voters of the current configuration."""
        return sorted(self._state.voter_set.ids)

    def quorum_of(self, voters: int) -> int:
        """Return the quorum size for a number of voters."""
        return self._state.voter_set.needed_of(voters)

    def forgetful(self) -> Sequence[NodeId]:
        """Return the voters known to have lost their state."""
        return sorted(self._state.forgetful)

    def may_leave(self) -> bool:
        """False while this node awaits its removal, or other voters may need it to become active."""
        return self._reconfiguration.may_leave

    def on_recover(self, now_ns: int) -> Effects:
        """Recover from the loss of a quorum: become the only voter of a cluster that the others will join."""
        self._compaction.force(now_ns, self._wall_ms + now_ns // NS_PER_MS)
        self._reader.reset()  # or reads would wait for the decisions that only the lost voters had
        self._reconfiguration.recover(now_ns)
        return self._finish(now_ns)

    def on_loss(self, now_ns: int, position: int) -> Effects:
        """Stop voting until a later configuration admits this node again, because its journal has lost records."""
        self._state.out.skip_to(position)
        self._reconfiguration.on_loss()
        return self._finish(now_ns)

    def on_close(self, now_ns: int) -> Effects:
        """Close the engine, because the pool changes to another one."""
        self._closure.begin(now_ns)
        self._reconfiguration.review(now_ns)
        self._acceptor.reconsider_held(now_ns)
        return self._finish(now_ns)

    # queries

    def position(self) -> int:
        """The token of the last record that the journal had at the start."""
        return self._position

    def catch_up(self) -> CatchUp | None:
        """Return the progress of fetching the decisions that are known to be missing; None if there are none."""
        return self._fetcher.catch_up()

    def decided(self) -> Sequence[Decided]:
        """The last decision of each key, for the engine that follows."""
        return self._closure.decided()

    def horizon(self) -> Horizon:
        """Return the range of indexes whose tombstones were compacted."""
        return self._compaction.horizon

    def holds(self, key: str) -> bool:
        """True if the ledger has a decision of the key, or may lack one within the horizon."""
        return self._state.ledger.holds(key)

    def proposals(self) -> Sequence[ProposalView]:
        """Proposals that this member knows, ended ones first."""
        return self._state.tracker.views()

    def snapshot(self) -> QuorumSnapshot:
        """Counters and sizes."""
        return snapshot_of(self._state, self._proposer, self._reader, self._conflicts)

    # decisions

    def _learn(self, now_ns: int, decision: Decision) -> None:
        """Paxos learner: apply a decision, report it to the node, and notify the other roles."""
        state, proposal = self._state, decision.proposal
        known_before, wanted = state.ledger.known(proposal.key), proposal.gone and state.wants_compaction
        assert decision.instance > known_before
        state.ledger.apply(decision)
        state.out.persist_lazily(decision, now_ns + WRITE_NS)
        if not is_internal(proposal.key):
            self._report(now_ns, decision)
        elif proposal.key == VOTERS_KEY:
            self._reconfiguration.on_decided(now_ns, decision)
        self._proposer.on_decided(now_ns, decision, known_before)
        self._reader.on_decided(now_ns, proposal.key, decision.instance)
        self._compaction.on_change(now_ns)
        self._reconfiguration.try_activate(now_ns)
        if proposal.key in self._acceptor.ahead:
            self._acceptor.on_decided(now_ns, proposal.key)
        if state.is_paused:
            self._acceptor.reconsider_held(now_ns)
        elif proposal.gone and not wanted and state.wants_compaction:
            self._reconfiguration.review(now_ns)
        if state.ledger.config.closes:
            state.timers.set(("end", ""), now_ns + 1)

    def _report(self, now_ns: int, decision: Decision) -> None:
        votes = dict.fromkeys(decision.yes, True)
        if decision.no:
            votes = dict.fromkeys(decision.no, False) | votes
        self._state.end(now_ns, decision.proposal, "committed", votes, decision.index)

    def _on_prepare(self, now_ns: int, sender: NodeId, message: Prepare) -> None:
        self._acceptor.on_prepare(sender, message)
        if message.key == VOTERS_KEY and sender != self._me:
            self._reconfiguration.on_competing_change(now_ns)

    def _on_voter_status(self, now_ns: int, sender: NodeId, message: VoterStatus) -> None:
        if self._reconfiguration.on_voter_status(now_ns, sender, message):
            self._acceptor.reconsider_held(now_ns)
        if message.votes and message.config_id == self._state.voter_set.config_id:
            self._proposer.resend_all(sender)

    def _on_commit(self, now_ns: int, sender: NodeId, message: Commit) -> None:
        state, decision = self._state, message.decision
        if not is_plausible_decision(decision, state.number_max) or not state.voter_set.certifies(decision):
            state.drop("malformed")
            return
        key, instance = decision.proposal.key, decision.instance
        known = state.ledger.known(key)
        if instance <= known:
            ours = next(iter(state.ledger.decisions_after(key, instance - 1)), None)
            if ours is not None and ours.instance == instance and ours.proposal.id != decision.proposal.id:
                self._conflicts += 1
        elif key == VOTERS_KEY:
            self._reconfiguration.on_config_commit(now_ns, sender, decision)
        elif message.previous > known:
            self._fetcher.on_gap(key, instance, sender, len(decision.proposal.value))
        elif key not in state.ledger.slots and not state.ledger.has_room(key, 0):
            state.drop("full")
        else:
            self._learn(now_ns, decision)

    def _on_chosen(self, now_ns: int, sender: NodeId, message: Chosen) -> None:
        """Take the value from this acceptor's vote in that ballot, which has no other. Without the vote, fetch it."""
        state, decision = self._state, message.decision
        key, instance, slot = decision.proposal.key, decision.instance, state.ledger.slots.get(decision.proposal.key)
        vote = slot.accepted if slot is not None and instance == slot.known + 1 else None
        if vote is not None and (vote.ballot, vote.proposal.id) == (message.ballot, decision.proposal.id):
            whole = structs.replace(decision, proposal=vote.proposal)
            self._on_commit(now_ns, sender, Commit(message.cluster, whole, instance - 1))
        elif not is_plausible_decision(decision, state.number_max):
            state.drop("malformed")
        elif instance > state.ledger.known(key):
            self._fetcher.on_gap(key, instance, sender, message.size, is_urgent=message.ballot == NO_BALLOT)

    def _on_reject(self, now_ns: int, sender: NodeId, message: Reject) -> None:
        tracked = self._state.tracker.get(message.proposal)
        if tracked is None or tracked.status != "pending" or tracked.proposal.proposer != sender:
            self._state.drop("unknown_proposal")
            return
        refusals = sorted(self._state.voter_set.ids.intersection(message.no))
        self._state.end(now_ns, tracked.proposal, "rejected", dict.fromkeys(refusals, False))

    def _on_fetch(self, now_ns: int, sender: NodeId, message: Fetch) -> None:
        for response in packed(sender, commits_for(self._state, message)):
            self._state.out.send_to(sender, response)
        if not message.history_bytes:  # an acceptor that lacks the configuration has dropped the request
            for key, _ in message.wants[:FETCH_MAX]:
                self._proposer.resend(sender, key)

    def _on_packed(self, now_ns: int, sender: NodeId, message: Packed) -> None:
        if (inner := unpacked(message)) is None:
            self._state.drop("malformed")
        else:
            self._dispatch(now_ns, sender, inner.messages if isinstance(inner, Batch) else (inner,))

    def _on_pong(self, now_ns: int, sender: NodeId, message: Pong) -> None:
        self._fetcher.on_pong(now_ns, sender, message.number)
        if self._state.voter_set.ready:
            self._proposer.on_pong(now_ns, sender, message.number)
        for pages in (self._reader.pages, self._reconfiguration.pages, self._compaction.pages):
            pages.on_pong(sender, message.number)

    # steps

    def _replay_decisions(self, now_ns: int) -> None:
        """Report the journal's decisions to the node after a restart, before any new one."""
        for _ in range(min(REPLAY_MAX, len(self._replay))):
            self._report(now_ns, self._replay.popleft())
        if self._replay:
            self._state.timers.set(("replay", ""), now_ns + 1)
        else:
            self._state.is_replaying = False
            if floor := self._state.ledger.horizon.floor:
                self._state.out.emit(Compacted(floor))
            self._compaction.on_change(now_ns)
            self._reconfiguration.try_activate(now_ns)

    def _on_proposers_lost(self, now_ns: int, lost: set[NodeId]) -> None:
        """Find the decisions whose commits these members may still have held. Watches must not wait for a read."""
        state = self._state
        self._proposers -= lost
        if not state.is_auto_voting:
            return
        keys = [key for key in state.ledger.open_keys(lost) if not is_internal(key)]
        self._proposer.mark_in_doubt(keys)
        if state.voter_set.ready:
            self._proposer.recover_in_doubt(now_ns)
            self._reader.sync_with_voters()

    def _on_rebased(self, now_ns: int) -> None:
        if self._state.voter_set.ready:
            self._on_ready(now_ns)
            self._reconfiguration.review(now_ns)
        else:
            self._reconfiguration.try_activate(now_ns)

    def _on_ready(self, now_ns: int) -> None:
        state = self._state
        self._proposer.on_ready(now_ns)
        self._reader.on_ready(now_ns)
        self._closure.advance(now_ns)
        self._compaction.on_change(now_ns)
        if (
            self._is_unannounced or state.ledger.config.closes or state.ledger.config.generation
        ):  # others may have asked early
            self._is_unannounced = False
            state.early.update(state.voter_set.others)
        state.out.send(sorted(state.early), VoterStatus(state.voter_set.config_id, state.boot, votes=state.is_voter))
        state.early.clear()

    def _handle_own(self, now_ns: int) -> None:
        """Handle the messages that this node sent to itself."""
        state, inbox = self._state, self._state.out.inbox
        while inbox:
            message = inbox.popleft()
            if not state.voter_set.ready and isinstance(message, RESPONSES):  # of the last epoch, durable only now
                state.drop("not_ready")
            else:
                self._handlers[type(message)](now_ns, self._me, message)

    def _finish(self, now_ns: int) -> Effects:
        """End a step, and return its effects with those of the proposals that waited for it."""
        self._handle_own(now_ns)
        if self._reconfiguration.learner.askers:
            self._reconfiguration.report_if_caught_up()
        if self._fetcher.missing:
            self._fetcher.request(now_ns)
        if self._state.pings.due:
            self._state.pings.flush()
        self._batch_ns = None
        return self._state.out.take_effects()
