"""Leases of linearizable keys. Renewal and expiry go through consensus, like every other change of these keys.

Each voter of the deciding pool measures a lease on its own clock, from the moment when it learned the key's last
decision. No clocks are compared. A holder counts from before its request, so it always sees the expiry first (Gray and
Cheriton 1989, "Leases"). On expiry a voter proposes the removal as a compare-and-swap on the last index that it knows.
That proposal has no effect if the holder has renewed, or the key has a new holder.

An ephemeral key has a lease of `SESSION_NS` that its node keeps renewing, like a session in Chubby or Consul.
"""

from functools import partial
from typing import NamedTuple

import msgspec
from msgspec import Struct

from mpreg_core import NS_PER_MS, NS_PER_S, ConflictError, MpregError, Scope, StateEntry, UnavailableError
from mpreg_core.units import NEVER_NS
from mpreg_node import FeatureContext
from mpreg_node.api.linearizable import STATE_SERVICE
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.registers import Decision, Lease
from mpreg_node.features.requests.request_state import Outcome
from mpreg_node.features.spec import Answer
from mpreg_node.features.state.decisions import DecisionMade

CHECK_NS = 500 * NS_PER_MS

SESSION_NS = 15 * NS_PER_S
RENEW_NS = SESSION_NS // 3
TRY_NS = 3 * NS_PER_S
"""Timeout of a renewal or a removal, after which it is retried."""

TURN_NS = NS_PER_S
"""Stagger between voters, so that the second proposes an expiry only if the first did not."""


class OwnLease(NamedTuple):
    """An ephemeral key of this node: its entry, the next renewal, and the end of its TTL if it has one."""

    entry: StateEntry
    renew_ns: int
    end_ns: int | None


class LockLeases:
    """Expires leases as a voter, and renews the ephemeral keys of this node."""

    def __init__(self, context: FeatureContext) -> None:
        self._state = context.state
        self._replication = context.replication
        self._mine: dict[FullKey, OwnLease] = {}
        self._decisions = context.decisions
        self._requests = context.requests
        self._known: dict[FullKey, tuple[int, int]] = {}  # the last decision about a key, and when it was new here
        self._ending: set[FullKey] = set()
        self._due_ns = 0
        context.decisions.on_leased = self._on_leased

    @property
    def due_ns(self) -> int:
        return self._due_ns if self._mine or self._replication.store.leased else NEVER_NS

    def on_deadline(self) -> None:
        """Propose the removal of expired keys, and renew own leases that are due."""
        now_ns = self._state.now_ns
        self._due_ns = now_ns + CHECK_NS
        known, self._known = self._known, {}
        for full, held in self._replication.store.leased.items():
            if isinstance(held, Decision):
                newest, since_ns = known.get(full, (-1, now_ns))
                since_ns = since_ns if newest == held.newest else now_ns
                self._known[full] = held.newest, since_ns
                if full in self._ending:
                    continue
                left_ns = self._left_ns(full, held, now_ns - since_ns)
                if left_ns <= 0:
                    self._end(full, held)
                else:
                    self._due_ns = min(self._due_ns, now_ns + left_ns)
        for full, mine in sorted(self._mine.items()):
            if mine.renew_ns <= now_ns and self._state.phase != "stopped":
                self._renew_mine(full, mine)

    # the voters' side

    def _on_leased(self, full: FullKey, newest: int) -> None:
        self._known[full] = newest, self._state.now_ns

    def _left_ns(self, full: FullKey, held: Decision, age_ns: int) -> int:
        """Return the time that this voter waits until it proposes the end of a lease; `NEVER_NS` if it is no voter."""
        stack = self._state.stacks.get(full.pool)
        voters = stack.counted() if stack is not None else ()
        if stack is None or held.lease is None or self._state.id not in voters:
            return NEVER_NS
        holder = stack.table.member(held.lease.holder) if held.lease.pool else None
        is_gone = holder is not None and (
            holder.status == "left"
            if holder.started_ms == held.lease.started_ms
            else stack.table.has_restarted(holder.id, held.lease.started_ms)
        )
        return (0 if is_gone else term_ns(held.lease)) + TURN_NS * list(voters).index(self._state.id) - age_ns

    def _end(self, full: FullKey, held: Decision) -> None:
        self._ending.add(full)
        try:
            self._decisions.follow(lambda _: self._ending.discard(full), full, held, TRY_NS, gone=True)
        except MpregError:
            self._ending.discard(full)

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

        Raises `ConflictError` if the key is no longer what decision `index` made it; `UnavailableError` if this node is
        not in the pool that decides, or has not applied that decision yet.
        """
        full = self._replication.scopes.full(scope, key)
        held = self._replication.store.state(full)
        if not isinstance(held, Decision) or held.newest < index:
            raise UnavailableError("the lease has not replicated to this node yet", where=key)
        if held.index != index or not held.alive():
            raise ConflictError("the lease has ended: the key was deleted or overwritten", where=key)
        self._decisions.follow(answer, full, held, TRY_NS, gone=False)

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
            call = {"verb": "renew", "key": key, "scope": scope, "timeout": TRY_NS / NS_PER_S, "index": index}
            self._requests.ask(done, STATE_SERVICE, msgspec.json.encode(call), TRY_NS, climb=above)
        except MpregError as error:
            done(error)

    def _renewed(self, full: FullKey, mine: OwnLease, asked_ns: int, outcome: Struct | MpregError) -> None:
        held = self._mine.get(full)
        if held is None or held.entry.index != mine.entry.index:
            return  # this node wrote the key anew meanwhile: the answer is about the write before
        code = outcome.reply.code if isinstance(outcome, Outcome) else getattr(outcome, "code", "")
        if isinstance(outcome, DecisionMade) and not outcome.applied:
            return  # another decision came first, or none in time: what is held then says whether to go on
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


def term_ns(lease: Lease) -> int:
    """Return the lease term, counted from the key's last decision."""
    ttl_ns = lease.ttl_ms * NS_PER_MS
    return min(ttl_ns or SESSION_NS, SESSION_NS) if lease.pool else ttl_ns
