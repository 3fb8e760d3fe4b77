"""The finding that nodes of an older release do not know all queue groups."""

from collections.abc import Iterator

from mpreg_core.limits import INTEREST_GROUPS_MAX
from mpreg_node.features.operations.findings import Finding, shortened
from mpreg_node.features.spec import FeatureContext


def truncated_groups(context: FeatureContext) -> Iterator[Finding]:
    """One finding for each pool of this node in which the limit of such nodes is reached."""
    for stack in context.state.lowest_first():
        if nodes := context.messages.fanout.propagation.truncated(stack):
            what = (
                f"pool {stack.pool} has nodes of an older release, which know at most {INTEREST_GROUPS_MAX} queue "
                f"subscriptions behind a member; there are more, or may be, behind {', '.join(nodes)}"
            )
            yield Finding("queue_groups_truncated", stack.pool, shortened(what), context.state.wall_ms)
