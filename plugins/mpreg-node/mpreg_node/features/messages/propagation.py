"""Interest propagation: each node announces to its pools the subscriptions at it and behind it.

**Hubs** replicate tables, by deltas. A hub's table for a pool has its own subscribers' interests, and those of the
members of its other pool. It leaves out members that are in both pools: they announce to both, and their interests
would loop.

**Leaves**, the nodes of the tier `cluster`, send their table to their hub, and get none. They have a default route:
they send each message to that hub, the gateway (as leaf nodes do in NATS).

**Records** (`InterestRecord`) go by gossip. Leaves publish one while they have no gateway that is alive, and route by
the records of each other. A leaf whose record is full then sends its table to all members.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from types import MappingProxyType

from mpreg_core.contracts.events import MemberChanged, PoolLeft
from mpreg_core.contracts.gossip import Item
from mpreg_core.contracts.members import GRAVITY, Member
from mpreg_core.ids import NodeId, PoolId, PoolTier
from mpreg_core.limits import INTEREST_GROUPS_MAX
from mpreg_core.units import NEVER_NS, NS_PER_MS
from mpreg_node.features.messages.interests import (
    FILTER_KEY,
    Filter,
    MemberInterests,
    check_row,
    key_of,
    read_key,
    record_of,
)
from mpreg_node.features.messages.records import INTEREST, INTEREST_TABLE, InterestRecord
from mpreg_node.features.messages.routes import Routes
from mpreg_node.features.messages.subscribers import Subscribers
from mpreg_node.features.shared.notices import Notices, is_expected
from mpreg_node.features.shared.tables import Tables, difference
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer

ANNOUNCE_DELAY_NS = 5 * NS_PER_MS
"""Changes within this time go in one record."""

NO_ROWS: Mapping[str, bytes] = MappingProxyType({})


class PoolInterests:
    """The interests of the members of one pool.

    `sources` are the rows that `routes` has of each member: the copy of its table itself, or its record. `exported` are
    the members whose rows go into this node's table for its other pool. `hubs` are the members of a hub tier.
    `groups_announced` counts the queue group interests that this node had for its last record.
    """

    def __init__(self, stack: PoolStack) -> None:
        self.stack = stack
        self.routes = Routes()
        self.sources: dict[NodeId, Mapping[str, bytes]] = {}
        self.exported: set[NodeId] = set()
        self.hubs: set[NodeId] = set()
        self.has_record = False
        self.is_record_stale = False
        self.groups_announced = 0


class Propagation(Feature, Timer):
    """Keeps the routes of each pool, and this node's tables and records.

    `gateway` is the hub of a leaf's default route. It may have failed. It is None at a hub, and if the hub has left.
    `changed` is called at once if routes or subscribers change, and `on_announced` a moment later.
    """

    def __init__(
        self,
        state: NodeState,
        tables: Tables,
        local: Subscribers,
        changed: Callable[[], None],
        on_announced: Callable[[], None],
    ) -> None:
        self._state = state
        self._local = local
        self._notify = changed
        self._on_announced = on_announced
        self.table = tables.open(INTEREST_TABLE, self._subscribes, check_row, self._on_rows)
        self._notices = Notices(state, INTEREST, InterestRecord, MemberInterests, self._changed)
        self._topic = self._notices.items[INTEREST]
        assert self._topic.own is not None
        self._own = self._topic.own
        self._is_table_for_all = False
        self.is_leaf = state.settings.tier == "cluster"
        self.pools: dict[PoolId, PoolInterests] = {}
        self.gateway: Member | None = None
        self.timed = (self,)
        self.items = {INTEREST: self._topic._replace(take=self._on_record, own=self._own._replace(refute=self._refute))}
        self.events = {MemberChanged: self._on_member, PoolLeft: lambda *_: self._on_pools()}

    @property
    def is_gateway_alive(self) -> bool:
        """True if this node is a leaf that leaves all routing to its hub."""
        return self.gateway is not None and self.gateway.status == "alive"

    # inputs

    def on_local(self, pattern: str, queue: str) -> None:
        """A subscriber of this node came or went."""
        for pool in self.pools.values():
            self._export(pool, (key_of(pattern, queue),))
        self._changed()

    def on_pool(self, stack: PoolStack) -> None:
        self._on_pools()

    def _on_pools(self) -> None:
        """This node has entered or left a pool: write its tables anew."""
        before, self.pools = self.pools, {}
        for stack in self._state.lowest_first():
            held = before.get(stack.pool)
            self.pools[stack.pool] = held if held is not None and held.stack is stack else PoolInterests(stack)
        for pool in self.pools.values():
            self._review(pool, [entry.member.id for entry in pool.stack.table])
        for pool in self.pools.values():
            own = [key_of(*interest) for interest in self._local.interests()]
            self._export(pool, (*sorted(self.table.exported(pool.stack.tier)), *own, *self._beyond(pool)))
        self._choose_gateway()

    def _on_member(self, stack: PoolStack, event: MemberChanged) -> None:
        member = event.member
        self._notices.on_member(stack, member.id, member.started_ms)
        for pool in self.pools.values():
            self._review(pool, (member.id,))
            if pool.stack is stack and member.id in pool.hubs:
                self._choose_gateway()

    def on_hub(self, stack: PoolStack) -> None:
        self._choose_gateway()

    def clean(self) -> None:
        """Members that are long gone have been forgotten."""
        for pool in self.pools.values():
            self._review(pool, sorted({*pool.sources, *pool.hubs}))
        self._choose_gateway()

    def _on_record(self, stack: PoolStack, item: Item) -> None:
        self._topic.take(stack, item)
        if (pool := self.pools.get(stack.pool)) is not None:
            self._review(pool, (item.key.partition("/")[2],))

    def _refute(self, stack: PoolStack, false: tuple[int, int]) -> None:
        self._own.refute(stack, false)
        for pool in self.pools.values():
            pool.is_record_stale = True

    def _on_rows(self, stack: PoolStack, node: NodeId, before: Mapping[str, bytes | None]) -> None:
        pool = self.pools[stack.pool]
        rows = self._rows_of(stack, node)
        if rows is pool.sources.get(node):
            pool.routes.apply(node, before, rows)
            if node in pool.exported:
                self._export_beyond(pool, before)
            self._changed()
        else:
            self._review(pool, (node,))

    def _changed(self) -> None:
        self._notify()
        self.due_ns = min(self.due_ns, self._state.now_ns + ANNOUNCE_DELAY_NS)

    # interests of members

    def _review(self, pool: PoolInterests, nodes: Iterable[NodeId]) -> None:
        """Recompute the routes and exports of some members."""
        stack = pool.stack
        for node in nodes:
            member = stack.table.member(node)
            counts = member is not None and node != self._state.id and is_expected(stack, node)
            _mark(pool.hubs, node, is_in=member is not None and member.tier != "cluster")
            held, rows = pool.sources.pop(node, NO_ROWS), self._rows_of(stack, node)
            if rows is not NO_ROWS:
                pool.sources[node] = rows
            changed: Collection[str] = () if rows is held else difference(held, rows)
            pool.routes.apply(node, changed, rows)
            stands_by = member is not None and member.stands_by_for is not None  # the pool above may still remember it
            is_only_here = stands_by or all(other.stack.table.get(node) is None for other in self._others(pool))
            was_exported = node in pool.exported
            _mark(pool.exported, node, is_in=counts and is_only_here and node in pool.sources)
            if was_exported != (node in pool.exported):
                changed = {**held, **rows}
            if was_exported or node in pool.exported:
                self._export_beyond(pool, changed)
            if held or rows:
                self._changed()

    def _rows_of(self, stack: PoolStack, node: NodeId) -> Mapping[str, bytes]:
        """The table of a member if it has sent this node one, else its record.

        A leaf gets a table only while the record is full. At other times its copy may be out of date.
        """
        if stack.table.get(node) is None:
            return NO_ROWS
        replica, wants = self.table.replicas(stack).get(node), self._notices.of(stack).get(node)
        if replica is not None and (not self.is_leaf or (wants is not None and wants.is_full)):
            return replica.rows
        return NO_ROWS if wants is None else wants.rows

    def _choose_gateway(self) -> None:
        self.gateway = None
        for pool in self.pools.values() if self.is_leaf else ():
            stack = pool.stack
            members = [stack.table.member(node) for node in pool.hubs if is_expected(stack, node)]
            hubs = [each for each in members if each is not None and each.leads("local")]
            self.gateway = min(
                hubs, key=lambda each: (GRAVITY[each.status], each.id != self._state.parent, each.id), default=None
            )
        self._changed()

    # interests of this node

    def _subscribes(self, tier: PoolTier, writer: Member, reader: Member) -> bool:
        return reader.tier != "cluster" or writer.id != self._state.id or self._is_table_for_all

    def _others(self, pool: PoolInterests) -> list[PoolInterests]:
        return [other for other in self.pools.values() if other is not pool]

    def _beyond(self, pool: PoolInterests) -> list[str]:
        """The keys that this node exports from its other pool into this one."""
        return [key for other in self._others(pool) for node in sorted(other.exported) for key in other.sources[node]]

    def _filter_beyond(self, pool: PoolInterests) -> bytes:
        merged = Filter()
        for other in self._others(pool):
            for node in other.exported.intersection(other.routes.filters):
                merged.merge(other.sources[node][FILTER_KEY])
        return merged.content()

    def _export_beyond(self, pool: PoolInterests, keys: Collection[str]) -> None:
        """Rows of a pool have changed that this node exports into its other pool."""
        for other in self._others(pool) if keys else ():
            self._export(other, keys)

    def _export(self, pool: PoolInterests, keys: Iterable[str]) -> None:
        """Write some rows of this node's table for a pool. A hub has no table for its leaves."""
        tier, others = pool.stack.tier, self._others(pool)
        pool.is_record_stale |= pool.has_record
        for key in keys if self.is_leaf or tier != "local" else ():
            if key == FILTER_KEY:
                self.table.put(tier, key, self._filter_beyond(pool) or None)
                continue
            interest = read_key(key)
            is_wanted = self._local.has(*interest) or any(
                not other.exported.isdisjoint(other.routes.nodes(*interest)) for other in others
            )
            self.table.put(tier, key, b"" if is_wanted else None)

    def on_deadline(self) -> None:
        """Publish or withdraw this node's records."""
        self.due_ns = NEVER_NS
        is_on_its_own = self.is_leaf and (self.gateway is None or self.gateway.draining or not self.is_gateway_alive)
        for pool in self.pools.values():
            if pool.is_record_stale or is_on_its_own != pool.has_record:
                pool.has_record, pool.is_record_stale = is_on_its_own, False
                self._announce(pool)
            was_for_all = self._is_table_for_all
            self._is_table_for_all = is_on_its_own and pool.groups_announced >= INTEREST_GROUPS_MAX
            if self._is_table_for_all and not was_for_all:
                self.table.greet(pool.stack, [member.id for member in pool.stack.table.present()])
        self._on_announced()

    def _announce(self, pool: PoolInterests) -> None:
        interests = set(self._local.interests() if pool.has_record else ())
        pool.groups_announced = sum(1 for _, queue in interests if queue)
        self._notices.tell(pool.stack, partial(record_of, interests=interests))


def _mark(nodes: set[NodeId], node: NodeId, *, is_in: bool) -> None:
    (nodes.add if is_in else nodes.discard)(node)
