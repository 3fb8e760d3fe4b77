"""Node registry: this node's services, and the instances that it knows in full: its own, its hub's, and its peers'.

A node of a local pool gossips what it serves there, as one record. A hub advertises a table instead (`directory.py`).
"""

from collections.abc import Iterable

from msgspec import Struct, msgpack, structs

from mpreg_client.wire.arguments import check_concurrency
from mpreg_client.wire.instance_checks import wrong_numbers
from mpreg_client.wire.load import Load
from mpreg_client.wire.selectors import Tags
from mpreg_core.api.clusters import Cluster
from mpreg_core.contracts.events import ClusterChanged
from mpreg_core.contracts.gossip import NORMAL, Item
from mpreg_core.contracts.members import incarnation_limit
from mpreg_core.errors import InvalidInputError
from mpreg_core.frames.numbers import Natural
from mpreg_core.ids import ZONE, NodeId
from mpreg_core.limits import (
    ITEM_BYTES_MAX,
    NAME_CHARACTERS_MAX,
    RECORD_NAMES_BYTES_MAX,
    RECORD_TAGS_BYTES_MAX,
    SERVICES_PER_NODE_MAX,
)
from mpreg_core.names import INTERNAL, SERVICE_CHARACTERS_MAX
from mpreg_core.units import NEVER_NS
from mpreg_node.features.registry.directory import ADVERTISE_NS, Directory
from mpreg_node.features.registry.instances import HANDLER, LocalInstance
from mpreg_node.features.registry.registrations import RegistrationStore
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.item_store import make_item
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round
from mpreg_node.kernel.topics import OwnRecord, Topic, Version
from mpreg_node.wire.directory_rows import (
    BREAKDOWN,
    COUNT,
    IDENTITY,
    INSTANCE,
    SERVICE,
    Dimensions,
    Groups,
    Holder,
    InstanceGroup,
    bare_row,
    check_row,
    decode_groups,
    encode,
    encode_groups,
    name_bytes,
)

SERVICE_RECORD = "c"
"""The topic of what members serve."""


class ServiceRecord(Struct, frozen=True, array_like=True):
    """The services of a member. Only the member writes it: `incarnation` and `sequence` order the versions.

    Each service of the `instance` stands for one healthy handler. `rows` has the directory's rows that say otherwise.
    """

    node: NodeId
    incarnation: Natural
    sequence: Natural
    instance: Cluster | None  # None = nothing any more
    rows: dict[str, bytes] = {}

    @property
    def version(self) -> Version:
        """Higher is newer."""
        return self.incarnation, self.sequence


_records = msgpack.Decoder(ServiceRecord)


class NodeRegistry(Feature):
    """`served` has, for each service of this node's own, the keys of its handler and of the clients that serve it."""

    def __init__(self, state: NodeState, registered: RegistrationStore, directory: Directory) -> None:
        self._state = state
        self._registered = registered
        self._directory = directory
        self._min_incarnation = 0
        self._sequence = 0
        self._names_bytes = 0
        self._published: tuple[Cluster | None, dict[str, bytes]] = None, {}
        self.served: dict[str, set[str]] = {}
        own = OwnRecord(lambda item: self._read(item).version, self._written, self._refute)
        self.items = {
            SERVICE_RECORD: Topic(self._on_record, lambda stack, item: self._is_news(stack, self._read(item)), own)
        }
        self._announcing = Round(state, lambda: NEVER_NS, self._announce)
        self.timed = (self._announcing,)
        self.events = {ClusterChanged: lambda *_: self._on_change()}
        directory.on_local = self._on_change
        directory.count_own = lambda: len(registered.held_keys()) + bool(self.served)

    # this node's own services

    def serve(
        self,
        service: str,
        client: LocalInstance | None = None,
        concurrency: int | None = None,
        tags: Tags = (),
        streams: int = 0,
        shared_limit: int = 0,
    ) -> None:
        """This node's handler, or a client, serves a service from now on. Raises `InvalidInputError`.

        `concurrency` and `tags` are those of the handler. Without a `concurrency`, it has at most so many `streams`.
        """
        check_concurrency(concurrency)
        state = self._state
        if not service or service.startswith(INTERNAL) or len(service) > SERVICE_CHARACTERS_MAX:
            expected = f"a service of 1 to {SERVICE_CHARACTERS_MAX} characters, not {INTERNAL}*"
            raise InvalidInputError(f"expected {expected}, got {service!r:.80}", where=state.id)
        local = client or LocalInstance(
            HANDLER,
            state.id,
            "node",
            concurrency=concurrency or 0,
            is_adaptive=not concurrency,
            tags=dict(tags),
            streams=streams,
            shared_limit=shared_limit,
        )
        if local.tags and state.settings.tier == "cluster":
            self._check_room_for_tags(service, local)
        if service not in self.served:
            if len(self.served) >= SERVICES_PER_NODE_MAX:
                message = f"a node serves at most {SERVICES_PER_NODE_MAX} services; serve this one at another node"
                raise InvalidInputError(message, where=state.id)
            if state.settings.tier == "cluster" and self._names_bytes + name_bytes(service) > RECORD_NAMES_BYTES_MAX:
                message = (
                    f"the names of this node's services may take {RECORD_NAMES_BYTES_MAX} bytes; use a hub for more"
                )
                raise InvalidInputError(message, where=state.id)
            self._names_bytes += name_bytes(service)
        self.served.setdefault(service, set()).add(local.key)
        self._directory.instances.add(service, structs.replace(local, zone=local.tags.get(ZONE, local.zone)))

    def _check_room_for_tags(self, service: str, local: LocalInstance) -> None:
        """Raise `InvalidInputError` if the tags would take more of this node's record than is kept for them."""
        instances = self._directory.instances
        others = [
            (name, it.tags)
            for instance in instances.ids()
            for name, it in instances.named(instance)
            if it.tags and (name, it.key) != (service, local.key)
        ]
        if len(encode([*others, (service, local.tags)])) > RECORD_TAGS_BYTES_MAX:
            message = f"the tags of this node's services may take {RECORD_TAGS_BYTES_MAX} bytes; use a hub for more"
            raise InvalidInputError(message, where=self._state.id)

    def report_load(self, service: str, load: Load, key: str = HANDLER) -> None:
        """Set the load of this node's handler, or of the client with this key."""
        self._directory.instances.report_load(service, key, load)

    def unserve(self, service: str, key: str = HANDLER, lost_because: str = "") -> None:
        """The handler or the client with this key serves it no longer; others may go on."""
        servers = self.served.get(service, set())
        servers.discard(key)
        if not servers and self.served.pop(service, None) is not None:
            self._names_bytes -= name_bytes(service)
        self._directory.instances.remove(service, key, lost_because)

    def _on_change(self) -> None:
        """Schedule the publication of a change."""
        if self._state.settings.tier == "cluster":
            self._announcing.hurry(self._state.now_ns + ADVERTISE_NS)

    def on_hub(self, stack: PoolStack) -> None:
        """Publish the record again, because it names this node's hub."""
        self._publish(stack)

    def split_target(self, target: str | None, service: str = "") -> tuple[NodeId | None, str | None]:
        """Resolve a target name to (node, instance): an instance if a non-node of that name is known, else a node.

        Internal services always resolve to a node, so that no application can answer for one.
        """
        if target is None or service.startswith(INTERNAL) or not self._directory.is_instance(target):
            return target, None
        return None, target

    def own_instance(self) -> Cluster | None:
        """Return this node's services as an instance with the node's id."""
        settings = self._state.settings
        if not self.served:
            return None
        return Cluster(
            id=settings.id,
            services=tuple(sorted(self.served)),
            coordinates=settings.coordinates,
            hub=settings.id if settings.tier != "cluster" else self._state.parent or settings.id,
            region=settings.region,
            node=settings.id,
        )

    def _announce(self) -> None:
        upper = self._state.upper_stack()
        if upper is not None and self._content() != self._published:
            self._publish(upper)

    def _content(self) -> tuple[Cluster | None, dict[str, bytes]]:
        """The instance and the rows of this node's record. A hub has none."""
        settings, directory = self._state.settings, self._directory
        if settings.tier != "cluster":
            return None, {}
        rows, usual = {}, self._usual()
        for service in sorted(directory.instances.services()):
            groups = self._reported(service)
            if groups != usual:
                rows[SERVICE + service] = encode_groups(groups)
            found = directory.instances.of(service)
            names = sorted({name for local in found for name in local.tags})
            if names or (len(found) > 1 and settings.tags and directory.instances.has(service, HANDLER)):
                rows[BREAKDOWN + service] = encode_groups(self._reported(service, (IDENTITY, *names)))
        clients = sorted(name for name in directory.instances.ids() if name != settings.id)
        rows.update((INSTANCE + name, encode(Holder(settings.id, "client"))) for name in clients)
        return self.own_instance(), rows

    def _reported(self, service: str, dimensions: Dimensions = ()) -> Groups:
        """The instances here, without what the readers of a record fill in: the node's zone, and absent tags."""
        zone = self._state.settings.tags.get(ZONE)
        return tuple(
            structs.replace(
                group,
                zone="" if group.zone == zone else group.zone,
                labels=tuple(label for label in group.labels if label[1] is not None),
            )
            for group in self._directory.local_groups(service, dimensions)
        )

    def _publish(self, stack: PoolStack) -> None:
        """Tell the pool what this node serves. If the rows do not fit, each service counts as one instance there."""
        instance, rows = self._published = self._content()
        if instance is None and not rows and not self._sequence:
            return
        self._sequence += 1
        record = ServiceRecord(
            self._state.id, max(self._state.incarnation, self._min_incarnation), self._sequence, instance, rows
        )
        if len(msgpack.encode(record)) > ITEM_BYTES_MAX:
            self._state.count("mpreg_service_records_cut_total")
            record = structs.replace(record, rows=self._without_load(rows))
            if len(msgpack.encode(record)) > ITEM_BYTES_MAX:
                record = structs.replace(record, rows={})
        stack.publish(service_item(record, self._state.wall_ms))

    def _without_load(self, rows: dict[str, bytes]) -> dict[str, bytes]:
        usual = encode_groups(self._usual())
        return {key: bare for key, row in rows.items() if (bare := bare_row(key, row)) != usual}

    def _usual(self) -> Groups:
        """One healthy handler, for which a record needs no row."""
        return (InstanceGroup(self._state.settings.region, sample=self._state.id, hub=self._state.id),)

    def _written(self, stack: PoolStack) -> Version:
        held = stack.items.get(f"{SERVICE_RECORD}/{self._state.id}")
        return read_service_record(held.payload).version if held is not None else (-1, 0)  # below any record

    def _refute(self, stack: PoolStack, false: Version) -> None:
        """Refute a false record about this node by publishing the true one at a higher incarnation."""
        self._min_incarnation = false[0] + 1
        self._sequence += 1  # so it is published even if this node never served anything
        self._publish(stack)

    # what members announce

    def _on_record(self, stack: PoolStack, item: Item) -> None:
        record = self._read(item)
        if not self._is_news(stack, record):
            return
        stack.items.put(item)
        version, announced = self._directory.version, _announced(stack)
        self._directory.derive(stack, record.node, self._rows(stack, record))
        is_known = record.node in announced
        if is_known and version == self._directory.version and announced[record.node] == record.instance:
            return  # at most its load has changed
        if record.instance is None:
            announced.pop(record.node, None)
            self._state.emit(stack, ClusterChanged(record.node, "deregistered"))
        else:
            announced[record.node] = record.instance
            self._state.emit(stack, ClusterChanged(record.node, "updated" if is_known else "registered"))

    def _rows(self, stack: PoolStack, record: ServiceRecord) -> dict[str, bytes]:
        """The rows that a record stands for. A node without a zone is in that of its hub."""
        node, instance, member = record.node, record.instance, stack.table.member(record.node)
        hub = stack.table.member(instance.hub) if instance is not None else None
        zone = next((it.tags[ZONE] for it in (member, hub) if it is not None and ZONE in it.tags), "")
        rows = dict(record.rows)
        for key in (key for key in record.rows if key.startswith((SERVICE, BREAKDOWN))):
            at = instance.hub if instance is not None else node
            rows[key] = encode_groups(
                structs.replace(it, zone=it.zone or zone, hub=at) for it in decode_groups(rows[key])
            )
        if instance is not None:
            usual = encode_groups((InstanceGroup(instance.region, sample=node, hub=instance.hub, zone=zone),))
            rows = {SERVICE + service: usual for service in instance.services} | rows
            rows |= {INSTANCE + node: encode(Holder(node, "node")), COUNT: encode(1)}
        return rows

    def _is_news(self, stack: PoolStack, record: ServiceRecord) -> bool:
        held = stack.items.get(f"{SERVICE_RECORD}/{record.node}")
        return held is None or record.version > read_service_record(held.payload).version

    def _read(self, item: Item) -> ServiceRecord:
        record = read_service_record(item.payload)
        if item.key != f"{SERVICE_RECORD}/{record.node}" or record.incarnation > incarnation_limit(self._state.wall_ms):
            raise ValueError(f"invalid service record from {record.node!r:.80}: key mismatch or incarnation too high")
        return record

    # queries

    def instances(self) -> list[Cluster]:
        """The instances this node knows in full, by id: registered here, announced in its pools, its own."""
        known = {instance.id: instance for instance in self._member_instances()}
        known.update((instance.id, instance) for instance in self._registered.known())
        own = self.own_instance()
        if own is not None:
            known[own.id] = own
        return [known[name] for name in sorted(known)]

    def _member_instances(self) -> Iterable[Cluster]:
        """RegistrationStore of members that live; a member's failure makes its instance unhealthy, not unknown."""
        for stack in self._state.lowest_first():
            for node, instance in sorted(_announced(stack).items()):
                member = stack.table.member(node)
                if member is None or member.status == "left":
                    continue
                if member.status == "failed":
                    yield structs.replace(instance, status="unhealthy")
                else:
                    yield structs.replace(instance, status="degraded") if member.draining else instance


def _announced(stack: PoolStack) -> dict[NodeId, Cluster]:
    """Return the instances that the members of a pool have announced."""
    return stack.told[SERVICE_RECORD]


def read_service_record(payload: bytes) -> ServiceRecord:
    """Decode and validate a member's record. Raises one of `topics.UNREADABLE`."""
    record = _records.decode(payload)
    instance = record.instance
    if instance is not None and (not instance.id == instance.node == record.node or any(wrong_numbers(instance))):
        raise ValueError(
            f"invalid service record from {record.node!r:.80}: another node's instance, or numbers out of range"
        )
    names = (record.node, *record.rows, *((instance.region, instance.hub, *instance.services) if instance else ()))
    if max(map(len, names)) > NAME_CHARACTERS_MAX:
        raise ValueError(f"{record.node!r:.80} announces a name that is too long")
    for key, row in record.rows.items():
        check_row(key, row)
    return record


def service_item(record: ServiceRecord, born_ms: int) -> Item:
    """Return a member's record as a gossip item."""
    return make_item(f"{SERVICE_RECORD}/{record.node}", msgpack.encode(record), record.node, born_ms, NORMAL)
