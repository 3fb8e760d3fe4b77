"""FIFO wait queues of locks: programs wait until a key is gone, then create it in order.

One hub of the deciding pool owns a key's wait queue: the proposer of the last decision about the key. So waiters do not
race for a free key. When the holder releases the key, the same decision grants it to the next waiter.

A wait queue is only in memory. If its hub fails, the programs retry at another hub, in a new order. Mutual exclusion
rests on the consensus engine alone: each proposal here is a compare-and-swap (`Proposal.after`).

A grant that no waiter has heard of is revoked, also if the engine commits it after its time-out. A waiter that asks
again renews such a grant, and of the renewal and the revocation only one is committed.
"""

from functools import partial
from typing import NamedTuple

from msgspec import Struct, structs

from mpreg_core import (
    NS_PER_S,
    ExistsError,
    Json,
    MpregError,
    NodeStateChanged,
    NoQuorumError,
    OverloadedError,
    PoolId,
    Scope,
    StateChanged,
    UnavailableError,
)
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.registers import Decision, Lease
from mpreg_node.crdt.value import encode_value
from mpreg_node.features.locks.leases import LockLeases, decision_ns
from mpreg_node.features.spec import Answer, FeatureContext
from mpreg_node.features.state.decisions import DecisionMade
from mpreg_node.features.state.origins import stem_of
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.timers import TimerQueue

WAITING_MAX = 5_000
"""Programs that wait for keys at one node."""

TRY_NS = 2 * NS_PER_S
"""Interval between the attempts to revoke a grant."""

SOON_NS = NS_PER_S // 2
"""Least wait of a caller that arrives while a proposal for the key is in flight."""

KEEP_NS = NS_PER_S
"""A waiter that timed out keeps its position if it retries within this time."""

REVOKE = b""
"""In place of a waiter's value, it names the timer of a key's unclaimed grants."""

UNCLAIMED_MAX = 32
"""Undecided grants of a key that are remembered. If an earlier one is committed, it ends with its lease."""


class Grant(NamedTuple):
    """A proposal that gives a key to a waiter: the stem of its id, and the index that it is to follow."""

    proposal: str
    after: int


class Waiter(NamedTuple):
    """A program in a wait queue. `answer` is None between its time-out and its retry.

    `granted` is the proposal that granted it the key in that interval, if any.
    """

    value: Json
    lease: Lease | None
    answer: Answer | None
    granted: Grant | None = None


class WaitQueues:
    """The wait queues that this node owns. A waiter is identified by its encoded value, which must be unique."""

    def __init__(self, context: FeatureContext, leases: LockLeases) -> None:
        self._state = context.state
        self._replication = context.replication
        self._decisions = context.decisions
        self._leases = leases
        self._queues: dict[FullKey, dict[bytes, Waiter]] = {}
        self._deciding: dict[FullKey, Grant] = {}
        self._unclaimed: dict[FullKey, list[Grant]] = {}
        self.overdue: TimerQueue[tuple[FullKey, bytes]] = TimerQueue(self.on_deadline)
        self._waiting = 0
        context.decisions.hand_on = self.hand_over

    def take(self, answer: Answer, scope: Scope, key: str, value: Json, lease: Lease | None, timeout_ns: int) -> None:
        """Create a key as soon as it is this program's turn. `answer` gets `DecisionMade` or an error.

        If the program has the key already, its lease begins anew: perhaps an earlier answer was lost. Raises as
        `Decisions.propose`.
        """
        full, text = self._replication.scopes.full(scope, key), encode_value(value)
        held = self._replication.store.state(full)
        if isinstance(held, Decision) and held.text == text:
            self._drop(full, text)
            self._leases.renew(answer, scope, key, held.index)
            return
        before = self._queues.get(full, {}).get(text)
        if before is not None:  # this node may have missed that the key is gone
            self._decisions.read(lambda _: None, scope, timeout_ns)
            if before.answer is not None:
                before.answer(UnavailableError("superseded by a newer request of the same client", where=key))
        elif self._waiting >= WAITING_MAX:
            message = f"this node is at its limit of {WAITING_MAX} lock waiters"
            raise OverloadedError(message, where=self._state.id)
        else:
            self._waiting += 1
        self._queues.setdefault(full, {})[text] = Waiter(value, lease, answer)
        self.overdue.set((full, text), self._state.now_ns + timeout_ns)
        self._grant_if_free(full)
        if timeout_ns < SOON_NS and full in self._deciding:
            self.overdue.set((full, text), self._state.now_ns + SOON_NS)

    def leave(self, answer: Answer, scope: Scope, key: str, value: Json) -> None:
        """Remove the waiter with the callback `answer`. If the program has retried meanwhile, it stays queued."""
        full, text = self._replication.scopes.full(scope, key), encode_value(value)
        waiter = self._queues.get(full, {}).get(text)
        if waiter is not None and waiter.answer is answer:
            self._drop(full, text)

    def hand_over(self, answer: Answer, full: FullKey) -> bool:
        """Grant a released key to the next waiter instead of removing it. Return False if that is not possible."""
        return full not in self._deciding and self._grant(full, answer)

    def on_deadline(self) -> None:
        """Fail the waiters that timed out, and drop those that did not retry."""
        for full, text in self.overdue.pop_due(self._state.now_ns):
            if text == REVOKE:
                self._revoke(full)
                continue
            waiter = self._queues[full][text]
            if waiter.answer is None:
                self._drop(full, text)
                if waiter.granted is not None:
                    self._on_unclaimed(full, waiter.granted)
                continue
            self._queues[full][text] = waiter._replace(answer=None)
            self.overdue.set((full, text), self._state.now_ns + KEEP_NS)
            waiter.answer(self._blocked_error(full))

    def waiting(self, pool: PoolId, scope: Scope) -> dict[str, list[Json]]:
        """Return the waiters' values for each key of a scope, in order."""
        return {
            full.key: [waiter.value for waiter in queue.values()]
            for full, queue in self._queues.items()
            if (full.pool, full.scope) == (pool, scope)
        }

    # steps

    def _blocked_error(self, full: FullKey) -> MpregError:
        """Return the error that explains why a waiter did not get the key."""
        entry = self._replication.store.entry(full)
        if entry is None:
            return NoQuorumError(
                "the lock is free, but the pool did not commit its next holder in time", where=full.key
            )
        holder = entry.value.get("holder") if isinstance(entry.value, dict) else None
        return ExistsError(f"{holder or 'another program'} holds it", where=full.key)

    def on_changed(self, _: PoolStack | None, event: StateChanged) -> None:
        if self._queues:
            for full in self._replication.scopes.everywhere(event.key):
                if full.scope == event.scope:
                    self._grant_if_free(full) if event.deleted else self._redirect_waiters(full)

    def _redirect_waiters(self, full: FullKey) -> None:
        """Fail the waiters if another hub now owns the queue. Their retries go to that hub."""
        if full in self._queues and full not in self._deciding and self._decisions.decider(full) != self._state.id:
            self._dismiss(full)

    def on_node_state(self, _: object, event: NodeStateChanged) -> None:
        """End the long polls when this node drains. The waiters retry at another hub."""
        if event.state == "draining":
            for full in [full for full in self._queues if full not in self._deciding]:
                self._dismiss(full)

    def _dismiss(self, full: FullKey) -> None:
        for text, waiter in list(self._queues[full].items()):
            if waiter.answer is not None:
                self._drop(full, text)
                waiter.answer(self._blocked_error(full))

    def _grant_if_free(self, full: FullKey) -> None:
        """Grant a free key to the first waiter."""
        if full in self._queues and full not in self._deciding and self._replication.store.entry(full) is None:
            try:
                self._grant(full, lambda _: None)
            except MpregError as error:
                for text, waiter in list(self._queues[full].items()):
                    self._drop(full, text)
                    if waiter.answer is not None:
                        waiter.answer(error)

    def _grant(self, full: FullKey, answer: Answer) -> bool:
        """Propose the first active waiter as the holder. Return False if there is none."""
        for text, waiter in self._queues.get(full, {}).items():
            if waiter.answer is not None:
                ttl_ms = waiter.lease.ttl_ms if waiter.lease is not None else 0
                lease = waiter.lease and structs.replace(waiter.lease, expires_ms=self._state.wall_ms + ttl_ms)
                granted = partial(self._on_granted, full, text, waiter.answer, answer)
                proposal = self._decisions.propose(
                    granted, full.scope, full.key, waiter.value, decision_ns(lease), exactly_next=True, lease=lease
                )
                self._deciding[full] = Grant(stem_of(proposal), self._decisions.newest(full))
                return True
        return False

    def _on_granted(
        self, full: FullKey, text: bytes, asked: Answer, answer: Answer, outcome: Struct | MpregError
    ) -> None:
        """Handle the outcome of a grant. `asked` is the waiter's callback of then, `answer` that of the releaser."""
        grant = self._deciding.pop(full)
        waiter = self._queues.get(full, {}).get(text)
        made = outcome if isinstance(outcome, DecisionMade) else None
        if made is None or made.decided.status == "timeout":
            self._on_unclaimed(full, grant, KEEP_NS)
        if made is not None and made.overtaken:
            pass  # the program keeps its position
        elif waiter is not None and waiter.answer is not None:
            self._drop(full, text)
            if made is not None and made.applied and waiter.answer is not asked:
                self._renew_for(waiter.answer, full, made.decided.index, grant)
            else:
                waiter.answer(outcome)
        elif made is not None and made.applied:
            if waiter is not None:  # it may ask again in a moment
                self._queues[full][text] = waiter._replace(granted=grant)
            else:
                self._on_unclaimed(full, grant)
        answer(outcome)
        self._grant_if_free(full)
        self._redirect_waiters(full)

    def _renew_for(self, answer: Answer, full: FullKey, index: int, grant: Grant) -> None:
        """Renew a grant whose waiter has asked again since. It counts from then, and voters may count from before."""
        try:
            self._leases.renew(answer, full.scope, full.key, index)
        except MpregError as error:
            self._on_unclaimed(full, grant)
            answer(error)

    def _on_unclaimed(self, full: FullKey, grant: Grant, wait_ns: int = 0) -> None:
        """A grant that is or may be committed has not reached its waiter."""
        self._unclaimed[full] = [*self._unclaimed.get(full, ()), grant][-UNCLAIMED_MAX:]
        if wait_ns:
            self.overdue.set((full, REVOKE), self._state.now_ns + wait_ns)
        else:
            self._revoke(full)

    def _revoke(self, full: FullKey) -> None:
        """Remove a key that has an unclaimed grant. For a free key, a removal takes the place of undecided grants."""
        held, newest = self._replication.store.state(full), self._decisions.newest(full)
        holder = stem_of(held.proposal) if isinstance(held, Decision) and held.index == newest else ""
        grants = [it for it in self._unclaimed.pop(full, ()) if it.proposal == holder or it.after >= newest]
        if not grants or full.pool not in self._state.deciding:
            self.overdue.cancel((full, REVOKE))
            return
        self._unclaimed[full] = grants
        self._revoke_soon(full)
        is_free = held is None or not held.alive()
        if full not in self._deciding and (is_free or any(it.proposal == holder for it in grants)):
            within_ns = decision_ns(held.lease if isinstance(held, Decision) else None)
            try:
                self._decisions.remove(lambda _: self._revoke_soon(full), full.scope, full.key, within_ns)
                self.overdue.cancel((full, REVOKE))
            except MpregError:
                self._state.count("mpreg_state_refused_total", code="not_given_back")

    def _revoke_soon(self, full: FullKey) -> None:
        self.overdue.set((full, REVOKE), self._state.now_ns + TRY_NS)

    def _drop(self, full: FullKey, text: bytes) -> None:
        queue = self._queues.get(full, {})
        if queue.pop(text, None) is not None:
            self._waiting -= 1
            self.overdue.cancel((full, text))
            if not queue:
                del self._queues[full]
