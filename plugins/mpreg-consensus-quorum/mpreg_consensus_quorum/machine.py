"""The engine `quorum`: decides proposals by votes of the configured voters, one decision for (key, instance) for ever.

A key may be decided again and again: its decisions are its numbered instances, in one order on every member.
`Decided.index` grows with them (`messages.Decision.index`). Inside an instance runs Paxos (Lamport, "Paxos Made
Simple", 2001, section 2):

    proposer                       voter
    Prepare(ballot)            ->  promises to ignore lower ballots, durably
                               <-  Promise: what it voted for last
    with `needed` promises: the proposal that may have been chosen, else its own
    Accept(ballot, proposal)   ->  votes, durably: yes for the ballot, or no to the proposal for good
                               <-  Vote
    with `needed` yes: decided -> Commit to all voters; whoever asks later is told as well

`needed` is above one half, so two quorums share a voter and its memory carries a choice over. What ends a proposal:

- committed: for ever.
- rejected: more voters refused it, durably, than can be spared, so that it can never be decided; or another proposal
  took the only place that it was for; or this node has no room for it.
- timeout: undecided. What a few voted for may still be chosen, by a late vote or because the next proposer for the key
  finds it and finishes it; a `committed` then follows the `timeout`, on this member as on all.

A proposal that loses an instance to another goes on to the next one until its time is up: rivals are ordered, not
lost. A proposal's id is decided at most once.

The voters of an epoch are decided by those of the epoch before, towards whom the node wants to vote (`on_voters`);
messages name the epoch, and no vote is cast across two of them. See `seating`. Removed keys are forgotten by
`compaction`.

The roles `voter`, `proposer`, `reader` and `seating` share a `desk`; `records` has what of the `ledger` is durable.
Voters are trusted to follow the protocol; all else, and what comes from strangers, is dropped and counted.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from msgspec import Struct

from mpreg_consensus_quorum.closing import Closing
from mpreg_consensus_quorum.compaction import Compaction
from mpreg_consensus_quorum.desk import AHEAD_MS_MAX, Desk
from mpreg_consensus_quorum.following import has_begun, records_of
from mpreg_consensus_quorum.ledger import Ledger
from mpreg_consensus_quorum.messages import (
    FETCH_MAX,
    VOTERS_KEY,
    Accept,
    Commit,
    Decision,
    Fetch,
    Handover,
    Inquire,
    Inventory,
    Legacy,
    Nack,
    Prepare,
    Promise,
    QuorumMessage,
    Reject,
    Scan,
    ScanPage,
    Seats,
    Stamp,
    Vote,
    is_own,
)
from mpreg_consensus_quorum.options import QuorumOptions
from mpreg_consensus_quorum.out import Out
from mpreg_consensus_quorum.proposer import Proposer
from mpreg_consensus_quorum.reader import Reader
from mpreg_consensus_quorum.seating import Seating
from mpreg_consensus_quorum.snapshot import QuorumSnapshot, snapshot_of
from mpreg_consensus_quorum.voter import ANSWER_BYTES_MAX, Validator, Voter, commits_after, is_plausible_decision
from mpreg_core import (
    MEMBERS_PER_POOL_MAX,
    NOTHING,
    NS_PER_MS,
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

REPLAY_MAX = 1_000
"""Decisions told again in one step after a restart."""

VOTES = (Promise, Vote, Nack, Reject, Inventory)
"""What means nothing to a node that may not vote yet."""

OF_ONE_CLUSTER = (Commit, Fetch, Scan, ScanPage)


class Quorum:
    """One pool's engine on one node. See `mpreg_core.ConsensusEngine` for the calls."""

    def __init__(
        self, context: ConsensusContext, options: QuorumOptions, validate: Validator = lambda proposal: True
    ) -> None:
        """Rebuild what the journal's records say. Raises `StorageError` for a record that is not the engine's."""
        self._me = context.me.id
        ledger = Ledger(options.max_proposals, records_of(context))
        boot = max(ledger.boot + 1, context.me.started_ms)
        out = Out(self._me, ledger, sum(map(len, context.records)))
        self._desk = Desk(self._me, boot, context.rng, options, ledger, out)
        self._wall_ms = context.me.started_ms - context.now_ns // NS_PER_MS  # when `now_ns` was 0
        self._voter = Voter(self._desk, votes_alone=options.voting == "auto", validate=validate)
        self._proposer = Proposer(
            self._desk, learn=self._learn, found_empty=lambda now_ns, key: self._reader.on_empty(now_ns, key)
        )
        self._reader = Reader(self._desk, self._proposer)
        self._seating = Seating(
            self._desk, self._proposer, self._reader, context, ready=self._on_ready, learn=self._learn
        )
        self._closing = Closing(self._desk, self._proposer, self._reader, context, self._learn)
        self._compaction = Compaction(self._desk, self._proposer, self._reader, self._on_rebased)
        self._members: set[NodeId] = set()
        self._has_begun = False
        self._replay: deque[Decision] = deque()
        self._is_unknown = has_begun(context)  # the others do not know yet that this node runs the engine
        if self._is_unknown:
            out.start_over()
        else:
            self._replay.extend(each for each in ledger.all_decisions() if not is_own(each.proposal.key))
        self._conflicts = 0
        self._handlers: dict[type[Struct], Callable[[int, NodeId, Any], None]] = {
            Prepare: self._on_prepare,
            Promise: self._proposer.on_promise,
            Accept: self._voter.on_accept,
            Vote: self._proposer.on_vote,
            Nack: self._proposer.on_nack,
            Commit: self._on_commit,
            Reject: self._on_reject,
            Fetch: self._on_fetch,
            Inquire: lambda now_ns, sender, message: self._reader.on_inquire(sender, message),
            Inventory: self._reader.on_inventory,
            Seats: self._on_seats,
            Handover: lambda now_ns, sender, message: self._seating.on_handover(sender, message),
            Legacy: self._seating.on_legacy,
            Scan: lambda now_ns, sender, message: self._compaction.on_scan(sender, message),
            ScanPage: self._compaction.on_page,
        }

    # what the node tells

    def on_members(self, now_ns: int, members: Sequence[Member]) -> Effects:
        """Whom to listen to beside the voters."""
        for member in members:
            if member.status == "left":
                self._members.discard(member.id)
            elif len(self._members) < MEMBERS_PER_POOL_MAX:
                self._members.add(member.id)
        self._seating.on_members(members)
        self._reader.on_change(now_ns)
        return NOTHING

    def on_voters(self, now_ns: int, voters: Voters) -> Effects:
        """These are to vote: the voters there are decide it, or this member founds the first list."""
        if not self._has_begun:
            self._has_begun = True
            self._seating.begin()
            self._tell_again(now_ns)
        self._seating.on_wanted(now_ns, voters.ids)
        self._voter.look_again(now_ns)
        return self._finish(now_ns)

    def on_proposal(self, now_ns: int, proposal: Proposal) -> Effects:
        """Propose for this node."""
        if is_own(proposal.key):
            self._desk.drop("refused_proposal")
            self._desk.end(now_ns, proposal, "rejected", {})
        else:
            self._proposer.propose(now_ns, proposal)
        return self._finish(now_ns)

    def on_vote(self, now_ns: int, proposal: str, yes: bool) -> Effects:
        """The operator's word. It may come before the proposal does."""
        self._voter.on_operator(now_ns, proposal, yes)
        return self._finish(now_ns)

    def on_read(self, now_ns: int, read: str, timeout_ns: int) -> Effects:
        """Answer with `ReadDone` when all that was committed before is applied here, or after `timeout_ns`."""
        self._reader.on_read(now_ns, read, timeout_ns)
        return self._finish(now_ns)

    def on_persisted(self, now_ns: int, token: int) -> Effects:
        """A record is durable: this node's own answers count, and after the first one the engine takes part."""
        self._desk.out.durable(token)
        self._seating.on_durable(now_ns, token)
        return self._finish(now_ns)

    def on_message(self, now_ns: int, sender: NodeId, message: QuorumMessage) -> Effects:
        """A message of another member."""
        desk = self._desk
        desk.number_max = self._wall_ms + now_ns // NS_PER_MS + AHEAD_MS_MAX
        if not (sender in desk.electorate.ids or sender in self._members or sender in desk.ledger.seat.before):
            desk.drop("stranger")
        elif sender == self._me:
            desk.drop("own_name")
        elif desk.out.is_stalled:
            desk.drop("disk_stalled")
        elif not self._has_begun or not (desk.electorate.ready or not isinstance(message, VOTES)):
            desk.drop("not_ready")
        else:
            self._seating.witnesses.hear(sender, message)
            if isinstance(message, OF_ONE_CLUSTER) and message.cluster != desk.electorate.stamp.cluster:
                desk.drop("other_cluster")
                self._seating.compare(sender, Stamp(0, message.cluster))
            else:
                self._handlers[type(message)](now_ns, sender, message)
        return self._finish(now_ns)

    def on_deadline(self, now_ns: int) -> Effects:
        """Retries, time-outs and catching up."""
        while (due := self._desk.timers.pop(now_ns)) is not None:
            kind, name = due
            match kind:
                case "proposal":
                    self._proposer.on_time_out(now_ns, name)
                case "campaign":
                    self._proposer.on_timer(now_ns, name)
                case "read":
                    self._reader.on_read_time_out(name)
                case "round":
                    self._reader.on_timer(now_ns)
                case "sync":
                    self._reader.on_sync(now_ns)
                    self._seating.on_sync()
                case "fetch":
                    self._reader.fetch_again()
                case "replay":
                    self._tell_again(now_ns)
                case "found":
                    self._seating.on_found(now_ns)
                case "change":
                    self._seating.on_change(now_ns)
                case "seat":
                    self._seating.on_seat(now_ns)
                    self._seating.take_part(now_ns)
                case "stay":
                    self._seating.on_stay()
                case "end":
                    self._closing.go_on(now_ns)
                    self._voter.look_again(now_ns)
                case "compaction":
                    self._compaction.on_timer(now_ns)
                    self._voter.look_again(now_ns)
                case "write":
                    self._desk.out.write()
        return self._finish(now_ns)

    def next_deadline(self) -> int | None:
        """The earliest timer."""
        return self._desk.timers.next()

    def on_leave(self, now_ns: int) -> Effects:
        """Nothing to hand over: the voters let this one go, with its own vote (`may_leave`)."""
        self._desk.out.write()
        return self._finish(now_ns)

    def voters(self) -> Sequence[NodeId]:
        """The list that counts."""
        return sorted(self._desk.electorate.ids)

    def forgetful(self) -> Sequence[NodeId]:
        """Those that said so, and this node if it is one of them."""
        return sorted(self._desk.forgetful)

    def may_leave(self) -> bool:
        """False while this node is a voter of others, or has to tell the next ones what it did."""
        return self._seating.may_leave

    def on_recover(self, now_ns: int) -> Effects:
        """Vote alone, and let the others come."""
        self._compaction.force(now_ns, self._wall_ms + now_ns // NS_PER_MS)
        self._seating.recover(now_ns)
        return self._finish(now_ns)

    def on_close(self, now_ns: int) -> Effects:
        """Decide nothing new, and find out all that was decided."""
        self._closing.begin(now_ns)
        self._seating.review(now_ns)
        self._voter.look_again(now_ns)
        return self._finish(now_ns)

    # what the node reads

    def decided(self) -> Sequence[Decided]:
        """The last decision of each key, for the engine that follows."""
        return self._closing.decided()

    def horizon(self) -> Horizon:
        """In which range of indexes tombstones are forgotten."""
        return self._compaction.horizon

    def holds(self, key: str) -> bool:
        """True if the ledger has a decision of the key, or may lack one within the horizon."""
        return self._desk.ledger.holds(key)

    def proposals(self) -> Sequence[ProposalView]:
        """Proposals that this member knows, ended ones first."""
        return self._desk.tracker.views()

    def snapshot(self) -> QuorumSnapshot:
        """Counters and sizes."""
        return snapshot_of(self._desk, self._proposer, self._reader, self._conflicts)

    # decisions

    def _learn(self, now_ns: int, decision: Decision) -> None:
        """A decision is known here from now on: in the memory, at the node, for what waits for it."""
        desk, proposal = self._desk, decision.proposal
        known_before, wanted = desk.ledger.known(proposal.key), proposal.gone and desk.wants_compaction
        assert decision.instance > known_before
        desk.ledger.apply(decision)
        desk.note(now_ns, decision)
        self._tell(now_ns, decision)
        if proposal.key == VOTERS_KEY:
            self._seating.on_decided(now_ns, decision)
        self._proposer.on_decided(now_ns, decision, known_before)
        self._reader.on_decided(now_ns, proposal.key, decision.instance)
        self._compaction.on_change(now_ns)
        self._seating.take_part(now_ns)
        if desk.is_paused:
            self._voter.look_again(now_ns)
        elif proposal.gone and not wanted and desk.wants_compaction:
            self._seating.review(now_ns)
        if desk.ledger.seat.closes:
            desk.timers.set(("end", ""), now_ns + 1)

    def _tell(self, now_ns: int, decision: Decision) -> None:
        if is_own(decision.proposal.key):
            return
        votes = {**dict.fromkeys(decision.no, False), **dict.fromkeys(decision.yes, True)}
        self._desk.end(now_ns, decision.proposal, "committed", votes, decision.index)

    def _on_prepare(self, now_ns: int, sender: NodeId, message: Prepare) -> None:
        self._voter.on_prepare(sender, message)
        if message.key == VOTERS_KEY and sender != self._me:
            self._seating.on_rival(now_ns)

    def _on_seats(self, now_ns: int, sender: NodeId, message: Seats) -> None:
        if self._seating.on_seats(now_ns, sender, message):
            self._voter.look_again(now_ns)
        if message.votes and message.stamp == self._desk.electorate.stamp:
            self._proposer.greet(sender)

    def _on_commit(self, now_ns: int, sender: NodeId, message: Commit) -> None:
        desk, decision = self._desk, message.decision
        if not is_plausible_decision(decision, desk.number_max) or not desk.electorate.certifies(decision):
            desk.drop("malformed")
            return
        key, instance = decision.proposal.key, decision.instance
        known = desk.ledger.known(key)
        if instance <= known:
            ours = next(iter(desk.ledger.decisions_after(key, instance - 1)), None)
            if ours is not None and ours.instance == instance and ours.proposal.id != decision.proposal.id:
                self._conflicts += 1
        elif key == VOTERS_KEY:
            self._seating.on_list(now_ns, sender, decision)
        elif message.previous > known:
            self._reader.on_gap(key, instance, sender)
        elif key not in desk.ledger.slots and not desk.ledger.has_room(key, 0):
            desk.drop("full")
        else:
            self._learn(now_ns, decision)

    def _on_reject(self, now_ns: int, sender: NodeId, message: Reject) -> None:
        tracked = self._desk.tracker.get(message.proposal)
        if tracked is None or tracked.status != "pending" or tracked.proposal.proposer != sender:
            self._desk.drop("unknown_proposal")
            return
        noes = sorted(self._desk.electorate.ids.intersection(message.no))
        self._desk.end(now_ns, tracked.proposal, "rejected", dict.fromkeys(noes, False))

    def _on_fetch(self, now_ns: int, sender: NodeId, message: Fetch) -> None:
        left = ANSWER_BYTES_MAX
        for key, after in message.wants[:FETCH_MAX]:
            for commit in commits_after(self._desk, key, after):
                left -= len(commit.decision.proposal.value)
                if left < 0:
                    return
                self._desk.out.answer(sender, commit)
            self._proposer.resend(sender, key)

    # steps

    def _tell_again(self, now_ns: int) -> None:
        """After a restart the node has lost what was applied: tell it all decisions held, before anything new."""
        for _ in range(min(REPLAY_MAX, len(self._replay))):
            self._tell(now_ns, self._replay.popleft())
        if self._replay:
            self._desk.timers.set(("replay", ""), now_ns + 1)
        else:
            self._desk.is_held = False
            if floor := self._desk.ledger.horizon.floor:
                self._desk.out.emit(Compacted(floor))
            self._compaction.on_change(now_ns)
            self._seating.take_part(now_ns)

    def _on_rebased(self, now_ns: int) -> None:
        if self._desk.electorate.ready:
            self._on_ready(now_ns)
            self._seating.review(now_ns)
        else:
            self._seating.take_part(now_ns)

    def _on_ready(self, now_ns: int) -> None:
        desk = self._desk
        self._proposer.on_ready(now_ns)
        self._reader.on_ready(now_ns)
        self._closing.go_on(now_ns)
        self._compaction.on_change(now_ns)
        if self._is_unknown or desk.ledger.seat.closes or desk.ledger.seat.generation:  # others may have asked early
            self._is_unknown = False
            desk.out.send(desk.electorate.others, Seats(desk.electorate.stamp, desk.boot, votes=desk.is_voter))

    def _finish(self, now_ns: int) -> Effects:
        """Handle what this node said to itself, then hand out the step's effects."""
        inbox = self._desk.out.inbox
        while inbox:
            message = inbox.popleft()
            if not self._desk.electorate.ready and isinstance(message, VOTES):  # of the last epoch, durable only now
                self._desk.drop("not_ready")
                continue
            self._handlers[type(message)](now_ns, self._me, message)
        self._reader.set_fetch(now_ns)
        return self._desk.out.take()
