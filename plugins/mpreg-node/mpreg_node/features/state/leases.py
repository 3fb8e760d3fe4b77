"""Leases of eventually consistent keys: they end after a TTL, or with the process run that wrote them.

Every replica can detect an expired TTL. Every member of the holder's pool can detect that the holder failed, left or
restarted. The first to detect it writes the tombstone, which is the same at every replica. A holder that was wrongly
declared dead writes its keys again, with exponential back-off.

A replica converts the expiry to a deadline on its monotonic clock when it first sees the write, so a later clock step
ends no key. While no majority has confirmed its time, it counts the whole TTL from that moment.
"""

from typing import NamedTuple

from msgspec import structs

from mpreg_core.api.messages import Json
from mpreg_core.api.state import Scope
from mpreg_core.backoff import Backoff
from mpreg_core.errors import InvalidInputError, MpregError
from mpreg_core.limits import LEASE_S_MAX, LEASE_S_MIN
from mpreg_core.units import MS_PER_S, NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.registers import Lease, LWWRegister
from mpreg_node.features.state.replication import Replication
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Scheduled

CHECK_NS = 500 * NS_PER_MS
CHECKS_MAX, PAUSE_NS = 250, 5 * NS_PER_MS
"""Keys that one step checks, and the time for other work until the next step of the same round."""

GRACE_MS = 2_000
"""Extra wait of replicas other than the writer, whose clocks may be ahead."""

REWRITE_NS = Backoff(CHECK_NS, 60 * NS_PER_S)


class EphemeralKey(NamedTuple):
    """An ephemeral key of this node: its value and lease, and how long to wait before it is written again."""

    value: Json
    lease: Lease
    wait_ns: int = REWRITE_NS.first
    not_before_ns: int = 0


class Deadline(NamedTuple):
    """When the write with this stamp ends. `is_exact`: by its date, which takes a confirmed time."""

    stamp: int
    at_ns: int
    is_exact: bool


class EventualLeases(Feature, Scheduled):
    """Expires leased keys, and keeps this node's ephemeral keys alive."""

    def __init__(self, state: NodeState, replication: Replication) -> None:
        self._state = state
        self._deadlines: dict[FullKey, Deadline] = {}
        self._known: dict[FullKey, Deadline] = {}  # those of the round before
        self._unchecked: list[FullKey] = []  # the rest of this round
        self._replication = replication
        self._mine: dict[FullKey, EphemeralKey] = {}
        self._due_ns = 0
        self.timed = (self,)
        replication.store.on_first_lease.append(self.reschedule)

    def lease(self, ttl_s: float | None, *, ephemeral: bool) -> Lease | None:
        """The lease of a write of now; None when it asks for none. Raises `InvalidInputError`, `UnavailableError`."""
        if ttl_s is None and not ephemeral:
            return None
        if ttl_s is not None and not LEASE_S_MIN <= ttl_s <= LEASE_S_MAX:
            raise InvalidInputError(f"expected a ttl of {LEASE_S_MIN} to {LEASE_S_MAX} s, got {ttl_s}", where="ttl")
        state = self._state
        pool = self._replication.scopes.domain("pool") if ephemeral else ""
        ttl_ms = round((ttl_s or 0) * MS_PER_S)
        return Lease(state.id, state.settings.started_ms, state.wall_ms + ttl_ms if ttl_ms else 0, pool, ttl_ms)

    def hold(self, scope: Scope, key: str, value: Json, lease: Lease | None) -> None:
        """Record the lease of a local write, or that it has none."""
        if lease is not None and lease.pool:
            self._mine[self._replication.scopes.full(scope, key)] = EphemeralKey(value, lease)
            self.reschedule()
        elif self._mine:
            self._mine.pop(self._replication.scopes.full(scope, key), None)

    @property
    def due_ns(self) -> int:
        is_busy = self._mine or self._replication.store.leased or self._deadlines or self._unchecked
        return self._due_ns if is_busy else NEVER_NS

    def on_deadline(self) -> None:
        """Remove expired keys, a share of them in each step. Then rewrite own keys that were wrongly expired."""
        store, is_confirmed = self._replication.store, self._state.is_time_confirmed()
        if not self._unchecked:
            self._unchecked, self._known, self._deadlines = list(reversed(store.leased)), self._deadlines, {}
        for _ in range(min(CHECKS_MAX, len(self._unchecked))):
            full = self._unchecked.pop()
            held = store.leased.get(full)
            if isinstance(held, LWWRegister) and held.lease is not None:
                deadline = self._deadline(held.stamp(), held.lease, self._known.get(full), is_confirmed)
                if deadline.at_ns <= self._state.now_ns or self._has_lost_holder(held.lease):
                    self._replication.tell(full, store.lapse(full), self._state.own_pool())
                else:
                    self._deadlines[full] = deadline
        self._due_ns = self._state.now_ns + (PAUSE_NS if self._unchecked else CHECK_NS)
        if self._unchecked:
            return
        self._known = {}
        for full, mine in sorted(self._mine.items(), key=lambda each: each[0]):
            if 0 < mine.lease.expires_ms <= self._state.wall_ms:
                del self._mine[full]
            else:
                self._rewrite_if_lost(full, mine)

    def _deadline(self, stamp: int, lease: Lease, known: Deadline | None, is_confirmed: bool) -> Deadline:
        state = self._state
        is_mine = self._is_mine(lease)
        grace_ms = 0 if is_mine else GRACE_MS
        if known is None or known.stamp != stamp:
            latest_ns = state.now_ns + (lease.ttl_ms + grace_ms) * NS_PER_MS if lease.ttl_ms else NEVER_NS
            known = Deadline(stamp, latest_ns, is_exact=not lease.expires_ms)
        if known.is_exact or not (is_confirmed or is_mine):
            return known
        dated_ns = state.now_ns + (lease.expires_ms + grace_ms - state.wall_ms) * NS_PER_MS
        return Deadline(stamp, min(known.at_ns, dated_ns), is_exact=True)

    def _is_mine(self, lease: Lease) -> bool:
        return (lease.holder, lease.started_ms) == (self._state.id, self._state.settings.started_ms)

    def _has_lost_holder(self, lease: Lease) -> bool:
        stack = self._state.stacks.get(lease.pool)
        holder = stack.table.member(lease.holder) if stack is not None and not self._is_mine(lease) else None
        if stack is None or holder is None:
            return False
        is_later = holder.started_ms > lease.started_ms
        return holder.status in ("failed", "left") or is_later or stack.table.has_restarted(holder.id, lease.started_ms)

    def _rewrite_if_lost(self, full: FullKey, mine: EphemeralKey) -> None:
        """Rewrite an own key if it was wrongly expired, or if this node has moved to a pool that must now watch it."""
        state, store = self._state, self._replication.store
        last, own_pool = store.state(full), state.own_pool()
        is_held = isinstance(last, LWWRegister) and last.lease is not None and last.lease.holder == state.id
        if not isinstance(last, LWWRegister) or not (last.has_lapsed() or is_held):
            del self._mine[full]  # someone else wrote or removed it
            return
        if own_pool is None or mine.not_before_ns > state.now_ns:
            return
        if last.lease is not None and last.lease.pool == own_pool.pool:
            return
        wait_ns = REWRITE_NS.after(mine.wait_ns)
        lease = structs.replace(mine.lease, pool=own_pool.pool)
        try:
            change = store.put(full, mine.value, lease=lease, wall_ms=self._state.wall_ms)
            self._replication.tell(full, change, own_pool)
        except MpregError as error:
            self._state.count("mpreg_state_refused_total", code=error.code)
        self._mine[full] = EphemeralKey(mine.value, lease, wait_ns, self._state.now_ns + wait_ns)
