"""The writes of Consul's agent API: registrations, and the timers of TTL checks.

In mpreg an expired TTL removes a registration. In Consul it makes the check critical, and the service stays. So the
agent keeps these timers itself, and reports the status by heartbeats.
"""

from contextlib import suppress
from dataclasses import dataclass, field

import anyio
from msgspec import structs

from mpreg_client.instance_checks import check_instance
from mpreg_consul import registration
from mpreg_consul.inputs import CheckDefinition, CheckStatus, ServiceDefinition, UnsupportedError
from mpreg_consul.registration import AGENT, DEREGISTER, ORPHANED_S, STATUS_OF, TTL, check_id, number
from mpreg_core import Cluster, ConflictError, Instance, MpregError, NodeApi, NotFoundError
from mpreg_core.api.clusters import ClusterStatus
from mpreg_node import CatalogCache

TICK_S = 0.1
RETRY_S = 1.0
VISIBLE_S = 1.0
"""Time that a write waits until this node's own answers show it."""

OUTPUT_CHARACTERS_MAX = 4096
EXPIRED = "TTL expired"


@dataclass(slots=True)
class TtlCheck:
    """A TTL check. At `due_s` it expires, or the registration of an expired one is renewed."""

    instance_id: str
    service: str
    ttl_s: float
    due_s: float
    status: str
    output: str = ""
    lock: anyio.Lock = field(default_factory=anyio.Lock)


class Agent:
    """The services that registered through this node. The catalog has their state, apart from the `ttl_checks`."""

    def __init__(self, node: NodeApi, catalog: CatalogCache) -> None:
        self._node = node
        self._catalog = catalog
        self.ttl_checks: dict[str, TtlCheck] = {}
        self._own: dict[str, Instance] = {}
        self._own_index = 0
        self._critical_since: dict[str, float] = {}  # by instance id

    @property
    def instances(self) -> dict[str, Instance]:
        """The instances that registered through this node, by instance id."""
        catalog = self._catalog
        if self._own_index != catalog.index:
            everywhere = (it for service in catalog.services.values() for it in service.instances)
            self._own = {it.id: it for it in everywhere if it.tags.get(AGENT) == catalog.node_id}
            self._own_index = catalog.index
        return self._own

    def instance(self, service_id: str) -> Instance:
        """Return a service by its Consul id. Raises `NotFoundError`."""
        found = self.instances.get(registration.instance_id(service_id, self._catalog.node_id))
        if found is None:
            raise NotFoundError(f"unknown service ID {service_id!r:.80} at {self._catalog.node_id}")
        return found

    async def register(self, service: ServiceDefinition) -> None:
        """Register a service, or replace the one with its id."""
        host = self._node.status().node.routing.rpartition(":")[0].strip("[]")
        await self._store(*registration.record_of(service, self._catalog.node_id, host))

    async def deregister(self, service_id: str) -> None:
        """Remove a service, if it is there."""
        await self._remove(registration.instance_id(service_id, self._catalog.node_id))

    async def add_check(self, check: CheckDefinition) -> None:
        """Give a service its check, or replace that."""
        if not check.service_id:
            raise UnsupportedError("checks of a node: set ServiceID")
        instance, name = self.instance(check.service_id), check.check_id or check.id or check.name
        if _has_check(instance) and check_id(instance.tags, instance.id) != name:
            raise UnsupportedError("more than one check for a service")
        await self._store(_record_of(instance), structs.replace(check, check_id=name))

    async def remove_check(self, name: str) -> None:
        """Remove a check. Its service stays, and is passing."""
        await self._store(_record_of(self._checked_by(name)), None)

    async def update(self, name: str, status: CheckStatus, output: str) -> None:
        """Set the status of a TTL check, and restart its timer."""
        check = self.ttl_checks.get(name) or self._adopt(self._checked_by(name))
        if check is None:
            raise NotFoundError(f"the check {name!r:.80} has no TTL")
        async with check.lock:
            await self._report(name, check, STATUS_OF[status], output[:OUTPUT_CHARACTERS_MAX])
            check.due_s = anyio.current_time() + check.ttl_s

    async def run(self) -> None:
        """Expire TTL checks, and remove services that were critical for too long, until cancelled."""
        has_adopted, reap_s = False, 0.0
        async with anyio.create_task_group() as tasks:
            while True:
                now_s = anyio.current_time()
                if not has_adopted:  # TTL checks from before a restart or a reload
                    has_adopted = not (self._catalog.is_stale or self._catalog.unreachable)
                    for instance in self.instances.values():
                        self._adopt(instance)
                for name, check in self.ttl_checks.items():
                    if check.due_s <= now_s and not check.lock.locked():
                        check.due_s = now_s + RETRY_S
                        tasks.start_soon(self._expire, name, check, check.due_s)
                if reap_s <= now_s:
                    reap_s = now_s + RETRY_S
                    for instance_id in self._critical_for_too_long(now_s):
                        tasks.start_soon(self._reap, instance_id)
                await anyio.sleep(TICK_S if self.ttl_checks else RETRY_S / 2)

    def _checked_by(self, name: str) -> Instance:
        for instance in self.instances.values():
            if _has_check(instance) and check_id(instance.tags, instance.id) == name:
                return instance
        raise NotFoundError(f"unknown check ID {name!r:.80} at {self._catalog.node_id}; register its service again")

    def _adopt(self, instance: Instance) -> TtlCheck | None:
        """Start the timer of a TTL check that is in the catalog."""
        if not (ttl_s := number(instance.tags, TTL)):
            return None
        check = TtlCheck(instance.id, instance.service, ttl_s, anyio.current_time() + ttl_s, instance.status)
        return self.ttl_checks.setdefault(check_id(instance.tags, instance.id), check)

    async def _store(self, record: Cluster, check: CheckDefinition | None) -> None:
        record = registration.with_check(record, check)
        check_instance(record)
        name, before = check_id(record.tags, record.id), self.instances.get(record.id)
        earlier = self.ttl_checks.get(name)
        if check is not None and earlier is not None and earlier.instance_id != record.id:
            raise ConflictError(f"check ID {name!r:.80} is in use by the service {earlier.service!r}; choose another")
        if before is not None and before.endpoints != record.endpoints:
            await self._remove(record.id)  # mpreg would take it for another application with the same id
        elif before is not None and check is not None and check.status is None:
            is_same_check = _has_check(before) and before.check == record.check
            if is_same_check and before.status != "unknown":
                record = structs.replace(record, status=before.status)
        await self._node.register(record)
        self._forget(record.id)
        if ttl_s := number(record.tags, TTL):
            due_s, output = anyio.current_time() + ttl_s, earlier.output if earlier is not None else ""
            self.ttl_checks[name] = TtlCheck(record.id, record.services[0], ttl_s, due_s, record.status, output)
        await self._show(*record.services, *([before.service] if before is not None else []))

    async def _remove(self, instance_id: str) -> None:
        before = self.instances.get(instance_id)
        with suppress(NotFoundError):
            await self._node.deregister(instance_id)
        self._forget(instance_id)
        if before is not None:
            await self._show(before.service)

    def _forget(self, instance_id: str) -> None:
        for name in [name for name, check in self.ttl_checks.items() if check.instance_id == instance_id]:
            del self.ttl_checks[name]

    async def _report(self, name: str, check: TtlCheck, status: ClusterStatus, output: str) -> None:
        check.output = output  # first, because the heartbeat wakes blocking queries
        try:
            await self._node.heartbeat(check.instance_id, status=status)
        except NotFoundError:
            if self.ttl_checks.get(name) is check:
                del self.ttl_checks[name]
            raise
        if check.status != status:
            check.status = status
            await self._show(check.service)

    async def _expire(self, name: str, check: TtlCheck, due_s: float) -> None:
        """If the hub cannot be reached, the check is due again after `RETRY_S`."""
        with suppress(MpregError):
            async with check.lock:
                if self.ttl_checks.get(name) is check and check.due_s == due_s:
                    output = check.output
                    if not output.startswith(EXPIRED):
                        output = f"{EXPIRED} (last output before timeout follows): {output}" if output else EXPIRED
                    await self._report(name, check, "unhealthy", output)
                    check.due_s = anyio.current_time() + ORPHANED_S / 3

    def _critical_for_too_long(self, now_s: float) -> list[str]:
        critical = [it for it in self.instances.values() if it.status == "unhealthy" and DEREGISTER in it.tags]
        since = self._critical_since = {it.id: self._critical_since.get(it.id, now_s) for it in critical}
        return [it.id for it in critical if 0 < number(it.tags, DEREGISTER) <= now_s - since[it.id]]

    async def _reap(self, instance_id: str) -> None:
        with suppress(MpregError):  # the next round tries again
            await self._remove(instance_id)

    async def _show(self, *services: str) -> None:
        with anyio.move_on_after(VISIBLE_S):
            for service in dict.fromkeys(services):
                await self._catalog.refresh(service)


def _has_check(instance: Instance) -> bool:
    return bool(instance.check) or TTL in instance.tags


def _record_of(instance: Instance) -> Cluster:
    services = (instance.service,)
    return Cluster(
        id=instance.id, services=services, endpoints=instance.endpoints, capacity=instance.capacity, tags=instance.tags
    )
