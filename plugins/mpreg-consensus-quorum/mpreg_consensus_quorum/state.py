"""State shared by the acceptor, the proposer, the reader and the reconfiguration of one node."""

from collections import Counter
from collections.abc import Callable, Sequence
from random import Random

from mpreg_consensus_quorum.ledger import Ledger
from mpreg_consensus_quorum.messages import ConfigId, VoterConfig, is_internal
from mpreg_consensus_quorum.options import QuorumOptions
from mpreg_consensus_quorum.outbox import Outbox
from mpreg_consensus_quorum.pings import Pings
from mpreg_consensus_quorum.tracker import Status, Tracker
from mpreg_consensus_quorum.voter_set import VoterSet
from mpreg_core import NS_PER_MS, Backoff, Decided, NodeId, Proposal, ns
from mpreg_core.toolbox import Timers, is_compaction_due

AHEAD_MS_MAX = 100 * 365 * 24 * 3600 * 1000
"""Maximum by which a received round, instance or time may exceed the wall clock in ms.

These numbers count attempts and decisions, or are times, so a correct one is far below the limit even if this node's
clock is wrong. The limit grows with time, so a member that sends the highest valid number blocks nothing for long.
"""

WRITE_NS = 100 * NS_PER_MS
"""Maximum time that a learned decision waits to share a journal write with another record."""

_BACKOFF_FACTOR = Backoff(1, 8)


class PaxosState:
    """The shared state of one Paxos node, and the operations that several roles need."""

    def __init__(self, me: NodeId, boot: int, rng: Random, options: QuorumOptions, ledger: Ledger, out: Outbox) -> None:
        self.me = me
        self.boot = boot
        """The number of this process run. It grows with each restart."""
        self.number_max = 0
        """The highest number that a received message may carry now (see `AHEAD_MS_MAX`)."""
        self.is_replaying = True
        """True until the journal's decisions have been reported to the node. No role is active before."""
        self.is_closing = False
        """True once the pool is changing its engine. This node then starts no more proposals."""
        self.rng = rng
        self.ledger = ledger
        self.out = out
        self.pings = Pings(out)
        self.voter_set = VoterSet(me, options.threshold)
        self.learners: Sequence[NodeId] = ()
        """Members that get each commit whether they vote or not: placement must not delay their jobs and locks."""
        self.early: set[NodeId] = set()
        """Proposers whose requests came before this voter was active in their configuration."""
        self.tracker = Tracker(options.max_proposals, options.threshold)
        self.timers = Timers[tuple[str, str]]()
        self.drops: Counter[str] = Counter()
        self.retry_ns = ns(options.retry_interval)
        self.recovery_ns = ns(options.proposal_timeout)
        self.phase_ns = self._last_phase_ns = 0
        self.open_max = options.max_proposals
        self.voters_max = options.voters_max
        self.starts_alone = options.starts_alone
        self.is_auto_voting = options.voting == "auto"
        self.reconcile: Callable[[NodeId, ConfigId], None] = lambda sender, config_id: None
        """Handles a sender with another configuration. Set by `Reconfiguration`."""
        self.accepts_config: Callable[[int, VoterConfig, NodeId], bool] = lambda now_ns, voter_config, sender: False
        """True if this node votes for a proposed configuration. Set by `Reconfiguration`."""

        self.accepts_end: Callable[[Proposal], bool] = lambda proposal: False
        """True if this node votes for a closing record. Set by `Closure`."""
        self.accepts_compaction: Callable[[Proposal], bool] = lambda proposal: False
        """True if this node votes for a compaction plan. Set by `Compaction`."""

    def is_frozen(self, key: str) -> bool:
        """True if this node neither proposes nor votes on a key, because of closing or a compaction."""
        return (self.ledger.config.closes or self.is_paused) and not is_internal(key)

    @property
    def is_paused(self) -> bool:
        """True from the configuration that starts a compaction until the compaction is applied here."""
        return self.ledger.generation < self.ledger.config.generation

    @property
    def wants_compaction(self) -> bool:
        """True if the next configuration should start a compaction."""
        ledger = self.ledger
        is_held_up = self.is_paused or self.is_closing or ledger.config.closes
        return not is_held_up and is_compaction_due(len(ledger.tombstones), len(ledger.slots))

    @property
    def forgetful(self) -> set[NodeId]:
        """The voters known to have lost their state."""
        return self.voter_set.forgot | ({self.me} if self.ledger.config.is_forgetful(self.me) else set())

    @property
    def is_voter(self) -> bool:
        """True if this node's vote counts."""
        return self.me in self.voter_set.ids

    def drop(self, reason: str) -> None:
        """Count a message or call that had no effect."""
        self.drops[reason] += 1

    def backoff_ns(self, base_ns: int, attempts: int) -> int:
        """Return an exponential backoff: up to eight times `base_ns`, with 25 % jitter."""
        doubled = base_ns * _BACKOFF_FACTOR.delay(attempts)
        return max(1, round(doubled * self.rng.uniform(0.75, 1.25)))

    def on_phase_done(self, took_ns: int) -> None:
        """Measure how long a quorum takes to respond. Of two samples the shorter counts: one may include an outage."""
        self.phase_ns, self._last_phase_ns = min(took_ns, self._last_phase_ns, self.recovery_ns), took_ns

    def patience_ns(self, base_ns: int, attempts: int) -> int:
        """Return a backoff. It lasts at least two phases, or proposers would preempt each other forever."""
        if 2 * self.phase_ns <= base_ns:
            return self.backoff_ns(base_ns, attempts)
        return max(self.backoff_ns(base_ns, attempts), round(2 * self.phase_ns * self.rng.uniform(1, 1.5)))

    def end(self, now_ns: int, proposal: Proposal, status: Status, votes: dict[NodeId, bool], index: int = 0) -> None:
        """Record the outcome of a proposal and emit `Decided`."""
        assert status != "pending"
        self.timers.cancel(("proposal", proposal.id))
        voter_set = self.voter_set
        tracked = self.tracker.end(now_ns, proposal, status, votes)
        tracked.needed, tracked.voters = voter_set.needed, len(voter_set.ids)
        made = proposal.id, proposal.key, proposal.value, proposal.proposer
        self.out.emit(Decided(*made, status, dict(tracked.votes), index, proposal.created_ms))
