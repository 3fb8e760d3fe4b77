"""The feature `locks`: wait queues and leases for linearizable keys."""

from mpreg_core import Json, NodeId, NodeStateChanged, PoolId, Scope, StateChanged
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.registers import Decision, holder_of
from mpreg_node.features.locks.leases import LockLeases, decision_ns
from mpreg_node.features.locks.wait_queues import WaitQueues
from mpreg_node.features.spec import FeatureContext
from mpreg_node.features.state.scopes import Scopes
from mpreg_node.kernel.feature import Feature


class Locks(Feature):
    """Wait queues and leases of the locks at this node."""

    def __init__(self, context: FeatureContext) -> None:
        self._context = context
        self.leases = LockLeases(context)
        self.wait_queues = WaitQueues(context, self.leases)
        self.events = {StateChanged: self.wait_queues.on_changed, NodeStateChanged: self.wait_queues.on_node_state}
        self.timed = (self.leases, self.wait_queues.overdue)

    def start(self) -> None:
        self.leases.ages.start()

    @property
    def scopes(self) -> Scopes:
        """Resolves scopes to pools."""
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

    def below(self, scope: Scope, prefix: str) -> list[tuple[str, Json]]:
        """Return the rest of the name and the value of each key with a prefix, as this node knows them."""
        return [(it.key.removeprefix(prefix), it.value) for it in self._context.replication.entries(prefix, scope)]

    def timeout_ns(self, scope: Scope, key: str) -> int:
        """Return the timeout of a decision about a key's lease."""
        replication = self._context.replication
        held = replication.store.state(replication.scopes.full(scope, key))
        return decision_ns(held.lease if isinstance(held, Decision) else None)

    def owner(self, scope: Scope, key: str) -> NodeId:
        """Return the owner of a leased key's wait queue. Empty if that is this node, or there is no lease."""
        replication = self._context.replication
        full = replication.scopes.full(scope, key)
        if not holder_of(replication.store.state(full)):
            return ""
        decider = self._context.decisions.decider(full)
        return "" if decider == self.node else decider
