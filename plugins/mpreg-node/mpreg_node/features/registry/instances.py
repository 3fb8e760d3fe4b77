"""Local instances of services: this node's handlers, its clients, and the applications registered here.

The directory and the load balancer treat all three kinds alike. An application has one entry for each endpoint.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

from msgspec import Struct, structs

from mpreg_client.wire.load import Load
from mpreg_core.api.catalog import InstanceKind
from mpreg_core.api.clusters import MAINTENANCE, NODE_FAILED, Cluster, ClusterStatus, ProxyOptions
from mpreg_core.ids import ZONE
from mpreg_core.limits import LOST_INSTANCES_MAX, TAG_BYTES_MAX, TAGS_MAX
from mpreg_core.names import PARTS
from mpreg_node.features.registry.registrations import Removal
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.directory_rows import (
    IDENTITY,
    Dimensions,
    Groups,
    Holder,
    InstanceGroup,
    Labels,
    by_labels,
    down,
    identity,
    merged,
)

HANDLER = "."
"""The key of the node's own handler. No id can be the same."""

FULL_WEIGHT = 0.25
OVERLOAD_MAX = 8
"""An instance that reports a load of 1 keeps this part of its weight, one that reports 2 half of that, and so on."""


class LocalInstance(Struct, frozen=True):
    """An instance at this node. `key` is unique here: a client's connection, or an endpoint of an application.

    `node` is set for an application that was registered as served by a member. `reason` says why it is not healthy.
    `concurrency` is the most requests that it takes at once, or 0. If it `is_adaptive`, the limit may be lower.
    One that `is_withdrawn` is in maintenance, or its owner has failed. `tags` are its own, without those of its node.
    `load` is that of an application's heartbeat, and `reported` are the named numbers of a Python program.
    """

    key: str
    id: str
    kind: InstanceKind
    endpoint: str = ""
    node: str = ""
    zone: str = ""
    status: ClusterStatus = "healthy"
    capacity: float = 1.0
    load: float = 0.0
    reason: str = ""
    concurrency: int = 0
    is_adaptive: bool = True
    is_withdrawn: bool = False
    tags: Mapping[str, str] = {}
    streams: int = 0
    reported: Load = ()
    failed_node: str = ""
    shared_limit: int = 0
    """As in `Offer`."""
    proxy: ProxyOptions | None = None

    @property
    def named_load(self) -> Load:
        """Its load as balancers see it."""
        return (("load", float(self.load)),) if self.kind == "application" else self.reported

    @property
    def calls_max(self) -> int:
        """The most calls at once, open streams included, or 0. The `concurrency` of an application ends at the head."""
        return self.streams if self.kind == "application" else self.concurrency or self.streams

    @property
    def takes_requests(self) -> bool:
        """False for an application that is only there to be discovered, or gets none even if its service fails open."""
        return self.kind != "application" or (bool(self.endpoint or self.node) and not self.is_withdrawn)

    @property
    def weight(self) -> float:
        """The capacity that it has for requests. The load only counts in whole steps, so it rarely changes a row."""
        return self.capacity if self.load < 1 else self.capacity * FULL_WEIGHT / min(int(self.load), OVERLOAD_MAX)


class LostInstance(Struct, frozen=True):
    """An instance that is gone without a deregistration."""

    local: LocalInstance
    at_ns: int


class Instances:
    """Local instances by service and by id. `on_change` gets each service and id whose row may have changed.

    `lost` has the instances that disappeared without a deregistration, by service and id. Without it, a service would
    vanish with its last instance, and no health check would report it.

    `on_load` gets a service of whose rows only the load may have changed. `follows_shares` is as in `Balancers`.
    """

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._by_service: dict[str, dict[str, LocalInstance]] = {}
        self._services_of: dict[str, dict[tuple[str, str], None]] = {}  # id -> its services and keys
        self.lost: dict[str, dict[str, LostInstance]] = {}
        self.on_change: Callable[[str, str], None] = lambda service, instance: None
        self.on_load: Callable[[str], None] = lambda service: None
        self.follows_shares: Callable[[str], bool] = lambda service: True

    def services(self) -> Collection[str]:
        """The services with an instance here, lost ones included."""
        return self._by_service.keys() | self.lost.keys()

    def ids(self) -> Collection[str]:
        return self._services_of.keys()

    def has(self, service: str, key: str) -> bool:
        return key in self._by_service.get(service, ())

    def of(self, service: str) -> list[LocalInstance]:
        """The instances of a service, by key. While this node drains, none is better than degraded."""
        found = [self._zoned(local) for _, local in sorted(self._by_service.get(service, {}).items())]
        if not self._state.draining:
            return found
        reason = drain_reason(self._state.id)
        return [structs.replace(it, status="degraded", reason=reason) if it.status == "healthy" else it for it in found]

    def _zoned(self, local: LocalInstance) -> LocalInstance:
        zone = self._state.settings.tags.get(ZONE, "")
        return structs.replace(local, zone=zone) if zone and not local.zone else local

    def named(self, instance: str) -> Iterator[tuple[str, LocalInstance]]:
        """The services of the instance with an id, each with its entry."""
        for service, key in self._services_of.get(instance, ()):
            yield service, self._by_service[service][key]

    def holder(self, instance: str) -> Holder | None:
        """The row of an id, if it is one of an instance here."""
        return next((Holder(self._state.id, local.kind) for _, local in self.named(instance)), None)

    def tags_of(self, local: LocalInstance) -> Mapping[str, str]:
        """The tags of an instance. This node's own handlers also have those of the node."""
        return {**self._state.settings.tags, **local.tags} if local.kind == "node" else local.tags

    def load_of(self, service: str, key: str) -> Mapping[str, float]:
        """The numbers that an instance has last reported. One that is gone has none."""
        local = self._by_service.get(service, {}).get(key)
        return {} if local is None else dict(local.named_load)

    def labels(self, local: LocalInstance, dimensions: Dimensions) -> Labels:
        """An instance's values in some dimensions. A value that is too long for any request to name counts as none."""
        tags = self.tags_of(local)
        values = {name: tags[name] for name in dimensions if name in tags and len(tags[name]) <= TAG_BYTES_MAX}
        values[IDENTITY] = identity(local.id, self._state.id)
        return tuple((name, values.get(name)) for name in dimensions)

    def groups(self, service: str, ejected: Collection[str] = (), dimensions: Dimensions = ()) -> Groups:
        """The instances of a service as rows have them. `ejected` are the keys whose circuit breaker is open."""
        endpoints: dict[tuple[str, str], list[LocalInstance]] = {}
        for local in self.of(service):
            endpoints.setdefault((local.id, "" if local.kind == "application" else local.key), []).append(local)
        groups = [self._group(parts, ejected) for parts in endpoints.values()]
        if groups and self._advertises_load(service):
            groups = [self._described(it, parts[0]) for it, parts in zip(groups, endpoints.values(), strict=True)]
        if dimensions:
            labels = (self.labels(parts[0], dimensions) for parts in endpoints.values())
            return by_labels((structs.replace(it, labels=next(labels)) for it in groups), merged)
        for lost in self.lost.get(service, {}).values():
            groups.append(down(self._group([self._zoned(lost.local)], ()), lost.local.reason, lost=1))
        return merged(groups)

    def _advertises_load(self, service: str) -> bool:
        is_reported = any(it.reported for it in self._by_service[service].values())
        return is_reported or not (service.startswith(PARTS) or self.follows_shares(service))

    def _described(self, group: InstanceGroup, local: LocalInstance) -> InstanceGroup:
        """Add an instance's load to its group, and as many tags as a request could name."""
        if not group.healthy:
            return group
        tags = sorted(it for it in self.tags_of(local).items() if it[0] and max(map(len, it)) <= TAG_BYTES_MAX)
        load = tuple((name, value, 1) for name, value in local.named_load)
        return structs.replace(group, load=load, tags=tuple(tags[:TAGS_MAX]))

    def _group(self, endpoints: list[LocalInstance], ejected: Collection[str]) -> InstanceGroup:
        """One instance as a group."""
        first, state = endpoints[0], self._state
        capacity = sum(local.capacity for local in endpoints if local.takes_requests)
        weight = sum(local.weight for local in endpoints if local.takes_requests and local.key not in ejected)
        group = InstanceGroup(state.settings.region, 1, float(capacity), float(weight), first.id, state.id, first.zone)
        reason = first.reason or f"it reports that it is {first.status}"
        if first.status != "healthy":
            return down(group, reason, failed_node=first.failed_node, **{first.status: 1})
        return down(group, "its circuit breaker is open", ejected=1) if capacity and not weight else group

    # changes

    def add(self, service: str, local: LocalInstance) -> None:
        """Add an instance, or replace the one with its key. It stands in for the lost ones of its service."""
        entries = self._by_service.setdefault(service, {})
        before, entries[local.key] = entries.get(local.key), local
        if before is not None and _differs_only_in_load(before, local):  # the plans stay valid
            if before.reported != local.reported or (before.load != local.load and not self.follows_shares(service)):
                self.on_load(service)
            return
        self._services_of.setdefault(local.id, {})[service, local.key] = None
        self.lost.pop(service, None)
        self.on_change(service, local.id)

    def report_load(self, service: str, key: str, load: Load) -> None:
        """Replace the named numbers of an instance, if it is there."""
        if self.has(service, key):
            self.add(service, structs.replace(self._by_service[service][key], reported=load))

    def remove(self, service: str, key: str, lost_because: str = "") -> None:
        """Remove an instance, if it is there. With a reason, it is remembered as lost."""
        local = self._by_service.get(service, {}).pop(key, None)
        if local is None:
            return
        if not self._by_service[service]:
            del self._by_service[service]
        del self._services_of[local.id][service, key]
        if not self._services_of[local.id]:
            del self._services_of[local.id]
        if lost_because and service not in self._by_service:
            gone = structs.replace(local, status="unhealthy", reason=lost_because)
            self.lost.setdefault(service, {})[local.id] = LostInstance(gone, self._state.now_ns)
            if len(self.lost) > LOST_INSTANCES_MAX:
                self._state.exceeded("LOST_INSTANCES_MAX")
                self.forget(next(iter(self.lost)))
        self.on_change(service, local.id)

    def forget(self, service: str) -> None:
        """Stop reporting the lost instances of a service."""
        for instance in self.lost.pop(service, ()):
            self.on_change(service, instance)

    def forget_id(self, instance: str) -> bool:
        """Stop reporting a lost instance. Return False if there is none with this id."""
        services = [service for service, lost in self.lost.items() if instance in lost]
        for service in services:
            self.forget(service)
        return bool(services)

    def _as_offered(self, instance: Cluster) -> Cluster:
        """Return a guest from another region as degraded: it is not near, and may be lost with that region."""
        home = self._state.member(instance.home) if instance.home and instance.status == "healthy" else None
        if home is None or home.region == self._state.settings.region:
            return instance
        return structs.replace(instance, status="degraded", check_error=f"its hub {home.id} in {home.region} is away")

    def on_registration(self, before: Cluster | None, after: Cluster | None, removal: Removal | None) -> None:
        """A registered application has come, changed or gone."""
        lost_because = f"no heartbeat for {before.ttl:g} s" if removal == "expired" and before is not None else ""
        old, new = dict(_entries(before)), dict(_entries(after and self._as_offered(after)))
        for (service, key), local in new.items():
            if self._by_service.get(service, {}).get(key) != local:
                self.add(service, local)
        for service, key in (entry for entry in old if entry not in new):
            self.remove(service, key, lost_because)


def _differs_only_in_load(before: LocalInstance, after: LocalInstance) -> bool:
    return before.weight == after.weight and structs.replace(before, load=after.load, reported=after.reported) == after


def drain_reason(node: str) -> str:
    """Return the `reason` of an instance that is degraded only because its node drains."""
    return f"{node} is draining"


def _entries(instance: Cluster | None) -> Iterable[tuple[tuple[str, str], LocalInstance]]:
    if instance is None:
        return
    endpoints = ("",) if instance.node else instance.endpoints or ("",)
    for number, endpoint in enumerate(endpoints):
        local = LocalInstance(
            key=f"{instance.id}#{number + 1}" if number else instance.id,
            id=instance.id,
            kind="application",
            endpoint=endpoint,
            node=instance.node,
            zone=instance.tags.get(ZONE, ""),
            status=instance.status,
            capacity=instance.capacity / len(endpoints),
            load=instance.load,
            reason=instance.check_error,
            failed_node=instance.owner if any(it.id == NODE_FAILED for it in instance.checks) else "",
            concurrency=instance.concurrency or 0,
            is_adaptive=instance.concurrency is None,
            streams=instance.streams or 0,
            is_withdrawn=any(it.id in (MAINTENANCE, NODE_FAILED) for it in instance.checks),
            tags=instance.tags,
            proxy=instance.proxy,
        )
        for service in instance.services:
            yield (service, local.key), local
