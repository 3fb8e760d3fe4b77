"""Registrations outlive their hub: each hub replicates them to the other hubs of its region, and these take over.

If a hub fails, stops, or restarts without its disk, its registrations are orphans. All hubs rank the possible
successors of an orphan alike (rendezvous hashing, Thaler and Ravishankar 1998). The first one takes it in at once,
runs its check and serves its requests. If it does not, the next one does so a moment later.

The successor holds the cluster as a guest, and `features/lending.py` returns it when its home hub is back. Two rules
keep a partition, in which both sides take the other for failed, from doing harm:

- A guest never displaces a registration of a living hub. If a guest expires, only the guest is gone.
- If a guest is deregistered, or registered anew elsewhere, a tombstone makes its home hub drop the old registration.
"""

from collections.abc import Mapping
from contextlib import suppress
from hashlib import blake2b

from msgspec import Struct, msgpack, structs

from mpreg_client.clusters import Cluster
from mpreg_client.errors import InvalidInputError, MpregError
from mpreg_client.names import Name
from mpreg_client.registering import check_cluster, is_reachable
from mpreg_client.wire.numbers import Natural
from mpreg_core.contracts.events import ClusterTakenOver, MemberChanged, PoolLeft, SuccessionChanged
from mpreg_core.contracts.members import Member
from mpreg_core.features.agenda import Agenda
from mpreg_core.features.registry.clusters import Clusters, Removal
from mpreg_core.features.registry.directory import Directory
from mpreg_core.features.tables import Tables, has_tables
from mpreg_core.ids import ClusterId, NodeId, PoolTier
from mpreg_core.limits import REAP_AFTER_NS
from mpreg_core.node.feature import Feature
from mpreg_core.node.pool_stack import PoolStack
from mpreg_core.node.state import NodeState
from mpreg_core.units import NS_PER_MS, NS_PER_S

TOPIC = "registrations"

TOMBSTONE = "-"
"""The key of a tombstone is this and the cluster's id. No id begins so."""

TURN_NS = NS_PER_S
"""How long each successor has until the next one tries. A hub that has restarted has as long to show what it kept."""

MOVED_NS = 30 * NS_PER_S
"""A hub that has left a pool so recently may have done so because the pool's leader failed."""

TOMBSTONE_NS = 10 * NS_PER_S
"""How often a hub looks whether the home hub has obeyed a tombstone."""


class Tombstone(Struct, frozen=True, array_like=True):
    """What `home` registered under this id before `at_ms` is no longer valid."""

    home: Name
    at_ms: Natural


class Orphan(Struct, frozen=True):
    """A registration of a hub that is gone, and that no other hub has yet."""

    cluster: Cluster
    holder: Member


_clusters, _tombstones = msgpack.Decoder(Cluster), msgpack.Decoder(Tombstone)
_UNSET = Cluster(id="", services=())
_REPLICATED = [name for name in Cluster.__struct_fields__ if name not in ("load", "check_error", "hub", "region")]


class Takeover(Feature):
    """`_adopted` are the guests that this hub took over, each with the hub that had it.

    `_orphaned` has the process run of each hub whose registrations were made orphans already.
    """

    def __init__(self, state: NodeState, tables: Tables, clusters: Clusters, directory: Directory) -> None:
        self._directory = directory
        self._state = state
        self._clusters = clusters
        clusters.observers.append(self._on_cluster)
        self._table = tables.open(TOPIC, _subscribes, _check_row, self._on_rows)
        self._tier = self._pool_tier()
        self._orphans: dict[ClusterId, Orphan] = {}
        self._orphaned: dict[NodeId, int] = {}
        self._adopted: dict[ClusterId, Member] = {}
        self._tombstones: dict[ClusterId, Tombstone] = {}
        self._turns: Agenda[ClusterId] = Agenda(self._adopt)
        self._burials: Agenda[ClusterId] = Agenda(self._drop_tombstones)
        self.timed = (self._turns, self._burials)
        self.events = {MemberChanged: self._on_member, PoolLeft: self._on_left, SuccessionChanged: self._on_role}

    def _pool_tier(self) -> PoolTier:
        """The pool with the other hubs of this one's region."""
        return "regional" if self._state.settings.tier == "regional" else self._state.upper

    def unclaimed(self, stack: PoolStack, hub: NodeId) -> list[ClusterId] | None:
        """The registrations of a failed hub that nobody has taken over. None if they were not replicated here."""
        if hub not in self._table.replicas(stack):
            return None
        orphans = (name for name, orphan in self._orphans.items() if orphan.holder.id == hub)
        return sorted(name for name in orphans if not self._directory.holders(name))

    def is_orphan(self, cluster: ClusterId) -> bool:
        """True if the hub of this cluster is gone, and no other hub has it yet."""
        return cluster in self._orphans

    def successors(self, cluster: Cluster, holder: Member) -> list[NodeId]:
        """The hubs that could take over a cluster, best first: of the holder's region, of its tier, by hash."""
        stack = self._state.stack_of(self._tier)
        members = stack.table.present() if stack is not None else []
        if stack is not None and holder.status == "failed" and holder.leads(stack.tier):  # those who saw it first moved
            since_ns = self._state.now_ns - MOVED_NS
            members += (it.member for it in stack.table if it.member.status == "left" and it.since_ns > since_ns)
        hubs = [it for it in members if it.tier != "cluster" and it.id != holder.id and has_tables(it)]
        able = [it for it in hubs if not it.draining and is_reachable(cluster, holder.address.host, it.address.host)]
        ranked = sorted(able, key=lambda it: (it.region != holder.region, it.tier != holder.tier, _rank(cluster, it)))
        return [hub.id for hub in ranked]

    # what this hub replicates

    def _on_cluster(self, before: Cluster | None, after: Cluster | None, removal: Removal | None) -> None:
        name = (after or before or _UNSET).id
        self._table.put(self._tier, name, _encode(after) if after is not None else None)
        self._claimed(name)
        if after is None or not after.home:
            self._adopted.pop(name, None)
            if before is not None and before.home and removal in (None, "deregistered"):
                self._bury(name, before.home)

    def _bury(self, cluster: ClusterId, home: NodeId) -> None:
        self._tombstones[cluster] = Tombstone(home, self._state.wall_ms)
        self._table.put(self._tier, TOMBSTONE + cluster, msgpack.encode(self._tombstones[cluster]))
        self._burials.plan(cluster, self._state.now_ns + TOMBSTONE_NS)

    def _drop_tombstones(self) -> None:
        """A tombstone stays until its home hub has been back for a while, or is forgotten."""
        state = self._state
        for name in self._burials.due(state.now_ns):
            tombstone, stack = self._tombstones[name], state.stack_of(self._tier)
            home = stack.table.get(tombstone.home) if stack is not None else None
            is_back = home is not None and home.member.status == "alive" and state.now_ns - home.since_ns > TOMBSTONE_NS
            if is_back or (state.wall_ms - tombstone.at_ms) * NS_PER_MS > REAP_AFTER_NS:
                del self._tombstones[name]
                self._table.put(self._tier, TOMBSTONE + name, None)
            else:
                self._burials.plan(name, state.now_ns + TOMBSTONE_NS)

    def _on_role(self, _: PoolStack, event: SuccessionChanged) -> None:
        """A local hub that stands by is in a local pool, and one that leads in a regional pool."""
        before, self._tier = self._tier, self._pool_tier()
        for cluster in self._clusters.known() if before != self._tier else ():
            self._table.put(before, cluster.id, None)
            self._table.put(self._tier, cluster.id, _encode(cluster))

    # what other hubs replicate

    def _on_rows(self, stack: PoolStack, hub: NodeId, before: Mapping[str, bytes | None]) -> None:
        replica, member = self._table.replicas(stack).get(hub), stack.table.member(hub)
        if member is None:
            return
        if replica is None:  # it has restarted
            if self._orphaned.pop(hub, None) is None:
                self._orphan(member, before, TURN_NS)
            return
        for key in before:
            row = replica.rows.get(key)
            if row is not None and key.startswith(TOMBSTONE):
                self._on_tombstone(key[1:], _tombstones.decode(row))
            elif row is not None:
                self._claimed(key)
                if key in self._clusters.guests:
                    self._yield_to(member, _clusters.decode(row))

    def _on_tombstone(self, cluster: ClusterId, tombstone: Tombstone) -> None:
        self._claimed(cluster)
        if tombstone.home == self._state.id and self._clusters.is_older(cluster, tombstone.at_ms):
            self._clusters.release(cluster)

    def _yield_to(self, hub: Member, theirs: Cluster) -> None:
        """Another hub has a cluster that is a guest here."""
        mine, me = self._clusters.get(theirs.id), self._state.member(self._state.id)
        if hub.id == mine.home or hub.draining or me is None:
            return
        if not theirs.home:
            self._clusters.deregister(mine.id)
        elif mine.id in self._adopted and _rank(mine, hub) < _rank(mine, me):
            self._clusters.release(mine.id)

    def _claimed(self, cluster: ClusterId) -> None:
        if self._orphans.pop(cluster, None) is not None:
            self._turns.drop(cluster)

    # orphans

    def _on_member(self, stack: PoolStack, event: MemberChanged) -> None:
        member, replica = event.member, self._table.replicas(stack).get(event.member.id)
        if member.status == "failed" or (member.status == "left" and member.draining):  # else it only moves
            if replica is not None and self._orphaned.get(member.id) != replica.started_ms:
                self._orphaned[member.id] = replica.started_ms
                self._orphan(member, replica.rows, 0)
        elif member.status == "alive" and self._orphaned.get(member.id) == member.started_ms:
            del self._orphaned[member.id]
            self._on_recovered(member)

    def _on_left(self, stack: PoolStack, _: PoolLeft) -> None:
        """From another pool, this hub would not see that an earlier successor has taken an orphan in."""
        if stack.tier == self._tier:
            self._adopt()
            for name in list(self._orphans):
                self._claimed(name)

    def _on_recovered(self, hub: Member) -> None:
        """A hub was only cut off, so it knows best. But it may have missed heartbeats, and those guests go back."""
        for name in [name for name, orphan in self._orphans.items() if orphan.holder.id == hub.id]:
            self._claimed(name)
        for name in [name for name, holder in self._adopted.items() if holder.id == hub.id]:
            guest = self._clusters.get(name)
            if guest.ttl is None or guest.home != hub.id:
                self._clusters.release(name)

    def _orphan(self, holder: Member, rows: Mapping[str, bytes | None], grace_ns: int) -> None:
        for key, row in rows.items():
            if row is None or key.startswith(TOMBSTONE) or self._is_held(key, holder.id):
                continue
            cluster = _clusters.decode(row)
            self._orphans[key] = Orphan(cluster, holder)
            successors = self.successors(cluster, holder)
            if self._state.id in successors:
                self._turns.plan(key, self._state.now_ns + grace_ns + TURN_NS * successors.index(self._state.id))

    def _is_held(self, cluster: ClusterId, but: NodeId) -> bool:
        """True if this hub or another one that is present has the cluster, or has buried it."""
        if cluster in self._clusters.held_keys() or cluster in self._tombstones:
            return True
        return any(
            hub != but and _is_present(stack, hub) and (cluster in replica.rows or TOMBSTONE + cluster in replica.rows)
            for stack in self._state.lowest_first()
            for hub, replica in self._table.replicas(stack).items()
        )

    def _adopt(self) -> None:
        """It is this hub's turn. If it cannot take a cluster in, the orphan is left to the next one."""
        for name in self._turns.due(self._state.now_ns):
            orphan = self._orphans[name]
            if self._directory.holders(name):  # a regional hub replicates what it took from a global one only below
                self._claimed(name)
                continue
            home = orphan.cluster.home or orphan.holder.id
            with suppress(MpregError):
                guest = self._clusters.take_in(
                    structs.replace(orphan.cluster, home=home if home != self._state.id else "")
                )
                if guest.home:
                    self._adopted[name] = orphan.holder
                self._state.emit(None, ClusterTakenOver(name, orphan.holder.id))

    def clean(self) -> None:
        """Forget the orphans of hubs that are forgotten."""
        known = self._state.member
        self._orphaned = {hub: started_ms for hub, started_ms in self._orphaned.items() if known(hub) is not None}
        for name in [name for name, orphan in self._orphans.items() if known(orphan.holder.id) is None]:
            self._claimed(name)


def _is_present(stack: PoolStack, hub: NodeId) -> bool:
    member = stack.table.member(hub)
    return member is not None and member.status in ("alive", "suspect")


def _rank(cluster: Cluster, hub: Member) -> bytes:
    return blake2b(f"{cluster.id}/{hub.id}".encode(), digest_size=8).digest()


def _subscribes(tier: PoolTier, writer: Member, member: Member) -> bool:
    return "cluster" not in (writer.tier, member.tier)


def _encode(cluster: Cluster) -> bytes:
    """Without defaults, and without what changes often."""
    values = ((name, getattr(cluster, name)) for name in _REPLICATED)
    return msgpack.encode({name: value for name, value in values if value != getattr(_UNSET, name)})


def _check_row(key: str, row: bytes) -> None:
    if key.startswith(TOMBSTONE):
        _tombstones.decode(row)
        return
    cluster = _clusters.decode(row)
    try:
        check_cluster(cluster)
    except InvalidInputError as error:
        raise ValueError(str(error)) from None
    if cluster.id != key:
        raise ValueError(f"a registration under another key: {key!r:.80}")
