"""Paxos acceptor: promises and votes, each durable before its response is sent.

There are two negative responses. A `Nack` rejects a ballot, because a higher one was promised. A no vote refuses a
proposal in this instance, whatever the ballot. Paxos lets an acceptor stay silent at any time, so a refusal cannot
break safety. Because it is durable, others may assume that this acceptor is in no quorum for that proposal. An acceptor
never refuses the proposal that it accepted last.

Only the refusal of a configuration is not final. If one voter accepted it, one refused it, and the third lost its
state, it may have been chosen. It must then be completed, which needs the vote of the one that refused.
That vote waits until a quorum of the configuration is up.
"""

from collections.abc import Callable

from mpreg_consensus_quorum.fetcher import Fetcher
from mpreg_consensus_quorum.ledger import REFUSALS_MAX, Slot
from mpreg_consensus_quorum.messages import (
    FETCH_MAX,
    NO_BALLOT,
    NO_SIZE,
    NOOP,
    VOTERS_KEY,
    Accept,
    Accepted,
    Chosen,
    Commit,
    Decision,
    Fetch,
    Nack,
    Prepare,
    Promise,
    Vote,
    is_internal,
    is_key,
    is_sent_once,
    is_well_formed,
    voter_config_of,
)
from mpreg_consensus_quorum.records import ManualVote, Promised, Refused, Voted
from mpreg_consensus_quorum.state import PaxosState
from mpreg_core import NodeId, Proposal
from mpreg_core.toolbox import COMPACTION_KEY

type Validator = Callable[[Proposal], bool]
"""Decides whether this node accepts a proposal. It must be pure; an exception stops the engine."""

ANSWER_BYTES_MAX = 2 * 1024 * 1024
"""Values sent in answer to one `Fetch`; the rest has to be asked for again."""


def commits_after(state: PaxosState, key: str, after: int) -> list[Commit]:
    """Return the commits for a node that knows a key's decisions up to `after`."""
    commits = []
    for decision in state.ledger.decisions_after(key, after):
        commits.append(Commit(state.voter_set.config_id.cluster, decision, after))
        after = decision.instance
    return commits


def commits_for(state: PaxosState, fetch: Fetch) -> list[Commit]:
    """Return the response to a `Fetch`."""
    found, left, history_left = list[Commit](), ANSWER_BYTES_MAX, fetch.history_bytes or ANSWER_BYTES_MAX
    for key, known in fetch.wants[:FETCH_MAX]:
        decisions, previous = state.ledger.decisions_after(key, known), known
        if fetch.skips and sum(len(each.proposal.value) for each in decisions[:-1]) >= history_left:
            del decisions[:-1]
        for decision in decisions:
            if decision is not decisions[-1]:
                if history_left <= 0:
                    break
                history_left -= len(decision.proposal.value)
            left -= len(decision.proposal.value)
            if left < 0:
                return found
            found.append(Commit(state.voter_set.config_id.cluster, decision, previous))
            previous = decision.instance
    return found


class Acceptor:
    """Handles `Prepare`, `Accept` and manual votes."""

    def __init__(self, state: PaxosState, fetcher: Fetcher, *, is_auto_voting: bool, validate: Validator) -> None:
        self._state = state
        self._is_auto_voting = is_auto_voting
        self._validate = validate
        self._fetcher = fetcher
        self.ahead: dict[str, Prepare | Accept] = {}
        """Key -> its last request, while the decision before that instance is being fetched."""

    def on_decided(self, now_ns: int, key: str) -> None:
        """Handle the request of a key in `ahead` if its instance is now open. To Paxos, it is a late message."""
        message, known = self.ahead[key], self._state.ledger.known(key)
        if message.instance <= known + 1:
            del self.ahead[key]
        if message.instance != known + 1:
            return
        if isinstance(message, Prepare):
            self.on_prepare(message.ballot.proposer, message)
        else:
            self.on_accept(now_ns, message.ballot.proposer, message)

    def on_prepare(self, sender: NodeId, message: Prepare) -> None:
        """Phase 1b: promise the ballot and report the accepted value."""
        if not is_key(message.key):
            self._state.drop("malformed")
            return
        slot = self._admit(sender, message)
        if slot is None:
            return
        record = Promised(message.key, message.instance, message.ballot)
        self._state.ledger.apply(record)
        response = Promise(message.key, message.instance, message.ballot, slot.accepted)
        self._state.out.persist(record, sender, response)

    def on_accept(self, now_ns: int, sender: NodeId, message: Accept) -> None:
        """Phase 2b: accept or refuse the proposal, or hold it for a later vote."""
        state, proposal = self._state, message.proposal
        is_too_high = sender != state.me and proposal.above > state.number_max
        is_checked = sender == state.me and not message.ballot.round  # by `Proposer.propose`
        if not is_checked and (proposal.key != message.key or is_too_high or not is_well_formed(proposal)):
            state.drop("malformed")
            return
        slot = self._admit(sender, message)
        if slot is None:
            return
        is_user_proposal = not is_internal(proposal.key) and proposal.id != NOOP
        if is_user_proposal and state.tracker.add(proposal, state.voter_set.needed, len(state.voter_set.ids)):
            # later than the proposer's own timeout, so that its outcome arrives first
            state.timers.set(("proposal", proposal.id), now_ns + proposal.timeout_ns + state.retry_ns)
        verdict = self._verdict(now_ns, sender, slot, proposal)
        if verdict is None:
            slot.held = message
        elif verdict:
            self._accept(sender, slot, message)
        else:
            self._refuse(sender, slot, message)

    def on_operator(self, now_ns: int, proposal: str, yes: bool) -> None:
        """Record a manual vote, unless this acceptor has already voted on the proposal."""
        state = self._state
        tracked = state.tracker.get(proposal)
        if not state.is_voter or proposal in state.ledger.manual_votes or (tracked and tracked.status != "pending"):
            state.drop("late_vote")
            return
        slot = state.ledger.slots.get(tracked.proposal.key) if tracked else None
        if slot is not None and (
            proposal in slot.refusals or (slot.accepted is not None and slot.accepted.proposal.id == proposal)
        ):
            state.drop("late_vote")
            return
        record = ManualVote(proposal, yes)
        state.ledger.apply(record)
        state.out.persist(record)
        if slot is not None and slot.held is not None and slot.held.proposal.id == proposal:
            held, slot.held = slot.held, None
            self.on_accept(now_ns, held.ballot.proposer, held)

    def _send_decisions(self, proposer: NodeId, key: str, after: int) -> None:
        """Update a proposer that lags. Each acceptor does so, so large values are only announced, and fetched once."""
        state, commits = self._state, commits_after(self._state, key, after)
        size = sum(len(each.decision.proposal.value) for each in commits)
        if is_sent_once(key, size):
            state.out.send_to(proposer, Chosen.of(commits[-1], NO_BALLOT))
        else:
            for commit in commits:
                state.out.send_to(proposer, commit)

    def _admit(self, sender: NodeId, message: Prepare | Accept) -> Slot | None:
        """Return the slot if the request may be handled. Otherwise respond or drop it, and return None."""
        state, ballot = self._state, message.ballot
        voter_set, out = state.voter_set, state.out
        if ballot.proposer != sender or not (sender == state.me or _is_plausible(message, state.number_max)):
            state.drop("malformed")
            return None
        if not voter_set.ready or message.config_id.epoch > voter_set.epoch:
            state.early.add(sender)
        if message.config_id != voter_set.config_id:
            state.drop("other_voters")
            state.reconcile(sender, message.config_id)
            return None
        if not voter_set.ready or not state.is_voter:
            state.drop("not_voting")
            return None
        known = state.ledger.known(message.key)
        if message.instance <= known:
            self._send_decisions(sender, message.key, message.instance - 1)
            return None
        if state.is_paused and not is_internal(message.key):
            state.drop("compacting")
            return None
        if message.instance > known + 1:
            size = len(message.proposal.value) if isinstance(message, Accept) else NO_SIZE
            self._fetcher.on_gap(message.key, message.instance - 1, sender, size, is_urgent=True)
            self.ahead[message.key] = message
            if len(self.ahead) > state.open_max:  # its proposer repeats it
                del self.ahead[next(iter(self.ahead))]
                state.drop("full")
            return None
        if state.is_frozen(message.key) or not (is_internal(message.key) or state.ledger.has_room(message.key, 0)):
            state.drop("closed" if state.is_frozen(message.key) else "full")
            return None
        slot = state.ledger.slot(message.key)
        if not ballot.round and (slot.decided is None or slot.decided.proposal.proposer != sender):
            state.drop("malformed")  # round 0 belongs to whoever proposed the last decision
            return None
        if ballot < slot.promised:
            out.send_to(sender, Nack(voter_set.config_id, message.key, message.instance, ballot, slot.promised))
            return None
        return slot

    def reconsider_held(self, now_ns: int) -> None:
        """Vote again on held configurations, compaction plans and closing records."""
        for slot in list(self._state.ledger.own):
            if slot.held is not None:
                held, slot.held = slot.held, None
                self.on_accept(now_ns, held.ballot.proposer, held)

    def _verdict(self, now_ns: int, sender: NodeId, slot: Slot, proposal: Proposal) -> bool | None:
        """Return True to accept, False to refuse, or None to hold. An earlier vote is repeated."""
        if proposal.id in slot.refusals and proposal.key != VOTERS_KEY:
            return False
        if proposal.key == VOTERS_KEY:
            return self._verdict_on_voters(now_ns, sender, slot, proposal)
        if proposal.id == NOOP or (slot.accepted is not None and slot.accepted.proposal.id == proposal.id):
            return True
        if proposal.key == COMPACTION_KEY:
            return self._state.accepts_compaction(proposal) or None
        if is_internal(proposal.key):
            return self._state.accepts_end(proposal) or None
        manual_vote = self._state.ledger.manual_votes.get(proposal.id)
        if manual_vote is not None:
            return manual_vote
        if proposal.proposer == self._state.me:
            return True
        return self._validate(proposal) if self._is_auto_voting else None

    def _verdict_on_voters(self, now_ns: int, sender: NodeId, slot: Slot, proposal: Proposal) -> bool | None:
        """Accept a configuration that matches this node's view. Otherwise hold it, and refuse a repeat."""
        voter_config = voter_config_of(proposal)
        was_asked = proposal.id in slot.refusals or (slot.held is not None and slot.held.proposal == proposal)
        has_accepted = slot.accepted is not None and slot.accepted.proposal == proposal
        if has_accepted or (voter_config is not None and self._state.accepts_config(now_ns, voter_config, sender)):
            return True
        return False if was_asked and not (voter_config is not None and voter_config.closes) else None

    def _accept(self, sender: NodeId, slot: Slot, message: Accept) -> None:
        state, proposal = self._state, message.proposal
        if not state.ledger.has_bytes(slot, proposal):
            state.drop("full")
            return
        last = slot.accepted
        epoch = last.epoch if last and last.proposal.id == proposal.id else state.voter_set.epoch
        record = Voted(message.instance, message.ballot, proposal, epoch)
        state.ledger.apply(record)
        state.tracker.vote(proposal.id, state.me, True)
        state.out.persist(record, sender, Vote(message.key, message.instance, message.ballot, True))

    def _refuse(self, sender: NodeId, slot: Slot, message: Accept) -> None:
        state, proposal = self._state, message.proposal
        if proposal.id not in slot.refusals and len(slot.refusals) >= REFUSALS_MAX:
            state.drop("full")
            return
        record = Refused(message.key, message.instance, proposal.id)
        state.ledger.apply(record)
        state.tracker.vote(proposal.id, state.me, False)
        state.out.persist(record, sender, Vote(message.key, message.instance, message.ballot, False))


def is_plausible_decision(decision: Decision, number_max: int) -> bool:
    """True if a decision's fields are within their bounds."""
    proposal = decision.proposal
    return 0 < decision.instance <= number_max and proposal.above <= number_max and is_well_formed(proposal)


def is_plausible_vote(key: str, accepted: Accepted | None, number_max: int) -> bool:
    """True if a reported accepted value is absent or within its bounds."""
    if accepted is None:
        return True
    proposal = accepted.proposal
    is_too_high = max(accepted.ballot.round, proposal.above) > number_max
    return proposal.key == key and not is_too_high and is_well_formed(proposal)


def _is_plausible(message: Prepare | Accept, number_max: int) -> bool:
    ballot, is_first = message.ballot, isinstance(message, Accept) and message.key != VOTERS_KEY
    return (
        (0 if is_first else 1) <= ballot.round <= number_max
        and 0 <= ballot.boot <= number_max
        and 0 < message.instance <= number_max
    )
