"""A member catches up before it becomes a voter, as Raft's learners do (Ongaro's thesis, 4.2.1).

The voters ask it to, with `VoterStatus.promotes`. In each round, it lists the changed keys of one of them, and fetches
those that it lacks. After a round whose decisions fit into one window, it reports that it has `caught_up`, once they
are on its disk. That also shows that the voters reach it. Its state transfer is then short, because it leaves out what
the rounds have brought.

Safety does not depend on the report: a voter is still active only after the state transfer.
"""

from mpreg_consensus_quorum.fetcher import Fetcher
from mpreg_consensus_quorum.reader import Reader
from mpreg_consensus_quorum.state import PaxosState
from mpreg_core import NS_PER_S, NodeId

SILENT_NS = 6 * NS_PER_S
"""Another voter becomes the source if this one has not repeated its request for so long."""


class Learner:
    """The rounds of this member. `askers` are the voters that await its report."""

    def __init__(self, state: PaxosState, reader: Reader, fetcher: Fetcher) -> None:
        self._state = state
        self._reader = reader
        self._fetcher = fetcher
        self.askers: set[NodeId] = set()
        self._source: NodeId = ""
        self._asked_ns = self._fetched_bytes = 0  # by the source, and before this round
        self._goal: tuple[int, int] | None = None  # the source's cursor at the end of this round's list
        self._token: int | None = None  # of the last record of a round that was short enough

    def on_request(self, now_ns: int, voter: NodeId) -> None:
        """Begin a round, or repeat its request."""
        if not self.askers or now_ns - self._asked_ns >= SILENT_NS:
            self._source = voter
            self._begin_round()
        elif voter == self._source:
            self._reader.list_keys(voter)
        self.askers.add(voter)
        if voter == self._source:
            self._asked_ns = now_ns

    def on_ready(self) -> None:
        """Begin anew in this configuration, unless it has made this member a voter."""
        if self._state.is_voter:
            self.askers.clear()
        elif voters := self.askers & self._state.voter_set.ids:
            self._source = self._source if self._source in voters else min(voters)
            self._begin_round()

    def on_listed(self, voter: NodeId, cursor: tuple[int, int]) -> None:
        """Note that a voter has listed its keys up to a cursor."""
        if voter == self._source and self._goal is None:
            self._goal = cursor

    def advance(self) -> list[NodeId]:
        """End the round if its keys are here. Return the voters to tell that this member has caught up."""
        if self._goal is None or self._state.is_paused or self._reader.held(self._source) < self._goal:
            return []
        if self._token is None:
            if self._fetcher.fetched_bytes - self._fetched_bytes > self._fetcher.window_bytes(self._source):
                self._begin_round()
                return []
            self._state.out.flush()
            self._token = self._state.out.last_token()
        if not self._state.out.is_durable(self._token):
            return []
        askers, self.askers = sorted(self.askers), set()
        return askers

    def _begin_round(self) -> None:
        self._goal, self._token, self._fetched_bytes = None, None, self._fetcher.fetched_bytes
        self._reader.list_keys(self._source)
