"""The finding that nodes of an older release do not know all queue groups."""

from collections.abc import Iterator

from mpreg_core.limits import INTEREST_GROUPS_MAX
from mpreg_node.features.operations.finding import Finding
from mpreg_node.features.operations.kinds import finding_of
from mpreg_node.features.spec import FeatureContext


def truncated_groups(context: FeatureContext) -> Iterator[Finding]:
    """One finding for each pool of this node in which the limit of such nodes is reached."""
    for stack in context.state.lowest_first():
        if nodes := context.messages.fanout.propagation.truncated(stack):
            wall_ms, names = context.state.wall_ms, ", ".join(nodes)
            yield finding_of("queue_groups_truncated", stack.pool, wall_ms, limit=INTEREST_GROUPS_MAX, names=names)
