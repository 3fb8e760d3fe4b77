"""`catalog/register` and `catalog/deregister`: nodes without an agent, and their services and checks.

Their registrations have no owner, so they outlive a hub, and their checks keep the status that was given. One of
`NODE_SERVICE` stands for the node. Each of its services has a copy of the node's description and checks.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import anyio
from msgspec import structs

from mpreg_client.wire.instance_checks import check_instance
from mpreg_consul import registration
from mpreg_consul.access import authorize, require
from mpreg_consul.agent import VISIBLE_S, refresh
from mpreg_consul.checks import STATUS_OF, valid_id
from mpreg_consul.inputs import CatalogCheck, CatalogDeregistration, CatalogRegistration
from mpreg_consul.registration import ID, OVERRIDE, NodeRecord, agent_of, as_record, at_node, node_of
from mpreg_core import (
    MAINTENANCE,
    NODE_FAILED,
    NODE_SERVICE,
    Cluster,
    ConflictError,
    HealthCheck,
    Instance,
    InvalidInputError,
    NodeApi,
    NotFoundError,
)
from mpreg_node import Access, Listener

AGAIN_S = 0.05
"""Interval of the reads after a write that has moved a node: the hubs above may have cached it at its last hub."""

REPLICATED_S = 5.0
"""Time that a write waits for the id of a record which it has just removed at another hub."""


class _Check(NamedTuple):
    service_id: str
    result: HealthCheck
    definition: tuple[str, dict[str, Any]] | None


@dataclass(slots=True)
class _ExternalNode:
    """`records` are by service id. The empty one is that of the node, also in `checks`."""

    description: NodeRecord | None = None
    records: dict[str, Cluster] = field(default_factory=dict)
    checks: dict[str, _Check] = field(default_factory=dict)

    @classmethod
    def of(cls, instances: list[Instance]) -> _ExternalNode:
        node = cls()
        for instance in sorted(instances, key=lambda it: it.service == NODE_SERVICE):
            service_id, node.description = instance.tags.get(ID, ""), node_of(instance.tags)
            node.records[service_id] = as_record(instance)
            for check in (it for it in instance.checks if not it.of_node and it.id != MAINTENANCE):
                node.checks[check.id] = _Check(service_id, check, node.description.definitions.get(check.id))
        return node

    def add(self, check: CatalogCheck) -> None:
        if check.service_id not in self.records:
            raise InvalidInputError(f"unknown service ID {check.service_id!r:.80}; register the service first")
        name = valid_id(check.check_id or check.name)
        result = HealthCheck(
            id=name, name=check.name, notes=check.notes, status=STATUS_OF[check.status], output=check.output
        )
        definition = {key: it for key, it in check.definition.items() if it and it != "0s"}
        kind = check.type or next((it for it in map(str.lower, definition) if it in ("http", "tcp", "grpc")), "")
        self.checks[name] = _Check(check.service_id, result, (kind, definition) if kind or definition else None)

    def registrations(self) -> list[Cluster]:
        found, checks = [], [it for _, it in sorted(self.checks.items())]
        for service_id, record in sorted(self.records.items()):
            own = [it for it in checks if it.service_id in ("", service_id)]
            results = tuple(structs.replace(it.result, of_node=it.service_id != service_id) for it in own)
            definitions = {it.result.id: it.definition for it in own if it.definition}
            description = structs.replace(self.description or NodeRecord(), definitions=definitions)
            found.append(at_node(structs.replace(record, checks=results), description))
        return found


class ExternalNodes:
    """The writes of Consul's catalog API, for this node's region."""

    def __init__(self, node: NodeApi, listener: Listener) -> None:
        self._node = node
        self._listener = listener
        self._catalog = listener.catalog
        self._lock = anyio.Lock()

    async def register(self, access: Access, entry: CatalogRegistration) -> None:
        """Add or replace a node, and the service and the checks that come with it. Its others stay."""
        if entry.service is not None:
            access.require("serve", registration.stored_name(entry.service.service))
        async with self._lock:
            before = await self._read(
                entry.node, registration.stored_name(entry.service.service) if entry.service else ""
            )
            if self._has_agent(entry.node, before):
                await self._override_tags(access, entry)
                return
            node = _ExternalNode.of(before)
            if node.description is None or not entry.skip_node_update:
                node.description = NodeRecord(
                    address=entry.address, meta=entry.node_meta, is_external=True, id=entry.id,
                    tagged_addresses=entry.tagged_addresses,
                )  # fmt: skip
            node.records[""] = registration.record_of_node(entry.node)
            if entry.service is not None:
                record = registration.record_of(entry.service.service, entry.service, entry.node)
                node.records[record.tags[ID]] = record
            for check in filter(None, (entry.check, *entry.checks)):
                if check.node not in ("", entry.node):
                    raise InvalidInputError(f"expected {entry.node!r:.80}, got {check.node!r:.80}", where="Check.Node")
                node.add(check)
                require(access, "serve", node.records[check.service_id])
            await self._write(*await self._authorized(access, before, node.registrations()))

    async def deregister(self, access: Access, entry: CatalogDeregistration) -> None:
        """Remove a service, or else a check, or else the node. It also removes the services of a failed agent."""
        if not (entry.service_id or entry.check_id):
            access.require_role("operator", "deregistering a node")
        async with self._lock:
            before = await self._read(entry.node)
            if self._has_agent(entry.node, before):
                named = [it for it in before if entry.service_id in ("", it.tags.get(ID))]
                for instance in named if entry.service_id else ():
                    require(access, "serve", as_record(instance))
                has_failed = all(any(check.id == NODE_FAILED for check in it.checks) for it in named)
                if not has_failed or (entry.check_id and not entry.service_id):
                    raise _of_an_agent(entry.node)
                await self._write(named, [])
                return
            node = _ExternalNode.of(before)
            if entry.service_id:
                node.records.pop(entry.service_id, None)
            elif entry.check_id:
                node.checks.pop(entry.check_id, None)
            else:
                node.records.clear()
            await self._write(*await self._authorized(access, before, node.registrations()))

    async def _authorized(
        self, access: Access, before: list[Instance], after: list[Cluster]
    ) -> tuple[list[Instance], list[Cluster]]:
        """Return the part of a write that differs. Raises `ForbiddenError` unless the caller may change all of it."""
        if access.has_role("operator"):
            return before, after
        held = {it.id: it for it in _ExternalNode.of(before).registrations()}
        same = {it.id for it in after if it == held.get(it.id)}
        for record in (it for it in held.values() if it.id not in same):
            require(access, "serve", record)
        changed = []
        for record in (it for it in after if it.id not in same):
            if NODE_SERVICE in record.services:
                require(access, "serve", record)
                changed.append(record)
            else:
                changed.append(await authorize(self._listener, access, record))
        return [it for it in before if it.id in held and it.id not in same], changed

    def _has_agent(self, name: str, instances: list[Instance]) -> bool:
        return name in self._catalog.nodes or not all(node_of(it.tags).is_external for it in instances)

    async def _override_tags(self, access: Access, entry: CatalogRegistration) -> None:
        """Consul's agent would undo any other change of its entries."""
        service = entry.service
        if service is not None and not (entry.check or entry.checks):
            with suppress(NotFoundError):
                name = registration.instance_id(service.id or service.service, entry.node)
                await self._listener.authorize(access, name)
                held = await self._node.heartbeat(name)
                if OVERRIDE in held.tags:
                    await self._node.set_tags(held.id, registration.with_tags(held, service.tags).tags)
                    await refresh(self._catalog, held.services)
                    return
        raise _of_an_agent(entry.node)

    async def _read(self, name: str, service: str = "") -> list[Instance]:
        """Return the instances of a node. External ones come from their hubs: the cache may lack the last write."""
        catalog = self._catalog
        await refresh(catalog, (NODE_SERVICE, service or NODE_SERVICE))
        if not service:
            await catalog.sweep()
        cached = [it for it in self._cached(catalog.services) if agent_of(it) == name and it.region == catalog.region]
        if self._has_agent(name, cached):
            return cached
        found = []
        for instance_id in {it.id for it in cached}:
            with suppress(NotFoundError):
                found.append(registration.as_instance(await self._node.heartbeat(instance_id)))
        return found

    async def _write(self, before: list[Instance], after: list[Cluster]) -> None:
        held = {it.id: as_record(it) for it in before}
        changed, endpoints = [it for it in after if it != held.get(it.id)], {it.id: it.endpoints for it in after}
        for record in changed:
            check_instance(record)
        # at another hub or with other endpoints, the registry would take it for a second application
        status = self._node.status()
        hub = status.parent_hub if status.node.hub_tier == "cluster" else status.node.id
        moved = {it.id for it in before if it.hub != hub} & {it.id for it in changed}
        removed = [it for it in held.values() if it.id in moved or it.endpoints != endpoints.get(it.id)]
        for record in removed:
            with suppress(NotFoundError):
                await self._node.deregister(record.id)
        for record in changed:
            await self._register(record, is_moved=record.id in moved)
            for check in held[record.id].checks if record.id in held else ():
                if check.id == MAINTENANCE:
                    await self._node.maintenance(record.id, check.notes)
        touched = (*removed, *changed, *(held[it.id] for it in changed if it.id in held))
        services = [it.services[0] for it in touched]
        with anyio.move_on_after(VISIBLE_S):
            await refresh(self._catalog, services)
            while any(it.id in moved and it.hub != hub for it in self._cached(services)):
                await anyio.sleep(AGAIN_S)
                await refresh(self._catalog, services)

    async def _register(self, record: Cluster, *, is_moved: bool) -> None:
        """The id of a moved record stays taken until its deregistration has been replicated to this hub."""
        until_s = anyio.current_time() + (REPLICATED_S if is_moved else 0)
        while anyio.current_time() < until_s:
            with suppress(ConflictError):
                await self._node.register(record)
                return
            await anyio.sleep(AGAIN_S)
        await self._node.register(record)

    def _cached(self, services: Iterable[str]) -> Iterator[Instance]:
        known = self._catalog.services
        return (it for name in services if name in known for it in known[name].instances)


def _of_an_agent(name: str) -> ConflictError:
    return ConflictError(
        f"the node {name!r:.80} has an agent; use its /v1/agent/ endpoints. "
        "The catalog takes only the Tags of a service with EnableTagOverride"
    )
