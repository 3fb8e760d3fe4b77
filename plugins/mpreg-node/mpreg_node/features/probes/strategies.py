"""The strategies of a node that have stopped, or that differ from those of other members."""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from mpreg_core.ids import Family, NodeId, PoolId
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState

FOLLOWS_NS = 10 * NS_PER_S
"""Time in which a new member may still adopt the strategy that its pool has decided on."""


class Mismatch(NamedTuple):
    """A member that shares no protocol of a family with this node."""

    pool: PoolId
    node: NodeId
    family: Family
    ours: str
    theirs: str

    def describe(self, me: str) -> str:
        """Name both protocols. `me` stands for this node."""
        return f"{self.node} runs {self.theirs}, {me} {self.ours}"


def mismatches(stacks: Iterable[PoolStack]) -> Iterator[Mismatch]:
    """Yield those of the present members, unless they have just joined."""
    for stack in stacks:
        for (node, family), protocols in sorted(stack.refused.items()):
            entry = stack.table.get(node)
            if (
                entry
                and entry.member.status in ("alive", "suspect")
                and stack.state.now_ns - entry.since_ns >= FOLLOWS_NS
            ):
                yield Mismatch(stack.pool, node, family, *protocols)


def incompatible(mismatched: Iterable[Mismatch]) -> Mapping[Family, list[str]]:
    """Describe mismatches for the health checks, by family."""
    found: dict[Family, list[str]] = {}
    for it in mismatched:
        found.setdefault(it.family, []).append(f"{it.pool}: {it.describe('this node')}")
    return found


def stopped(state: NodeState) -> Mapping[Family, list[str]]:
    """The strategies that broke too often, by family. Those of a stopped node have ended with it."""
    found: dict[Family, list[str]] = {}
    for stack in state.lowest_first() if state.phase != "stopped" else ():
        for hosted in stack.hosted:
            if hosted.stopped:
                found.setdefault(hosted.part.family, []).append(f"{stack.pool}: {hosted.part.strategy}")
    return found
