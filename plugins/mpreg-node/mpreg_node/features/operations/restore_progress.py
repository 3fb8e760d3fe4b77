"""Reports a member that may lack keys of a restored pool. It may vote already: no engine has those."""

from collections.abc import Iterator

from mpreg_node.crdt.restore import RESTORED
from mpreg_node.features.operations.finding import Finding
from mpreg_node.features.operations.kinds import finding_of
from mpreg_node.features.spec import FeatureContext


def incomplete_replicas(context: FeatureContext) -> Iterator[Finding]:
    """Yield a finding for each such pool of this node."""
    state, replication = context.state, context.replication
    marks = filter(replication.restores.is_incomplete, replication.scopes.everywhere(RESTORED))
    for pool in dict.fromkeys(mark.pool for mark in marks):
        yield finding_of("incomplete_replica", state.id, state.wall_ms, pool=pool)
