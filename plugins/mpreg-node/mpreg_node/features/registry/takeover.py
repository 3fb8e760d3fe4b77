"""Failover of registrations: each hub replicates them to the other hubs of its region, and these take over.

A registration with an owner takes no part in this: see `owners.py`.

If a hub fails, stops, or restarts without its disk, its registrations are orphans. All hubs rank the possible
successors of an orphan alike (rendezvous hashing, Thaler and Ravishankar 1998). The first one takes it in at once,
runs its check and serves its requests. If it does not, the next one does so a moment later.

The successor holds the instance as a guest, and `RegistrationHandoff` returns it when its home hub is back. Two rules
keep a partition, in which both sides take the other for failed, from doing harm:

- A guest never displaces a registration of a living hub. If a guest expires, only the guest is gone.
- If a guest is deregistered, or an instance registers anew elsewhere, a tombstone makes all hubs drop the old copy.

Each hub that sees a tombstone keeps it, also in its journal, and replicates it while the home hub is away. If one
application has registered with two hubs of a region that did not know of each other, the higher version stays. If
that one is deregistered first, its tombstone removes the lower one too.
"""

from collections.abc import Mapping
from contextlib import suppress
from hashlib import blake2b

from msgspec import Struct, msgpack, structs

from mpreg_client.wire.instance_checks import place
from mpreg_core.api.clusters import Cluster
from mpreg_core.contracts.events import ClusterTakenOver, MemberChanged, PoolLeft
from mpreg_core.contracts.members import Member
from mpreg_core.errors import MpregError
from mpreg_core.ids import ClusterId, NodeId, PoolTier
from mpreg_core.limits import REAP_AFTER_NS
from mpreg_core.names import Name
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.registry.reach import is_reachable
from mpreg_node.features.registry.registrations import (
    Deregistered,
    RegistrationStore,
    RemoteRegistration,
    Removal,
)
from mpreg_node.features.shared.tables import Tables
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue
from mpreg_node.wire.registration_rows import (
    Version,
    check_row,
    decode_details,
    decode_header,
    decode_outline,
    decode_rows,
    encode_rows,
)

TOPIC, DETAILS_TOPIC = "registrations", "registration details"

TOMBSTONE = "-"
"""The key of a tombstone is this, the instance's id, a slash and the home hub. No id begins so."""

TURN_NS = NS_PER_S
"""Time that each successor has until the next one tries. A hub that has restarted has as long to show what it kept."""

MOVED_NS = 30 * NS_PER_S
"""A hub that has left a pool so recently may have done so because the pool's leader failed."""

TOMBSTONE_NS = 10 * NS_PER_S
"""Interval at which a hub checks whether the home hub has applied a tombstone."""


class Tombstone(Struct, frozen=True, array_like=True):
    """Invalidates the registrations of an id with `home` that are below `version`."""

    home: Name
    version: Version
    deregistered: Deregistered | None = None


class Orphan(Struct, frozen=True):
    """A registration of a hub that is gone, and that no other hub has yet."""

    instance: Cluster
    holder: Member
    version: int

    @property
    def home(self) -> NodeId:
        return self.instance.home or self.holder.id


_tombstones = msgpack.Decoder(Tombstone)


class Takeover(Feature):
    """`_adopted` are the guests that this hub took over, each as it was then.

    `_orphaned` has the process run of each hub whose registrations were made orphans already. `reported` are the guests
    of which their home hub only lacks the status.
    """

    def __init__(
        self, state: NodeState, tables: Tables, registrations: RegistrationStore, directory: Directory
    ) -> None:
        self._directory = directory
        self._state = state
        self._registrations = registrations
        registrations.observers.append(self._on_registration)
        registrations.copies, registrations.on_tombstone_added = self._copies, self._on_tombstone_added
        self._details = tables.open(DETAILS_TOPIC, _subscribes, lambda _, row: decode_details(row), self._on_details)
        self._replaced: dict[NodeId, dict[str, bytes | None]] = {}  # details that a row may still refer to
        self._table = tables.open(TOPIC, _subscribes, _check_row, self._on_rows)
        self._tier: PoolTier = "regional" if state.settings.tier == "regional" else state.upper  # the region's pool
        self._orphans: dict[ClusterId, Orphan] = {}
        self._orphaned: dict[NodeId, int] = {}
        self._adopted: dict[ClusterId, Orphan] = {}
        self.reported: set[ClusterId] = set()
        self._is_remote_tombstone = False
        self._turns: TimerQueue[ClusterId] = TimerQueue(self._adopt)
        self._tombstone_timers: TimerQueue[tuple[ClusterId, NodeId]] = TimerQueue(self._drop_tombstones)
        self.timed = (self._turns, self._tombstone_timers)
        self.events = {MemberChanged: self._on_member, PoolLeft: self._on_left}

    def start(self) -> None:
        """Replicate the tombstones of an earlier process run."""
        for name, home in self._tombstoned():
            self._on_tombstone_added(name, home)

    def unclaimed(self, stack: PoolStack, hub: NodeId) -> list[ClusterId] | None:
        """The registrations of a failed hub that nobody has taken over. None if they were not replicated here."""
        if hub not in self._table.replicas(stack):
            return None
        orphans = (name for name, orphan in self._orphans.items() if orphan.holder.id == hub)
        return sorted(name for name in orphans if not self._directory.holders(name))

    def is_orphan(self, instance_id: ClusterId) -> bool:
        """True if the hub of this instance is gone, and no other hub has it yet."""
        return instance_id in self._orphans

    def successors(self, instance: Cluster, holder: Member) -> list[NodeId]:
        """The hubs that could take over an instance, best first: of the holder's region, of its tier, by hash."""
        stack = self._state.stack_of(self._tier)
        members = stack.table.present() if stack is not None else []
        if stack is not None and holder.status == "failed" and holder.leads(stack.tier):  # those who saw it first moved
            since_ns = self._state.now_ns - MOVED_NS
            members += (it.member for it in stack.table if it.member.status == "left" and it.since_ns > since_ns)
        hubs = [it for it in members if it.tier != "cluster" and it.id != holder.id]
        able = [it for it in hubs if not it.draining and self.reaches(instance, holder, it)]
        ranked = sorted(able, key=lambda it: (it.region != holder.region, it.tier != holder.tier, _rank(instance, it)))
        return [hub.id for hub in ranked]

    def reaches(self, instance: Cluster, holder: Member, other: Member) -> bool:
        """True if another hub may call an instance in place of its holder."""
        return is_reachable(instance, holder, other, network_is_encrypted=self._state.settings.network_is_encrypted)

    # what this hub replicates

    def _on_registration(self, before: Cluster | None, after: Cluster | None, removal: Removal | None) -> None:
        instance = after or before
        assert instance is not None
        name, row, details = instance.id, None, None
        if after is not None and not after.owner:
            row, details = encode_rows(after, self._registrations.versions[name])
        self._details.put(self._tier, name, details)
        self._table.put(self._tier, name, row)
        self._drop_orphan(name)
        if after is None or not after.home:
            self._adopted.pop(name, None)
            self.reported.discard(name)

    def _tombstoned(self) -> list[tuple[ClusterId, NodeId]]:
        return [(name, home) for name, homes in self._registrations.tombstones.items() for home in homes]

    def _on_tombstone_added(self, instance_id: ClusterId, home: NodeId) -> None:
        orphan, member = self._orphans.get(instance_id), self._state.member(home)
        if orphan is not None and self._registrations.is_tombstoned(instance_id, orphan.home, orphan.version):
            self._drop_orphan(instance_id)
        if not self._is_remote_tombstone or member is None or member.status != "alive":
            self._publish(instance_id, home)
        self._tombstone_timers.set((instance_id, home), self._state.now_ns + TOMBSTONE_NS)

    def _publish(self, instance_id: ClusterId, home: NodeId) -> None:
        """Replicate a tombstone, or that it is gone. A global hub only receives it in the pool above."""
        version, key = self._registrations.tombstones.get(instance_id, {}).get(home), _tombstone_key(instance_id, home)
        deregistered = self._registrations.deregistered.get(instance_id)
        row = msgpack.encode(Tombstone(home, version, deregistered)) if version is not None else None
        self._table.put(self._tier, key, row)
        member = self._state.member(home)
        if row is None or (member is not None and member.tier == "global"):
            self._table.put(self._state.upper, key, row)

    def _drop_tombstones(self) -> None:
        """A tombstone stays until its home hub has been back for a while, or is forgotten.

        The home hub itself keeps it while another hub is away, which may come back with a guest. Each hub keeps
        it while a subscriber lags: that one is alive, but may not have received it. The other hubs keep it as long as
        the home hub does, and replicate it if that one fails.
        """
        state, is_sibling_away = self._state, self._registrations.is_sibling_away(TOMBSTONE_NS)
        is_replicated = not self._table.lagging(TOMBSTONE_NS // 2)
        for name, home in self._tombstone_timers.pop_due(state.now_ns):
            entries = filter(None, (stack.table.get(home) for stack in state.lowest_first()))
            is_back = any(
                it.member.status == "alive" and not it.member.draining and state.now_ns - it.since_ns > TOMBSTONE_NS
                for it in entries
            )
            is_applied = is_back and is_replicated and not (home == state.id and is_sibling_away)
            is_old = (state.wall_ms - self._registrations.tombstones[name][home]) * NS_PER_MS > REAP_AFTER_NS
            if is_old or (is_applied and not self._is_kept_at_home(name, home)):
                self._registrations.drop_tombstone(name, home)
                self._publish(name, home)
                continue
            self._tombstone_timers.set((name, home), state.now_ns + TOMBSTONE_NS)
            if not is_applied:
                self._publish(name, home)

    def _is_kept_at_home(self, instance_id: ClusterId, home: NodeId) -> bool:
        stack = self._state.stack_of(self._tier)
        replica = self._table.replicas(stack).get(home) if stack is not None and _is_present(stack, home) else None
        return replica is not None and _tombstone_key(instance_id, home) in replica.rows

    # what other hubs replicate

    def _copies(self, instance_id: ClusterId) -> list[RemoteRegistration]:
        """Return other hubs' registrations of an id, including those of absent hubs."""
        return [
            self._copy(stack, member, replica.rows[instance_id])
            for stack in self._state.lowest_first()
            for hub, replica in self._table.replicas(stack).items()
            if instance_id in replica.rows and (member := stack.table.member(hub)) is not None
        ]

    def _copy(self, stack: PoolStack, hub: Member, row: bytes) -> RemoteRegistration:
        instance = self._decode(stack, hub.id, row) or decode_outline(row)
        me = stack.table.member(self._state.id) or hub
        return RemoteRegistration(
            instance,
            decode_header(row).version,
            hub.id,
            instance.home or hub.id,
            is_present=_is_present(stack, hub.id),
            is_near=hub.region == me.region,
            is_reachable=self.reaches(instance, hub, me),
        )

    def _decode(self, stack: PoolStack, hub: NodeId, row: bytes) -> Cluster | None:
        """Return a replicated registration, or None if its details have not arrived."""
        name, replica = decode_outline(row).id, self._details.replicas(stack).get(hub)
        current = replica.rows.get(name) if replica is not None else None
        return decode_rows(row, current) or decode_rows(row, self._replaced.get(hub, {}).get(name))

    def _on_details(self, stack: PoolStack, hub: NodeId, before: Mapping[str, bytes | None]) -> None:
        """Details arrive before their rows, and the hub may fail in between."""
        self._replaced.setdefault(hub, {}).update(each for each in before.items() if each[1] is not None)

    def _on_rows(self, stack: PoolStack, hub: NodeId, before: Mapping[str, bytes | None]) -> None:
        replica, member = self._table.replicas(stack).get(hub), stack.table.member(hub)
        if member is None:
            return
        if replica is None:  # it has restarted
            if self._orphaned.pop(hub, None) is None:
                self._orphan(stack, member, before, TURN_NS)
            self._replaced.pop(hub, None)
            return
        for key in before:
            self._replaced.get(hub, {}).pop(key, None)
            row = replica.rows.get(key)
            if row is not None and key.startswith(TOMBSTONE):
                name, tombstone = key[1:].partition("/")[0], _tombstones.decode(row)
                self._on_tombstone(stack, name, tombstone)
                if tombstone.deregistered is not None and member.region == self._state.settings.region:
                    self._on_deregistered(member, name, tombstone.deregistered)
            elif row is not None and (key in self._orphans or key in self._registrations.held_keys()):
                self._on_copy(member, self._copy(stack, member, row))

    def _on_tombstone(self, stack: PoolStack, instance_id: ClusterId, tombstone: Tombstone) -> None:
        is_mine = tombstone.home == self._state.id
        if is_mine and not self._registrations.is_tombstoned(instance_id, tombstone.home, tombstone.version - 1):
            self._directory.instances.forget_id(instance_id)  # it may have expired here while another hub served it
        if (
            is_mine
            or stack.tier == self._tier
            or instance_id in self._registrations.guests
            or instance_id in self._orphans
        ):
            self._is_remote_tombstone = True
            try:
                self._registrations.add_tombstone(instance_id, tombstone.home, tombstone.version)
            finally:
                self._is_remote_tombstone = False

    def _on_deregistered(self, hub: Member, name: ClusterId, gone: Deregistered) -> None:
        """Invalidate the earlier registrations of an application, which the hub that removed it may not have known."""
        registrations, me = self._registrations, self._state.own_record(self._state.upper)
        known = [(it.instance, it.home, it.version) for it in self._copies(name) if it.is_near and it.is_reachable]
        if name in registrations.held_keys():
            known.append(
                (registrations.get(name), registrations.home_of(registrations.get(name)), registrations.versions[name])
            )
        for instance, home, version in known:
            if version < gone.version and place(instance) == gone.place and self.reaches(instance, hub, me):
                registrations.add_tombstone(name, home, gone.version)

    def _on_copy(self, hub: Member, theirs: RemoteRegistration) -> None:
        """Resolve another hub's registration of an instance that is an orphan, or is also registered here."""
        registrations, name, me = self._registrations, theirs.instance.id, self._state.member(self._state.id)
        if registrations.is_tombstoned(name, theirs.home, theirs.version):
            return
        self._drop_orphan(name)
        if name not in registrations.held_keys() or registrations.owner_of(name) or me is None:
            return
        mine = registrations.get(name)
        home = registrations.home_of(mine)
        if home == theirs.home:
            is_rival = hub.id != home and not hub.draining and name in self._adopted
            if is_rival and _rank(mine, hub) < _rank(mine, me):
                registrations.release(name)
        elif theirs.is_near and theirs.is_same(mine):
            (older, loser), (newer, _) = sorted(((registrations.versions[name], home), (theirs.version, theirs.home)))
            registrations.add_tombstone(name, loser, max(newer, older + 1))

    def _drop_orphan(self, instance_id: ClusterId) -> None:
        if self._orphans.pop(instance_id, None) is not None:
            self._turns.cancel(instance_id)

    # orphans

    def _on_member(self, stack: PoolStack, event: MemberChanged) -> None:
        member, replica = event.member, self._table.replicas(stack).get(event.member.id)
        if member.status == "failed" or (member.status == "left" and member.draining):  # else it only moves
            if replica is not None and self._orphaned.get(member.id) != replica.started_ms:
                self._orphaned[member.id] = replica.started_ms
                self._orphan(stack, member, replica.rows, 0)
        elif member.status == "left" and replica is not None and member.region != self._state.settings.region:
            self._table.discard(stack, member.id)  # its own region has newer rows, and all tombstones
        elif member.status == "alive" and self._orphaned.get(member.id) == member.started_ms:
            del self._orphaned[member.id]
            self._on_recovered(member)
        for name, homes in self._registrations.tombstones.items():
            if member.id in homes:
                self._publish(name, member.id)

    def _on_left(self, stack: PoolStack, _: PoolLeft) -> None:
        """From another pool, this hub would not see that an earlier successor has taken an orphan in."""
        if stack.tier == self._tier:
            self._adopt()
            for name in list(self._orphans):
                self._drop_orphan(name)

    def _on_recovered(self, hub: Member) -> None:
        """Yield to a hub that was only partitioned, but hand back guests whose heartbeats it may have missed."""
        for name in [name for name, orphan in self._orphans.items() if orphan.holder.id == hub.id]:
            self._drop_orphan(name)
        for name, orphan in [each for each in self._adopted.items() if each[1].holder.id == hub.id]:
            guest = self._registrations.get(name)
            is_revised = self._registrations.versions[name] > orphan.version
            if guest.home == hub.id and (guest.ttl is not None or guest.checks or is_revised):
                continue
            if guest.home == hub.id and not guest.check and guest.status != orphan.instance.status:
                self.reported.add(name)
            else:
                self._registrations.release(name)

    def _orphan(self, stack: PoolStack, holder: Member, rows: Mapping[str, bytes | None], grace_ns: int) -> None:
        for key, row in rows.items():
            if row is None or key.startswith(TOMBSTONE) or self._is_held(key, holder.id):
                continue
            if (instance := self._decode(stack, holder.id, row)) is None:
                continue
            orphan = Orphan(instance, holder, decode_header(row).version)
            if self._registrations.is_tombstoned(key, orphan.home, orphan.version):
                continue
            self._orphans[key] = orphan
            successors = self.successors(orphan.instance, holder)
            if self._state.id in successors:
                self._turns.set(key, self._state.now_ns + grace_ns + TURN_NS * successors.index(self._state.id))

    def _is_held(self, instance_id: ClusterId, but: NodeId) -> bool:
        """True if this hub or another one that is present has the instance."""
        return instance_id in self._registrations.held_keys() or any(
            it.hub != but and it.is_present and not self._registrations.is_tombstoned(instance_id, it.home, it.version)
            for it in self._copies(instance_id)
        )

    def _adopt(self) -> None:
        """Adopt the orphans for which it is this hub's turn. One that is refused is left to the next successor."""
        for name in self._turns.pop_due(self._state.now_ns):
            orphan = self._orphans[name]
            if self._directory.holders(name):  # a regional hub replicates what it took from a global one only below
                self._drop_orphan(name)
                continue
            with suppress(MpregError):
                guest = self._registrations.take_in(structs.replace(orphan.instance, home=orphan.home), orphan.version)
                if guest.home:
                    self._adopted[name] = orphan
                self._state.emit(None, ClusterTakenOver(name, orphan.holder.id))

    def clean(self) -> None:
        """Forget the orphans of hubs that are forgotten."""
        known = self._state.member
        self._replaced = {hub: details for hub, details in self._replaced.items() if known(hub) is not None}
        self._orphaned = {hub: started_ms for hub, started_ms in self._orphaned.items() if known(hub) is not None}
        for name in [name for name, orphan in self._orphans.items() if known(orphan.holder.id) is None]:
            self._drop_orphan(name)


def _tombstone_key(instance_id: ClusterId, home: NodeId) -> str:
    return f"{TOMBSTONE}{instance_id}/{home}"


def _is_present(stack: PoolStack, hub: NodeId) -> bool:
    member = stack.table.member(hub)
    return member is not None and member.status in ("alive", "suspect")


def _rank(instance: Cluster, hub: Member) -> bytes:
    return blake2b(f"{instance.id}/{hub.id}".encode(), digest_size=8).digest()


def _subscribes(tier: PoolTier, writer: Member, member: Member) -> bool:
    return "cluster" not in (writer.tier, member.tier)


def _check_row(key: str, row: bytes) -> None:
    if key.startswith(TOMBSTONE):
        _tombstones.decode(row)
    else:
        check_row(key, row)
