"""The node's side of a plugin's listener, such as DNS: the shared catalog cache, a health check and counters."""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import anyio

from mpreg_client.runtime.teardown import only
from mpreg_client.wire.services import ClustersCall
from mpreg_core.api.clusters import Cluster, Registrant
from mpreg_core.api.node import Check, NodeApi
from mpreg_core.names import Endpoint
from mpreg_node.access.enforcement import Access
from mpreg_node.api.access.registration_access import registrant_of
from mpreg_node.api.catalog.cache import CatalogCache
from mpreg_node.api.running_node import RunningNode
from mpreg_node.kernel.context import CounterKey

FIRST_READ_S = 1.0
"""Time that a starting listener waits for the catalog. If that takes longer, its first queries fail."""


@dataclass(slots=True)
class Listener:
    """A running listener. It sets `endpoint` once it is bound, and `counters` to the source of its metrics."""

    catalog: CatalogCache
    endpoint: Endpoint | None = None
    counters: Callable[[], Mapping[CounterKey, float]] = dict
    _node: RunningNode = field(init=False, repr=False, compare=False)

    @property
    def roles_version(self) -> object:
        """A value that differs after a reload has changed the node's roles. Drop what was cached for callers then."""
        return self._node.plan.config.security.authorization

    @property
    def is_node_ready(self) -> bool:
        """True if the node accepts requests, and all its services have started. A later outage does not count."""
        return self._node.has_served and self._node.ready()

    async def authorize(self, access: Access, instance: Cluster | str) -> Registrant | None:
        """Raise `ForbiddenError` unless a caller may register an instance, or change the one with this id.

        Register the instance with the result as its `registrant`, or it counts as an operator's.
        It may raise `NotFoundError` for an unknown id, and `UnavailableError` if a hub does not respond.
        """
        call = (
            ClustersCall("deregister", id=instance) if isinstance(instance, str) else ClustersCall("register", instance)
        )
        await self._node.registrations.authorize(access, call)
        return registrant_of(access)

    def check(self, others: Mapping[str, Check]) -> Check:
        """Return its health: degraded while its answers are incomplete, unhealthy while it has none.

        :meta private:
        """
        catalog, details = self.catalog, {"listening": str(self.endpoint or ""), "services": len(self.catalog.services)}
        if catalog.is_stale:
            return Check("unhealthy", {**details, "reasons": [f"the catalog is stale: {catalog.error}"]})
        if catalog.unreachable:
            reason = f"the catalog is incomplete: no response from {', '.join(catalog.unreachable[:8])}"
            return Check("degraded", {**details, "reasons": [reason], "nodes": list(catalog.unreachable[:8])})
        return Check("healthy", details)


@asynccontextmanager
async def listening(node: NodeApi, name: str) -> AsyncIterator[Listener]:
    """Follow the catalog, and report the listener as the health check `name`.

    `name` must be that of the service. Until the service has reported its start, the node overrides that check.
    """
    assert isinstance(node, RunningNode)
    listener = Listener(node.catalog_cache)
    listener._node = node
    try:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(listener.catalog.run)
            with anyio.move_on_after(FIRST_READ_S):
                await listener.catalog.sweep()
            node.listeners[name] = listener
            yield listener
            tasks.cancel_scope.cancel()
    except Exception as group:
        error = only(group) or group
        raise error from error.__cause__
