"""Linearizable reads and writes: connects the state store to each pool's consensus engine.

A proposal's key is a replicated key of policy `consensus`. Once it is committed, the store holds the value and gossips
it to the domain's other pools. A compare-and-swap names the decision that it must directly follow (`Proposal.after`).
The engine commits it there or never, so `Decided.index` only has to be ordered. That order survives an engine's loss of
state, because each proposal gives a lower bound for its index (`Proposal.above`).

An engine refuses proposals beyond its limit, so they wait here. The next room goes to renewals, then to the ends of
leases and the node's own writes, and then to other writes in the order in which they came. Before that, a large write
waits for its turn in the pool's `ByteWindow`.

A decision is void if its proposer did not know the last restore. A member may have missed one if it has restarted, was
paused, or has lost sight of another member. It then acknowledges its next write only after a read barrier, which brings
the restore (`features/backup/markers.py`). The writer repeats a void write as one that was overtaken.
"""

from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from heapq import heappop, heappush
from typing import Any

import msgspec
from msgspec import Struct, structs

from mpreg_client.flow_control.byte_window import NO_WINDOW, RESERVE_DIVISOR, SMALL_BYTES, ByteWindow
from mpreg_core.api.messages import Json
from mpreg_core.api.state import Scope, StateEntry
from mpreg_core.contracts.consensus import Horizon, Proposal, ProposalView
from mpreg_core.contracts.events import Decided, MemberChanged, ReadDone, SnapshotInstalled
from mpreg_core.errors import (
    ConflictError,
    InvalidInputError,
    MpregError,
    NoQuorumError,
    NotFoundError,
    OverloadedError,
    PayloadTooLargeError,
    ProtocolError,
    UnavailableError,
)
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_core.ids import NodeId, PoolId
from mpreg_core.limits import ITEM_BYTES_MAX, PROPOSALS_MAX
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.access.reserved import POLICY_KEYS
from mpreg_node.crdt.clock import stamp_ms
from mpreg_node.crdt.keys import FullKey, check_key, full_key, read_path
from mpreg_node.crdt.registers import Decision, Lease
from mpreg_node.crdt.restore import check_free
from mpreg_node.crdt.snapshots import read_snapshot
from mpreg_node.crdt.value import GONE, decode_value, encode_value
from mpreg_node.crdt.version import decode
from mpreg_node.features.registry.policies import (
    check_policy,
)
from mpreg_node.features.state.origins import horizon_of, is_decided_by, marked_for, stem_of
from mpreg_node.features.state.replication import OWN_KEYS, Replication, state_item
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue

GRACE_NS = NS_PER_S
"""An engine that does not end a proposal this long after its time-out has failed."""

CONFIRM_NS = 2 * NS_PER_S
"""Timeout of the read barrier after an absence. If it fails, gossip has had this time to bring a restore."""

INDEXES_MAX = 100_000

NO_ROOM = "the consensus engine has too many pending proposals"

TO_CONVERT = "make it linearizable by writing its value with the policy consensus"

POLICY_IS_EVENTUAL = (
    "a traffic policy is eventual, so that it can be changed in a region that is cut off: write it with a plain put"
)

RESUBMIT, RESUBMIT_NS = "resubmit", 100 * NS_PER_MS
"""The timer that retries deferred proposals, in case that no proposal ends and makes room."""


class Decree(Struct, array_like=True):
    """The command in a proposal's value: JSON text to write, or a removal if `gone`."""

    scope: Scope
    value: bytes
    gone: bool = False
    after: int | None = None
    """Highest index that it may directly follow. For a compare-and-swap, that is the newest one."""
    lease: Lease | None = None
    renews: tuple[int, str] | None = None
    """For a lease renewal: the index and proposal id of the renewed decision."""
    above: int = 0
    """The key's newest index at the proposer. A decision at or below it is ignored."""
    epoch: int = 0
    """The key's restore epoch. A decision of an older epoch is ignored."""


class DecisionMade(Struct, frozen=True):
    """The outcome of a proposal of this node. `entry` is the key as the decision left it, None if it is gone.

    `applied` is true only if the proposal was committed and the store took the decision. `is_void` is true if it was
    committed in an epoch that a restore has ended. `obstacle` is appended to the message of a timeout.
    """

    decided: Decided
    applied: bool
    entry: StateEntry | None = None
    is_void: bool = False
    obstacle: str = ""

    @property
    def overtaken(self) -> bool:
        """True if a restore came first, or another decision took the proposal's only place. Nothing changed."""
        return self.is_void or (self.decided.status == "rejected" and self.decided.index > 0)

    def check_taken(self, where: str) -> None:
        """Raise `UnavailableError` if the proposal was committed, and the store did not take the decision."""
        if self.decided.status == "committed" and not self.applied and not self.is_void:
            message = (
                "the engine committed the write, but the store did not apply it: the store is full, or it holds a "
                "later commit; read the key, and write it again if it does not hold your value"
            )
            raise UnavailableError(message, where=where, definite=False)

    def check(self, key: str, node: NodeId) -> None:
        """Raise the error of a proposal that was not decided, unless another decision came first."""
        self.check_taken(key)
        if self.applied or self.overtaken:
            return
        if self.decided.status == "timeout":
            message = f"timed out without a quorum{self.obstacle}: the outcome of the write is unknown"
            raise NoQuorumError(message, where=node)
        if not all(self.decided.votes.values()):
            raise ConflictError("the voters rejected the write", where=key)
        raise UnavailableError(NO_ROOM, where=node)

    def written(self, key: str) -> StateEntry:
        """The key that the decision wrote. Raises `UnavailableError` if it is gone already."""
        if self.entry is None:
            message = "the write was committed, and a concurrent write removed the key"
            raise UnavailableError(message, where=key, definite=False)
        return self.entry


class ReadReady(Struct, frozen=True):
    """Result of a read barrier: the store now has all earlier commits."""


WRITE = NEVER_NS + 1
"""The `term_ns` of a user's write. The end of a lease, and a write of the node itself, have `NEVER_NS`."""


class Deferrable(Struct, order=True, gc=False):
    """A proposal that waits if the engine is full. The shortest `term_ns` goes first, and of equal ones the oldest."""

    term_ns: int
    number: int
    end_ns: int
    pool: PoolId
    proposal: Proposal
    reserve_ns: int
    """The time that it must have left to enter the engine. Under overload, the oldest write is near its deadline.

    Without a reserve, each one would time out in the engine, and none would succeed.
    """

    def is_late(self, now_ns: int) -> bool:
        """True if it may wait no longer."""
        return self.end_ns - now_ns <= self.reserve_ns


type Answer = Callable[[Struct | MpregError], None]

_decrees = msgspec.msgpack.Decoder(Decree)


class Decisions(Feature):
    """Open proposals and linearizable reads of this node, and the newest index of each key that the store refused.

    The feature `locks` sets two callbacks. `on_leased` gets each key that is decided with a lease.
    `hand_on` may grant a key to its next waiter instead of removing it. `rollback` sets `guard_read`, which
    may fail a linearizable read. `lost_values` sets `on_converted`, which gets an eventual key before a write makes it
    linearizable. `rival_pools` sets `before_apply`, which gets each decision before the store does.
    """

    def __init__(self, state: NodeState, replication: Replication) -> None:
        self._state = state
        self._replication = replication
        self._waiting: dict[str, Answer] = {}
        self._overdue: TimerQueue[str] = TimerQueue(self.on_deadline)
        self._deferrable: dict[str, Deferrable] = {}  # by proposal id, while the engine has them
        self._in_engine: Counter[PoolId] = Counter()  # of those
        self._submitted = 0
        self._deferred: dict[PoolId, list[Deferrable]] = {}  # heaps, never empty
        self._windows = defaultdict[PoolId, ByteWindow[str]](ByteWindow)
        self._held: dict[str, Deferrable] = {}  # by proposal id, while they wait in a window
        self._indexes: dict[FullKey, int] = {}
        self._deciders: dict[FullKey, NodeId] = {}
        self._present: dict[PoolId, int] = {}  # pools in which no restore was missed, with the `woke_ns` of then
        self._unconfirmed: dict[PoolId, list[tuple[Answer, DecisionMade]]] = {}  # while the read barrier is open
        replication.store.on_void = self._note_index
        self.on_leased: Callable[[FullKey], None] = lambda full: None
        self.hand_on: Callable[[Answer, FullKey], bool] = lambda answer, full: False
        self.guard_read: Callable[[PoolId, Answer], Answer] = lambda pool, answer: answer
        self.on_converted: Callable[[FullKey], None] = lambda full: None
        self.before_apply: Callable[[PoolStack, FullKey, Decision, Decree], None] = lambda *_: None
        self.events = {
            Decided: self.on_decided,
            MemberChanged: self._on_member,
            ReadDone: self.on_read_done,
            SnapshotInstalled: self.on_snapshot,
        }
        self.timed = (self._overdue,)

    def propose(
        self,
        answer: Answer,
        scope: Scope,
        key: str,
        value: Json,
        timeout_ns: int,
        *,
        gone: bool = False,
        exactly_next: bool = False,
        lease: Lease | None = None,
        pool: PoolId = "",
        own: bool = False,
        above: int = 0,
        until: int | None = None,
        may_wait: bool = True,
        converts: bool = False,
    ) -> str:
        """Propose in this node's pool of the scope; gives the proposal's id. `answer` gets `DecisionMade` or an error.

        `pool` names a pool of this node for a key of scope `pool`, if it is not the one that the scope means.
        `own`: the node itself writes, so it may write keys that users may not. The decision gets an index over `above`.
        With `until`, the proposal is overtaken if the key has a decision with a higher index.
        Unless it `may_wait`, a full engine rejects it. One that has waited keeps only the `stem_of` its id.
        A user's write replaces an eventual key only if it `converts` that.

        Raises `ConflictError`, `InvalidInputError`, `UnavailableError`, `OverloadedError`, `PayloadTooLargeError`.
        """
        if not gone:
            check_key(key)
            check_policy(key, value, scope, self._replication.check_balancer)
        full = full_key(scope, pool, key) if pool else self._replication.scopes.full(scope, key)
        if not own:
            check_free(full)
            if (
                (kind := self._replication.store.consistency(full)) != "linearizable"
                and key.startswith(POLICY_KEYS)
                and not gone
            ):
                raise InvalidInputError(POLICY_IS_EVENTUAL, where=key)
            if kind == "eventual":
                self._convert(full, is_wanted=converts)
        text = encode_value(value)
        if not gone and not own:  # check first: no replica may refuse a committed value
            self._replication.store.check_bytes(full, len(text), spare=1 if key.startswith(OWN_KEYS) else 0)
        decree = Decree(scope, text, gone, until, lease)
        term_ns = NEVER_NS if own else WRITE if may_wait else None
        return self._submit(answer, full, decree, timeout_ns, exactly_next=exactly_next, term_ns=term_ns, above=above)

    def _convert(self, full: FullKey, *, is_wanted: bool) -> None:
        if not is_wanted:
            raise ConflictError(f"the key is eventual: leave out the consistency, or {TO_CONVERT}", where=full.key)
        self.on_converted(full)

    def remove(self, answer: Answer, scope: Scope, key: str, timeout_ns: int, above: int = 0) -> None:
        """Propose that a key is gone, as it is known here. Raises as `propose`."""
        full = self._replication.scopes.full(scope, key)
        if above > self._state.wall_ms or not self.hand_on(answer, full):
            self.propose(answer, scope, key, None, timeout_ns, gone=True, exactly_next=True, above=above)

    def follow(
        self, answer: Answer, full: FullKey, held: Decision, timeout_ns: int, *, gone: bool, term_ns: int = NEVER_NS
    ) -> None:
        """Propose the renewal of the lease in `held`, or the key's removal if `gone`.

        It is a compare-and-swap, so an expiry cannot overtake a timely renewal. A holder's renewal names the
        lease's `term_ns`, and goes before all other proposals. Raises as `propose`.
        """
        decree = Decree(full.scope, b"null", gone)
        if not gone:
            decree = Decree(full.scope, held.text, gone, None, held.lease, (held.index, held.proposal))
        self._submit(answer, full, decree, timeout_ns, exactly_next=True, term_ns=term_ns)

    def reassert(self, answer: Answer, full: FullKey, held: Decision, above: int, timeout_ns: int) -> None:
        """Propose a key's decision again, with an index over `above`. A lease keeps its holder. Raises as `propose`."""
        renews = (held.index, held.proposal) if held.lease is not None else None
        decree = Decree(full.scope, held.text or b"null", not held.alive(), None, held.lease, renews)
        self._submit(answer, full, decree, timeout_ns, exactly_next=True, term_ns=NEVER_NS, above=above)

    def revert(self, answer: Answer, full: FullKey, earlier: Decided | None, timeout_ns: int) -> None:
        """Propose the value of an earlier decision again, or the removal if there is none. Raises as `propose`."""
        decree = Decree(full.scope, b"null", gone=True)
        if earlier is not None:
            with suppress(*DECODE_ERRORS):  # the store never took it
                old = _decrees.decode(earlier.value)
                decree = Decree(full.scope, old.value, old.gone, None, old.lease)
        self._submit(answer, full, decree, timeout_ns, exactly_next=True)

    def decider(self, full: FullKey) -> NodeId:
        """Return the member that proposed the key's lease if it is alive, else this node."""
        stack, decider = self._state.deciding.get(full.pool), self._deciders.get(full, "")
        member = stack.table.member(decider) if stack is not None else None
        return decider if member is not None and member.status == "alive" else self._state.id

    def forget(self, full: FullKey) -> None:
        """A key was removed, and this node missed that decision."""
        self._indexes.pop(full, None)
        self._deciders.pop(full, None)

    def newest(self, full: FullKey) -> int:
        """The index of the last decision about a key, as far as is known here."""
        store = self._replication.store
        return max(self._indexes.get(full, 0), store.newest(full), stamp_ms(store.epoch(full)))

    def _is_engines(self, full: FullKey, horizon: Horizon | None) -> bool:
        """True if a key lives here by a decision of the present engine: if that lacks the key, it was removed."""
        store = self._replication.store
        return horizon is not None and full in store.decided and is_decided_by(decode(store.payload(full)), horizon)

    def _engine(self, full: FullKey) -> PoolStack:
        """The pool that decides about a key. Raises `UnavailableError`."""
        stack = self._state.deciding.get(full.pool)
        if stack is None:
            raise UnavailableError(
                f"this node is not in pool {full.pool}, whose voters commit this key", where=self._state.id
            )
        if stack.consensus.stopped:
            message = (
                f"the consensus engine of pool {stack.pool} has failed at this node; use another node, or restart it"
            )
            raise UnavailableError(message, where=self._state.id)
        return stack

    def proposals_max(self, pool: PoolId) -> int:
        """Return how many proposals this node may have in flight in a pool."""
        stack, most = self._state.deciding.get(pool), self._state.settings.proposals_max
        return min(most, getattr(stack.consensus.part.options, "max_proposals", most)) if stack is not None else most

    def _submit(
        self,
        answer: Answer,
        full: FullKey,
        decree: Decree,
        timeout_ns: int,
        *,
        exactly_next: bool,
        term_ns: int | None = None,
        above: int = 0,
    ) -> str:
        """Pass a proposal to the engine. With a `term_ns`, it is `Deferrable`. Renewals have more room."""
        stack = self._engine(full)
        most = self._state.settings.proposals_max + (PROPOSALS_MAX if term_ns is not None and term_ns < NEVER_NS else 0)
        if len(self._waiting) >= most:
            raise OverloadedError(f"{most} proposals are in flight at this node already", where=self._state.id)
        newest, epoch = self.newest(full), self._replication.store.epoch(full)
        decree.after, decree.above, decree.epoch = newest if exactly_next else decree.after, newest, epoch
        encoded = msgspec.msgpack.encode(decree)
        if len(encoded) > ITEM_BYTES_MAX:
            raise PayloadTooLargeError(f"expected at most {ITEM_BYTES_MAX} bytes in a value, got {len(encoded)}")
        state, wall_ms, horizon = self._state, self._state.wall_ms, horizon_of(stack)
        proposal = Proposal(
            id=marked_for(state.new_id(), stack, horizon),
            key=full.path,
            value=encoded,
            proposer=state.id,
            created_ms=wall_ms,
            timeout_ns=timeout_ns,
            after=decree.after,
            above=max(newest, wall_ms, above),
            gone=decree.gone,
            or_absent=exactly_next and not self._is_engines(full, horizon),
        )
        self._wait(proposal.id, answer, timeout_ns)
        if term_ns is None:
            stack.consensus.call("on_proposal", proposal)
            return proposal.id
        self._submitted += 1
        reserve_ns = timeout_ns // RESERVE_DIVISOR if term_ns == WRITE else 0
        it = Deferrable(term_ns, self._submitted, state.now_ns + timeout_ns, stack.pool, proposal, reserve_ns)
        if (len(encoded) > SMALL_BYTES or self._held) and term_ns == WRITE and not self._enter_window(it):
            return proposal.id
        if not self._has_room(it) or (term_ns == WRITE and stack.pool in self._deferred):
            self._defer(it)
        else:
            self._enter_engine(stack, it)
        return proposal.id

    def _enter_window(self, it: Deferrable) -> bool:
        """Return True if a write may go on to the engine now."""
        name, window = it.proposal.id, self._windows[it.pool]
        self._waiting[name] = partial(self._leave_window, window, name, self._waiting[name])
        if window.enter(self._state.now_ns, name, it.proposal.key, len(it.proposal.value)):
            return True
        self._held[name] = it
        self._overdue.set(name, it.end_ns - it.reserve_ns)
        return False

    def _leave_window(self, window: ByteWindow[str], name: str, answer: Answer, result: Struct | MpregError) -> None:
        window.leave(self._state.now_ns, name)
        self._held.pop(name, None)
        if window.first is not None:
            self._overdue.set(RESUBMIT, self._state.now_ns + 1)
        answer(result)

    def _admit_held(self) -> None:
        for window in self._windows.values():
            while (name := window.first) is not None:
                window.admit_first(self._state.now_ns)
                self._defer(it := self._held.pop(name))
                self._overdue.set(name, it.end_ns + GRACE_NS)

    def _has_room(self, it: Deferrable) -> bool:
        """True if the engine should have room. Writes leave a quarter of it to leases and other features."""
        most = self.proposals_max(it.pool)
        return self._in_engine[it.pool] < (max(1, 3 * most // 4) if it.term_ns == WRITE else most)

    def _enter_engine(self, stack: PoolStack, it: Deferrable) -> None:
        self._deferrable[it.proposal.id] = it
        self._in_engine[it.pool] += 1
        stack.consensus.call("on_proposal", it.proposal)

    def _leave_engine(self, proposal: str) -> None:
        if (it := self._deferrable.pop(proposal, None)) is not None:
            self._in_engine[it.pool] -= 1

    def _defer(self, it: Deferrable) -> None:
        heappush(self._deferred.setdefault(it.pool, []), it)
        if RESUBMIT not in self._overdue:
            self._overdue.set(RESUBMIT, self._state.now_ns + RESUBMIT_NS)

    def _may_get_room(self, stack: PoolStack, refused: Deferrable) -> bool:
        """False for a write that an idle engine has refused: its store is full, so that waiting does not help."""
        if refused.term_ns != WRITE or self._in_engine[stack.pool] > 1:
            return True
        pending = (view.proposal for view in self.views(stack) if view.status == "pending")
        return any(it.proposer == self._state.id and it.id != refused.proposal.id for it in pending)

    def _resubmit(self, pool: PoolId) -> None:
        """Pass the first deferred proposal of a pool to the engine, under a new id: it may have refused the old one."""
        state, deferred, stack = self._state, self._deferred.get(pool, []), self._state.deciding.get(pool)
        while deferred:
            first = heappop(deferred)
            if not deferred:
                del self._deferred[pool]
            left_ns = first.end_ns - state.now_ns
            if first.is_late(state.now_ns) or stack is None or stack.consensus.stopped:
                self._answer(first.proposal.id, UnavailableError(NO_ROOM, where=state.id))
            elif (answer := self._waiting.pop(first.proposal.id, None)) is not None:
                self._overdue.cancel(first.proposal.id)
                self._submitted += 1
                name = marked_for(f"{stem_of(first.proposal.id)}+{self._submitted}", stack, horizon_of(stack))
                first.proposal = structs.replace(first.proposal, id=name, timeout_ns=left_ns)
                self._wait(name, answer, left_ns)
                self._enter_engine(stack, first)
                return

    def _review_deferred(self, pool: PoolId) -> None:
        """Fail the deferred proposals whose time is up, and fill the room with the others."""
        now_ns, deferred = self._state.now_ns, self._deferred.pop(pool, [])
        if left := sorted(it for it in deferred if not it.is_late(now_ns)):
            self._deferred[pool] = left
        for it in deferred:
            if it.is_late(now_ns):
                self._answer(it.proposal.id, UnavailableError(NO_ROOM, where=self._state.id))
        while pool in self._deferred and self._has_room(self._deferred[pool][0]):
            self._resubmit(pool)

    def read(self, answer: Answer, scope: Scope, timeout_ns: int, pool: PoolId = "") -> None:
        """Wait until all that was committed before now is here. Then `answer` gets `ReadReady`.

        `pool` names a pool of this node, instead of the one that the scope means.
        """
        stack = self._engine(full_key("pool", pool, "") if pool else self._replication.scopes.full(scope))
        read = f"read-{self._state.new_id()}"
        self._wait(read, self.guard_read(stack.pool, answer), timeout_ns)
        stack.consensus.read(read, timeout_ns)

    def vote(self, proposal: str, yes: bool) -> None:
        """This node's operator votes. Raises `NotFoundError`."""
        stack, _ = self.find(proposal)
        stack.consensus.call("on_vote", proposal, yes)

    def find(self, proposal: str) -> tuple[PoolStack, ProposalView]:
        """A proposal that is known in a pool of this node. Raises `NotFoundError`."""
        stacks = self._state.deciding.values()
        for stack in stacks:
            for view in self.views(stack):
                if view.proposal.id == proposal:
                    return stack, view
        pools = ", ".join(stack.pool for stack in stacks)
        raise NotFoundError(f"no proposal {proposal!r} is known in this node's pools: {pools}", where=self._state.id)

    @property
    def is_waiting(self) -> bool:
        """True while a proposal or a read of this node is open."""
        return bool(self._waiting)

    def oldest_read(self) -> str:
        """The id of the read that has been open longest. Empty if none is open."""
        return next((name for name in self._waiting if name.startswith("read-")), "")

    def views(self, stack: PoolStack) -> list[ProposalView]:
        """The proposals a pool's engine knows."""
        if stack.consensus.stopped:
            return []
        machine: Any = stack.consensus.machine
        return list(machine.proposals())

    # events of the engine

    def on_decided(self, stack: PoolStack, event: Decided) -> None:
        """A proposal ended, here or at another member. A key without a `/` belongs to another feature."""
        is_refused = event.status == "rejected" and not event.index and not event.votes
        if is_refused and (it := self._deferrable.get(event.proposal)) and self._may_get_room(stack, it):
            self._leave_engine(event.proposal)
            self._defer(it)
            return
        applied = self._apply(stack, event) if event.status == "committed" and "/" in event.key else None
        self._state.count("mpreg_proposals_total", pool=stack.pool, outcome=event.status)
        if self._deferred and event.proposer == self._state.id:
            self._on_room(stack.pool, event, is_refused=is_refused)
        if event.proposal in self._waiting:
            if applied is None:
                self._answer(
                    event.proposal, DecisionMade(event, False, None, self._is_void(event), self._obstacle(stack))
                )
                return
            if self._present.get(stack.pool) != self._state.woke_ns:
                self._confirm_first(stack.pool, event.proposal)
            self._answer(event.proposal, DecisionMade(event, True, self._replication.store.entry(applied)))

    def _on_member(self, stack: PoolStack, event: MemberChanged) -> None:
        if event.change in ("suspect", "failed"):
            self._present.pop(stack.pool, None)

    def _confirm_first(self, pool: PoolId, proposal: str) -> None:
        """Put a read barrier before the answer to a user's write. Renewals and the node's own writes do not wait."""
        if (it := self._deferrable.get(proposal)) is not None and it.term_ns == WRITE:
            self._waiting[proposal] = partial(self._confirm, pool, it.end_ns, self._waiting[proposal])

    def _confirm(self, pool: PoolId, end_ns: int, answer: Answer, made: Struct | MpregError) -> None:
        assert isinstance(made, DecisionMade)
        is_first = pool not in self._unconfirmed
        self._unconfirmed.setdefault(pool, []).append((answer, made))
        if is_first:
            confirmed = partial(self._on_confirmed, pool, self._state.woke_ns)
            try:
                self.read(confirmed, "pool", max(1, min(CONFIRM_NS, (end_ns - self._state.now_ns) // 2)), pool)
            except MpregError as error:
                confirmed(error)

    def _on_confirmed(self, pool: PoolId, woke_ns: int, _: Struct | MpregError) -> None:
        """The writes are committed, so a barrier that fails does not fail them."""
        self._present[pool] = woke_ns
        for answer, made in self._unconfirmed.pop(pool):
            answer(DecisionMade(made.decided, applied=False, is_void=True) if self._is_void(made.decided) else made)

    def _is_void(self, own: Decided) -> bool:
        if own.status == "committed":
            with suppress(*DECODE_ERRORS, ValueError):  # `_apply` has reported it
                decree = _decrees.decode(own.value)
                return decree.epoch < self._replication.store.epoch(read_path(decree.scope, own.key))
        return False

    def _note_index(self, full: FullKey, index: int) -> None:
        """The engine keeps a void decision, so the next compare-and-swap has to name its index."""
        if len(self._indexes) < INDEXES_MAX or full in self._indexes:
            self._indexes[full] = max(index, self._indexes.get(full, 0))

    def _on_room(self, pool: PoolId, ended: Decided, *, is_refused: bool) -> None:
        """Give the room of an ended proposal to the next one. After a rejection, the next may end at once, too."""
        if ended.status == "rejected":
            if not is_refused or ended.proposal in self._deferrable:
                self._overdue.set(RESUBMIT, self._state.now_ns + 1)
            return
        self._leave_engine(ended.proposal)
        if pool in self._deferred and self._has_room(self._deferred[pool][0]):
            self._resubmit(pool)

    def _apply(self, stack: PoolStack, event: Decided) -> FullKey | None:
        """The key that a decision changed here; None if it cannot be read, or the store did not take it."""
        try:
            decree = _decrees.decode(event.value)
            full, text = read_path(decree.scope, event.key), encode_value(decode_value(decree.value))
        except (ValueError, RecursionError, msgspec.MsgspecError, InvalidInputError) as error:
            self._state.skip_decision(stack.pool, event.key, error)
            return None
        if len(self._indexes) < INDEXES_MAX or full in self._indexes:
            self._indexes[full] = max(event.index, self._indexes.get(full, 0))
        if decree.lease is None:
            self._deciders.pop(full, None)
        elif decree.renews is None and (len(self._deciders) < INDEXES_MAX or full in self._deciders):
            self._deciders[full] = event.proposer
        if event.index <= decree.above or decree.epoch < self._replication.store.epoch(full):
            self._state.count("mpreg_state_refused_total", code="old_decision")
            return None
        index, proposal = decree.renews or (event.index, event.proposal)
        renewed = event.index if decree.renews else 0
        decision = Decision(index, proposal, GONE if decree.gone else text, decree.lease, renewed)
        self.before_apply(stack, full, decision, decree)
        if not self._replication.decide(stack, full, decision, decree.epoch):
            return None
        if self._indexes.get(full, 0) <= event.index:  # the store knows it now
            self._indexes.pop(full, None)
        if decree.lease is not None:
            self.on_leased(full)
        return full

    def _obstacle(self, stack: PoolStack) -> str:
        """Return why this member cannot decide, in brackets, if it knows more than that other voters are silent."""
        failure = self._state.disk_failure
        why = f"the disk is not writable: {failure}" if failure else stack.awaited()
        return f" ({why})" if why else ""

    def on_read_done(self, stack: PoolStack, event: ReadDone) -> None:
        """Complete a linearizable read."""
        if event.ok:
            self._answer(event.read, ReadReady())
        else:  # a read changes nothing
            message = (event.reason or "no quorum") + self._obstacle(stack)
            self._answer(event.read, NoQuorumError(message, where=self._state.id, definite=True))

    def on_pool(self, stack: PoolStack) -> None:
        """A checkpoint of the pool's engine covers what the pool decided. A new member has missed no restore."""
        store = self._replication.store
        if not stack.counted():
            self._present[stack.pool] = self._state.woke_ns

        def capture() -> bytes:
            mine = [full for full in store.held_keys() if full.pool == stack.pool]
            return store.snapshot([full for full in mine if isinstance(store.state(full), Decision)])

        stack.capture = capture

    def on_snapshot(self, stack: PoolStack, event: SnapshotInstalled) -> None:
        """Merge the decisions in another member's snapshot, and gossip them to the other pools."""
        try:
            for full, payload in read_snapshot(event.state)[1]:
                item = state_item(full, payload, self._state.id, self._state.wall_ms)
                self._replication.on_remote(stack, item)
        except (ProtocolError, ValueError) as error:
            self._state.skip_decision(stack.pool, "", error)

    def _wait(self, name: str, answer: Answer, timeout_ns: int) -> None:
        self._waiting[name] = answer
        self._overdue.set(name, self._state.now_ns + timeout_ns + GRACE_NS)

    def _answer(self, name: str, result: Struct | MpregError) -> None:
        answer = self._waiting.pop(name, None)
        self._overdue.cancel(name)
        self._leave_engine(name)
        if answer is not None:
            answer(result)

    def on_deadline(self) -> None:
        """Time out the operations that the engine never answered, and retry deferred proposals."""
        for name in self._overdue.pop_due(self._state.now_ns):
            if name == RESUBMIT:
                self._admit_held()
                for pool in list(self._deferred):
                    self._review_deferred(pool)
                if self._deferred and RESUBMIT not in self._overdue:
                    self._overdue.set(RESUBMIT, self._state.now_ns + RESUBMIT_NS)
            elif name in self._held:
                self._answer(name, UnavailableError(NO_WINDOW, where=self._state.id))
            else:
                self._answer(name, NoQuorumError("the consensus engine did not respond in time", where=self._state.id))
