"""Service directory: maps each service and instance to the members of this node's pools that lead to it.

Each hub advertises a table (`wire/directory_rows.py`) to the other hubs of its pools, by deltas
(`features/shared/tables.py`):

- To the pool above: its own instances, and the sum of what the members of the pool below advertise.
- From a regional hub to the pool below: what lies beyond that pool. Other regions are only named, without counts.
- To a local pool: nothing. Its nodes have a default route to their hub.

So a change costs one small row at each hub. A node of a local pool has no table. Its rows are derived from the record
that it gossips (`registry.py`).

A node that moves leaves its hub before the next one advertises its rows. The former hub marks those rows as moving, and
the marks go up the tree with the withdrawal. Each hub drops a mark when it sees the row again, or after `MOVING_NS`.

The dimensions that a hub wants of a service spread along the same tree, and each hub then advertises a breakdown too.

Reported load changes all the time. So it is passed on at a bounded rate, and no observer hears of it.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from msgspec import structs

from mpreg_core.contracts.events import MemberChanged, NodeStateChanged, PoolJoined, PoolLeft, SuccessionChanged
from mpreg_core.contracts.members import Member
from mpreg_core.ids import NodeId, PoolTier
from mpreg_core.limits import BREAKDOWN_BYTES_MAX, REAP_AFTER_NS
from mpreg_core.names import BODY
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.features.registry.dimensions import OwnDimensions
from mpreg_node.features.registry.instances import Instances
from mpreg_node.features.shared.bounded_cache import BoundedCache
from mpreg_node.features.shared.tables import Tables, difference
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.hierarchy.uplink import MOVING_NS
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round, Timer
from mpreg_node.wire.directory_rows import (
    BREAKDOWN,
    COUNT,
    IDENTITY,
    INSTANCE,
    MOVING,
    SERVICE,
    WANTED,
    Dimensions,
    Groups,
    Holder,
    InstanceGroup,
    anonymous,
    bare,
    bare_row,
    by_labels,
    check_row,
    decode_count,
    decode_dimensions,
    decode_groups,
    decode_holder,
    down,
    encode,
    encode_groups,
    identity,
    merged,
    outline,
)
from mpreg_node.wire.hub_summary import COUNT_MAX

TOPIC, DERIVED, REMAINING = "services", "derived services", "remaining services"

ADVERTISE_NS = 2 * NS_PER_MS
"""Debounce delay before rows are recomputed, because changes come in bursts."""

LOAD_NS = NS_PER_S
"""Least interval at which a node advertises changes of load."""

REPLACED_NS = 5 * NS_PER_S
"""A lost instance is forgotten if its region has another one after this time. Earlier, that one may be lost, too."""

WITHDRAWN_MAX = 65_536
"""Withdrawn rows that are remembered, each for as long as its node may be moving to another hub."""

RECENT_MAX = 256
"""Changes that `changed_since` can list."""


type Sources = list[tuple[Member, Mapping[str, bytes]]]


class Advertisement(NamedTuple):
    """One member's instances of a service."""

    stack: PoolStack
    member: Member
    groups: Groups

    @property
    def is_uplink(self) -> bool:
        """True if the member is the hub above this node, and advertises what lies beyond the pool."""
        return _leads(self.stack, self.member)


class Directory(Feature, Timer):
    """This node's view of all services. `observers` get each service whose rows changed, or None if all may have.

    `_ejected` has, by service, the local instances and the members whose circuit breaker is open here. They are
    advertised as ejected. `on_local` is called when a local instance changes.
    """

    def __init__(self, state: NodeState, tables: Tables, instances: Instances) -> None:
        self._state = state
        self.instances = instances
        instances.on_change, instances.on_load = self._on_instance, self._on_load
        self.dimensions = OwnDimensions(state, lambda service: self._touch((WANTED + service,)))
        self._table = tables.open(TOPIC, _subscribes, check_row, self._on_table)
        self._stale: dict[str, None] = {}  # the keys whose rows are to be computed again
        self._ejected: dict[str, set[str]] = {}
        self._withdrawn: BoundedCache[str, int] = BoundedCache(WITHDRAWN_MAX)
        self._moving: BoundedCache[str, bool] = BoundedCache(WITHDRAWN_MAX)  # true for a row from the pool below
        self.observers: list[Callable[[str | None], None]] = []
        self.on_local: Callable[[], None] = lambda: None
        self.count_own: Callable[[], int] = lambda: 0
        self.version = 0  # grows with each change
        self.changes = 0  # counts the calls of the observers
        self._recent: deque[str | None] = deque(maxlen=RECENT_MAX)
        self._forgetting = Round(state, lambda: REPLACED_NS if instances.lost else NEVER_NS, self._forget_lost)
        self._stale_load: dict[str, None] = {}  # by service
        self._load_round = Round(state, lambda: LOAD_NS if self._stale_load else NEVER_NS, self._advertise_load)
        self._load_round.due_ns = NEVER_NS
        self.timed = (self, self._forgetting, self._load_round)
        roles = (NodeStateChanged, PoolJoined, PoolLeft, SuccessionChanged)
        self.events = {MemberChanged: self._on_member, **dict.fromkeys(roles, self._on_role)}

    # queries

    def tables(self, stack: PoolStack) -> Iterator[tuple[Member, Mapping[str, bytes]]]:
        """The rows of each member of a pool that has not left, by id. Of those who lead it, only the parent counts."""
        replicas, derived = self._table.replicas(stack), stack.told[DERIVED]
        for node in sorted(replicas.keys() | derived.keys()):
            member = stack.table.member(node)
            if member is None or member.status == "left" or (_leads(stack, member) and node != self._state.parent):
                continue
            rows = self.rows_of(stack, member)
            if rows:
                yield member, rows

    def rows_of(self, stack: PoolStack, member: Member) -> Mapping[str, bytes]:
        """Return a member's last rows, whatever its status. For a failed hub, only those that are not replaced."""
        if member.status == "failed" and member.id in stack.told[REMAINING]:
            remaining: Mapping[str, bytes] = stack.told[REMAINING][member.id]
            return remaining
        if member.tier == "cluster":
            derived: Mapping[str, bytes] = stack.told[DERIVED].get(member.id, {})
            return derived
        replica = self._table.replicas(stack).get(member.id)
        return replica.rows if replica is not None else {}

    def offers(self, service: str, dimensions: Dimensions = ()) -> list[Advertisement]:
        """Return the advertisements of a service by the members of this node's pools, the lowest pool first."""
        key = SERVICE + service
        return [
            Advertisement(stack, member, _advertised(member, rows, service, dimensions))
            for stack in self._state.lowest_first()
            for member, rows in self.tables(stack)
            if key in rows
        ]

    def groups(self, service: str, dimensions: Dimensions = ()) -> list[InstanceGroup]:
        """All instances of a service that this node knows of, with its circuit breakers applied."""
        offers = self.offers(service, dimensions)
        offered = (group for offer in offers for group in self._ejecting(service, offer[1], offer[2]))
        return [*self.local_groups(service, dimensions), *offered]

    def has_backend(self, service: str, key: str) -> bool:
        """True if the instance here with this key, or the member with this id, can still be asked for a service."""
        if self.instances.has(service, key) or key == self._state.parent:
            return True
        found = ((stack, stack.table.member(key)) for stack in self._state.lowest_first())
        return any(
            member is not None
            and member.status in ("alive", "suspect")
            and SERVICE + service in self.rows_of(stack, member)
            for stack, member in found
        )

    def changed_since(self, changes: int) -> set[str] | None:
        """Return the services that changed since `self.changes` had this value, or None if all may have."""
        count = self.changes - changes
        names = [self._recent[-back] for back in range(1, min(count, RECENT_MAX) + 1)]
        return None if count > RECENT_MAX or None in names else set(filter(None, names))

    def was_withdrawn(self, key: str, within_ns: int) -> bool:
        """True if a member has just withdrawn the row with this key, or has left with it."""
        at_ns = self._withdrawn.get(self._state.now_ns, key)
        return at_ns is not None and self._state.now_ns < at_ns + within_ns

    def is_moving(self, key: str) -> bool:
        """True if the row with this key has left with a node whose next hub has not advertised it yet."""
        return self._moving.get(self._state.now_ns, key) is not None

    def local_groups(self, service: str, dimensions: Dimensions = ()) -> Groups:
        """The instances at this node."""
        return self.instances.groups(service, self._ejected.get(service, ()), dimensions)

    def services(self, stacks: Iterable[PoolStack] | None = None) -> set[str]:
        """The services at this node, and those that the members of some pools advertise. By default, of all pools."""
        stacks = self._state.lowest_first() if stacks is None else stacks
        tables = (rows for stack in stacks for _, rows in self.tables(stack))
        return {*self.instances.services(), *(key[1:] for rows in tables for key in rows if key.startswith(SERVICE))}

    def holders(self, instance: str) -> list[tuple[PoolStack, Member, Holder]]:
        """The present members behind which there is an instance with this id."""
        key = INSTANCE + instance
        return [
            (stack, member, decode_holder(rows[key]))
            for stack in self._state.lowest_first()
            for member, rows in self.tables(stack)
            if key in rows and member.status != "failed"
        ]

    def is_instance(self, name: str) -> bool:
        """True if an application or a client has this id, as far as this node knows, and no node has it."""
        state = self._state
        if state.member(name) is not None:
            return False
        holders = [self.instances.holder(name), *(holder for _, _, holder in self.holders(name))]
        if not any(holder is not None and holder.kind != "node" for holder in holders):
            return False
        return not self.is_node(name)

    def is_node(self, name: str) -> bool:
        """True if a member of this node's pools, or a node below one, has this id."""
        state = self._state
        hubs = state.summaries().values()
        return state.member(name) is not None or any(name == hub.hub or name in hub.ids for hub in hubs)

    def below(self, hub: NodeId) -> tuple[int | None, list[str]]:
        """Return the number of instances below a hub, and their services. The count is None if it is not known here."""
        state = self._state
        for stack in state.lowest_first():
            member = stack.table.member(hub)
            if member is not None and member.status != "left" and not _leads(stack, member):
                rows = self.rows_of(stack, member)
                count = decode_count(rows[COUNT]) if COUNT in rows else 0
                return count, sorted(key[1:] for key in rows if key.startswith(SERVICE))
        upper, summary = state.upper_stack(), state.summaries().get(hub)
        parent = upper.table.member(state.parent or "") if upper is not None and upper.tier == "regional" else None
        if upper is None or parent is None or summary is None or summary.tier != "regional" or hub == parent.id:
            return None, []
        rows = self.rows_of(upper, parent)
        offered = ((key[1:], decode_groups(row)) for key, row in rows.items() if key.startswith(SERVICE))
        names = sorted(name for name, groups in offered if any(group.region == summary.region for group in groups))
        return decode_count(rows[COUNT + hub]) if COUNT + hub in rows else 0, names

    # updates

    def derive(self, stack: PoolStack, node: NodeId, rows: Mapping[str, bytes]) -> None:
        """Set the rows that are derived from the record of a node of a local pool."""
        before = stack.told[DERIVED].pop(node, {})
        if rows:
            stack.told[DERIVED][node] = rows
        self._on_table(stack, node, {key: before.get(key) for key in difference(before, rows)})

    def on_balancer(self, service: str | None) -> None:
        """Begin or cease to advertise load, because the balancer of a service has changed. None means all services."""
        for name in sorted(self.instances.services()) if service is None else (service, BODY + service):
            self._on_load(name)

    def _on_load(self, service: str) -> None:
        self._stale_load[service] = None
        if self._load_round.due_ns >= NEVER_NS:  # else the last round was within `LOAD_NS`
            self._load_round.hurry()

    def _advertise_load(self) -> None:
        services, self._stale_load = self._stale_load, {}
        if services and self._state.settings.tier == "cluster":
            self.on_local()
        elif services:
            self._stale.update((SERVICE + service, None) for service in services)
            self.on_deadline()

    def _on_table(self, stack: PoolStack, node: NodeId, before: Mapping[str, bytes | None]) -> None:
        """Handle the changed rows of a member. `before` has what they were."""
        member, changed = stack.table.member(node), []
        rows = self.rows_of(stack, member) if member is not None else {}
        for key, old in before.items():
            if not (old and (new := rows.get(key)) and old != new and bare_row(key, old) == bare_row(key, new)):
                changed.append(key)
            elif self._state.settings.tier != "cluster":
                self._on_load(key[1:])
        self._on_rows(stack, node, changed)
        if moving := [key[1:] for key in changed if key.startswith(MOVING) and key in rows]:
            self._mark_moving(stack, moving)

    def _mark_moving(self, stack: PoolStack, keys: Iterable[str]) -> None:
        """Mark the keys whose rows no present member advertises. Only the hubs above the move see its end."""
        state, now_ns = self._state, self._state.now_ns
        if stack.tier not in (state.lower, "global"):
            return
        tables = [rows for it in state.lowest_first() for member, rows in self.tables(it) if member.status != "failed"]
        for key in keys:
            if key.startswith((SERVICE, INSTANCE)) and not any(key in rows for rows in tables):
                self._moving.keep(now_ns, key, stack.tier == state.lower, now_ns + MOVING_NS)
                self._touch((MOVING + key,))

    def eject(self, service: str, key: str, *, is_ejected: bool) -> None:
        """Record that the circuit breaker of a local instance or member has opened, or is no longer open."""
        keys = self._ejected.setdefault(service, set())
        (keys.add if is_ejected else keys.discard)(key)
        if not keys:
            del self._ejected[service]
        self._touch((SERVICE + service,))
        self.on_local()

    def _on_instance(self, service: str, instance: str) -> None:
        self._touch((SERVICE + service, INSTANCE + instance, COUNT))
        self.on_local()
        if self.instances.lost:
            self._forgetting.hurry(self._state.now_ns + REPLACED_NS)

    def _on_rows(self, stack: PoolStack, node: NodeId, keys: Collection[str]) -> None:
        member, now_ns = stack.table.member(node), self._state.now_ns
        rows = self.rows_of(stack, member) if member is not None and member.status != "left" else {}
        for key in keys:
            if key not in rows:
                self._withdrawn.keep(now_ns, key, now_ns, now_ns + MOVING_NS)
            elif key in self._moving:
                self._moving.discard(key)
                self._touch((MOVING + key,))
        self._touch(COUNT + node if key == COUNT and stack.tier == "global" else key for key in keys)

    def _on_member(self, stack: PoolStack, event: MemberChanged) -> None:
        """Both kinds of rows count, because a member may have restarted with another tier."""
        if event.change not in ("suspect", "refuted"):
            if event.member.status != "failed":
                stack.told[REMAINING].pop(event.member.id, None)
            replica = self._table.replicas(stack).get(event.member.id)
            derived = stack.told[DERIVED].get(event.member.id, ())
            self._on_rows(stack, event.member.id, (*(replica.rows if replica is not None else ()), *derived))
        member = event.member
        if member.status == "left" and not member.draining and event.previous in ("alive", "suspect"):  # it only moves
            self._mark_moving(stack, self.rows_of(stack, member))

    def _on_role(self, *_: object) -> None:
        """Recompute all rows after this node began to drain, or its pools or roles changed."""
        self._touch(list(self.keys()))
        self._touch(sorted(self._table.exported("regional") | self._table.exported(self._state.upper)))
        self._notify(None)
        self.on_local()

    def on_hub(self, stack: PoolStack) -> None:
        self._notify(None)

    def clean(self) -> None:
        """Recompute all rows, because reaped members take their rows with them."""
        self._withdrawn.expire(self._state.now_ns)
        self._moving.expire(self._state.now_ns)
        self.dimensions.expire()
        self._on_role()

    def keys(self) -> Iterator[str]:
        """The keys of all rows that this node has or knows."""
        yield COUNT
        yield from (SERVICE + service for service in sorted(self.instances.services()))
        yield from (INSTANCE + instance for instance in self.instances.ids())
        for stack in self._state.lowest_first():
            for member, rows in self.tables(stack):
                if not _leads(stack, member):
                    yield from (COUNT + member.id if key == COUNT and stack.tier == "global" else key for key in rows)

    def _touch(self, keys: Iterable[str]) -> None:
        advertises = self._state.settings.tier != "cluster"
        for key in keys:
            self.version += 1
            if key.startswith((SERVICE, BREAKDOWN)):
                self._notify(key[1:])
            if advertises:
                self._stale[key] = None
        if self._stale and self.due_ns == NEVER_NS:
            self.due_ns = self._state.now_ns + ADVERTISE_NS

    def _notify(self, service: str | None) -> None:
        self.changes += 1
        self._recent.append(service)
        for observer in self.observers:
            observer(service)

    def _forget_replaced(self, keys: Iterable[str]) -> None:
        """Stop reporting a failed hub's instances as lost once their region has others, as after a takeover."""
        for stack in self._state.lowest_first():
            for member, rows in self.tables(stack):
                if member.status != "failed" or member.tier == "cluster":
                    continue
                for key in [key for key in keys if key in rows and key.startswith(SERVICE)]:
                    served = {group.region for group in self.groups(key[1:]) if group.instances}
                    if all(group.region in served for group in decode_groups(rows[key])):
                        if member.id not in stack.told[REMAINING]:
                            stack.told[REMAINING][member.id] = dict(rows)
                        del stack.told[REMAINING][member.id][key]
                        self._notify(key[1:])

    def _forget_lost(self) -> None:
        now_ns = self._state.now_ns
        for service, lost in list(self.instances.lost.items()):
            age_ns = now_ns - max(each.at_ns for each in lost.values())
            is_replaced = any(it.instances and it.region == self._state.settings.region for it in self.groups(service))
            if age_ns >= REAP_AFTER_NS or (age_ns >= REPLACED_NS and is_replaced):
                self.instances.forget(service)

    # advertising

    def on_deadline(self) -> None:
        """Compute the rows that may have changed."""
        state, keys = self._state, self._stale
        self._stale, self.due_ns = {}, NEVER_NS
        self._forget_replaced(keys)
        self._advertise_breakdowns(keys)
        keys = {key: None for key in keys if not key.startswith((WANTED, BREAKDOWN))}
        for key, row in self.upward(keys):
            self._table.put(state.upper, key, row)
        if state.lower == "regional":
            beyond = self._sources("global")
            for key in keys:
                self._table.put("regional", key, self._downward(key, beyond))

    def _advertise_breakdowns(self, keys: Collection[str]) -> None:
        """Compute the wanted dimensions and the breakdown of each service that one of the rows `keys` is about."""
        state, own, upper = self._state, self.dimensions, self._state.upper_stack()
        below, above = self._sources(state.lower), list(self.tables(upper)) if upper is not None else []
        for service in dict.fromkeys(key[1:] for key in keys if key.startswith((SERVICE, WANTED, BREAKDOWN))):
            leased = own.leased.get(service, ())
            upward, downward = _wanted(service, leased, below), _wanted(service, leased, above)
            dimensions = tuple(sorted({*upward, *downward, *own.of_splits.get(service, ())}))
            self._put_breakdown(state.upper, service, upward, dimensions, below, merged)
            if state.lower == "regional":
                self._put_breakdown("regional", service, downward, dimensions, above, self._seen_from_below)

    def _put_breakdown(
        self,
        tier: PoolTier,
        service: str,
        wanted: Dimensions,
        dimensions: Dimensions,
        sources: Sources,
        combine: Callable[[Iterable[InstanceGroup]], Groups],
    ) -> None:
        """Set both rows for one pool. A breakdown that is too large loses its load, and then its identities."""
        groups, row = list(self._known(service, sources, dimensions)) if dimensions else [], None
        if tier == self._state.lower:
            groups = [it if it.region == self._state.settings.region else anonymous(it) for it in groups]
        for each in (groups, map(bare, groups), map(anonymous, map(bare, groups))) if groups else ():
            if len(encoded := encode_groups(by_labels(each, combine))) <= BREAKDOWN_BYTES_MAX:
                row = encoded
                break
            self._state.exceeded("BREAKDOWN_BYTES_MAX")
        self._table.put(tier, WANTED + service, encode(wanted) if wanted else None)
        self._table.put(tier, BREAKDOWN + service, row)

    def upward(self, keys: Iterable[str]) -> Iterator[tuple[str, bytes | None]]:
        """The rows for the pool above."""
        below = self._sources(self._state.lower)
        for key in keys:
            row = None
            if key.startswith(SERVICE):
                groups = merged(self._known(key[1:], below))
                row = encode_groups(groups) if groups else None
            elif key.startswith(INSTANCE):
                holder = self.instances.holder(key[1:])
                held = (rows[key] for member, rows in below if key in rows and member.status != "failed")
                row = encode(holder) if holder is not None else next(held, None)
            elif key.startswith(MOVING):
                row = b"" if self._moving.get(self._state.now_ns, key[1:]) else None
            elif key == COUNT:
                counted = (rows[key] for member, rows in below if key in rows and member.status != "failed")
                count = min(COUNT_MAX, self.count_own() + sum(map(decode_count, counted)))
                row = encode(count) if count else None
            yield key, row

    def _downward(self, key: str, beyond: Sources) -> bytes | None:
        """A row for the regional pool that this hub leads. The ids of instances take the default route."""
        if key.startswith(SERVICE):
            groups = self._seen_from_below(self._known(key[1:], beyond))
            return encode_groups(groups) if groups else None
        if key.startswith(COUNT):
            return next((rows.get(COUNT) for member, rows in beyond if COUNT + member.id == key), None)
        return None

    def _seen_from_below(self, groups: Iterable[InstanceGroup]) -> Groups:
        """Sum up the groups of this region, and only name the other regions."""
        region, known = self._state.settings.region, tuple(groups)
        near = merged(group for group in known if group.region == region and group.instances)
        return (*near, *outline(group for group in known if group.region != region))

    def _sources(self, tier: PoolTier | None) -> Sources:
        stack = self._state.stack_of(tier)
        return [each for each in self.tables(stack) if not _leads(stack, each[0])] if stack is not None else []

    def _known(self, service: str, sources: Sources, dimensions: Dimensions = ()) -> Iterator[InstanceGroup]:
        """Yield the instances at this node, and those that some members advertise."""
        yield from self.local_groups(service, dimensions)
        key = SERVICE + service
        for member, rows in sources:
            if key in rows:
                yield from self._ejecting(service, member, _advertised(member, rows, service, dimensions))

    def _ejecting(self, service: str, member: Member, groups: Groups) -> Iterable[InstanceGroup]:
        if member.id not in self._ejected.get(service, ()):
            return groups
        reason = f"the circuit breaker of {member.id} is open at {self._state.id}"
        return [
            down(
                it, reason, degraded=it.degraded, unhealthy=it.unhealthy, ejected=it.ejected + it.healthy, lost=it.lost
            )
            if it.healthy
            else it
            for it in groups
        ]


def _subscribes(tier: PoolTier, writer: Member, member: Member) -> bool:
    """Hubs get each other's tables."""
    return "cluster" not in (writer.tier, member.tier)


def _leads(stack: PoolStack, member: Member) -> bool:
    """Return True if a member is the pool's uplink. The global pool has none."""
    return stack.tier != "global" and member.leads(stack.tier)


def _wanted(service: str, own: Iterable[str], sources: Sources) -> Dimensions:
    """Return the dimensions that this node or one of some members wants."""
    key = WANTED + service
    asked = [decode_dimensions(rows[key]) for member, rows in sources if key in rows and member.status != "failed"]
    return tuple(sorted(set(own).union(*asked)))


def _advertised(member: Member, rows: Mapping[str, bytes], service: str, dimensions: Dimensions) -> Groups:
    """Return a member's instances of a service, with labels in those of the `dimensions` that it has reported."""
    if not dimensions:
        return _as_member_is(member, decode_groups(rows[SERVICE + service]))
    groups = decode_groups(rows.get(BREAKDOWN + service) or rows[SERVICE + service])
    return _as_member_is(member, tuple(_labelled(member, it, dimensions) for it in groups))


def _labelled(member: Member, group: InstanceGroup, dimensions: Dimensions) -> InstanceGroup:
    """A node of a local pool reports all tags unasked, except for its own, which its handler has too."""
    known = dict(group.labels)
    if member.tier == "cluster":
        inherited = member.tags if group.sample == member.id else {}
        known = {**dict.fromkeys(dimensions), **inherited, IDENTITY: identity(group.sample, member.id), **known}
    return structs.replace(group, labels=tuple((name, known[name]) for name in dimensions if name in known))


def _as_member_is(member: Member, groups: Groups) -> Groups:
    """Instances are lost with a member that has failed. A hub that drains says so itself; a node's record does not."""
    if member.status == "failed":
        reason = f"{'its node' if member.tier == 'cluster' else 'its hub'} {member.id} has failed"
        return tuple(
            down(it, reason, lost=min(COUNT_MAX, it.instances + it.lost), failed_node=member.id) for it in groups
        )
    if member.draining and (member.tier == "cluster" or member.tier == "global"):
        reason = f"{member.id} is draining"
        return tuple(down(it, reason, degraded=it.live, lost=it.lost) if it.live else it for it in groups)
    return groups
