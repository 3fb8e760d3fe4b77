"""Reports a member that is still fetching the keys of a restored pool. It may vote already: no engine has those."""

from collections.abc import Iterator

from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.restore import RESTORED
from mpreg_node.features.operations.finding import Finding
from mpreg_node.features.operations.kinds import finding_of
from mpreg_node.features.spec import FeatureContext


def incomplete_replicas(context: FeatureContext) -> Iterator[Finding]:
    """Yield a finding for each restored pool in which this node's gossip has a backlog."""
    state, store = context.state, context.replication.store
    for stack in state.lowest_first():
        if store.payload(full_key("pool", stack.pool, RESTORED)) and stack.repair_bytes():
            yield finding_of("incomplete_replica", state.id, state.wall_ms, pool=stack.pool)
