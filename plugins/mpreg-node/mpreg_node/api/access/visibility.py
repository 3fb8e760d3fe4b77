"""The catalog and the registry as one caller may see them: only the services that it may call or serve."""

from collections.abc import Iterable, Sequence
from typing import cast

import anyio
from msgspec import structs

from mpreg_client.wire.catalog import SERVICES_LISTED, CatalogCall
from mpreg_core.api.catalog import Catalog, InstanceStatus
from mpreg_core.api.clusters import Candidate, Cluster, Coordinates
from mpreg_core.api.node import HubView, NodeApi
from mpreg_core.limits import SERVICES_PER_CLUSTER_MAX
from mpreg_node.access.enforcement import Access
from mpreg_node.api.catalog.catalog import check_call
from mpreg_node.api.catalog.instance_fetch import GatherCall, Gathered
from mpreg_node.api.running_node import RunningNode


class Visible:
    """The methods of `NodeApi` that name services, filtered for a caller. A viewer gets the node's own results.

    A name that is neither a granted service nor an instance of one raises `ForbiddenError`, whether or not it exists.
    """

    def __init__(self, node: NodeApi, access: Access) -> None:
        self._node = cast("RunningNode", node)
        self._access = access

    async def catalog(
        self,
        name: str = "",
        *,
        tags: Sequence[str] = (),
        region: str = "",
        status: InstanceStatus | None = None,
        after: str = "",
        limit: int = SERVICES_LISTED,
    ) -> Catalog:
        """Instances are filtered first, so that no cursor, count, known tag or suggestion comes from a hidden one."""
        if self._access.has_role("viewer"):
            return await self._node.catalog(name, tags=tags, region=region, status=status, after=after, limit=limit)
        call = CatalogCall(name, tuple(tags), region, status, after, limit)
        check_call(call)
        found = await self._gather(GatherCall(name)) if name else await self._page(after, limit)
        if name and not (found.instances or found.lost):
            self._access.require("discover", name)
        return self._node.catalog_from(call, found)

    async def _gather(self, call: GatherCall) -> Gathered:
        found = await self._node.fetcher.gather(call)
        return _only(found, self._services(_names(found)), found.next)

    async def _page(self, after: str, limit: int) -> Gathered:
        found = Gathered()
        while True:
            page = await self._gather(GatherCall(after=after, limit=SERVICES_LISTED))
            found.instances += page.instances
            found.lost += page.lost
            found.unreachable += page.unreachable
            names, after = sorted(_names(found)), page.next
            if len(names) > limit:
                return _only(found, names[:limit], names[limit - 1])
            if not after:
                return found
            await anyio.lowlevel.checkpoint()

    async def discover(self, service: str, *, near: Coordinates | None = None, limit: int = 10) -> Sequence[Candidate]:
        """`service` may be the id of an instance, whose hidden services must not use up the `limit`."""
        if self._access.has_role("viewer"):
            return await self._node.discover(service, near=near, limit=limit)
        found = await self._node.discover(service, near=near, limit=limit + SERVICES_PER_CLUSTER_MAX)
        found = [it for it in found if self._access.may("discover", it.service)]
        if not found:
            self._access.require("discover", service)
        return found[:limit]

    def cluster(self, instance: Cluster) -> Cluster | None:
        """Return a registration without its hidden services, or None if all are hidden."""
        if self._access.has_role("viewer"):
            return instance
        services = self._services(instance.services)
        return structs.replace(instance, services=services) if services else None

    def clusters(self) -> list[Cluster]:
        """The instances whose full registration the node has."""
        return [it for it in map(self.cluster, self._node.clusters()) if it is not None]

    async def hubs(self) -> Sequence[HubView]:
        """As `fetch_hubs`. The number of instances below a hub is its load, and includes hidden ones."""
        hubs = await self._node.fetch_hubs()
        if self._access.has_role("viewer"):
            return hubs
        return [structs.replace(hub, services=self._services(hub.services)) for hub in hubs]

    def _services(self, names: Iterable[str]) -> tuple[str, ...]:
        return tuple(name for name in names if self._access.may("discover", name))


def _names(found: Gathered) -> set[str]:
    return {it.service for it in (*found.instances, *found.lost)}


def _only(found: Gathered, services: Iterable[str], cursor: str) -> Gathered:
    kept = set(services)
    instances, lost = ([it for it in each if it.service in kept] for each in (found.instances, found.lost))
    return Gathered(instances, lost, found.unreachable, cursor)
