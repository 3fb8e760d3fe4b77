"""How many nodes the federation has, and how many are well. Global and regional hubs know, and tell the pools below."""

from functools import partial
from typing import NamedTuple

from mpreg_core import NS_PER_S
from mpreg_core.frames.numbers import Natural
from mpreg_node import Feature
from mpreg_node.features.notices import Notice, Notices, is_present
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round

CENSUS = "n"
"""The gossip topic."""

ROUND_NS = 5 * NS_PER_S
"""How often a hub counts, and tells the pool below if that is news."""


class CensusNotice(Notice, frozen=True, array_like=True):
    """What a hub tells the pool that it leads. Of other members, the notice is empty."""

    nodes: Natural = 0
    well: Natural = 0


class Heard(NamedTuple):
    """A notice as it came."""

    record: CensusNotice


class Census(Feature):
    """Only the notice of this node's own hub counts."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._notices = Notices(state, CENSUS, CensusNotice, Heard, lambda: None)
        self.items = self._notices.items
        self.timed = (Round(state, lambda: ROUND_NS, self._tell),)

    def _tell(self) -> None:
        pool = self._state.stack_of(self._state.lower)
        if pool is not None:
            nodes, well = self.count()
            self._notices.tell(pool, partial(CensusNotice, nodes=nodes, well=well))

    def count(self) -> tuple[int, int]:
        """The nodes of the federation that have not left, and those of them that are well."""
        state, pool = self._state, self._state.upper_stack()
        if pool is not None and pool.tier != "global" and state.parent is not None and is_present(pool, state.parent):
            told = self._notices.of(pool).get(state.parent)
            if told is not None:
                return told.record.nodes, told.record.well
        return count_known(state)


def count_known(state: NodeState) -> tuple[int, int]:
    """The same of the nodes that this one knows."""
    present, failed = state.known_nodes()
    members = [member for node in present if (member := state.member(node)) is not None]
    ill = [each for each in members if each.status == "suspect" or (each.status == "alive" and each.draining)]
    return len(present) + len(failed), len(present) - len(ill)
