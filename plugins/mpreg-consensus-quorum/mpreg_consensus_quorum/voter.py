"""The voter: promises and votes, each durable before its answer leaves.

Two kinds of no, not to be mixed up. A `Nack` refuses a *ballot*: another attempt is ahead. A no vote refuses a
*proposal*, in this instance and for ever, whatever the ballot. Paxos lets a voter stay silent at any time, so a no
never endangers a decision; and since it is durable, others may take it for granted that this voter is no part of a
quorum for that proposal. A voter that said yes to a proposal never says no to it while that vote is the last it gave.

Only a no to a list of voters is not for ever. If one voter said yes, one no, and the third has lost its memory, the
list may have been chosen. Then it must be finished, and that needs the vote of the one that refused it.
"""

from collections.abc import Callable
from typing import TypeAlias

from mpreg_consensus_quorum.desk import Desk
from mpreg_consensus_quorum.ledger import NOES_MAX, Slot
from mpreg_consensus_quorum.messages import (
    NOTHING,
    VOTERS_KEY,
    Accept,
    Accepted,
    Ballot,
    Commit,
    Decision,
    Fetch,
    Nack,
    Prepare,
    Promise,
    Vote,
    is_key,
    is_own,
    is_well_formed,
    roll_of,
)
from mpreg_consensus_quorum.records import Promised, Refused, Stance, Voted
from mpreg_core import NodeId, Proposal
from mpreg_core.toolbox import COMPACTION_KEY

Validator: TypeAlias = Callable[[Proposal], bool]
"""Whether this node votes yes on a proposal. Pure; an exception of it stops the engine."""

ANSWER_BYTES_MAX = 2 * 1024 * 1024
"""Values sent in answer to one `Fetch`; the rest has to be asked for again."""


def commits_after(desk: Desk, key: str, after: int) -> list[Commit]:
    """What a node that knows a key's decisions up to `after` lacks."""
    commits = []
    for decision in desk.ledger.decisions_after(key, after):
        commits.append(Commit(desk.electorate.stamp.cluster, decision, after))
        after = decision.instance
    return commits


class Voter:
    """Answers `Prepare`, `Accept` and the operator."""

    def __init__(self, desk: Desk, *, votes_alone: bool, validate: Validator) -> None:
        self._desk = desk
        self._votes_alone = votes_alone
        self._validate = validate

    def on_prepare(self, sender: NodeId, message: Prepare) -> None:
        """Phase 1b: promise, and say what was voted for."""
        slot = self._admit(sender, message)
        if slot is None:
            return
        record = Promised(message.key, message.instance, message.ballot)
        self._desk.ledger.apply(record)
        answer = Promise(message.key, message.instance, message.ballot, slot.accepted)
        self._desk.out.persist(record, sender, answer)

    def on_accept(self, now_ns: int, sender: NodeId, message: Accept) -> None:
        """Phase 2b: vote, unless the operator is to do it."""
        desk, proposal = self._desk, message.proposal
        is_too_high = sender != desk.me and proposal.above > desk.number_max
        if proposal.key != message.key or is_too_high or not is_well_formed(proposal):
            desk.drop("malformed")
            return
        slot = self._admit(sender, message)
        if slot is None:
            return
        is_for_people = not is_own(proposal.key) and proposal.id != NOTHING
        if is_for_people and desk.tracker.add(proposal, desk.electorate.needed, len(desk.electorate.ids)):
            # its proposer has the first word on its end
            desk.timers.set(("proposal", proposal.id), now_ns + proposal.timeout_ns + desk.retry_ns)
        verdict = self._verdict(now_ns, sender, slot, proposal)
        if verdict is None:
            slot.held = message
        elif verdict:
            self._say_yes(sender, slot, message)
        else:
            self._say_no(sender, slot, message)

    def on_operator(self, now_ns: int, proposal: str, yes: bool) -> None:
        """The operator's word: it counts for a proposal that this voter has not voted on."""
        desk = self._desk
        tracked = desk.tracker.get(proposal)
        if not desk.is_voter or proposal in desk.ledger.stances or (tracked and tracked.status != "pending"):
            desk.drop("late_vote")
            return
        slot = desk.ledger.slots.get(tracked.proposal.key) if tracked else None
        if slot is not None and (
            proposal in slot.noes or (slot.accepted is not None and slot.accepted.proposal.id == proposal)
        ):
            desk.drop("late_vote")
            return
        record = Stance(proposal, yes)
        desk.ledger.apply(record)
        desk.out.persist(record)
        if slot is not None and slot.held is not None and slot.held.proposal.id == proposal:
            held, slot.held = slot.held, None
            self.on_accept(now_ns, held.ballot.proposer, held)

    def _admit(self, sender: NodeId, message: Prepare | Accept) -> Slot | None:
        """The slot if the ballot may be answered; else what there is to say has been said."""
        desk, ballot = self._desk, message.ballot
        electorate, out = desk.electorate, desk.out
        is_first = isinstance(message, Accept) and message.key != VOTERS_KEY
        is_plausible = sender == desk.me or _is_plausible(ballot, message.instance, desk.number_max, is_first=is_first)
        if ballot.proposer != sender or not is_plausible or not is_key(message.key):
            desk.drop("malformed")
            return None
        if message.stamp != electorate.stamp:
            desk.drop("other_voters")
            desk.compare(sender, message.stamp)
            return None
        if not electorate.ready or not desk.is_voter:
            desk.drop("not_voting")
            return None
        known = desk.ledger.known(message.key)
        if message.instance <= known:
            for commit in commits_after(desk, message.key, message.instance - 1):
                out.answer(sender, commit)
            return None
        if desk.is_paused and not is_own(message.key):
            desk.drop("compacting")
            return None
        if message.instance > known + 1:
            out.answer(sender, Fetch(electorate.stamp.cluster, ((message.key, known),)))
            return None
        if desk.is_over(message.key) or not (is_own(message.key) or desk.ledger.has_room(message.key, 0)):
            desk.drop("closed" if desk.is_over(message.key) else "full")
            return None
        slot = desk.ledger.slot(message.key)
        if not ballot.round and (slot.decided is None or slot.decided.proposal.proposer != sender):
            desk.drop("malformed")  # round 0 belongs to whoever proposed the last decision
            return None
        if ballot < slot.promised:
            out.answer(sender, Nack(electorate.stamp, message.key, message.instance, ballot, slot.promised))
            return None
        return slot

    def look_again(self, now_ns: int) -> None:
        """This node may agree now with a list of voters, a compaction or an end that it did not agree with before."""
        for slot in list(self._desk.ledger.own):
            if slot.held is not None:
                held, slot.held = slot.held, None
                self.on_accept(now_ns, held.ballot.proposer, held)

    def _verdict(self, now_ns: int, sender: NodeId, slot: Slot, proposal: Proposal) -> bool | None:
        """Yes, no, or None to leave it to the operator or to a later look. What was said once is said again."""
        if proposal.id in slot.noes and (proposal.key != VOTERS_KEY or self._desk.electorate.has_older):
            return False
        if proposal.key == VOTERS_KEY:
            return self._verdict_on_voters(now_ns, sender, slot, proposal)
        if proposal.id == NOTHING or (slot.accepted is not None and slot.accepted.proposal.id == proposal.id):
            return True
        if proposal.key == COMPACTION_KEY:
            return self._desk.agrees_to_compact(proposal) or None
        if is_own(proposal.key):
            return self._desk.agrees_to_end(proposal) or None
        stance = self._desk.ledger.stances.get(proposal.id)
        if stance is not None:
            return stance
        if proposal.proposer == self._desk.me:
            return True
        return self._validate(proposal) if self._votes_alone else None

    def _verdict_on_voters(self, now_ns: int, sender: NodeId, slot: Slot, proposal: Proposal) -> bool | None:
        """Yes to a list that this node would propose, too. Its members may know more: so the first no is a silence."""
        roll = roll_of(proposal)
        was_asked = proposal.id in slot.noes or (slot.held is not None and slot.held.proposal == proposal)
        has_said_yes = slot.accepted is not None and slot.accepted.proposal == proposal
        if has_said_yes or (roll is not None and self._desk.agrees(now_ns, roll, sender)):
            return True
        return False if was_asked and not (roll is not None and roll.closes) else None

    def _say_yes(self, sender: NodeId, slot: Slot, message: Accept) -> None:
        desk, proposal = self._desk, message.proposal
        if not desk.ledger.has_bytes(slot, proposal):
            desk.drop("full")
            return
        last = slot.accepted
        epoch = last.epoch if last and last.proposal.id == proposal.id else desk.electorate.epoch
        record = Voted(message.instance, message.ballot, proposal, epoch)
        desk.ledger.apply(record)
        desk.tracker.vote(proposal.id, desk.me, True)
        desk.out.persist(record, sender, Vote(message.key, message.instance, message.ballot, True))

    def _say_no(self, sender: NodeId, slot: Slot, message: Accept) -> None:
        desk, proposal = self._desk, message.proposal
        if proposal.id not in slot.noes and len(slot.noes) >= NOES_MAX:
            desk.drop("full")
            return
        record = Refused(message.key, message.instance, proposal.id)
        desk.ledger.apply(record)
        desk.tracker.vote(proposal.id, desk.me, False)
        desk.out.persist(record, sender, Vote(message.key, message.instance, message.ballot, False))


def is_plausible_decision(decision: Decision, number_max: int) -> bool:
    """True if a decision's fields are within their bounds."""
    proposal = decision.proposal
    return 0 < decision.instance <= number_max and proposal.above <= number_max and is_well_formed(proposal)


def is_plausible_vote(key: str, accepted: Accepted | None, number_max: int) -> bool:
    """True if a voter may have voted so, or not at all."""
    if accepted is None:
        return True
    proposal = accepted.proposal
    is_too_high = max(accepted.ballot.round, proposal.above) > number_max
    return proposal.key == key and not is_too_high and is_well_formed(proposal)


def _is_plausible(ballot: Ballot, instance: int, number_max: int, *, is_first: bool) -> bool:
    return (
        (0 if is_first else 1) <= ballot.round <= number_max
        and 0 <= ballot.boot <= number_max
        and 0 < instance <= number_max
    )
