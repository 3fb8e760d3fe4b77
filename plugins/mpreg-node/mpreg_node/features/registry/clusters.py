"""Clusters registered with this hub: admission, TTL heartbeats, health checks and tombstones.

The driver performs the health checks. One failure makes a cluster degraded, two in a row unhealthy, and one success
healthy again. Check times have jitter, so that clusters that registered together are not checked together.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Annotated, Literal, NamedTuple, TypeAlias

from msgspec import Meta, MsgspecError, Struct, msgpack
from msgspec.structs import replace

from mpreg_client.cluster_checks import check_cluster, place
from mpreg_core.api.clusters import Cluster, ClusterStatus
from mpreg_core.contracts.events import ClusterChanged, ClusterMisplaced
from mpreg_core.contracts.members import great_circle_km
from mpreg_core.deprecation import renamed
from mpreg_core.errors import ConflictError, InvalidInputError, NotFoundError, ProtocolError, UnavailableError
from mpreg_core.ids import ClusterId, NodeId
from mpreg_core.limits import GUEST_CLUSTERS_MAX
from mpreg_core.units import NS_PER_S, ns
from mpreg_node.features.shared.journaled_store import CLUSTERS_JOURNAL, JournaledStore
from mpreg_node.kernel.actions import CheckHealth
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.member_table import MemberEntry
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue
from mpreg_node.wire.hub_summary import HubSummary

UNBOUNDED = 1_000_000
SIBLINGS_NAMED = 3
NEARER_KM = 500.0
"""Another hub suits a cluster better if it is nearer by more than this, and at less than half the distance."""

FIRST_WITHIN_NS = NS_PER_S
TIMEOUT_S_MAX = 10.0
ERROR_CHARACTERS_MAX = 200
BY_FAILURES: tuple[ClusterStatus, ...] = ("healthy", "degraded", "unhealthy")

VERSION_MAX = 1 << 62
"""A registration's version is its time in ms by the wall clock, but above that of each earlier one that is known."""

NO_COMMANDS = (
    "command health checks are disabled on this hub; set hubs.check_commands in its configuration to allow them"
)

Removal: TypeAlias = Literal["deregistered", "expired", "released"]
"""Reason for a removal. `released`: this hub dropped its copy, and another hub is authoritative."""

Observer: TypeAlias = Callable[[Cluster | None, Cluster | None, Removal | None], None]
"""Called with a cluster before and after a change, and the reason if it was removed."""


class Deregistered(Struct, frozen=True, array_like=True):
    """The version and the place of a registration that was deregistered at this hub."""

    version: Annotated[int, Meta(ge=0, le=VERSION_MAX)]
    place: str


class RegistrationRecord(Struct, frozen=True, array_like=True):
    """Journal record: the current state of some clusters, and the ids that are `gone`.

    `versions`, `tombstones` and `deregistered` cover the same ids.
    """

    clusters: tuple[Cluster, ...]
    gone: tuple[ClusterId, ...] = ()
    versions: dict[ClusterId, int] = {}
    tombstones: dict[ClusterId, dict[NodeId, int]] = {}
    deregistered: dict[ClusterId, Deregistered] = {}


class RemoteRegistration(NamedTuple):
    """A registration that another hub replicates. `home` is the hub with which it registered.

    `is_near`: the hub is of this one's region. `is_reachable`: the cluster's addresses mean the same here as there.
    """

    cluster: Cluster
    version: int
    hub: NodeId
    home: NodeId
    is_present: bool
    is_near: bool
    is_reachable: bool

    def is_same(self, cluster: Cluster) -> bool:
        """True if a cluster with this id that registers here is the same application."""
        return self.is_reachable and place(self.cluster) == place(cluster)


_records = msgpack.Decoder(RegistrationRecord)


class Clusters(Feature):
    """The clusters registered here, up to the hub's capacity. One with a TTL expires without heartbeats.

    Ids are unique in a region: a registration from another address is refused until the first is deregistered or
    expires.

    - `unsaved`: clusters whose registration or status changed since the last journal record. A load change alone is not
      journaled.
    - `guests`: clusters of other hubs that are served here for a while (see `takeover.py`). They do not count against
      the capacity. `restored` are the guests from an earlier process run.
    - `tombstones`: by id and home hub, the version below which a registration is invalid. `on_tombstone_added` is
      called for each new one. An id that has tombstones may also be in `deregistered`.
    - `observers` are called at once for each change. `copies` returns other hubs' registrations of an id.
    """

    keeping = renamed("journaled")

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._clusters: dict[ClusterId, Cluster] = {}
        self.held_keys = self._clusters.keys
        self.guests: set[ClusterId] = set()
        self.observers: list[Observer] = []
        self.restored: set[ClusterId] = set()
        self.versions: dict[ClusterId, int] = {}
        self.tombstones: dict[ClusterId, dict[NodeId, int]] = {}
        self.deregistered: dict[ClusterId, Deregistered] = {}
        self.on_tombstone_added: Callable[[ClusterId, NodeId], None] = lambda cluster, home: None
        self.copies: Callable[[ClusterId], list[RemoteRegistration]] = lambda cluster: []
        self._expiry: TimerQueue[ClusterId] = TimerQueue(self.on_deadline)
        self.unsaved: dict[ClusterId, None] = {}
        self.checks = HealthChecks(state, self)
        without_it = "the clusters of this hub must then register again"
        self.journaled = JournaledStore(
            state, self, CLUSTERS_JOURNAL, without_it, lambda: {*self._clusters, *self.tombstones}
        )
        self.at_end = self.journaled.write
        self.timed = (self.checks.due, self._expiry)

    def start(self) -> None:
        """Restore the registrations of an earlier process run. Raises `StorageError`."""
        if self._state.settings.tier == "cluster":
            return
        self.journaled.restore(self.restore)
        self.restored.update(self.guests)
        for cluster in self.known():
            if self._may_check(cluster):
                self.checks.watch(cluster)
            else:
                self._set(replace(cluster, check_error=f"not checked: {NO_COMMANDS}"))

    def _may_check(self, cluster: Cluster) -> bool:
        return self._state.settings.check_commands or not cluster.check.startswith("command:")

    def known(self) -> Sequence[Cluster]:
        """Return all clusters, sorted by id."""
        return [self._clusters[cluster] for cluster in sorted(self._clusters)]

    def get(self, cluster: ClusterId) -> Cluster:
        """Raises `NotFoundError`."""
        held = self._clusters.get(cluster)
        if held is None:
            raise NotFoundError(f"there is no cluster {cluster!r:.80}", where=f"hub {self._state.id}")
        return held

    def register(self, cluster: Cluster, after: int = 0) -> Cluster:
        """Register a cluster, or update one from the same place, and return it as stored.

        The place is the member that serves it or, without one, its endpoints. If another hub of the region has the
        cluster, it moves here. Its `ttl` is how long it lives without a heartbeat, None for until it is deregistered.
        Its version is above `after`. Raises `InvalidInputError`, also at a node that is no hub, `ConflictError`,
        `UnavailableError`.
        """
        check_cluster(cluster)
        cluster = replace(cluster, home="")  # a program may pass on what it read from the list of clusters
        name, home = cluster.id, self._state.id
        rivals = [it for it in self.copies(name) if it.is_near and not self.is_tombstoned(name, it.home, it.version)]
        if name not in self._clusters and not any(it.is_present and it.is_same(cluster) for it in rivals):
            for rival in (it for it in rivals if it.is_present):
                raise _id_conflict(rival.cluster, cluster, rival.hub)
        version = self._version_after(self.newest(name), after)
        kept = self._admit(cluster, version)
        for rival in rivals:
            if rival.home != home and (rival.is_same(cluster) or not rival.is_present):
                self.add_tombstone(name, rival.home, version)
        return kept

    def newest(self, cluster: ClusterId) -> int:
        """The highest version of an id that this hub knows, of a registration or a tombstone; 0 for none."""
        copies = (it.version for it in self.copies(cluster))
        return max((self.versions.get(cluster, 0), *self.tombstones.get(cluster, {}).values(), *copies))

    def _version_after(self, *versions: int) -> int:
        return min(VERSION_MAX, max(self._state.wall_ms, max(versions) + 1))

    def _admit(self, cluster: Cluster, version: int) -> Cluster:
        state, settings = self._state, self._state.settings
        if settings.tier == "cluster":
            raise InvalidInputError("clusters register with a hub, this node is of tier cluster", where=state.id)
        check_cluster(cluster)
        if not self._may_check(cluster):
            raise InvalidInputError(f"check: {NO_COMMANDS}", where=f"cluster {cluster.id}")
        held = self._clusters.get(cluster.id)
        if held is None:
            if cluster.node != cluster.id and any(cluster.id in nodes for nodes in state.known_nodes()):
                raise ConflictError(
                    f"cluster id {cluster.id!r} is the id of a node; choose another", where=f"hub {state.id}"
                )
            self._check_room(is_guest=bool(cluster.home))
        elif place(held) != place(cluster):
            raise _id_conflict(held, cluster, state.id)
        self.versions[cluster.id] = version
        self.unsaved[cluster.id] = None
        self.restored.discard(cluster.id)
        kept = self._put(cluster)
        if kept == held:  # only its version is new
            for observer in self.observers:
                observer(held, kept, None)
        elif held is not None and held.home not in ("", self.home_of(kept)):
            self.add_tombstone(kept.id, held.home, version)
        state.emit(None, ClusterChanged(kept.id, "registered" if held is None else "updated"))
        if not kept.home:
            self._look_for_nearer(kept)
        self.checks.watch(kept)
        return kept

    def take_in(self, cluster: Cluster, version: int | None = None) -> Cluster:
        """Serve a cluster of another hub for a while. One that registered here itself stays what it is.

        A handoff may lack the `version`, and arrive after a deregistration. Raises what `register` raises.
        """
        held, home = self._clusters.get(cluster.id), self.home_of(cluster)
        if held is not None and not held.home:
            return held
        if version is None:
            version = self._replicated_version(cluster.id, home)
        if self.is_tombstoned(cluster.id, home, version):
            raise ConflictError(f"cluster {cluster.id!r} was deregistered, or has moved", where=f"hub {self._state.id}")
        return self._admit(replace(cluster, home="" if home == self._state.id else home), min(version, VERSION_MAX))

    def take_back(self, cluster: Cluster) -> Cluster:
        """Take a cluster back from the hub that served it meanwhile. Unless that copy is newer, this is a heartbeat.

        One that was deregistered or has moved meanwhile is dropped. Raises as `register`.
        """
        held, me = self._clusters.get(cluster.id), self._state.id
        version = self._replicated_version(cluster.id, me)
        if held is not None and not held.home and version <= self.versions[held.id]:
            return self.heartbeat(held.id, cluster.load, cluster.status)
        if self.is_tombstoned(cluster.id, me, version):
            return cluster
        return self._admit(cluster, version or self._state.wall_ms)

    def _replicated_version(self, cluster: ClusterId, home: NodeId) -> int:
        """0 if no hub replicates the registration here, so that any tombstone invalidates it."""
        return max((it.version for it in self.copies(cluster) if it.home == home and it.is_present), default=0)

    def home_of(self, cluster: Cluster) -> NodeId:
        """The hub with which a cluster of this one registered."""
        return cluster.home or self._state.id

    def is_tombstoned(self, cluster: ClusterId, home: NodeId, version: int) -> bool:
        """True if a tombstone says that this registration is no longer valid."""
        return version < self.tombstones.get(cluster, {}).get(home, 0)

    def add_tombstone(self, cluster: ClusterId, home: NodeId, version: int) -> None:
        """Invalidate, at all hubs, the registrations of this id with `home` that are below `version`."""
        version = min(version, VERSION_MAX)
        if version <= self.tombstones.get(cluster, {}).get(home, 0):
            return
        self.tombstones.setdefault(cluster, {})[home] = version
        self.unsaved[cluster] = None
        held = self._clusters.get(cluster)
        if held is not None and self.is_tombstoned(cluster, self.home_of(held), self.versions[cluster]):
            self.release(cluster)
        self.on_tombstone_added(cluster, home)

    def drop_tombstone(self, cluster: ClusterId, home: NodeId) -> None:
        """Garbage-collect a tombstone."""
        del self.tombstones[cluster][home]
        if not self.tombstones[cluster]:
            del self.tombstones[cluster]
            self.deregistered.pop(cluster, None)
        self.unsaved[cluster] = None

    def _check_room(self, *, is_guest: bool) -> None:
        """Raise `UnavailableError`, which names other hubs, if this one takes no new cluster."""
        state, settings = self._state, self._state.settings
        most = (settings.capacity if settings.tier == "local" else settings.clusters_max) or UNBOUNDED
        if state.draining:
            error = state.refusal()
        elif is_guest:
            if len(self.guests) < GUEST_CLUSTERS_MAX:
                return
            error = UnavailableError(f"expected at most {GUEST_CLUSTERS_MAX} clusters of other hubs", where=state.id)
        elif len(self._clusters) - len(self.guests) >= most:
            message = f"expected at most {most} clusters (hubs.max_clusters); register with another hub"
            error = UnavailableError(message, where=f"hub {state.id}")
        else:
            return
        others = [hub.hub for hub in self.hubs_with_room() if hub.tier == state.settings.tier]
        if others:
            error.message += f", such as {' or '.join(others[:SIBLINGS_NAMED])}"
        raise error

    def hubs_with_room(self) -> list[HubSummary]:
        """The other hubs of this one's tier, and those of other regions, that are known here; the emptiest first."""
        settings = self._state.settings
        others = (
            hub for hub in self._state.summaries().values() if hub.hub != settings.id and hub.services is not None
        )
        fitting = (hub for hub in others if hub.tier == settings.tier or hub.region != settings.region)
        return sorted((hub for hub in fitting if hub.is_usable and hub.load < 1.0), key=lambda hub: (hub.load, hub.hub))

    def _look_for_nearer(self, cluster: Cluster) -> None:
        here, there = self._state.settings.coordinates, cluster.coordinates
        if here is None or there is None:
            return
        km = great_circle_km(here, there)
        places = {hub.hub: hub.coordinates for hub in self.hubs_with_room() if hub.coordinates is not None}
        nearest_km, hub = min(((great_circle_km(place, there), hub) for hub, place in places.items()), default=(km, ""))
        if nearest_km < km / 2 and km - nearest_km > NEARER_KM:
            self._state.emit(None, ClusterMisplaced(cluster.id, round(km, 1), hub, round(nearest_km, 1)))

    def deregister(self, cluster: ClusterId, after: int = 0) -> None:
        """Forget a cluster, and have other hubs forget their copies of it. Raises `NotFoundError`.

        That includes the application's registrations up to the version `after`, which may still be on their way.
        """
        held = self.get(cluster)
        home, version = self.home_of(held), max(self.versions[cluster], after + 1)
        versions = [it.version for it in self.copies(cluster) if it.home == home]
        self._drop(cluster, "deregistered")
        # a sibling may miss the removal, if this hub fails now, and take the cluster over
        may_have_siblings = self._state.remembered.has_peers or any(self._siblings())  # it may not have rejoined yet
        if held.home or versions or after or self._state.draining or may_have_siblings:
            self.deregistered[cluster] = Deregistered(version, place(held))
            self.add_tombstone(cluster, home, self._version_after(version, *versions))

    def is_sibling_away(self, within_ns: int = 0) -> bool:
        """True if another hub of the region is out of reach, or was so lately. It may have taken over clusters."""
        state, since_ns = self._state, self._state.now_ns - within_ns
        if state.stack_of(state.upper) is None or any(stack.absent for stack in state.lowest_first()):
            return True  # this hub has not rejoined, so it does not know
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

    def release(self, cluster: ClusterId) -> None:
        """Give up this hub's copy of a cluster, which is no deregistration. Raises `NotFoundError`."""
        self.get(cluster)
        self._drop(cluster, "released")

    def heartbeat(self, cluster: ClusterId, load: float | None = None, status: str | None = None) -> Cluster:
        """Restart a cluster's TTL, and update its load and status. Raises `NotFoundError`, `InvalidInputError`."""
        held = self.get(cluster)
        beating = replace(held, load=held.load if load is None else load, status=status or held.status)
        check_cluster(beating)
        if held.ttl is not None:
            self._expiry.set(cluster, self._state.now_ns + ns(held.ttl))
        self._set(beating)
        if beating != held:
            self._state.emit(None, ClusterChanged(cluster, "updated"))
        return beating

    def record_check(self, cluster: Cluster) -> None:
        """Store the result of a health check, given in the cluster's `status` and `check_error`."""
        held = self._clusters[cluster.id]
        self._set(cluster)
        if cluster.status != held.status:
            self._state.emit(None, ClusterChanged(cluster.id, "updated", cluster.status, cluster.check_error))
        elif cluster != held:
            self._state.emit(None, ClusterChanged(cluster.id, "updated"))

    def on_deadline(self) -> None:
        """Expire clusters. A paused hub could not receive heartbeats, so TTLs restart after a pause."""
        state = self._state
        for cluster in self._expiry.pop_due(state.now_ns):
            until_ns = state.woke_ns + ns(self._clusters[cluster].ttl or 0)
            if until_ns > state.now_ns:
                self._expiry.set(cluster, until_ns)
            else:
                self._drop(cluster, "expired")

    # persistence

    def excerpt(self, clusters: Iterable[ClusterId]) -> bytes:
        """Return a journal record of some clusters."""
        names = sorted(clusters)
        known = tuple(self._clusters[name] for name in names if name in self._clusters)
        gone = tuple(name for name in names if name not in self._clusters)
        versions = {cluster.id: self.versions[cluster.id] for cluster in known}
        tombstones = {name: self.tombstones[name] for name in names if name in self.tombstones}
        deregistered = {name: self.deregistered[name] for name in names if name in self.deregistered}
        return msgpack.encode(RegistrationRecord(known, gone, versions, tombstones, deregistered))

    def restore(self, record: bytes) -> None:
        """Replay a journal record, whatever the capacity is now. Raises `ProtocolError`.

        TTLs restart, because the hub could not receive heartbeats while it was down.
        """
        try:
            found = _records.decode(record)
        except MsgspecError as error:
            raise ProtocolError(f"expected a record of registered clusters, got invalid bytes: {error}") from None
        for name in (*found.gone, *(cluster.id for cluster in found.clusters)):
            self.tombstones.pop(name, None)
            self.deregistered.pop(name, None)
        for cluster in found.clusters:
            self.versions[cluster.id] = found.versions.get(cluster.id, 0)
            self._put(cluster)
        for name in found.gone:
            self.versions.pop(name, None)
            self._notify(self._clusters.pop(name, None), None, "released")
            self.guests.discard(name)
            self._expiry.cancel(name)
        self.tombstones.update(found.tombstones)
        self.deregistered.update(found.deregistered)

    def _put(self, cluster: Cluster) -> Cluster:
        """Store a cluster and start its TTL."""
        if cluster.ttl is None:
            self._expiry.cancel(cluster.id)
        else:
            self._expiry.set(cluster.id, self._state.now_ns + ns(cluster.ttl))
        services, settings = tuple(sorted(set(cluster.services))), self._state.settings
        kept = replace(cluster, services=services, hub=settings.id, region=settings.region, tags=dict(cluster.tags))
        self._set(kept)
        return kept

    def _set(self, cluster: Cluster) -> None:
        held = self._clusters.get(cluster.id)
        self._clusters[cluster.id] = cluster
        (self.guests.add if cluster.home else self.guests.discard)(cluster.id)
        if held is None or replace(cluster, load=held.load, check_error=held.check_error) != held:
            self.unsaved[cluster.id] = None
        self._notify(held, cluster, None)

    def _drop(self, cluster: ClusterId, why: Removal) -> None:
        self.unsaved[cluster] = None
        held = self._clusters.pop(cluster)
        del self.versions[cluster]
        self.restored.discard(cluster)
        self.guests.discard(cluster)
        self._expiry.cancel(cluster)
        self.checks.forget(cluster)
        self._notify(held, None, why)
        self._state.emit(None, ClusterChanged(cluster, "expired" if why == "expired" else "deregistered"))

    def _notify(self, before: Cluster | None, after: Cluster | None, why: Removal | None) -> None:
        for observer in self.observers if before != after else ():
            observer(before, after, why)


class HealthChecks:
    """Active health checks: the consecutive failures and the next check time of each cluster."""

    def __init__(self, state: NodeState, clusters: Clusters) -> None:
        self._state = state
        self._clusters = clusters
        self._rng = state.stream("checks")
        self._failures: dict[ClusterId, int] = {}
        self.due: TimerQueue[ClusterId] = TimerQueue(self.on_deadline)

    def watch(self, cluster: Cluster) -> None:
        """Schedule the first check of a newly registered or restored cluster, if it has a check."""
        self.forget(cluster.id)
        if cluster.check:
            self._failures[cluster.id] = BY_FAILURES.index(cluster.status)
            self._schedule(cluster.id, self._rng.randrange(FIRST_WITHIN_NS))

    def forget(self, cluster: ClusterId) -> None:
        """Stop checking a cluster."""
        self.due.cancel(cluster)
        self._failures.pop(cluster, None)

    def on_deadline(self) -> None:
        """Start the checks that are due."""
        for name in self.due.pop_due(self._state.now_ns):
            cluster = self._clusters.get(name)
            timeout_ns = ns(min(cluster.check_interval, TIMEOUT_S_MAX))
            self._state.actions.append(CheckHealth(cluster.id, cluster.check, timeout_ns))
            self._schedule(cluster.id, round(ns(cluster.check_interval) * self._rng.uniform(0.9, 1.1)))

    def on_checked(self, name: ClusterId, error: str) -> None:
        """Handle a check's result; `error` is empty if it passed. The cluster may be gone by now."""
        if name not in self._failures:
            return
        failures = self._failures[name] = self._failures[name] + 1 if error else 0
        self._state.count("mpreg_cluster_checks_total", outcome="failed" if error else "passed")
        if not error:
            self._clusters.heartbeat(name)
        status = BY_FAILURES[min(failures, len(BY_FAILURES) - 1)]
        held = self._clusters.get(name)
        self._clusters.record_check(replace(held, status=status, check_error=error[:ERROR_CHARACTERS_MAX]))

    def _schedule(self, cluster: ClusterId, in_ns: int) -> None:
        self.due.set(cluster, self._state.now_ns + in_ns)


def _id_conflict(held: Cluster, cluster: Cluster, hub: NodeId) -> ConflictError:
    machine = " on another machine" if place(held) == place(cluster) else ""
    message = (
        f"cluster id {cluster.id!r} is taken by {place(held)}{machine}, got it from {place(cluster)}; "
        "choose another id, or deregister the other first"
    )
    return ConflictError(message, where=f"hub {hub}")
