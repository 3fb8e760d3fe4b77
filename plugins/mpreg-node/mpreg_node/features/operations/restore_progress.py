"""Reports a member that may lack keys of a restored pool. It may vote already: no engine has those."""

from collections.abc import Iterator

from mpreg_node.crdt.restore import RESTORED
from mpreg_node.features.operations.finding import Finding
from mpreg_node.features.operations.kinds import finding_of
from mpreg_node.features.spec import FeatureContext


def incomplete_replicas(context: FeatureContext) -> Iterator[Finding]:
    """Yield a finding for each such pool of this node. It is critical if it waits for a hub that is away."""
    state, replication = context.state, context.replication
    marks = replication.scopes.everywhere(RESTORED)
    for pool in state.deciding:
        if incomplete := [mark for mark in marks if mark.pool == pool and replication.restores.is_incomplete(mark)]:
            is_critical = any(map(replication.restores.is_source_away, incomplete))
            yield finding_of("incomplete_replica", state.id, state.wall_ms, is_critical=is_critical, pool=pool)
