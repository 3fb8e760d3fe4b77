"""The clusters that registered with this hub: which it takes, how it hears that they live, and how it checks them.

The driver asks what a check names. One that does not pass once makes a cluster degraded, twice in a row unhealthy, and
one that passes makes it healthy again. The times are drawn, so that a thousand clusters that registered at once are not
asked at once.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Literal, TypeAlias

from msgspec import MsgspecError, Struct, msgpack
from msgspec.structs import replace

from mpreg_client.clusters import Cluster, ClusterStatus
from mpreg_client.errors import ConflictError, InvalidInputError, NotFoundError, ProtocolError, UnavailableError
from mpreg_client.registering import check_cluster
from mpreg_core.contracts.events import ClusterChanged, ClusterMisplaced
from mpreg_core.contracts.members import great_circle_km
from mpreg_core.features.agenda import Agenda
from mpreg_core.features.keeping import CLUSTERS_JOURNAL, Keeping
from mpreg_core.ids import ClusterId
from mpreg_core.limits import GUEST_CLUSTERS_MAX
from mpreg_core.node.actions import CheckHealth
from mpreg_core.node.feature import Feature
from mpreg_core.node.state import NodeState
from mpreg_core.units import NS_PER_S, ns
from mpreg_core.wire.hub_summary import HubSummary

UNBOUNDED = 1_000_000
SIBLINGS_NAMED = 3
NEARER_KM = 500.0
"""A hub that is nearer to a cluster by more than this, and at less than half the way, is the better one for it."""

FIRST_WITHIN_NS = NS_PER_S
TIMEOUT_S_MAX = 10.0
ERROR_CHARACTERS_MAX = 200
BY_FAILURES: tuple[ClusterStatus, ...] = ("healthy", "degraded", "unhealthy")

NO_COMMANDS = "this hub runs no commands for others; set hubs.check_commands in its configuration to allow it"

Removal: TypeAlias = Literal["deregistered", "expired", "released"]
"""Why a cluster is gone. `released`: this hub has given its copy up, and another one has the last word."""

Observer: TypeAlias = Callable[[Cluster | None, Cluster | None, Removal | None], None]
"""Arguments: a cluster before and after a change, and why it is gone, if it is."""


class Record(Struct, frozen=True, array_like=True):
    """A record of the journal: clusters as they are now, and those that are registered no longer."""

    clusters: tuple[Cluster, ...]
    gone: tuple[ClusterId, ...] = ()


_records = msgpack.Decoder(Record)


class Clusters(Feature):
    """At most as many as the hub's capacity. Those with a time to live expire unless they are heard of.

    Ids are unique: a second place that claims a registered id is refused until the first is deregistered or expired.
    `unsaved` are the clusters whose registration or status changed since the journal's last record. A new load alone is
    not worth a record. `guests` belong to other hubs (`takeover.py`, `features/lending.py`), and do not count against
    the capacity. `observers` hear of each change at once.
    """

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._clusters: dict[ClusterId, Cluster] = {}
        self.held_keys = self._clusters.keys
        self.guests: set[ClusterId] = set()
        self.observers: list[Observer] = []
        self._registered_ms: dict[ClusterId, int] = {}  # of those that registered in this process run
        self._expiry: Agenda[ClusterId] = Agenda(self.on_deadline)
        self.unsaved: dict[ClusterId, None] = {}
        self.checks = HealthChecks(state, self)
        self.keeping = Keeping(state, self, CLUSTERS_JOURNAL, "the clusters of this hub must then register again")
        self.at_end = self.keeping.write
        self.timed = (self.checks.due, self._expiry)

    def start(self) -> None:
        """Take in the clusters that registered with this hub in an earlier life. Raises `StorageError`."""
        if self._state.settings.tier == "cluster":
            return
        self.keeping.restore(self.restore)
        for cluster in self.known():
            if self._may_check(cluster):
                self.checks.watch(cluster)
            else:
                self._set(replace(cluster, check_error=f"not checked: {NO_COMMANDS}"))

    def _may_check(self, cluster: Cluster) -> bool:
        return self._state.settings.check_commands or not cluster.check.startswith("command:")

    def known(self) -> Sequence[Cluster]:
        """All of them, by id."""
        return [self._clusters[cluster] for cluster in sorted(self._clusters)]

    def get(self, cluster: ClusterId) -> Cluster:
        """Raises `NotFoundError`."""
        held = self._clusters.get(cluster)
        if held is None:
            raise NotFoundError(f"there is no cluster {cluster!r:.80}", where=f"hub {self._state.id}")
        return held

    def register(self, cluster: Cluster) -> Cluster:
        """Take a cluster in, or a new description of one from the same place; gives it as the hub knows it.

        The place is the member that serves it or, without one, its endpoints. Its `ttl` is how long it lives without a
        heartbeat, None for until it is deregistered. Raises `InvalidInputError`, also at a node that is no hub,
        `ConflictError`, `UnavailableError`.
        """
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
            message = (
                f"cluster id {cluster.id!r} is taken by {place(held)}, got it from {place(cluster)}; "
                "choose another id, or deregister the other first"
            )
            raise ConflictError(message, where=f"hub {state.id}")
        self._registered_ms[cluster.id] = state.wall_ms
        kept = self._put(cluster)
        state.emit(None, ClusterChanged(kept.id, "registered" if held is None else "updated"))
        if not kept.home:
            self._look_for_nearer(kept)
        self.checks.watch(kept)
        return kept

    def take_in(self, cluster: Cluster) -> Cluster:
        """Serve a cluster of another hub for a while. One that registered here itself stays what it is.

        Raises what `register` raises.
        """
        held = self._clusters.get(cluster.id)
        return held if held is not None and not held.home else self.register(cluster)

    def take_back(self, cluster: Cluster) -> Cluster:
        """A cluster comes back from a hub that served it meanwhile. If this one still knows it, that is as a heartbeat.

        Raises what `register` raises.
        """
        held = self._clusters.get(cluster.id)
        if held is None or held.home:
            return self.register(cluster)
        return self.heartbeat(held.id, cluster.load, cluster.status)

    def is_older(self, cluster: ClusterId, than_ms: int) -> bool:
        """True if a cluster of this hub's own registered before then, by the wall clock."""
        is_own = cluster in self._clusters and cluster not in self.guests
        return is_own and self._registered_ms.get(cluster, 0) < than_ms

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
            error.message += f", as {' or '.join(others[:SIBLINGS_NAMED])}"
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

    def deregister(self, cluster: ClusterId) -> None:
        """Forget a cluster. Raises `NotFoundError`."""
        self.get(cluster)
        self._drop(cluster, "deregistered")

    def release(self, cluster: ClusterId) -> None:
        """Give up this hub's copy of a cluster, which is no deregistration. Raises `NotFoundError`."""
        self.get(cluster)
        self._drop(cluster, "released")

    def heartbeat(self, cluster: ClusterId, load: float | None = None, status: str | None = None) -> Cluster:
        """It lives: begin its time to live anew. Raises `NotFoundError`, `InvalidInputError`."""
        held = self.get(cluster)
        beating = replace(held, load=held.load if load is None else load, status=status or held.status)
        check_cluster(beating)
        if held.ttl is not None:
            self._expiry.plan(cluster, self._state.now_ns + ns(held.ttl))
        self._set(beating)
        if beating != held:
            self._state.emit(None, ClusterChanged(cluster, "updated"))
        return beating

    def judge(self, cluster: Cluster) -> None:
        """What a check found of a registered cluster, by its `status` and `check_error`."""
        held = self._clusters[cluster.id]
        self._set(cluster)
        if cluster.status != held.status:
            self._state.emit(None, ClusterChanged(cluster.id, "updated", cluster.status, cluster.check_error))
        elif cluster != held:
            self._state.emit(None, ClusterChanged(cluster.id, "updated"))

    def on_deadline(self) -> None:
        """Drop the clusters whose time is over."""
        for cluster in self._expiry.due(self._state.now_ns):
            self._drop(cluster, "expired")

    # over a restart

    def excerpt(self, clusters: Iterable[ClusterId]) -> bytes:
        """What `restore` takes, of some clusters."""
        names = sorted(clusters)
        known = tuple(self._clusters[name] for name in names if name in self._clusters)
        return msgpack.encode(Record(known, tuple(name for name in names if name not in self._clusters)))

    def restore(self, record: bytes) -> None:
        """Take in a record of an earlier life, whatever the limit is now. Raises `ProtocolError`.

        Nobody could hear a heartbeat while the hub was away, so a time to live begins anew.
        """
        try:
            found = _records.decode(record)
        except MsgspecError as error:
            raise ProtocolError(f"expected a record of registered clusters, got bytes that are none: {error}") from None
        for cluster in found.clusters:
            self._put(cluster)
        for name in found.gone:
            self._tell(self._clusters.pop(name, None), None, "released")
            self.guests.discard(name)
            self._expiry.drop(name)

    def _put(self, cluster: Cluster) -> Cluster:
        """Hold it. Its time to live begins now."""
        if cluster.ttl is None:
            self._expiry.drop(cluster.id)
        else:
            self._expiry.plan(cluster.id, self._state.now_ns + ns(cluster.ttl))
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
        self._tell(held, cluster, None)

    def _drop(self, cluster: ClusterId, why: Removal) -> None:
        self.unsaved[cluster] = None
        held = self._clusters.pop(cluster)
        self._registered_ms.pop(cluster, None)
        self.guests.discard(cluster)
        self._expiry.drop(cluster)
        self.checks.forget(cluster)
        self._tell(held, None, why)
        self._state.emit(None, ClusterChanged(cluster, "expired" if why == "expired" else "deregistered"))

    def _tell(self, before: Cluster | None, after: Cluster | None, why: Removal | None) -> None:
        for observer in self.observers if before != after else ():
            observer(before, after, why)


class HealthChecks:
    """The clusters that registered with a check: how often in a row it failed, and when the next one is due."""

    def __init__(self, state: NodeState, clusters: Clusters) -> None:
        self._state = state
        self._clusters = clusters
        self._rng = state.stream("checks")
        self._failures: dict[ClusterId, int] = {}
        self.due: Agenda[ClusterId] = Agenda(self.on_deadline)

    def watch(self, cluster: Cluster) -> None:
        """A cluster registered, perhaps once more or in an earlier life of the hub: ask it soon, if it has a check."""
        self.forget(cluster.id)
        if cluster.check:
            self._failures[cluster.id] = BY_FAILURES.index(cluster.status)
            self._plan(cluster.id, self._rng.randrange(FIRST_WITHIN_NS))

    def forget(self, cluster: ClusterId) -> None:
        """A cluster is gone."""
        self.due.drop(cluster)
        self._failures.pop(cluster, None)

    def on_deadline(self) -> None:
        """Ask whoever is due."""
        for name in self.due.due(self._state.now_ns):
            cluster = self._clusters.get(name)
            timeout_ns = ns(min(cluster.check_interval, TIMEOUT_S_MAX))
            self._state.actions.append(CheckHealth(cluster.id, cluster.check, timeout_ns))
            self._plan(cluster.id, round(ns(cluster.check_interval) * self._rng.uniform(0.9, 1.1)))

    def on_checked(self, name: ClusterId, error: str) -> None:
        """The answer, empty when it passed. It may come after the cluster is gone."""
        if name not in self._failures:
            return
        failures = self._failures[name] = self._failures[name] + 1 if error else 0
        self._state.count("mpreg_cluster_checks_total", outcome="failed" if error else "passed")
        if not error:
            self._clusters.heartbeat(name)
        status = BY_FAILURES[min(failures, len(BY_FAILURES) - 1)]
        held = self._clusters.get(name)
        self._clusters.judge(replace(held, status=status, check_error=error[:ERROR_CHARACTERS_MAX]))

    def _plan(self, cluster: ClusterId, in_ns: int) -> None:
        self.due.plan(cluster, self._state.now_ns + in_ns)


def place(cluster: Cluster) -> str:
    """Where a cluster is, for people: what must be the same for two registrations to be one cluster's."""
    return f"node {cluster.node}" if cluster.node else f"endpoints {', '.join(cluster.endpoints) or 'none'}"
