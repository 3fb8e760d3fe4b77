"""Which member bootstraps a pool: the one with the lowest id, unless nobody can reach it.

A member behind a firewall sends queries, but gets no response, and so never bootstraps. If only the engine's port is
closed, the failure detector sees nothing. The other members' engines notice it: that member keeps querying, and never
responds to their queries.
"""

from collections.abc import Iterable

from mpreg_core.ids import NodeId
from mpreg_core.units import NS_PER_S

UNREACHABLE_NS = 8 * NS_PER_S
"""A member that has queried for so long would have bootstrapped by now, if a majority could reach it."""

QUERYING_NS = 2 * NS_PER_S
"""A member without a further query in this time may have found a pool."""

RECOVERIES_MAX = 16


def are_founded_apart(one_ms: int, other_ms: int) -> bool:
    """False if one of two engines with these founding times is the other after recoveries, each of which is 1 less."""
    return abs(one_ms - other_ms) > RECOVERIES_MAX or one_ms == other_ms


class FounderChoice:
    """The queries and responses that a member gets while it has no pool's state. Those in `reached` have responded."""

    def __init__(self) -> None:
        self.reached: set[NodeId] = set()
        self._queried_ns: dict[NodeId, tuple[int, int]] = {}  # the first and the last query without a pause

    def on_query(self, now_ns: int, sender: NodeId) -> None:
        """Note the query of a member that has no state either."""
        first_ns = self._queried_ns[sender][0] if self.is_querying(now_ns, sender) else now_ns
        self._queried_ns[sender] = first_ns, now_ns

    def is_querying(self, now_ns: int, member: NodeId) -> bool:
        """True if a member has just shown by a query that it has no state."""
        return member in self._queried_ns and now_ns - self._queried_ns[member][1] < QUERYING_NS

    def founder(self, now_ns: int, present: Iterable[NodeId]) -> NodeId | None:
        """Return the member that is to bootstrap. This node must query that one, so that it can be `reached`."""
        return min((it for it in present if not self._is_unreachable(now_ns, it)), default=None)

    def _is_unreachable(self, now_ns: int, member: NodeId) -> bool:
        if member in self.reached or not self.is_querying(now_ns, member):
            return False
        return now_ns - self._queried_ns[member][0] >= UNREACHABLE_NS
