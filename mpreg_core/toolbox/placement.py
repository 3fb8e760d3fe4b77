"""Placement of voters by failure domain: no domain holds more votes than a quorum can do without."""

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence

from mpreg_core.ids import NodeId


class Placement:
    """Chooses voters for an engine. `quorum_of` gives the quorum size for a number of voters.

    Set `domains` from `Voters.domains`. Members that it lacks count as one domain.
    """

    def __init__(self, voters_max: int, quorum_of: Callable[[int], int]) -> None:
        self._voters_max = voters_max
        self._quorum_of = quorum_of
        self.domains: Mapping[NodeId, str] = {}

    def choose(self, candidates: Sequence[NodeId], gone: Collection[NodeId] = ()) -> tuple[NodeId, ...]:
        """Return the most candidates that keep a quorum after the loss of any one domain, sorted. Empty if none do.

        Earlier candidates are preferred, and those that are not `gone` must be a quorum. List the current voters first:
        then a choice changes only to get larger, even if members disagree on the other candidates.
        """
        if not self.domains:
            return ()
        counts, ranks = Counter[str](), dict[NodeId, int]()  # a candidate's rank within its domain, from 1
        for node in dict.fromkeys(candidates):
            domain = self.domains.get(node, "")
            ranks[node] = counts[domain] = counts[domain] + 1
        for size in range(min(len(ranks), self._voters_max), 0, -1):
            spare = size - self._quorum_of(size)
            chosen = [node for node, rank in ranks.items() if rank <= spare][:size]
            if len(chosen) == size and sum(node in gone for node in chosen) <= spare:
                return tuple(sorted(chosen))
        return ()

    def needs(self, voters: Sequence[NodeId], others: Sequence[NodeId]) -> bool:
        """True if the loss of a domain would leave the voters without a quorum, and a choice with the others not."""
        return len(self.choose(voters)) < len(voters) and bool(self.choose([*voters, *others]))
