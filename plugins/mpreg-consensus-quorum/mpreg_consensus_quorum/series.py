"""A series: proposals of this node that follow each other closely, while no other member proposes or reads.

In a series, the proposer saves messages in two ways. To Paxos, both are only late or lost messages.

- A `Commit` waits for the next message to its receiver, for `HOLD_NS` at most.
- An `Accept` of round 0 goes only to the quorum that responded first when all voters were last asked ("thrifty" in
  Moraru, Andersen and Kaminsky 2013, "There Is More Consensus in Egalitarian Parliaments"). The other voters get it if
  that quorum is late. Otherwise they only learn the decision.
"""

from collections.abc import Set

from mpreg_consensus_quorum.messages import Commit
from mpreg_consensus_quorum.state import PaxosState
from mpreg_core import NS_PER_MS, NodeId

HOLD_NS = 4 * NS_PER_MS
"""Maximum delay of a `Commit`. A proposal that comes later than this after a decision follows a pause."""

SERIES_MIN, SERIES_MAX = 8, 32
"""Proposals before a series begins, and the most that count. Each `HOLD_NS` of a pause takes `SERIES_MIN` away.

So a series survives a short pause, and a writer that awaits each write at another member is seldom delayed.
"""

HEDGE_NS = 10 * NS_PER_MS
"""Time that the preferred quorum gets beyond two measured phases, before the other voters are asked."""

PREFER_NS = 100 * NS_PER_MS
"""Interval at which one proposal goes to all voters, to find the fastest. No proposal waits longer for the others."""


class Series:
    """Detects a series. `preferred` are the other voters of the fastest quorum, or empty if that is not known."""

    def __init__(self, state: PaxosState) -> None:
        self._state = state
        self.preferred: tuple[NodeId, ...] = ()
        self._rest: tuple[NodeId, ...] = ()  # the other receivers of a commit
        self._length = self._chosen_ns = self._ask_all_ns = 0

    @property
    def is_running(self) -> bool:
        """True if another proposal is likely to follow at once, and the pool allows a series."""
        return self._length > SERIES_MIN and self._state.is_auto_voting

    def on_proposal(self, now_ns: int, *, is_concurrent: bool) -> None:
        """Count a new proposal of this node."""
        pauses = 0 if is_concurrent else (now_ns - self._chosen_ns) // HOLD_NS
        self._length = max(1, self._length - pauses * SERIES_MIN) if pauses else min(self._length + 1, SERIES_MAX)

    def on_chosen(self, now_ns: int, fastest: Set[NodeId] | None) -> None:
        """Note a decision of this proposer. `fastest` is its quorum, if all voters were asked."""
        state, self._chosen_ns = self._state, now_ns
        if fastest is None or not self.is_running:
            return
        preferred = tuple(sorted(fastest - {state.me}))
        rest = tuple(sorted({*state.voter_set.others, *state.learners} - {*fastest, state.me}))
        if (preferred, rest) != (self.preferred, self._rest):
            state.out.release()  # or later commits could overtake the held ones
            self.preferred, self._rest = preferred, rest

    def end(self) -> None:
        """Send the held commits, and ask all voters again."""
        if self._length:
            self._length, self.preferred = 0, ()
            self._state.out.release()

    def hold(self, now_ns: int, commit: Commit) -> bool:
        """Send a commit with the next message to each voter and learner. Outside a series, only return False."""
        if not (self.preferred and self.is_running):
            return False
        self._state.out.hold(self.preferred, commit, now_ns + HOLD_NS)
        if self._rest:
            self._state.out.hold(self._rest, commit, now_ns + HOLD_NS)
        return True

    def next_hedge_ns(self, now_ns: int) -> int:
        """Return for how long the next `Accept` goes only to the `preferred` voters; 0 if it goes to all at once."""
        if not (self.preferred and self.is_running):
            return 0
        if now_ns >= self._ask_all_ns:
            self._ask_all_ns = now_ns + PREFER_NS
            return 0
        hedge_ns = HEDGE_NS + 2 * self._state.phase_ns
        return hedge_ns if hedge_ns <= PREFER_NS and len(self.preferred) < len(self._state.voter_set.others) else 0
