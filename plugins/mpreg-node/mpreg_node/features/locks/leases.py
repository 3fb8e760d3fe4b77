"""Leases of linearizable keys. Renewal and expiry go through consensus, like every other change of these keys.

Each voter of the deciding pool measures a lease on its own clock, from the moment when it learned the key's last
decision (`ages.py`). No clocks are compared. A holder counts from before its request, so it always sees the expiry
first (Gray and Cheriton 1989, "Leases"). On expiry a voter proposes the removal as a compare-and-swap on the last index
that it knows. That proposal has no effect if the holder has renewed, or the key has a new holder.

An ephemeral key has a lease of `SESSION_NS` that its node keeps renewing, like a session in Chubby or Consul.
"""

from functools import partial
from itertools import filterfalse
from random import Random
from typing import NamedTuple

import msgspec
from msgspec import Struct

from mpreg_client.wire.lease_times import decision_s
from mpreg_core import (
    NS_PER_MS,
    NS_PER_S,
    ConflictError,
    MpregError,
    NoQuorumError,
    PoolId,
    Scope,
    StateEntry,
    UnavailableError,
)
from mpreg_core.toolbox.timers import Timers
from mpreg_core.units import NEVER_NS, ns, seconds
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.registers import Decision, Lease
from mpreg_node.features.locks.ages import LeaseAges
from mpreg_node.features.requests.lifecycle.request_state import Outcome
from mpreg_node.features.spec import Answer, FeatureContext
from mpreg_node.features.state.decisions import DecisionMade
from mpreg_node.features.state.replication import OWN_KEYS
from mpreg_node.features.state.scopes import STATE_SERVICE
from mpreg_node.kernel.timers import Scheduled

CHECK_NS = 500 * NS_PER_MS

CHECKS_MAX, RENEWALS_MAX, ENDS_MAX = 2_000, 500, 64
"""Leases that one step checks, own leases that it renews, and the removals of a pool that may be proposed at once."""

PAUSE_NS, AGAIN_NS = 2 * NS_PER_MS, 100 * NS_PER_MS
"""Time for other work between two steps of expiry, and before a removal that failed is tried again."""

SESSION_NS = 15 * NS_PER_S
RENEW_NS = SESSION_NS // 3
TRY_NS = 3 * NS_PER_S
"""Least timeout of a decision about a lease, and the interval at which this node repeats a renewal of its own."""

TURN_NS = NS_PER_S
"""Stagger between voters, so that the second proposes an expiry only if the first did not."""


class OwnLease(NamedTuple):
    """An ephemeral key of this node: its entry, the next renewal, and the end of its TTL if it has one."""

    entry: StateEntry
    renew_ns: int
    end_ns: int | None


class Backlog:
    """The expired keys of a pool, and the number of removals that are proposed. Locks go before other keys."""

    def __init__(self) -> None:
        self.locks: list[FullKey] = []
        self.others: list[FullKey] = []
        self.proposed = 0

    def pop(self, rng: Random) -> FullKey:
        """Remove a key at random, so that voters who work on the same backlog rarely propose the same removal."""
        keys = self.locks or self.others
        at = rng.randrange(len(keys))
        keys[at], keys[-1] = keys[-1], keys[at]
        return keys.pop()


class LockLeases(Scheduled):
    """Expires leases as a voter, and renews the ephemeral keys of this node."""

    def __init__(self, context: FeatureContext) -> None:
        self._state = context.state
        self._replication = context.replication
        self._mine: dict[FullKey, OwnLease] = {}
        self._renewing: dict[tuple[FullKey, int], Answer | None] = {}  # by key and index: the caller that is next
        self._decisions = context.decisions
        self._requests = context.requests
        self._rng = context.state.stream("leases")
        self.ages = LeaseAges(context)
        self._expiries: Timers[FullKey] = Timers()
        self._unchecked: list[FullKey] = []  # the rest of this round of checks
        self._backlogs: dict[PoolId, Backlog] = {}
        self._ending: set[FullKey] = set()  # in a backlog, or proposed
        self._due_ns = self._check_ns = 0
        context.decisions.on_leased = self._on_leased
        context.replication.store.on_first_lease.append(self.reschedule)

    @property
    def due_ns(self) -> int:
        is_busy = self._replication.store.leased or self._mine or self._backlogs or self._unchecked or self.ages.is_busy
        return self._due_ns if is_busy else NEVER_NS

    def on_deadline(self) -> None:
        """Renew own leases that are due, and propose the removal of expired keys. Each call does a bounded share."""
        now_ns = self._state.now_ns
        self._due_ns = NEVER_NS
        if self._check_ns <= now_ns:
            self._check_ns = now_ns + CHECK_NS
            due = sorted((mine.renew_ns, full) for full, mine in self._mine.items() if mine.renew_ns <= now_ns)
            for _, full in due[:RENEWALS_MAX] if self._state.phase != "stopped" else ():
                self._renew_mine(full, self._mine[full])
            self._check_some()
            self.ages.tick()
        for _ in range(CHECKS_MAX):
            if (expired := self._expiries.pop(now_ns)) is None:
                break
            self._check(expired)
        for pool in list(self._backlogs):
            self._end_some(pool)
        self._due_ns = min(self._due_ns, self._check_ns, max(self._expiries.due_ns, now_ns + PAUSE_NS))

    # the voters' side

    def _on_leased(self, full: FullKey) -> None:
        held = self._replication.store.leased.get(full)
        if isinstance(held, Decision) and held.lease is not None:
            self._check_at(full, self.ages.since_ns(full, held.newest) + term_ns(held.lease))

    def _check_at(self, full: FullKey, at_ns: int) -> None:
        self._expiries.set(full, at_ns)
        self._wake_by(max(at_ns, self._state.now_ns))

    def _wake_by(self, at_ns: int) -> None:
        self._due_ns = min(self._due_ns, at_ns)
        self.reschedule()

    def _check_some(self) -> None:
        """Check the keys in turn: gossip, a new voter, a lost holder or a higher age may change the end of a lease."""
        if not self._unchecked:
            leased = self._replication.store.leased
            self._unchecked = [*leased, *filterfalse(leased.__contains__, self.ages.begun)]
        for _ in range(min(CHECKS_MAX, len(self._unchecked))):
            self._check(self._unchecked.pop())

    def _expired(self, full: FullKey) -> Decision | None:
        """Return a key's decision if this voter is to propose its end. Otherwise, schedule its next check."""
        held, now_ns = self._replication.store.leased.get(full), self._state.now_ns
        if not isinstance(held, Decision) or full.pool not in self._state.deciding:
            self.ages.forget(full)
            self._expiries.cancel(full)
            return None
        left_ns = self._left_ns(full, held, now_ns - self.ages.since_ns(full, held.newest))
        if 0 < left_ns < NEVER_NS:
            self._check_at(full, now_ns + left_ns)
        return held if left_ns <= 0 else None

    def _check(self, full: FullKey) -> None:
        if full not in self._ending and self._expired(full) is not None:
            self._ending.add(full)
            backlog = self._backlogs.setdefault(full.pool, Backlog())
            (backlog.locks if full.key.startswith(OWN_KEYS) else backlog.others).append(full)

    def _left_ns(self, full: FullKey, held: Decision, age_ns: int) -> int:
        """Return the time that this voter waits until it proposes the end of a lease; `NEVER_NS` if it is no voter."""
        stack = self._state.deciding[full.pool]
        voters = stack.counted()
        if held.lease is None or self._state.id not in voters:
            return NEVER_NS
        holder = stack.table.member(held.lease.holder) if held.lease.pool else None
        is_gone = holder is not None and (
            holder.status == "left"
            if holder.started_ms == held.lease.started_ms
            else stack.table.has_restarted(holder.id, held.lease.started_ms)
        )
        return (0 if is_gone else term_ns(held.lease)) + TURN_NS * list(voters).index(self._state.id) - age_ns

    def _end_some(self, pool: PoolId) -> None:
        """Propose removals from a backlog. They leave half of the room for proposals to other writes."""
        backlog, most = self._backlogs[pool], min(ENDS_MAX, max(1, self._decisions.proposals_max(pool) // 2))
        for _ in range(CHECKS_MAX):
            if backlog.proposed >= most or not (backlog.locks or backlog.others):
                break
            full = backlog.pop(self._rng)
            if (held := self._expired(full)) is None:
                self._ending.discard(full)
                continue
            backlog.proposed += 1
            try:
                ended = partial(self._on_ended, full, backlog)
                self._decisions.follow(ended, full, held, decision_ns(held.lease), gone=True)
            except MpregError as error:
                self._on_ended(full, backlog, error)
                break
        else:
            self._wake_by(self._state.now_ns + PAUSE_NS)
        if not (backlog.proposed or backlog.locks or backlog.others):
            del self._backlogs[pool]

    def _on_ended(self, full: FullKey, backlog: Backlog, outcome: Struct | MpregError) -> None:
        backlog.proposed -= 1
        self._ending.discard(full)
        if isinstance(outcome, DecisionMade) and (outcome.applied or outcome.overtaken):
            self._wake_by(self._state.now_ns + PAUSE_NS)
        self._check_at(full, self._state.now_ns + AGAIN_NS)

    # the holder's side

    def mine(self) -> list[StateEntry]:
        """The ephemeral keys that this node renews, as it got them."""
        return [mine.entry for mine in self._mine.values()]

    def hold(self, entry: StateEntry, lease: Lease, asked_ns: int) -> None:
        """Start to renew the ephemeral key `entry`, which this node requested at `asked_ns`."""
        end_ns = asked_ns + lease.ttl_ms * NS_PER_MS if lease.ttl_ms else None
        full = self._replication.scopes.full(entry.scope, entry.key)
        held = self._mine.get(full)
        # If the index is lower, this node has written the key again, and that response came first.
        if held is None or held.entry.index <= entry.index:
            self._schedule_renewal(full, OwnLease(entry, 0, end_ns), asked_ns)

    def renew(self, answer: Answer, scope: Scope, key: str, index: int) -> None:
        """Propose a lease renewal: `DecisionMade` follows, as by `Decisions.propose`.

        A lease has one open renewal, so that the retries of holders do not fill a slow engine. The latest other one
        waits, and is proposed if that fails. It cannot share its success: voters may have counted from before it came.

        Raises `ConflictError` if the key is no longer what decision `index` made it; `UnavailableError` if this node is
        not in the pool that decides, or has not applied that decision yet.
        """
        full = self._replication.scopes.full(scope, key)
        held = self._replication.store.state(full)
        if not isinstance(held, Decision) or held.newest < index:
            raise UnavailableError("the lease has not replicated to this node yet", where=key)
        if held.index != index or not held.alive():
            raise ConflictError("the lease has ended: the key was deleted or overwritten", where=key)
        if (full, index) in self._renewing:
            superseded, self._renewing[full, index] = self._renewing[full, index], answer
            if superseded is not None:
                superseded(_not_proposed(key))
            return
        ended, term = partial(self._on_renewal_ended, full, index, answer), term_ns(held.lease) if held.lease else 0
        self._decisions.follow(ended, full, held, decision_ns(held.lease), gone=False, term_ns=term)
        self._renewing[full, index] = None

    def _on_renewal_ended(self, full: FullKey, index: int, answer: Answer, outcome: Struct | MpregError) -> None:
        waiting = self._renewing.pop((full, index))
        answer(outcome)
        if waiting is None:
            return
        if isinstance(outcome, DecisionMade) and outcome.applied:
            waiting(_not_proposed(full.key))
            return
        try:
            self.renew(waiting, full.scope, full.key, index)
        except MpregError as error:
            waiting(error)

    def _renew_mine(self, full: FullKey, mine: OwnLease) -> None:
        now_ns = self._state.now_ns
        self._mine[full] = mine._replace(renew_ns=now_ns + TRY_NS)
        scope, key, index = full.scope, full.key, mine.entry.index
        done = partial(self._renewed, full, mine, now_ns)
        try:
            above = self._replication.scopes.above(scope)
            if above is None:
                self.renew(done, scope, key, index)
                return
            timeout_s = decision_s(seconds(SESSION_NS))
            call = {"verb": "renew", "key": key, "scope": scope, "timeout": timeout_s, "index": index}
            self._requests.ask(done, STATE_SERVICE, msgspec.json.encode(call), ns(timeout_s), climb=above)
        except MpregError as error:
            done(error)

    def _renewed(self, full: FullKey, mine: OwnLease, asked_ns: int, outcome: Struct | MpregError) -> None:
        held = self._mine.get(full)
        if held is None or held.entry.index != mine.entry.index:
            return  # this node has rewritten the key, so the response is stale
        code = outcome.reply.code if isinstance(outcome, Outcome) else getattr(outcome, "code", "")
        if isinstance(outcome, DecisionMade) and not outcome.applied:
            return  # the renewal lost or timed out: the stored decision determines whether to retry
        if code == "conflict":
            self._mine.pop(full, None)
        elif not code:
            self._schedule_renewal(full, mine, asked_ns)

    def _schedule_renewal(self, full: FullKey, mine: OwnLease, asked_ns: int) -> None:
        """Renew again in time, so that the last lease ends when the key is to end."""
        renew_ns = asked_ns + RENEW_NS
        if mine.end_ns is not None:
            renew_ns = min(renew_ns, mine.end_ns - SESSION_NS)
        if renew_ns <= asked_ns:
            self._mine.pop(full, None)
        else:
            self._mine[full] = mine._replace(renew_ns=renew_ns)
            self.reschedule()


def _not_proposed(key: str) -> MpregError:
    """Return the error of a renewal that has waited in vain. A hub below would retry an `UnavailableError` itself."""
    return NoQuorumError("the pool was still deciding an earlier renewal", where=key, definite=True)


def decision_ns(lease: Lease | None) -> int:
    """Return the timeout of a decision that grants, renews or ends a lease."""
    return TRY_NS if lease is None else max(TRY_NS, ns(decision_s(seconds(term_ns(lease)))))


def term_ns(lease: Lease) -> int:
    """Return the lease term, counted from the key's last decision."""
    ttl_ns = lease.ttl_ms * NS_PER_MS
    return min(ttl_ns or SESSION_NS, SESSION_NS) if lease.pool else ttl_ns
