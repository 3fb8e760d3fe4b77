"""Counts the federation's nodes, and the healthy ones. Global and regional hubs publish the counts downwards."""

from functools import partial
from typing import NamedTuple

from mpreg_core import NS_PER_S
from mpreg_core.frames.numbers import Natural
from mpreg_node.features.shared.notices import Notice, Notices, is_present
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round

CENSUS = "n"
"""The gossip topic."""

ROUND_NS = 5 * NS_PER_S
"""Interval between counts. A hub publishes only a changed count."""


class CensusNotice(Notice, frozen=True, array_like=True):
    """A hub's counts for the pool that it leads. Other members' notices are empty."""

    nodes: Natural = 0
    healthy: Natural = 0


class ReceivedCensus(NamedTuple):
    """A notice as it came."""

    record: CensusNotice


class Census(Feature):
    """Publishes and reads the counts. Only the notice of this node's own hub is used."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._notices = Notices(state, CENSUS, CensusNotice, ReceivedCensus, lambda: None)
        self.items = self._notices.items
        self.timed = (Round(state, lambda: ROUND_NS, self._publish),)

    def _publish(self) -> None:
        pool = self._state.stack_of(self._state.lower)
        if pool is not None:
            nodes, healthy = self.count()
            self._notices.tell(pool, partial(CensusNotice, nodes=nodes, healthy=healthy))

    def count(self) -> tuple[int, int]:
        """Return the number of nodes that have not left the federation, and of the healthy ones."""
        state, pool = self._state, self._state.upper_stack()
        if pool is not None and pool.tier != "global" and state.parent is not None and is_present(pool, state.parent):
            notice = self._notices.of(pool).get(state.parent)
            if notice is not None:
                return notice.record.nodes, notice.record.healthy
        return count_known(state)


def count_known(state: NodeState) -> tuple[int, int]:
    """Return the same counts for the nodes that this node knows."""
    present, failed = state.known_nodes()
    members = [member for node in present if (member := state.member(node)) is not None]
    unhealthy = [each for each in members if each.status == "suspect" or (each.status == "alive" and each.draining)]
    return len(present) + len(failed), len(present) - len(unhealthy)
