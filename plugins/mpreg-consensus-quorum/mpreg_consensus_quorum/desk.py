"""What the roles of one node share: a voter, a proposer and a reader sit at one desk."""

from collections import Counter
from collections.abc import Callable
from random import Random

from mpreg_consensus_quorum.electorate import Electorate
from mpreg_consensus_quorum.ledger import Ledger
from mpreg_consensus_quorum.messages import Decision, Roll, Stamp, is_own
from mpreg_consensus_quorum.options import QuorumOptions
from mpreg_consensus_quorum.out import Out
from mpreg_consensus_quorum.tracker import Status, Tracker
from mpreg_core import NS_PER_MS, Decided, NodeId, Proposal, ns
from mpreg_core.toolbox import Timers, is_compaction_due

AHEAD_MS_MAX = 100 * 365 * 24 * 3600 * 1000
"""A number that another member names is at most so far ahead of the clock.

Numbers count attempts and decisions, or are times, so an honest one is far below that, also if this node's clock was
wrong. And if a member names the highest one, there is a higher one a moment later: it blocks nothing for good.
"""

WRITE_NS = 100 * NS_PER_MS
"""A decision waits at most so long for a record that it can be written with."""

_BACKOFF_DOUBLINGS_MAX = 3


class Desk:
    """The shared state, and what more than one role does with it."""

    def __init__(self, me: NodeId, boot: int, rng: Random, options: QuorumOptions, ledger: Ledger, out: Out) -> None:
        self.me = me
        self.boot = boot
        self.number_max = 0  # what another member may name now
        self.is_held = True  # until the node was told what it knew in its earlier lives
        self.is_closing = False  # this node proposes nothing more
        self.rng = rng
        self.ledger = ledger
        self.out = out
        self.electorate = Electorate(me, options.threshold)
        self.tracker = Tracker(options.max_proposals, options.threshold)
        self.timers = Timers[tuple[str, str]]()
        self.drops: Counter[str] = Counter()
        self.retry_ns = ns(options.retry_interval)
        self.recovery_ns = ns(options.proposal_timeout)
        self.open_max = options.max_proposals
        self.voters_max = options.voters_max
        self.starts_alone = options.starts_alone
        self.votes_alone = options.voting == "auto"
        self.compare: Callable[[NodeId, Stamp], None] = lambda sender, stamp: None
        """What follows from another node's counting other voters; the seating sets it."""
        self.agrees: Callable[[int, Roll, NodeId], bool] = lambda now_ns, roll, sender: False
        """True if this node votes for a member's list of voters; the seating sets it."""

        self.agrees_to_end: Callable[[Proposal], bool] = lambda proposal: False
        """True if this node votes for an end of the engine; the closing sets it."""
        self.agrees_to_compact: Callable[[Proposal], bool] = lambda proposal: False
        """True if this node votes for a compaction; the compaction sets it."""

    def is_over(self, key: str) -> bool:
        """True if this node neither proposes nor votes about a key: for good, or during a compaction."""
        return (self.ledger.seat.closes or self.is_paused) and not is_own(key)

    @property
    def is_paused(self) -> bool:
        """True from the list of voters that begins a compaction until that has taken effect here."""
        return self.ledger.generation < self.ledger.seat.generation

    @property
    def wants_compaction(self) -> bool:
        """True if the next list of voters should begin a compaction."""
        ledger = self.ledger
        is_held_up = self.is_paused or self.is_closing or ledger.seat.closes or self.electorate.cannot_compact
        return not is_held_up and is_compaction_due(len(ledger.tombstones), len(ledger.slots))

    @property
    def forgetful(self) -> set[NodeId]:
        """The voters that lost their memory, as far as this node knows."""
        return self.electorate.forgot | ({self.me} if self.ledger.seat.is_forgetful(self.me) else set())

    @property
    def is_voter(self) -> bool:
        """True if this node's vote counts."""
        return self.me in self.electorate.ids

    def drop(self, reason: str) -> None:
        """Count a message or call that had no effect."""
        self.drops[reason] += 1

    def note(self, now_ns: int, decision: Decision) -> None:
        """Have a decision written, which nobody waits for."""
        self.out.note(decision)
        if ("write", "") not in self.timers:
            self.timers.set(("write", ""), now_ns + WRITE_NS)

    def wait_ns(self, base_ns: int, attempts: int) -> int:
        """How long to wait for the next try: doubled each time up to eight times `base_ns`, give or take a quarter."""
        doubled = base_ns << min(attempts, _BACKOFF_DOUBLINGS_MAX)
        return max(1, round(doubled * self.rng.uniform(0.75, 1.25)))

    def end(self, now_ns: int, proposal: Proposal, status: Status, votes: dict[NodeId, bool], index: int = 0) -> None:
        """A proposal's end here: tell the node."""
        assert status != "pending"
        self.timers.cancel(("proposal", proposal.id))
        electorate = self.electorate
        tracked = self.tracker.end(now_ns, proposal, status, votes)
        tracked.needed, tracked.voters = electorate.needed, len(electorate.ids)
        made = proposal.id, proposal.key, proposal.value, proposal.proposer
        self.out.emit(Decided(*made, status, dict(tracked.votes), index, proposal.created_ms))
