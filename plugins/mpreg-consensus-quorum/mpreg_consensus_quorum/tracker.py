"""Pending and recently finished proposals, for operators."""

from collections import OrderedDict
from collections.abc import Iterable, Mapping, Sequence
from typing import Literal

from mpreg_core import NodeId, Proposal, ProposalView

Status = Literal["pending", "committed", "rejected", "timeout"]


class Tracked:
    """One proposal. `needed` and `voters` are from the time when it was first seen, or when it finished."""

    __slots__ = ("ended_ns", "needed", "proposal", "status", "voters", "votes")

    def __init__(self, proposal: Proposal, needed: int, voters: int) -> None:
        self.proposal = proposal
        self.needed = needed
        self.voters = voters
        self.status: Status = "pending"
        self.votes: dict[NodeId, bool] = {}
        self.ended_ns: int | None = None


class Tracker:
    """Holds up to `size` proposals. The oldest finished one is evicted; if all are pending, no more are added."""

    def __init__(self, size: int, threshold: float) -> None:
        self._size = size
        self._threshold = threshold
        self._open: OrderedDict[str, Tracked] = OrderedDict()
        self._ended: OrderedDict[str, Tracked] = OrderedDict()

    @property
    def open_count(self) -> int:
        """Proposals that are pending here."""
        return len(self._open)

    def get(self, proposal: str) -> Tracked | None:
        """The proposal of that id, open or ended."""
        return self._open.get(proposal) or self._ended.get(proposal)

    def add(self, proposal: Proposal, needed: int, voters: int) -> bool:
        """Track a proposal that is not known yet; False if it is, or if there is no place."""
        if proposal.id in self._open or proposal.id in self._ended or len(self._open) >= self._size:
            return False
        self._open[proposal.id] = Tracked(proposal, needed, voters)
        self._trim()
        return True

    def vote(self, proposal: str, voter: NodeId, yes: bool) -> None:
        """Record a vote on a pending proposal."""
        tracked = self._open.get(proposal)
        if tracked is not None:
            tracked.votes[voter] = yes

    def end(self, now_ns: int, proposal: Proposal, status: Status, votes: Mapping[NodeId, bool]) -> Tracked:
        """Record the outcome of a proposal, even of one that was not tracked."""
        known = self._open.pop(proposal.id, None) or self._ended.pop(proposal.id, None)
        tracked = known or Tracked(proposal, 0, 0)
        tracked.status = status
        tracked.votes.update(votes)
        tracked.ended_ns = now_ns
        self._ended[proposal.id] = tracked
        if known is None:
            self._trim()
        return tracked

    def keep(self, proposals: Iterable[Proposal], needed: int, voters: int) -> None:
        """Replace the pending proposals with these."""
        self._open = OrderedDict((each.id, Tracked(each, needed, voters)) for each in proposals)
        for _ in self._open:
            self._trim()

    def views(self) -> Sequence[ProposalView]:
        """All of them, ended ones first, oldest first."""
        return [
            ProposalView(t.proposal, t.status, dict(t.votes), t.needed, t.voters, t.ended_ns, self._threshold)
            for t in (*self._ended.values(), *self._open.values())
        ]

    def _trim(self) -> None:
        """Make room for the one that was just added."""
        if self._ended and len(self._ended) + len(self._open) > self._size:
            self._ended.popitem(last=False)
