"""The feature `locks`: wait queues and leases for linearizable keys."""

from mpreg_core import NodeId, PoolId, Scope, StateChanged
from mpreg_node import Feature, FeatureContext
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.registers import Decision, holder_of
from mpreg_node.features.locks.leases import Leases
from mpreg_node.features.locks.wait_queues import Lines
from mpreg_node.features.state.scopes import Scopes


class Locks(Feature):
    """Who waits for a lock, and when a lock ends by itself."""

    def __init__(self, context: FeatureContext) -> None:
        self._context = context
        self.leases = Leases(context)
        self.lines = Lines(context, self.leases)
        self.events = {StateChanged: self.lines.on_changed}
        self.timed = (self.leases, self.lines.overdue)

    @property
    def scopes(self) -> Scopes:
        """Which pool a scope means here."""
        return self._context.replication.scopes

    @property
    def node(self) -> NodeId:
        """This node."""
        return self._context.state.id

    def held(self, pool: PoolId, scope: Scope) -> dict[FullKey, Decision]:
        """The keys of a scope that end with a lease, as this node knows them."""
        return {
            full: state
            for full, state in self._context.replication.store.leased.items()
            if (full.pool, full.scope) == (pool, scope) and isinstance(state, Decision) and state.alive()
        }

    def keeper(self, scope: Scope, key: str) -> NodeId:
        """The node that keeps the line of a key, if there may be one and it is another node; else empty."""
        replication = self._context.replication
        full = replication.scopes.full(scope, key)
        if not holder_of(replication.store.state(full)):
            return ""
        decider = self._context.decisions.decider(full)
        return "" if decider == self.node else decider
