"""Services in data directories of format 3: they have no owner, and their one check is stored in tags.

They lie at the hub, and not at the node that registered them. So the migration at the start cannot change them. Each
node adopts its own once it sees them in the catalog.
"""

import logging
from collections.abc import Awaitable, Callable, Mapping

import anyio
from msgspec import structs

from mpreg_consul.inputs import TIMEOUT_S, deregister_after
from mpreg_consul.registration import AGENT, NODE, PREFIX, as_record, number
from mpreg_core import MAINTENANCE, Cluster, HealthCheck, Instance, MpregError, NodeApi
from mpreg_node import CatalogCache

_log = logging.getLogger(__name__)

_CHECK = f"{PREFIX}check."
"""Prefix of the tags of the check."""


def has_ttl_check(tags: Mapping[str, str]) -> bool:
    """True if the tags of a service describe a TTL check."""
    return f"{_CHECK}ttl" in tags


def with_stored_fields(check: HealthCheck, tags: Mapping[str, str]) -> HealthCheck:
    """Return a check with the fields that the tags of its service have."""
    return structs.replace(
        check,
        id=tags.get(f"{_CHECK}id") or check.id,
        name=tags.get(f"{_CHECK}name") or check.name,
        notes=tags.get(f"{_CHECK}notes", ""),
        ttl=number(tags, f"{_CHECK}ttl") or None,
        deregister_after=deregister_after(number(tags, f"{_CHECK}deregister")),
    )


class Adoption:
    """Registers a node's services of format 3 again, with an owner and `checks`.

    `check_of` returns the check of such a service. `lock` and `store` are the agent's.
    """

    def __init__(
        self,
        node: NodeApi,
        catalog: CatalogCache,
        check_of: Callable[[Instance], HealthCheck],
        lock: Callable[[str], anyio.Lock],
        store: Callable[[Cluster, tuple[HealthCheck, ...]], Awaitable[None]],
    ) -> None:
        self._node = node
        self._catalog = catalog
        self._check_of = check_of
        self._lock = lock
        self._store = store
        self._adopted: dict[str, bool] = {}  # registration id -> whether that has succeeded

    async def adopt_all(self) -> bool:
        """Adopt those that the catalog shows now. Return False if one has to be tried again."""
        catalog, is_done = self._catalog, True
        everywhere = (instance for service in catalog.services.values() for instance in service.instances)
        unowned = [each for each in everywhere if each.tags.get(AGENT) == catalog.node_id and NODE not in each.tags]
        for instance in unowned:
            try:
                await self._adopt(instance)
            except MpregError as error:
                if instance.id not in self._adopted:
                    about = {"event": "AdoptionFailed", "cluster": instance.id, "error": str(error)}
                    _log.warning("a service in format 3 was not adopted; retrying", extra=about)
                self._adopted[instance.id] = is_done = False
        return is_done

    async def _adopt(self, instance: Instance) -> None:
        async with self._lock(instance.id):
            if self._adopted.get(instance.id) or instance.id in self._catalog.owned:
                return
            stored = await self._node.heartbeat(instance.id)  # the catalog lacks the interval, and may be outdated
            check = structs.replace(
                self._check_of(instance),
                interval=stored.check_interval,
                timeout=min(stored.check_interval, TIMEOUT_S),
                status=stored.reported or stored.status,
                output=stored.check_error,
            )
            tags = {name: value for name, value in stored.tags.items() if not name.startswith(_CHECK)}
            has_check = instance.check or has_ttl_check(instance.tags)
            await self._store(structs.replace(as_record(instance), tags=tags), (check,) if has_check else ())
            self._adopted[instance.id] = True
            for maintenance in (each for each in stored.checks if each.id == MAINTENANCE):
                await self._node.maintenance(instance.id, maintenance.notes)
