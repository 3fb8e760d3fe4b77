"""A copy of the whole catalog that follows its changes, for listeners that must not fetch for each query.

It runs only while a listener uses it, and is updated in two ways:

- A service is read again as soon as the directory or a registration at this hub reports a change of it.
- A sweep reads all services periodically. It finds what the directory does not carry: endpoints and tags at other hubs,
  and everything at a node of the tier `cluster`.

During a restart of a hub, nodes and applications leave one hub before the next advertises them. The copy bridges that.
It also keeps the applications behind a hub that does not respond, as a last resort: clients reach them without it.

Reads overlap, and the one that began last wins. Users must check `is_stale` and `unreachable` before they answer.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import NamedTuple
from urllib.parse import urlsplit

import anyio
from anyio.abc import TaskGroup
from msgspec import Struct, structs

from mpreg_client.runtime.timers import loop_clock
from mpreg_client.wire.services import CATALOG_LOCATION
from mpreg_core.api.catalog import Instance
from mpreg_core.api.clusters import NODE_FAILED, Cluster, Coordinates
from mpreg_core.api.members import Status
from mpreg_core.api.node import NodeApi
from mpreg_core.contracts.events import ClusterChanged
from mpreg_core.contracts.members import Member
from mpreg_core.errors import InvalidInputError, MpregError, NoRouteError, NotFoundError
from mpreg_core.ids import NodeId, Region, Tier
from mpreg_node.api.catalog.discovery import named
from mpreg_node.api.catalog.instance_fetch import GatherCall, InstanceFetcher, NodeLocation
from mpreg_node.api.commands import Commands
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.registry.failover import Failover
from mpreg_node.features.registry.health import node_failed
from mpreg_node.features.registry.instances import drain_reason
from mpreg_node.features.registry.policies import (
    FAILOVER,
)
from mpreg_node.features.registry.selection import RTT_STEP_MS
from mpreg_node.runtime import clock
from mpreg_node.wire.hub_summary import HubSummary

POLL_S = 0.05
"""Interval at which the directory's list of changes is read. The directory is pure, and cannot wake a task."""

SWEEP_S, SWEEP_S_MAX, SWEEP_S_PER_INSTANCE = 1.0, 10.0, 0.001
"""The pause between sweeps grows with the catalog, so that they take a bounded share of the node's time."""

INSTANCE_CHARACTERS = 1024
"""So much text in tags and outputs counts as one more instance."""

STALE_S = 30.0
"""The copy is stale if no sweep has succeeded for this long."""

MOVING_S = 3.0
"""While nodes move between hubs, an application that is missing from the reads stays in the copy for this time."""

LAST_KNOWN = "its hub does not respond; this is its last known address"

PAGE = 200
"""Services in one read of a sweep. The node does nothing else while it builds a page."""

READS_MAX = 32
"""Concurrent reads of single services. For more changes than that, a sweep is cheaper."""

RTT_NOISE_SHARE, RTT_NOISE_MS = 0.25, 5.0
"""A round trip counts as changed only beyond both together. Else answers would flap between equally far regions."""


class KnownNode(Struct, frozen=True):
    """A node whose address this node knows: a member of its pools, or a hub with a summary. `port` takes clients."""

    id: NodeId
    region: Region
    tier: Tier
    status: Status
    host: str
    port: int
    coordinates: Coordinates | None
    tags: Mapping[str, str] = {}  # only those of members are known


class Indexes(NamedTuple):
    """The values of `CatalogCache.index` when an instance appeared, and when it last changed."""

    created: int
    modified: int


@dataclass(frozen=True, slots=True)
class CachedService:
    """One version of a service. Its instances are sorted by id, and have no traffic and no load."""

    name: str
    instances: tuple[Instance, ...]
    policy: Failover | None
    index: int
    indexes: Mapping[tuple[str, NodeId], Indexes]

    def preferred(self, instances: Sequence[Instance], here: Region) -> list[Instance]:
        """Return those of some instances that should get the traffic of a caller in the region `here`.

        These are the available ones of the nearest region that has any, or of the regions that the failover policy
        names. Degraded and ejected instances are the last resort. If a policy splits the traffic between regions, the
        capacities are scaled to its weights.
        """
        available = [it for it in instances if it.is_available]
        return self._nearest(available, here) or self._nearest([it for it in instances if is_live(it)], here)

    def _nearest(self, instances: Sequence[Instance], here: Region) -> list[Instance]:
        if not instances:
            return []
        if self.policy is None:
            region = min(instances, key=lambda it: (it.region != here, distance_key(it), it.region)).region
            return [it for it in instances if it.region == region]
        shares = self.policy.shares({it.region for it in instances}, here)
        chosen = [it for it in instances if it.region in shares]
        if len(shares) < 2:
            return chosen
        totals = {region: sum(it.capacity for it in chosen if it.region == region) for region in shares}
        return [
            structs.replace(it, capacity=1000 * shares[it.region] * it.capacity / totals[it.region]) for it in chosen
        ]


def is_live(instance: Instance) -> bool:
    """True if an instance may get traffic, if only as the last resort."""
    return instance.status in ("healthy", "degraded")


def distance_key(instance: Instance) -> tuple[float, float]:
    """Sort key, nearest first: by round trip, then by kilometres."""
    steps = inf if instance.rtt_ms is None else instance.rtt_ms // RTT_STEP_MS
    return steps, inf if instance.distance_km is None else instance.distance_km


def addresses_of(instance: Instance) -> list[tuple[str, int]]:
    """Return the distinct hosts and ports of an instance's endpoints. Handlers of nodes and clients have none."""
    urls = map(urlsplit, instance.endpoints)
    return list(dict.fromkeys((url.hostname or "", url.port or (443 if url.scheme == "https" else 80)) for url in urls))


class CatalogCache:
    """The services, nodes and regions of the federation. A listener gets it as `Listener.catalog`.

    - `node_id`, `region`: those of this node.
    - `owned`: the registrations whose owner is this node, by id. They are always current.
    - `index` grows with each change. It starts from the wall clock in ms, so it also grows across restarts.
    - `unreachable`: the nodes that did not respond to the last sweep. Applications behind them are `degraded`, and
      other instances are missing or `unknown`.
    - `observers` are called after each change, and must not block. They get the names of the changed services, or None
      if the set of services, the nodes or `unreachable` changed, too.
    """

    node_id: NodeId
    region: Region
    owned: Mapping[str, Cluster]
    services: dict[str, CachedService]
    nodes: Mapping[NodeId, KnownNode]
    regions: frozenset[Region]
    unreachable: tuple[NodeId, ...]
    index: int
    observers: list[Callable[[Collection[str] | None], None]]
    error: str

    def __init__(self, node: NodeApi, core: NodeCore, fetcher: InstanceFetcher, commands: Commands) -> None:
        self._node = node
        self._core = core
        self._fetcher = fetcher
        self._commands = commands
        self.node_id = core.state.id
        self.region = core.state.settings.region
        self.owned = core.registrations.owned
        self.services = {}
        self.nodes = {}
        self.regions = frozenset((self.region,))
        self.unreachable = ()
        self.index = clock.wall_ms()
        self.observers = []
        self.error = "it has not been read yet"
        self._now = loop_clock()  # a callback of the event loop may ask for the node's health, too
        self._swept_s = -inf
        self._reads = 0  # the number of the latest read
        self._read_of: dict[str, int] = {}  # service -> the latest read that was applied, if later than `_sweep_read`
        self._sweep_read = 0
        self._policies: dict[str, Failover] = {}
        self._missed_s: dict[str, float] = {}  # service -> since when it has applications that the reads miss
        self._hidden_s: dict[str, float] = {}  # service -> when a hub last hid one of its applications
        self._hubs = self._hub_states()
        self._moved_s = -inf  # when a hub was last seen to drain, or first seen to have joined or left
        self._dirty: set[str] = set()
        self._noted = core.directory.changes
        self._reading: set[str] = set()
        self._sweep_wanted = anyio.Event()
        self._sweeping = anyio.Lock()
        self._running = anyio.Lock()

    @property
    def age_s(self) -> float:
        """The time since the last successful sweep began."""
        return self._now() - self._swept_s

    @property
    def is_stale(self) -> bool:
        """True if the copy must not be used. `error` says why."""
        return self.age_s > STALE_S

    def are_nodes_moving(self) -> bool:
        """True if a hub drains, or has just left or joined, so that a missing application may return.

        It compares the hubs with those of its last call. Without `run`, call it periodically.

        :meta private:
        """
        hubs, now_s = self._hub_states(), anyio.current_time()
        if not hubs.items() <= self._hubs.items() or "draining" in hubs.values():
            self._moved_s = now_s
        self._hubs = hubs
        return now_s - self._moved_s < MOVING_S

    def _hub_states(self) -> dict[NodeId, str]:
        """Return the state of each hub that has not failed."""
        return {
            name: "left" if it.status == "left" else "draining" if it.draining else "present"
            for name, it in self._records().items()
            if it.tier != "cluster" and it.status != "failed"
        }

    async def run(self) -> None:
        """Follow the catalog until cancelled. Each user runs this; one works, and the others stand by.

        :meta private:
        """
        async with self._running, anyio.create_task_group() as tasks:
            tasks.start_soon(self._follow_registrations, tasks)
            tasks.start_soon(self._follow_directory, tasks)
            while True:
                self._sweep_wanted = anyio.Event()
                await self.sweep()
                instances = sum(_cost(it) for service in self.services.values() for it in service.instances)
                pause_s = min(max(SWEEP_S, instances * SWEEP_S_PER_INSTANCE), SWEEP_S_MAX)
                await anyio.sleep(pause_s / 10)
                with anyio.move_on_after(pause_s * 0.9):
                    await self._sweep_wanted.wait()

    async def refresh(self, name: str) -> bool:
        """Read one service now, so that a write through this node shows. Return False if the result is incomplete."""
        self._fetcher.clear()  # its cached responses may precede the write
        self._missed_s[name] = -inf  # the write may be a deregistration
        return await self._read(name)

    async def sweep(self) -> bool:
        """Read all services now. Return False if the result is incomplete. Concurrent calls share a sweep."""
        wanted = self._reads
        async with self._sweeping:
            if self._sweep_read <= wanted:
                try:
                    await self._sweep()
                except MpregError as error:
                    self.error = str(error)
                    return False
        return not self.unreachable

    async def catch_up(self, but: Collection[str]) -> None:
        """Read the changes that this node has heard of now, instead of at the next poll. Skip the services in `but`.

        :meta private:
        """
        if not self._note_changes() or self.is_stale or len(self._dirty) > READS_MAX:
            self._sweep_wanted.set()  # in case that this call is cancelled
            await self.sweep()
            return
        for name in sorted((self._dirty | self._reading).difference(but)):
            await self._read(name)

    async def locate(self, node: NodeId, timeout_s: float) -> NodeLocation | None:
        """Fetch the location of a node that is not in `nodes`. Return None if there is no route to such a node.

        Raises `MpregError` if the outcome is uncertain, as after a timeout.
        """
        try:
            return await self._commands.ask(node, CATALOG_LOCATION, GatherCall(), NodeLocation, timeout_s=timeout_s)
        except NoRouteError:
            return None

    async def _sweep(self) -> None:
        self._reads += 1
        read, began_s, after = self._reads, anyio.current_time(), ""
        self._policies = self._read_policies()
        missing, unreachable = set(self.services), set[NodeId]()
        while True:
            page = await self._node.catalog(after=after, limit=PAGE)
            self._apply(read, {service.name: service.instances for service in page.services}, page.unreachable)
            missing.difference_update(service.name for service in page.services)
            unreachable.update(page.unreachable)
            if not (after := page.next):
                break
            await anyio.lowlevel.checkpoint()
        self._apply(
            read, {name: self._as_unknown(name) if unreachable else () for name in sorted(missing)}, unreachable
        )
        self._sweep_read, self._swept_s, self.error = read, began_s, "no read has ended in time"
        self._read_of = {name: number for name, number in self._read_of.items() if number > read}
        self._update_topology(tuple(sorted(unreachable)))

    async def _read(self, name: str) -> bool:
        self._reads += 1
        read = self._reads
        try:
            page = await self._node.catalog(name)
        except NotFoundError:
            self._apply(read, {name: ()})
            return True
        except MpregError:
            self._sweep_wanted.set()
            return False
        if page.unreachable:
            self._sweep_wanted.set()  # it reports them
        self._apply(read, {name: next((it.instances for it in page.services if it.name == name), ())}, page.unreachable)
        return not page.unreachable

    def _as_unknown(self, name: str) -> list[Instance]:
        """Return the last instances of a service that is missing from an incomplete read."""
        last = self.services[name].instances if name in self.services else ()
        return [structs.replace(it, status="unknown", output="no route to it now") for it in last]

    def _read_policies(self) -> dict[str, Failover]:
        policies = {}
        for entry in self._node.state.list(FAILOVER.prefix, scope="federation")[0]:
            with suppress(InvalidInputError):  # requests ignore such a policy, too
                policies[entry.key.removeprefix(FAILOVER.prefix)] = FAILOVER.read(entry.value, entry.key)
        return policies

    def _apply(self, read: int, found: Mapping[str, Sequence[Instance]], unreachable: Collection[NodeId] = ()) -> None:
        """Store what a read has found. A service without instances is removed."""
        changed, names_changed, index = [], False, self._next_index()
        are_moving, is_hidden = self.are_nodes_moving(), self._hidden_by(unreachable)
        for name, instances in found.items():
            if read < self._read_of.get(name, self._sweep_read):
                continue
            self._read_of[name] = read
            before = self.services.get(name)
            bridged = self._with_moving(name, instances) if are_moving or name in self._missed_s else instances
            if before is not None:
                bridged = self._with_failed(before, self._with_last_known(before, bridged, is_hidden))
            after = _updated(before, name, bridged, self._policies.get(name), index)
            if after is before:
                continue
            changed.append(name)
            names_changed |= before is None or after is None
            if after is None:
                del self.services[name]
            else:
                self.services[name] = after
        if changed:
            self._notify(index, None if names_changed else changed)

    def _with_moving(self, name: str, found: Sequence[Instance]) -> Sequence[Instance]:
        """Add the last known applications of the nodes that a read has missed, for `MOVING_S` at most.

        A hub that has handed an application over still advertises it. If it does not respond, that is no second one.
        """
        known = {(it.id, it.region) for it in found if it.status != "unknown"}
        found = [it for it in found if it.status != "unknown" or (it.id, it.region) not in known]
        moving, now_s = {it.id: it for it in self._missed(name, found)}, anyio.current_time()
        if not moving or now_s - self._missed_s.setdefault(name, now_s) >= MOVING_S:
            self._missed_s.pop(name, None)
            return found
        self._dirty.add(name)
        return [*(it for it in found if it.id not in moving), *moving.values()]

    def _hidden_by(self, unreachable: Collection[NodeId]) -> Callable[[Instance], bool]:
        """Return a test for whether a read has to pass one of these nodes, or a new parent, to find an instance."""
        hubs = (self.nodes[name] for name in unreachable if name in self.nodes)
        regions = {hub.region for hub in hubs if hub.tier == "regional"}
        state = self._core.state
        is_cut_off = self.region in regions or state.parent in unreachable or self._core.uplink.is_moving()

        def is_hidden(instance: Instance) -> bool:
            if instance.node in unreachable or instance.hub in unreachable:
                return True
            is_beyond = instance.region in regions or (is_cut_off and state.upper != "global")
            return is_beyond and state.member(instance.hub) is None

        return is_hidden

    def _with_last_known(
        self, before: CachedService, found: Sequence[Instance], is_hidden: Callable[[Instance], bool]
    ) -> Sequence[Instance]:
        """Add the missed applications as `degraded` while they are hidden, and then for the time of a hub's failover.

        A failed hub is no longer queried. Its region then has an instance without endpoints in their place.
        """
        name, now_s, hidden_s = before.name, anyio.current_time(), self._hidden_s.pop(before.name, -inf)
        if not (missed := self._missed(name, [it for it in found if it.endpoints])):
            return found
        failed = {it.region for it in found if it.kind == "application" and not (it.endpoints or is_live(it))}
        hidden = {it.id for it in missed if is_hidden(it) or (it.region in failed and it.output != LAST_KNOWN)}
        in_failover = {it.id for it in missed if it.output == LAST_KNOWN and now_s - hidden_s < MOVING_S}
        if kept := hidden | in_failover:
            self._hidden_s[name] = now_s if hidden >= in_failover else hidden_s
        last_known = (structs.replace(it, status="degraded", output=LAST_KNOWN) for it in missed if it.id in kept)
        return [*(it for it in found if it.id not in kept), *last_known]

    def _with_failed(self, before: CachedService, found: Sequence[Instance]) -> Sequence[Instance]:
        """Keep the applications of a failed owner as unhealthy, also where no hub can report that."""
        state, failed = self._core.state, {}
        of_hubs = (it for it in before.instances if it.owner == it.node != self.node_id)
        for it in (*of_hubs, *(it for it in found if it.owner and it.status == "degraded")):
            owner = state.member(it.owner) or self.nodes.get(it.owner)
            if owner is not None and owner.status == "failed":
                checks = (*(check for check in it.checks if check.id != NODE_FAILED), node_failed(it.owner))
                failed[it.id, it.node] = structs.replace(
                    it, status="unhealthy", output=checks[-1].output, checks=checks
                )
        return [*(it for it in found if (it.id, it.node) not in failed), *failed.values()] if failed else found

    def _missed(self, name: str, found: Sequence[Instance]) -> list[Instance]:
        """Return the live applications of the copy whose nodes are not in a read."""
        seen = [it for it in found if it.status != "unknown"]
        nodes, ids = {self.node_id, *(it.node for it in seen)}, {it.id for it in seen}
        last = self.services[name].instances if name in self.services else ()
        ids.update(it.id for it in last if it.owner == self.node_id and it.id not in self.owned)
        return [it for it in last if it.node not in nodes and it.id not in ids and it.endpoints and is_live(it)]

    def _records(self) -> dict[NodeId, HubSummary | Member]:
        """Return the record of each known node. That of a pool is fresher than a summary."""
        state = self._core.state
        records: dict[NodeId, HubSummary | Member] = {hub.hub: hub for hub in state.summaries().values()}
        return records | {entry.member.id: entry.member for stack in state.lowest_first() for entry in stack.table}

    def _update_topology(self, unreachable: tuple[NodeId, ...]) -> None:
        nodes = {
            name: KnownNode(
                name,
                it.region,
                it.tier,
                it.status,
                it.address.host,
                it.address.routing,
                it.coordinates,
                it.tags if isinstance(it, Member) else {},
            )
            for name, it in sorted(self._records().items())
            if it.status != "left"
        }
        served = {it.region for service in self.services.values() for it in service.instances}
        regions = frozenset((self.region, *served, *(node.region for node in nodes.values())))
        if (nodes, regions, unreachable) != (self.nodes, self.regions, self.unreachable):
            self.nodes, self.regions, self.unreachable = nodes, regions, unreachable
            self._notify(self._next_index(), None)

    def _next_index(self) -> int:
        return max(self.index + 1, clock.wall_ms())

    def _notify(self, index: int, names: Collection[str] | None) -> None:
        self.index = index
        for observer in tuple(self.observers):  # the task of any listener may run this, for all of them
            self._core.state.core_errors.attempt("an observer of the catalog", observer, names)

    async def _follow_registrations(self, tasks: TaskGroup) -> None:
        """React to this hub's applications without a delay. The directory also does not report their tags."""
        async with self._node.events(ClusterChanged) as events:
            async for occurrence in events:
                assert isinstance(occurrence.event, ClusterChanged)
                with suppress(NotFoundError):  # the directory reports a removal
                    self._dirty.update(self._core.registrations.get(occurrence.event.cluster).services)
                self._read_dirty(tasks)

    async def _follow_directory(self, tasks: TaskGroup) -> None:
        self._noted = self._core.directory.changes
        while True:
            await anyio.sleep(POLL_S)
            if not self._note_changes():
                self._sweep_wanted.set()
            self._read_dirty(tasks)

    def _note_changes(self) -> bool:
        """Mark the services that the directory has changed as dirty. Return False if it cannot name them."""
        directory = self._core.directory
        names, self._noted = directory.changed_since(self._noted), directory.changes
        self._dirty.update(named(names or ()))
        return names is not None

    def _read_dirty(self, tasks: TaskGroup) -> None:
        """Start the reads of changed services. A service that is being read stays dirty until the next poll."""
        names = self._dirty - self._reading
        self._dirty -= names
        if len(names) + len(self._reading) > READS_MAX:
            self._sweep_wanted.set()
            return
        for name in sorted(names):
            self._reading.add(name)
            tasks.start_soon(self._read_changed, name)

    async def _read_changed(self, name: str) -> None:
        try:
            await self._read(name)
        finally:
            self._reading.discard(name)


def _cost(instance: Instance) -> int:
    texts = (*instance.tags, *instance.tags.values(), *(check.output for check in instance.checks))
    return 1 + sum(map(len, texts)) // INSTANCE_CHARACTERS


def _updated(
    before: CachedService | None, name: str, found: Iterable[Instance], policy: Failover | None, index: int
) -> CachedService | None:
    """Return the next version of a service: `before` if nothing that matters has changed, None without instances."""
    known = {(it.id, it.node): it for it in before.instances} if before is not None else {}
    instances, indexes = [], {}
    for key, instance in sorted({(it.id, it.node): it for it in map(_without_drain, found)}.items()):
        last = known.get(key)
        rtt_ms = last.rtt_ms if last is not None and _is_noise(last.rtt_ms, instance.rtt_ms) else instance.rtt_ms
        steady = instance.steady(rtt_ms)
        instances.append(steady)
        earlier = before.indexes[key] if before is not None and last is not None else Indexes(index, index)
        indexes[key] = earlier if steady == last else Indexes(earlier.created, index)
    if before is not None and (tuple(instances), policy) == (before.instances, before.policy):
        return before
    return CachedService(name, tuple(instances), policy, index, indexes) if instances else None


def _without_drain(instance: Instance) -> Instance:
    """Return an application as healthy if only its hub drains. A listener's clients connect to it without that hub."""
    is_drained = instance.kind == "application" and instance.output == drain_reason(instance.node)
    return structs.replace(instance, status="healthy", output="") if is_drained and is_live(instance) else instance


def _is_noise(before_ms: float | None, after_ms: float | None) -> bool:
    if before_ms is None or after_ms is None:
        return False
    return abs(after_ms - before_ms) <= RTT_NOISE_MS + RTT_NOISE_SHARE * before_ms
