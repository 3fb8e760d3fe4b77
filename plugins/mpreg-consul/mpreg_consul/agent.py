"""The writes of Consul's agent API. This node owns their registrations, so its registry runs the checks."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial

import anyio
from msgspec import structs

from mpreg_consul import checks, registration
from mpreg_consul.access import authorize, require
from mpreg_consul.checks import NODE_MAINTENANCE, SERVICE_MAINTENANCE, STATUS_OF
from mpreg_consul.format_3 import Adoption
from mpreg_consul.inputs import CheckDefinition, CheckStatus, ServiceDefinition
from mpreg_consul.registration import ID, NODE, NodeRecord, as_instance, at_node, instance_id, node_of
from mpreg_core import (
    MAINTENANCE,
    NODE_SERVICE,
    Cluster,
    HealthCheck,
    Instance,
    InvalidInputError,
    MpregError,
    NodeApi,
    NotFoundError,
    Registrant,
)
from mpreg_node import Access, CatalogCache, Listener

RECONCILE_S = 1.0
VISIBLE_S = 1.0
"""Time that a write waits until this node's own answers show it."""

LOCKS = 64


async def refresh(catalog: CatalogCache, services: Iterable[str]) -> None:
    """Read some services into the cache, for `VISIBLE_S` at most."""
    with anyio.move_on_after(VISIBLE_S):
        for service in dict.fromkeys(services):
            await catalog.refresh(service)


def _registered_by(read: Callable[[], Cluster], registrant: Registrant | None) -> Cluster:
    return structs.replace(read(), registrant=registrant)


class Agent:
    """The services and checks that registered through this node. A check's id is unique at its node.

    Each write takes the caller's `access`, and raises `ForbiddenError` before it changes anything.
    """

    def __init__(self, node: NodeApi, listener: Listener) -> None:
        self._node = node
        self._listener = listener
        self._catalog = listener.catalog
        self._host = node.status().node.routing.rpartition(":")[0].strip("[]")
        self._locks = [anyio.Lock(fast_acquire=True) for _ in range(LOCKS)]  # striped by registration id
        self._holders = self._all_holders()  # check id -> registration id; it may have removed checks, too
        self._adoption = Adoption(node, self._catalog, checks.single_check, self._lock, self._store)
        self._has_reconciled = False

    def instances(self) -> list[Instance]:
        """Return the services, and the registration with the node's checks."""
        owned = self._catalog.owned.values()
        return [as_instance(it) for it in owned if ID in it.tags or NODE_SERVICE in it.services]

    def record(self, service_id: str) -> Cluster:
        """Return a service by its Consul id. Raises `NotFoundError`."""
        found = self._catalog.owned.get(instance_id(service_id, self._catalog.node_id))
        if found is None:
            raise NotFoundError(f"unknown service ID {service_id!r:.80} at {self._catalog.node_id}")
        return found

    async def register(self, access: Access, service: ServiceDefinition, *, replaces_checks: bool) -> None:
        """Register a service. One with its id keeps its other checks and its maintenance, unless `replaces_checks`."""
        record = registration.record_of(service.name, service, self._catalog.node_id)
        added = checks.checks_of_service(service)
        record = await authorize(self._listener, access, record)
        await self._change(lambda: record, added, lambda _: not replaces_checks, access)
        if replaces_checks:
            await self.service_maintenance(access, record.tags[ID], None)

    async def deregister(self, access: Access, service_id: str) -> None:
        """Remove a service, if it is there."""
        name = instance_id(service_id, self._catalog.node_id)
        async with self._lock(name):
            before = self._catalog.owned.get(name)
            with suppress(NotFoundError):
                await self._listener.authorize(access, name)
                await self._node.deregister(name)
        if before is not None:
            await self._show(before)

    async def add_check(self, access: Access, check: CheckDefinition) -> None:
        """Add a check to a service or to the node, or replace the one with its id."""
        added = [checks.health_check(check, check.name)]
        read = partial(self.record, check.service_id) if check.service_id else self._node_record
        try:
            require(access, "serve", record := read())
            if not access.has_role("operator"):  # the check may name another team's address
                registrant = await self._listener.authorize(access, record.id)
                read = partial(_registered_by, read, registrant)
            await self._change(read, added, access=access)
        except NotFoundError as error:  # py-consul raises nothing for a 404
            raise InvalidInputError(error.message, where="ServiceID") from None

    async def remove_check(self, access: Access, check_id: str) -> None:
        """Remove a check, if it is there."""
        with suppress(NotFoundError):
            if check_id.startswith(SERVICE_MAINTENANCE):
                await self.service_maintenance(access, check_id.removeprefix(SERVICE_MAINTENANCE), None)
            else:
                await self._change(lambda: self._find(check_id)[0], keeps=lambda it: it != check_id, access=access)

    async def update(self, access: Access, check_id: str, status: CheckStatus, output: str) -> None:
        """Set the status of a TTL check, and restart its timer."""
        record, check = self._find(check_id)
        require(access, "serve", record)
        if check.ttl is None:
            raise NotFoundError(f"the check {check_id!r:.80} has no TTL")
        await self._node.heartbeat(record.id, check=check_id, status=STATUS_OF[status], output=output)
        if (check.status, check.output) != (STATUS_OF[status], output):
            await self._show(record)

    async def service_maintenance(self, access: Access, service_id: str, reason: str | None) -> None:
        """Begin the maintenance of a service, or end it with None. The first reason stays."""
        record = self.record(service_id)
        require(access, "serve", record)
        await self._maintenance(record, reason)

    async def node_maintenance(self, access: Access, reason: str | None) -> None:
        """Begin the maintenance of the node, or end it with None. The first reason stays."""
        require(access, "serve", self._node_record())
        if reason is None:
            await self._maintenance(self._node_record(), None)  # mpreg's own command may have begun it
            await self.remove_check(access, NODE_MAINTENANCE)
        elif all(it.id not in (NODE_MAINTENANCE, MAINTENANCE) for it in self._node_record().checks):
            await self._change(self._node_record, [checks.node_maintenance(reason)])

    async def _maintenance(self, record: Cluster, reason: str | None) -> None:
        if any(it.id == MAINTENANCE and not it.of_node for it in record.checks) == (reason is None):
            await self._node.maintenance(record.id, reason)
            await self._show(record)

    def _node_record(self) -> Cluster:
        found = (it for it in self._catalog.owned.values() if NODE_SERVICE in it.services)
        return next(found, None) or registration.record_of_node(self._catalog.node_id)

    def _described(self) -> NodeRecord:
        known = self._catalog.nodes.get(self._catalog.node_id)
        return NodeRecord(address=self._host, meta=dict(known.tags) if known is not None else {})

    def _all_holders(self) -> dict[str, str]:
        ours = (it for it in self._catalog.owned.values() if ID in it.tags or NODE_SERVICE in it.services)
        return {check_id: record.id for record in ours for check_id in _checks_of(record)}

    def _find(self, check_id: str) -> tuple[Cluster, HealthCheck]:
        owned = self._catalog.owned
        if check_id not in _checks_of(owned.get(self._holders.get(check_id, ""))):
            self._holders = self._all_holders()
        if check_id not in self._holders:
            node = self._catalog.node_id
            raise NotFoundError(f"unknown check ID {check_id!r:.80} at {node}; register its service again")
        record = owned[self._holders[check_id]]
        return record, _checks_of(record)[check_id]

    def _lock(self, name: str) -> anyio.Lock:
        return self._locks[hash(name) % LOCKS]

    async def _change(
        self,
        read: Callable[[], Cluster],
        added: Sequence[HealthCheck] = (),
        keeps: Callable[[str], bool] = bool,
        access: Access | None = None,
    ) -> None:
        """Store the registration from `read`, with `added` and those of its present checks that it `keeps`.

        As in Consul, a check with a known id keeps its result, whatever its `Status` and even at another service.
        So a caller needs `serve` for that one, too, and for the registration that is replaced.
        """
        moved: dict[str, Cluster] = {}
        async with self._lock(read().id):
            record = read()
            before = self._catalog.owned.get(record.id)
            present = _checks_of(before)
            wanted = {name: it.definition() for name, it in present.items() if keeps(name)}
            for check in added:
                holder = before if check.id in present else self._catalog.owned.get(self._holders.get(check.id, ""))
                earlier = (present if holder is before else _checks_of(holder)).get(check.id, check)
                wanted[check.id] = structs.replace(check, status=earlier.status, output=earlier.output)
                if holder is not None and holder is not before and earlier is not check:
                    moved[check.id] = holder
            if access is not None:
                for affected in filter(None, (before, *moved.values())):
                    require(access, "serve", affected)
            await self._store(record, tuple(wanted.values()))
        for holder in moved.values():
            with suppress(NotFoundError):
                await self._change(partial(self._owned, holder.id), keeps=lambda it: it not in moved)
        await self._show(record, before or record)

    def _owned(self, name: str) -> Cluster:
        if name not in self._catalog.owned:
            raise NotFoundError(f"{name} has been deregistered")
        return self._catalog.owned[name]

    async def _store(self, record: Cluster, wanted: tuple[HealthCheck, ...]) -> None:
        if NODE_SERVICE in record.services and not wanted:
            await self._node.deregister(record.id)
            return
        record = structs.replace(record, owner=self._catalog.node_id, checks=wanted, status="healthy", reported=None)
        await self._node.register(at_node(record, self._described()))
        self._holders |= {check.id: record.id for check in wanted}

    async def _show(self, *records: Cluster) -> None:
        changed = (*records, *self._catalog.owned.values()) if NODE_SERVICE in records[0].services else records
        await refresh(self._catalog, (service for it in changed for service in it.services))

    # registrations from before a restart

    async def run(self) -> None:
        """Reconcile after each change of the catalog, and after a failure, until cancelled."""
        index = 0
        while True:
            if index != (seen := self._catalog.index) and await self._reconcile():
                index = seen
            await anyio.sleep(RECONCILE_S)

    async def catch_up(self) -> None:
        """Let the first requests after an upgrade find their services."""
        if not self._has_reconciled and self._node.ready():
            await self._reconcile()

    async def _reconcile(self) -> bool:
        """Adopt services of format 3, and update each copy of this node's description. Return False to be retried."""
        catalog, described = self._catalog, self._described()
        has_catalog = not catalog.is_stale and self._node.ready()
        if has_catalog and not self._has_reconciled:  # the cache may be from before this node had a hub
            with anyio.move_on_after(VISIBLE_S):
                await catalog.sweep()
        is_done = await self._adoption.adopt_all()
        self._has_reconciled |= has_catalog
        self._holders = self._all_holders()
        outdated = [it.id for it in catalog.owned.values() if NODE in it.tags and node_of(it.tags) != described]
        for name in outdated if has_catalog else ():
            try:
                await self._change(partial(self._owned, name))
            except MpregError:
                is_done = False
        return is_done and has_catalog


def _checks_of(record: Cluster | None) -> dict[str, HealthCheck]:
    """Return the checks that were registered, by id."""
    return {it.id: it for it in record.checks if not it.of_node and it.id != MAINTENANCE} if record else {}
