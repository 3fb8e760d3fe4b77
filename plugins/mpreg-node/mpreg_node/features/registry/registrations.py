"""Instances registered with this node: admission, heartbeats, maintenance and tombstones.

A node of the tier `cluster` has only those that it owns. Its hub has mirrors of them (`owners.py`).

The public type of a registered instance is `Cluster`. Events, messages and metrics keep that old name, too.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Literal, NamedTuple

from msgspec import Struct, msgpack
from msgspec.structs import replace

from mpreg_client.wire.instance_checks import check_instance, check_reason, place, polled
from mpreg_core.api.clusters import NODE_SERVICE, Cluster
from mpreg_core.contracts.events import ClusterChanged, ClusterMisplaced
from mpreg_core.contracts.members import great_circle_km
from mpreg_core.errors import ConflictError, InvalidInputError, NotFoundError, ProtocolError, UnavailableError
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_core.ids import ClusterId, NodeId
from mpreg_core.limits import GUEST_CLUSTERS_MAX, SERVICES_PER_NODE_MAX
from mpreg_core.units import ns
from mpreg_node.features.registry.checks import HealthChecks
from mpreg_node.features.registry.health import (
    continuing,
    dated,
    own_checks,
    rated,
    unrated,
    with_maintenance,
    with_node_checks,
)
from mpreg_node.features.shared.journaled_store import REGISTRATIONS_JOURNAL, JournaledStore
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.member_table import MemberEntry
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue
from mpreg_node.wire.hub_summary import HubSummary
from mpreg_node.wire.registration_rows import VERSION_MAX, Version

UNBOUNDED = 1_000_000
SIBLINGS_NAMED = 3
NEARER_KM = 500.0
"""Another hub suits an instance better if it is nearer by more than this, and at less than half the distance."""

NO_COMMANDS = (
    "command health checks are disabled on this hub; set hubs.check_commands in its configuration to allow them"
)

type Removal = Literal["deregistered", "expired", "released"]
"""Reason for a removal. `released`: this hub dropped its copy, and another hub is authoritative."""

type Observer = Callable[[Cluster | None, Cluster | None, Removal | None], None]
"""Called with an instance before and after a change, and the reason if it was removed."""


class Deregistered(Struct, frozen=True, array_like=True):
    """The version and the place of a registration that was deregistered at this hub."""

    version: Version
    place: str


class RegistrationRecord(Struct, frozen=True, array_like=True):
    """Journal record: the current state of some instances, and the ids that are `gone`.

    `versions`, `tombstones` and `deregistered` cover the same ids. `expiries` has the end of each TTL check of the
    owned ones, in ms of the wall clock.
    """

    instances: tuple[Cluster, ...]
    gone: tuple[ClusterId, ...] = ()
    versions: dict[ClusterId, int] = {}
    tombstones: dict[ClusterId, dict[NodeId, int]] = {}
    deregistered: dict[ClusterId, Deregistered] = {}
    expiries: dict[ClusterId, dict[str, int]] = {}


class RemoteRegistration(NamedTuple):
    """A registration that another hub replicates. `home` is the hub with which it registered.

    `is_near`: the hub is in this hub's region. `is_reachable`: the instance's addresses mean the same here as there.
    """

    instance: Cluster
    version: int
    hub: NodeId
    home: NodeId
    is_present: bool
    is_near: bool
    is_reachable: bool

    def is_same(self, instance: Cluster) -> bool:
        """True if an instance with this id that registers here is the same application."""
        return self.is_reachable and place(self.instance) == place(replace(instance, owner=""))


_records = msgpack.Decoder(RegistrationRecord)


class RegistrationStore(Feature):
    """The instances registered here, up to the hub's capacity. One with a TTL expires without heartbeats.

    Ids are unique in a region: a registration from another address is refused until the first is deregistered or
    expires.

    - `unsaved`: instances whose registration or status changed since the last journal record. A load change alone is
      not journaled.
    - `owned`: the instances whose owner is this node. `_node_record` is the id of the one with its node checks.
    - `guests`: instances of other hubs that are served here for a while (see `takeover.py`). They do not count against
      the capacity. `restored` are the guests from an earlier process run.
    - `tombstones`: by id and home hub, the version below which a registration is invalid. `on_tombstone_added` is
      called for each new one. An id that has tombstones may also be in `deregistered`.
    - `observers` are called at once for each change. `copies` returns other hubs' registrations of an id.
    """

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._instances: dict[ClusterId, Cluster] = {}
        self.held_keys = self._instances.keys
        self.owned: dict[ClusterId, Cluster] = {}
        self._node_record: ClusterId = ""
        self._restored_expiries: dict[ClusterId, dict[str, int]] = {}
        self.guests: set[ClusterId] = set()
        self.observers: list[Observer] = []
        self.restored: set[ClusterId] = set()
        self.versions: dict[ClusterId, int] = {}
        self.tombstones: dict[ClusterId, dict[NodeId, int]] = {}
        self.deregistered: dict[ClusterId, Deregistered] = {}
        self.on_tombstone_added: Callable[[ClusterId, NodeId], None] = lambda instance_id, home: None
        self.copies: Callable[[ClusterId], list[RemoteRegistration]] = lambda instance_id: []
        self._expiry: TimerQueue[ClusterId] = TimerQueue(self.on_deadline)
        self.unsaved: dict[ClusterId, None] = {}
        self.checks = HealthChecks(state, self)
        without_it = "the instances of this hub must then register again"
        self.journaled = JournaledStore(
            state, self, REGISTRATIONS_JOURNAL, without_it, lambda: {*self._instances, *self.tombstones}
        )
        self.at_end = self.journaled.write
        self.timed = (self.checks.due, self._expiry)

    def start(self) -> None:
        """Restore the registrations of an earlier process run. Raises `StorageError`."""
        self.journaled.restore(self.restore)
        self.restored.update(self.guests)
        for instance in self.known():
            self._resume(instance)
        self._restored_expiries.clear()

    def _resume(self, instance: Cluster) -> None:
        """Start the checks of a restored instance. An owned one may have gone down with its node, so it must pass."""
        may_check, note = self._may_check(instance), f"not checked: {NO_COMMANDS}"
        if instance.owner or not may_check:
            output = "" if may_check else note
            checks = tuple(replace(it, status=None, output=output) if it.address else it for it in instance.checks)
            if instance.owner and instance.check:
                instance = replace(unrated(instance), status="unhealthy", check_error="not checked since the restart")
            instance = self._set(replace(instance, checks=checks))
        if not may_check:
            self._set(replace(instance, check_error=note))
            return
        self.checks.watch(instance)
        for check, until_ms in self._restored_expiries.get(instance.id, {}).items():
            self.checks.renew(instance.id, check, until_ms)

    def _may_check(self, instance: Cluster) -> bool:
        return self._state.settings.check_commands or not any(it.startswith("command:") for it in polled(instance))

    def owner_of(self, instance_id: ClusterId) -> NodeId:
        """Return the owner of an instance. Empty if it has none, or is not here."""
        return self._instances[instance_id].owner if instance_id in self._instances else ""

    def is_mirror(self, instance: Cluster) -> bool:
        """True if another node owns the instance."""
        return instance.owner not in ("", self._state.id)

    def known(self) -> Sequence[Cluster]:
        """Return all instances, sorted by id."""
        return [self._instances[name] for name in sorted(self._instances)]

    def get(self, instance_id: ClusterId) -> Cluster:
        """Raises `NotFoundError`."""
        held = self._instances.get(instance_id)
        if held is None:
            raise NotFoundError(f"there is no instance {instance_id!r:.80}", where=f"hub {self._state.id}")
        return held

    def register(self, instance: Cluster, after: int = 0) -> Cluster:
        """Register an instance, or update one from the same place, and return it as stored.

        The place is its owner, the member that serves it, or its endpoints. If another hub of the region has the
        instance, it moves here. Its `ttl` is how long it lives without a heartbeat, None for until it is deregistered.
        Its version is above `after`. Raises `InvalidInputError`, also at a node that is no hub, `ConflictError`,
        `UnavailableError`.
        """
        check_instance(instance)
        instance = replace(instance, home="")  # a program may pass on what it read from the list of instances
        rivals = self.rivals(instance)
        held, earlier = self._instances.get(instance.id), self.predecessor(instance, rivals)
        version = self._version_after(self.newest(instance.id), after)
        kept = self._admit(dated(continuing(instance, earlier), earlier, self._state.wall_ms), version)
        for check in own_checks(instance):
            if check.status is not None:
                self.checks.renew(kept.id, check.id)
        self._displace(kept, held, rivals)
        return kept

    def mirror(self, instance: Cluster) -> None:
        """List an instance as its owner reports it. Raises `ConflictError`, `InvalidInputError`."""
        check_instance(instance)
        rivals, held = self.rivals(instance), self._instances.get(instance.id)
        self.versions[instance.id] = self._version_after(self.newest(instance.id))
        self.checks.forget(instance.id)
        self.restored.discard(instance.id)
        self._report(held, self._put(instance))
        self._displace(instance, held, rivals)

    def rivals(self, instance: Cluster) -> list[RemoteRegistration]:
        """Return the region's other registrations of an id. Raises `ConflictError` if the id is not free for it."""
        name = instance.id
        rivals = [it for it in self.copies(name) if it.is_near and not self.is_tombstoned(name, it.home, it.version)]
        if name not in self._instances and not any(it.is_present and it.is_same(instance) for it in rivals):
            for rival in (it for it in rivals if it.is_present):
                raise _id_conflict(rival.instance, instance, rival.hub)
        self._check_id(instance)
        return rivals

    def predecessor(self, instance: Cluster, rivals: Iterable[RemoteRegistration]) -> Cluster | None:
        """Return the earlier registration of an application, here or among its rivals."""
        return self._instances.get(instance.id) or next((it.instance for it in rivals if it.is_same(instance)), None)

    def _check_id(self, instance: Cluster) -> None:
        """An application may get an owner, but cannot lose or change it."""
        state, held = self._state, self._instances.get(instance.id)
        if held is None:
            if instance.node != instance.id and any(instance.id in nodes for nodes in state.known_nodes()):
                raise ConflictError(
                    f"instance id {instance.id!r} is the id of a node; choose another", where=f"hub {state.id}"
                )
        elif place(held) not in (place(instance), place(replace(instance, owner=""))):
            raise _id_conflict(held, instance, state.id)
        if (
            instance.owner == state.id
            and NODE_SERVICE in instance.services
            and self._node_record not in ("", instance.id)
        ):
            raise ConflictError(f"{self._node_record!r} has the checks of this node; add them there", where=state.id)

    def _displace(self, instance: Cluster, held: Cluster | None, rivals: Iterable[RemoteRegistration]) -> None:
        """Invalidate the replicated registrations that a new one replaces."""
        version = self.versions[instance.id]
        for rival in rivals:
            is_replaced = rival.is_same(instance) or not rival.is_present
            if is_replaced and (instance.owner or rival.home != self._state.id):
                self.add_tombstone(instance.id, rival.home, version)
        if instance.owner and held is not None and not held.owner:
            self.add_tombstone(instance.id, self.home_of(held), version)

    def maintenance(self, instance_id: ClusterId, reason: str | None) -> Cluster:
        """Take an instance out of rotation, or with None put it back. Raises `NotFoundError`, `InvalidInputError`."""
        check_reason(reason)
        if instance_id not in self._instances:
            message = f"expected a registered application, got {instance_id!r:.80}; for a handler, drain its node"
            raise NotFoundError(message, where=f"hub {self._state.id}")
        return self._revise(with_maintenance(self.get(instance_id), reason))

    def set_tags(self, instance_id: ClusterId, tags: dict[str, str]) -> Cluster:
        """Replace the tags of an instance. Raises `NotFoundError`, `InvalidInputError`."""
        held = self.get(instance_id)
        return self._revise(dated(replace(held, tags=dict(tags)), held, self._state.wall_ms))

    def _revise(self, changed: Cluster) -> Cluster:
        """Store a change as a new version, so that the home hub of a guest takes it, too."""
        check_instance(changed)
        if rated(changed) != self._instances[changed.id]:
            self.versions[changed.id] = self._version_after(self.newest(changed.id))
            self.record_check(changed)
        return self._instances[changed.id]

    def newest(self, instance_id: ClusterId) -> int:
        """The highest version of an id that this hub knows, of a registration or a tombstone; 0 for none."""
        copies = (it.version for it in self.copies(instance_id))
        return max((self.versions.get(instance_id, 0), *self.tombstones.get(instance_id, {}).values(), *copies))

    def _version_after(self, *versions: int) -> int:
        return min(VERSION_MAX, max(self._state.wall_ms, max(versions) + 1))

    def _admit(self, instance: Cluster, version: int) -> Cluster:
        state, settings = self._state, self._state.settings
        if self.is_mirror(instance):
            message = f"owner: expected this node, {state.id}, got {instance.owner}; register it at its owner"
            raise InvalidInputError(message, where=f"cluster {instance.id}")
        if settings.tier == "cluster" and not instance.owner:
            raise InvalidInputError("instances register with a hub, this node is of tier leaf", where=state.id)
        check_instance(instance)
        if not self._may_check(instance):
            raise InvalidInputError(f"check: {NO_COMMANDS}", where=f"cluster {instance.id}")
        self._check_id(instance)
        held = self._instances.get(instance.id)
        if held is None:
            self.check_room(instance)
        self.versions[instance.id] = version
        self.unsaved[instance.id] = None
        self.restored.discard(instance.id)
        kept = self._put(instance)
        if kept == held:  # only its version is new
            for observer in self.observers:
                observer(held, kept, None)
        elif held is not None and held.home not in ("", self.home_of(kept)):
            self.add_tombstone(kept.id, held.home, version)
        state.emit(None, ClusterChanged(kept.id, "registered" if held is None else "updated"))
        if not (kept.home or kept.owner):
            self._look_for_nearer(kept)
        self.checks.watch(kept)
        return kept

    def take_in(self, instance: Cluster, version: int | None = None) -> Cluster:
        """Serve an instance of another hub for a while. A local registration of its id is kept.

        A handoff may lack the `version`, and arrive after a deregistration. Raises what `register` raises.
        """
        held, home = self._instances.get(instance.id), self.home_of(instance)
        if held is not None and not held.home:
            return held
        if version is None:
            version = self._replicated_version(instance.id, home)
        if self.is_tombstoned(instance.id, home, version):
            raise ConflictError(
                f"instance {instance.id!r} was deregistered, or has moved", where=f"hub {self._state.id}"
            )
        return self._admit(replace(instance, home="" if home == self._state.id else home), min(version, VERSION_MAX))

    def take_back(self, instance: Cluster) -> Cluster:
        """Take an instance back from the hub that served it meanwhile. Unless that copy is newer, this is a heartbeat.

        One that was deregistered or has moved meanwhile is dropped. Raises as `register`.
        """
        held, me = self._instances.get(instance.id), self._state.id
        version = self._replicated_version(instance.id, me)
        if held is not None and held.owner:
            return held
        if held is not None and not held.home and version <= self.versions[held.id]:
            if [it.definition() for it in held.checks] != [it.definition() for it in instance.checks]:
                return self.heartbeat(held.id, instance.load)
            if version == self.versions[held.id]:
                self.checks.take_reports(instance)
            return self.heartbeat(held.id, instance.load, unrated(instance).status)
        if self.is_tombstoned(instance.id, me, version):
            return instance
        return self._admit(instance, version or self._state.wall_ms)

    def _replicated_version(self, instance_id: ClusterId, home: NodeId) -> int:
        """0 if no hub replicates the registration here, so that any tombstone invalidates it."""
        return max((it.version for it in self.copies(instance_id) if it.home == home and it.is_present), default=0)

    def home_of(self, instance: Cluster) -> NodeId:
        """Return the hub with which a locally served instance registered."""
        return instance.home or self._state.id

    def is_tombstoned(self, instance_id: ClusterId, home: NodeId, version: int) -> bool:
        """True if a tombstone says that this registration is no longer valid."""
        return version < self.tombstones.get(instance_id, {}).get(home, 0)

    def add_tombstone(self, instance_id: ClusterId, home: NodeId, version: int) -> None:
        """Invalidate, at all hubs, the registrations of this id with `home` that are below `version`."""
        version = min(version, VERSION_MAX)
        if version <= self.tombstones.get(instance_id, {}).get(home, 0):
            return
        self.tombstones.setdefault(instance_id, {})[home] = version
        self.unsaved[instance_id] = None
        held = self._instances.get(instance_id)
        if (
            held is not None
            and not held.owner
            and self.is_tombstoned(instance_id, self.home_of(held), self.versions[instance_id])
        ):
            self.release(instance_id)
        self.on_tombstone_added(instance_id, home)

    def drop_tombstone(self, instance_id: ClusterId, home: NodeId) -> None:
        """Garbage-collect a tombstone."""
        del self.tombstones[instance_id][home]
        if not self.tombstones[instance_id]:
            del self.tombstones[instance_id]
            self.deregistered.pop(instance_id, None)
        self.unsaved[instance_id] = None

    def check_room(self, instance: Cluster) -> None:
        """Raise `UnavailableError`, which names other hubs, if this hub takes no new instance."""
        state, settings = self._state, self._state.settings
        most = (settings.capacity if settings.tier == "local" else settings.clusters_max) or UNBOUNDED
        if instance.owner and NODE_SERVICE in instance.services:
            return
        if settings.tier == "cluster":
            if len(self.owned) < SERVICES_PER_NODE_MAX:
                return
            error = UnavailableError(f"expected at most {SERVICES_PER_NODE_MAX} instances at one node", where=state.id)
        elif state.draining and not instance.owner:
            error = state.refusal()
        elif instance.home:
            if len(self.guests) < GUEST_CLUSTERS_MAX:
                return
            error = UnavailableError(f"expected at most {GUEST_CLUSTERS_MAX} instances of other hubs", where=state.id)
        elif len(self._instances) - len(self.guests) >= most:
            advice = "raise that at this hub" if instance.owner else "register with another hub"
            message = f"expected at most {most} instances (hubs.max_clusters); {advice}"
            error = UnavailableError(message, where=f"hub {state.id}")
        else:
            return
        others = [hub.hub for hub in self.hubs_with_room() if hub.tier == state.settings.tier]
        if others and not instance.owner:
            error.message += f", such as {' or '.join(others[:SIBLINGS_NAMED])}"
        raise error

    def hubs_with_room(self) -> list[HubSummary]:
        """The other hubs of the same tier, and those of other regions, that are known here; the emptiest first."""
        settings = self._state.settings
        others = (hub for hub in self._state.summaries().values() if hub.hub != settings.id and hub.has_counts)
        fitting = (hub for hub in others if hub.tier == settings.tier or hub.region != settings.region)
        return sorted((hub for hub in fitting if hub.is_usable and hub.load < 1.0), key=lambda hub: (hub.load, hub.hub))

    def _look_for_nearer(self, instance: Cluster) -> None:
        here, there = self._state.settings.coordinates, instance.coordinates
        if here is None or there is None:
            return
        km = great_circle_km(here, there)
        places = {hub.hub: hub.coordinates for hub in self.hubs_with_room() if hub.coordinates is not None}
        nearest_km, hub = min(((great_circle_km(place, there), hub) for hub, place in places.items()), default=(km, ""))
        if nearest_km < km / 2 and km - nearest_km > NEARER_KM:
            self._state.emit(None, ClusterMisplaced(instance.id, round(km, 1), hub, round(nearest_km, 1)))

    def deregister(self, instance_id: ClusterId, after: int = 0) -> None:
        """Forget an instance, and have other hubs forget their copies of it. Raises `NotFoundError`.

        That includes the application's registrations up to the version `after`, which may still be on their way.
        """
        held = self.get(instance_id)
        home, version = self.home_of(held), max(self.versions[instance_id], after + 1)
        versions = [it.version for it in self.copies(instance_id) if it.home == home]
        self._drop(instance_id, "deregistered")
        if held.owner:
            return
        # a sibling may miss the removal, if this hub fails now, and take the instance over
        may_have_siblings = self._state.remembered.has_peers or any(self._siblings())  # it may not have rejoined yet
        if held.home or versions or after or self._state.draining or may_have_siblings:
            self.deregistered[instance_id] = Deregistered(version, place(held))
            self.add_tombstone(instance_id, home, self._version_after(version, *versions))

    def is_sibling_away(self, within_ns: int = 0) -> bool:
        """True if another hub of the region is out of reach, or was so lately. It may have taken over instances."""
        state, since_ns = self._state, self._state.now_ns - within_ns
        if state.stack_of(state.upper) is None or any(stack.absent for stack in state.lowest_first()):
            return True  # this hub has not rejoined, so it does not know
        parent = state.member(state.parent) if state.parent and state.home_hub not in (None, state.parent) else None
        if state.upper == "regional" and parent is not None and parent.region != state.settings.region:
            return True  # it has failed over to another region, whose pool does not show its siblings
        return any(
            it.member.status in ("suspect", "failed") or (it.member.status == "alive" and it.since_ns > since_ns)
            for it in self._siblings()
        )

    def _siblings(self) -> Iterator[MemberEntry]:
        """The other hubs of the region, in this hub's pools."""
        me, region = self._state.id, self._state.settings.region
        for stack in self._state.lowest_first():
            for it in stack.table:
                if it.member.tier != "cluster" and it.member.region == region and it.member.id != me:
                    yield it

    def release(self, instance_id: ClusterId) -> None:
        """Give up this hub's copy of an instance, which is no deregistration. Raises `NotFoundError`."""
        self.get(instance_id)
        self._drop(instance_id, "released")

    def heartbeat(
        self,
        instance_id: ClusterId,
        load: float | None = None,
        status: str | None = None,
        check: str = "",
        output: str = "",
    ) -> Cluster:
        """Restart an instance's TTL, and update its load and status. Raises `NotFoundError`, `InvalidInputError`.

        With `check`, the `status` and the `output` are those of that check.
        """
        held = self.get(instance_id)
        load = held.load if load is None else load
        given = replace(held, load=load, status=status or "healthy", tags={}, checks=())
        check_instance(given)
        if check:
            self.checks.report(instance_id, check, given.status, output)
            held, status = self.get(instance_id), None
            if held.owner:  # for the end of its TTL
                self.unsaved[instance_id] = None
        elif output:
            raise InvalidInputError("expected a check to which the output belongs, got none", where="output")
        if held.ttl is not None:
            self._expiry.set(instance_id, self._state.now_ns + ns(held.ttl))
        own = unrated(held)
        beating = self._set(replace(own, load=load, status=status or own.status))
        if beating != held:
            self._state.emit(None, ClusterChanged(instance_id, "updated"))
        return beating

    def record_check(self, instance: Cluster) -> None:
        """Store an instance with a new result of a health check."""
        self._report(self._instances[instance.id], self._set(instance))

    def _report(self, before: Cluster | None, after: Cluster) -> None:
        if before is None:
            self._state.emit(None, ClusterChanged(after.id, "registered"))
        elif after.status != before.status:
            self._state.emit(None, ClusterChanged(after.id, "updated", after.status, after.check_error))
        elif after != before:
            self._state.emit(None, ClusterChanged(after.id, "updated"))

    def on_deadline(self) -> None:
        """Expire instances. A paused hub could not receive heartbeats, so TTLs restart after a pause."""
        state = self._state
        for instance_id in self._expiry.pop_due(state.now_ns):
            until_ns = state.woke_ns + ns(self._instances[instance_id].ttl or 0)
            if until_ns > state.now_ns:
                self._expiry.set(instance_id, until_ns)
            else:
                self._drop(instance_id, "expired")

    # persistence

    def excerpt(self, instance_ids: Iterable[ClusterId]) -> bytes:
        """Return a journal record of some instances."""
        names = sorted(instance_ids)
        known = tuple(it for it in map(self._instances.get, names) if it is not None and not self.is_mirror(it))
        versions = {instance.id: self.versions[instance.id] for instance in known}
        gone = tuple(name for name in names if name not in versions)
        expiries = {it.id: self.checks.expiries(it.id) for it in known if it.owner}
        tombstones = {name: self.tombstones[name] for name in names if name in self.tombstones}
        deregistered = {name: self.deregistered[name] for name in names if name in self.deregistered}
        return msgpack.encode(RegistrationRecord(known, gone, versions, tombstones, deregistered, expiries))

    def restore(self, record: bytes) -> None:
        """Replay a journal record, whatever the capacity is now. Raises `ProtocolError`.

        TTLs restart, because the hub could not receive heartbeats while it was down.
        """
        try:
            found = _records.decode(record)
        except DECODE_ERRORS as error:
            raise ProtocolError(f"expected a record of registered instances, got invalid bytes: {error}") from None
        for name in (*found.gone, *(instance.id for instance in found.instances)):
            self.tombstones.pop(name, None)
            self.deregistered.pop(name, None)
        for instance in found.instances:
            if instance.owner or self._state.settings.tier != "cluster":
                self.versions[instance.id] = found.versions.get(instance.id, 0)
                self._put(replace(instance, owner=instance.owner and self._state.id))
        for name in filter(self._instances.__contains__, found.gone):
            self._remove(name, "released")
        self._restored_expiries.update(found.expiries)
        self.tombstones.update(found.tombstones)
        self.deregistered.update(found.deregistered)

    def _put(self, instance: Cluster) -> Cluster:
        """Store an instance and start its TTL."""
        if instance.ttl is None or self.is_mirror(instance):
            self._expiry.cancel(instance.id)
        else:
            self._expiry.set(instance.id, self._state.now_ns + ns(instance.ttl))
        services, settings = tuple(sorted(set(instance.services))), self._state.settings
        kept = replace(instance, services=services, hub=settings.id, region=settings.region, tags=dict(instance.tags))
        return self._set(kept)

    def _set(self, instance: Cluster) -> Cluster:
        """Store an instance with the status that follows from its checks and those of its node, and return it."""
        name, held = instance.id, self._instances.get(instance.id)
        is_owned = instance.owner == self._state.id
        is_node = is_owned and NODE_SERVICE in instance.services
        if is_owned:
            node = None if is_node or name == self._node_record else self.owned.get(self._node_record)
            instance = with_node_checks(instance, node.checks if node is not None else ())
        instance = self._instances[name] = rated(instance)
        if is_owned:
            self.owned[name] = instance
        (self.guests.add if instance.home else self.guests.discard)(name)
        is_changed = held is None or replace(instance, load=held.load, check_error=held.check_error) != held
        if is_changed and not self.is_mirror(instance):
            self.unsaved[name] = None
        self._notify(held, instance, None)
        if is_changed and (is_node or name == self._node_record):
            self._apply_node_checks(name if is_node else "")
        return instance

    def _apply_node_checks(self, record: ClusterId) -> None:
        self._node_record = record
        for instance in list(self.owned.values()):
            self.record_check(instance)

    def _drop(self, instance_id: ClusterId, why: Removal) -> None:
        self.unsaved[instance_id] = None
        self._remove(instance_id, why)
        self._state.emit(None, ClusterChanged(instance_id, "expired" if why == "expired" else "deregistered"))

    def _remove(self, instance_id: ClusterId, why: Removal) -> None:
        held = self._instances.pop(instance_id)
        del self.versions[instance_id]
        self.owned.pop(instance_id, None)
        self.restored.discard(instance_id)
        self.guests.discard(instance_id)
        self._expiry.cancel(instance_id)
        self.checks.forget(instance_id)
        self._notify(held, None, why)
        if instance_id == self._node_record:
            self._apply_node_checks("")

    def _notify(self, before: Cluster | None, after: Cluster | None, why: Removal | None) -> None:
        for observer in self.observers if before != after else ():
            observer(before, after, why)


def _id_conflict(held: Cluster, instance: Cluster, hub: NodeId) -> ConflictError:
    machine = " on another machine" if place(held) == place(instance) else ""
    message = (
        f"instance id {instance.id!r} is taken by {place(held.redacted())}{machine}, got it from "
        f"{place(instance.redacted())}; choose another id, or deregister the other first"
    )
    return ConflictError(message, where=f"hub {hub}")
