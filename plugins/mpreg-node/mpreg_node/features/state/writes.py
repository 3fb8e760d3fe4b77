"""An eventual write, from its arguments to the entry that its writer gets. It is a matter of this node alone."""

from msgspec import structs

from mpreg_client.wire.services import Window
from mpreg_core.api.messages import Json
from mpreg_core.api.state import PolicyName, Scope, StateEntry
from mpreg_node.crdt.clock import Stamp
from mpreg_node.features.state.leases import EventualLeases
from mpreg_node.features.state.replication import Replication


class EventualWrites:
    """Applies the writes of programs and clients. The caller waits until they are durable."""

    def __init__(self, replication: Replication, leases: EventualLeases) -> None:
        self._replication = replication
        self._leases = leases

    def put(
        self,
        key: str,
        value: Json,
        scope: Scope,
        policy: PolicyName | None,
        ttl_s: float | None,
        ephemeral: bool,
        window: Window | None,
    ) -> tuple[StateEntry, Stamp]:
        """Write a key. Return its entry, and its stamp if the write has a window.

        Raises as `Replication.put` and `EventualLeases.lease`; then nothing has changed.
        """
        replication, lease = self._replication, self._leases.lease(ttl_s, ephemeral=ephemeral)
        entry = replication.put(key, value, scope, policy, None, lease, window)
        self._leases.hold(scope, key, value, lease)
        if note := replication.scopes.cut_off(scope):
            entry = structs.replace(entry, note=note)
        return entry, self._stamp(key, scope, window)

    def delete(self, key: str, scope: Scope, window: Window | None) -> tuple[int, Stamp]:
        """Remove a key. Return the revision, and the stamp as `put` does. Raises as `Replication.delete`."""
        return self._replication.delete(key, scope, None, window), self._stamp(key, scope, window)

    def _stamp(self, key: str, scope: Scope, window: Window | None) -> Stamp:
        return 0 if window is None else self._replication.store.stamp(self._replication.scopes.full(scope, key))
