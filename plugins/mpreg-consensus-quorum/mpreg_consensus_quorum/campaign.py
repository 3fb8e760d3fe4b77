"""The proposer's state for one Paxos instance, and the rule that picks the value for phase 2."""

from collections.abc import Mapping, Set
from typing import Literal

from mpreg_consensus_quorum.messages import NO_BALLOT, NOOP, Accepted, Ballot
from mpreg_core import NodeId, Proposal

Phase = Literal["idle", "prepare", "accept"]


class Campaign:
    """One proposer's attempt to decide one instance of one key, through one or more ballots."""

    def __init__(self, key: str, instance: int, proposal: Proposal | None, give_up_ns: int) -> None:
        self.key = key
        self.instance = instance
        self.proposal = proposal
        """This node's proposal. None in a recovery, which only completes a value that may have been chosen."""
        self.give_up_ns = give_up_ns
        """When a recovery, or a campaign for an internal key, is abandoned."""
        self.ballot: Ballot = NO_BALLOT
        """The current ballot. Each `begin_prepare` raises it and clears the responses."""
        self.phase: Phase = "idle"
        self.value: Proposal | None = None
        """The value in this ballot's `Accept`; None before phase 2. A ballot never has two values."""
        self.promises: dict[NodeId, Accepted | None] = {}
        """Acceptor that promised this ballot -> the last value that it accepted."""
        self.yes: set[NodeId] = set()
        self.no: set[NodeId] = set()
        self.refusals: dict[str, set[NodeId]] = {}
        """Proposal id -> acceptors that refused it. Kept across ballots, and cleared by a new epoch."""
        self.nacked: set[NodeId] = set()
        """Acceptors that have promised a higher ballot."""
        self.attempts = 0
        self.phase_began_ns = 0
        self.parked = False
        """True after the proposal timed out: no more requests are sent, but late votes still count."""
        self.asked: tuple[NodeId, ...] = ()
        """The other acceptors that got this ballot's `Accept`, while that is only a quorum (`series`)."""
        self.pinged: dict[NodeId, int] = {}
        """Acceptor that is late -> the first ping behind this phase's request (`pings`)."""
        self.epoch = 0
        self.proposed: set[str] = set()
        """Ids of all values sent in an `Accept`."""
        self.proposed_in_older_epoch: set[str] = set()
        """Ids of the values that acceptors of an older epoch may have accepted."""
        self.refusers: tuple[NodeId, ...] = ()
        """Acceptors whose refusals block `proposal`. It is rejected once a quorum has accepted the no-op."""
        self.sent_to_self: tuple[Ballot, Phase] | None = None

    def begin_prepare(self, ballot: Ballot, epoch: int) -> None:
        """Start phase 1 of a new ballot."""
        assert ballot > self.ballot
        if epoch != self.epoch:
            self.proposed_in_older_epoch |= self.proposed
            self.refusals = {}
        self.epoch = epoch
        self.ballot, self.phase, self.value, self.asked = ballot, "prepare", None, ()
        self.promises, self.yes, self.no, self.nacked = {}, set(), set(), set()

    def stop(self) -> None:
        """Abandon the ballot. The campaign remains only to record which instance its proposal was for."""
        self.ballot, self.phase = NO_BALLOT, "idle"

    def begin_accept(self, value: Proposal) -> None:
        """Start phase 2 of the ballot."""
        assert self.phase == "prepare"
        self.phase, self.value = "accept", value
        self.proposed.add(value.id)
        votes = (accepted for accepted in self.promises.values() if accepted and accepted.proposal.id == value.id)
        if any(accepted.epoch != self.epoch for accepted in votes):
            self.proposed_in_older_epoch.add(value.id)

    def responders(self) -> Set[NodeId]:
        """Return the acceptors that have responded in this phase."""
        return self.promises.keys() if self.phase == "prepare" else self.yes | self.no


def is_out_of_reach(clear: int, voters: int, needed: int, *, is_older: bool) -> bool:
    """True if a proposal cannot be chosen, given `clear` voters that have not accepted it and never will.

    In the current epoch it needs `needed` of `voters`. An older epoch had other voters, but each of its quorums
    intersects each current one (see `machine`), so a whole current quorum must be clear.
    """
    return clear >= needed if is_older else clear > voters - needed


def possibly_chosen(
    promises: Mapping[NodeId, Accepted | None],
    refusals: Mapping[str, Set[NodeId]],
    voters: Set[NodeId],
    needed: int,
    epoch: int,
) -> Proposal | None:
    """Return the proposal that may have been, or may still be, chosen in a lower ballot; None if there is none.

    A proposal is chosen when `needed` acceptors accept it in one ballot. Those that promised had accepted it before, so
    they report it: no higher ballot carries another value (Lamport 2001, section 2.2, P2c). The others have neither
    promised nor durably refused it. So an acceptor that promised without reporting it, or refused it, is clear of it.
    If enough are clear, the new ballot need not adopt it. This lets a proposal be dropped that a few accepted and
    enough refused. Among the remaining proposals, the one with the highest ballot wins.
    """
    reporters: dict[str, set[NodeId]] = {}
    older: set[str] = set()
    for voter, accepted in promises.items():
        if accepted is not None:
            reporters.setdefault(accepted.proposal.id, set()).add(voter)
            if accepted.epoch != epoch:
                older.add(accepted.proposal.id)
    silent = voters - promises.keys()
    best: Accepted | None = None
    for accepted in promises.values():
        if accepted is None or (best is not None and accepted.ballot <= best.ballot):
            continue
        proposal = accepted.proposal.id
        clear = len(promises) - len(reporters[proposal]) + len(silent & refusals.get(proposal, frozenset()))
        if not is_out_of_reach(clear, len(voters), needed, is_older=proposal in older):
            best = accepted
    return best.proposal if best and best.proposal.id != NOOP else None
