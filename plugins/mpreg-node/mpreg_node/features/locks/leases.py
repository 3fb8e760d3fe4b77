"""Leases of linearizable keys: decisions renew and end them, as they make every other change of these keys.

The voters of the pool that decides measure a lease, each by its own clock and from the moment when it learned of the
last decision about the key. No clocks are compared, and a holder that counts from before it asked is always the first
to see its time end (Gray and Cheriton 1989, "Leases"). When the time is over, a voter proposes to remove the key, as
the very next decision after the one that it knows: if the holder renewed meanwhile, or another one has the key, that
proposal changes nothing.

An ephemeral key has a lease of `SESSION_NS`, which its node renews while it lives, as sessions do in Chubby and Consul.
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
from mpreg_node.features.requests.pending import Outcome
from mpreg_node.features.spec import Answer
from mpreg_node.features.state.decisions import DecisionMade

CHECK_NS = 500 * NS_PER_MS

SESSION_NS = 15 * NS_PER_S
RENEW_NS = SESSION_NS // 3
TRY_NS = 3 * NS_PER_S
"""How long a renewal or a removal may take, before it is tried again."""

TURN_NS = NS_PER_S
"""The voters look in turn: a second one removes a key only if the first one does not do it."""


class Mine(NamedTuple):
    """An ephemeral key of this node: the entry that it got, when to renew it, and when it ends in any case."""

    entry: StateEntry
    renew_ns: int
    end_ns: int | None


class Leases:
    """What ends by decision here, and the ephemeral keys that this node renews."""

    def __init__(self, context: FeatureContext) -> None:
        self._state = context.state
        self._replication = context.replication
        self._mine: dict[FullKey, Mine] = {}
        self._decisions = context.decisions
        self._requests = context.requests
        self._known: dict[FullKey, tuple[int, int]] = {}  # the last decision about a key, and when it was new here
        self._ending: set[FullKey] = set()
        self._due_ns = 0
        context.decisions.on_leased = self._learned

    @property
    def due_ns(self) -> int:
        return self._due_ns if self._mine or self._replication.store.leased else NEVER_NS

    def on_deadline(self) -> None:
        """End what is over, as a voter; renew what this node holds. If a lease ends sooner, look again then."""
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

    def _learned(self, full: FullKey, newest: int) -> None:
        self._known[full] = newest, self._state.now_ns

    def _left_ns(self, full: FullKey, held: Decision, age_ns: int) -> int:
        """How long this voter waits until it proposes the end of a lease; `NEVER_NS` if it is no voter."""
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
        """This node asked for an ephemeral key at `asked_ns`, and got it as `entry`."""
        end_ns = asked_ns + lease.ttl_ms * NS_PER_MS if lease.ttl_ms else None
        full = self._replication.scopes.full(entry.scope, entry.key)
        held = self._mine.get(full)
        # If the index is lower, this node has written the key again, and heard of that first.
        if held is None or held.entry.index <= entry.index:
            self._go_on(full, Mine(entry, 0, end_ns), asked_ns)

    def renew(self, answer: Answer, scope: Scope, key: str, index: int) -> None:
        """Have it decided that the holder of a key lives: `DecisionMade` follows, as by `Decisions.propose`.

        Raises `ConflictError` if the key is no longer what decision `index` made it; `UnavailableError` if this node is
        not in the pool that decides, or has not heard of that decision yet.
        """
        full = self._replication.scopes.full(scope, key)
        held = self._replication.store.state(full)
        if not isinstance(held, Decision) or held.newest < index:
            raise UnavailableError("this node has not heard of the lease yet", where=key)
        if held.index != index or not held.alive():
            raise ConflictError("the lease is over: the key is gone, or somebody else wrote it", where=key)
        self._decisions.follow(answer, full, held, TRY_NS, gone=False)

    def _renew_mine(self, full: FullKey, mine: Mine) -> None:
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

    def _renewed(self, full: FullKey, mine: Mine, asked_ns: int, outcome: Struct | MpregError) -> None:
        held = self._mine.get(full)
        if held is None or held.entry.index != mine.entry.index:
            return  # this node wrote the key anew meanwhile: the answer is about the write before
        code = outcome.reply.code if isinstance(outcome, Outcome) else getattr(outcome, "code", "")
        if isinstance(outcome, DecisionMade) and not outcome.applied:
            return  # another decision came first, or none in time: what is held then says whether to go on
        if code == "conflict":
            self._mine.pop(full, None)
        elif not code:
            self._go_on(full, mine, asked_ns)

    def _go_on(self, full: FullKey, mine: Mine, asked_ns: int) -> None:
        """Renew again in time, so that the last lease ends when the key is to end."""
        renew_ns = asked_ns + RENEW_NS
        if mine.end_ns is not None:
            renew_ns = min(renew_ns, mine.end_ns - SESSION_NS)
        if renew_ns <= asked_ns:
            self._mine.pop(full, None)
        else:
            self._mine[full] = mine._replace(renew_ns=renew_ns)


def term_ns(lease: Lease) -> int:
    """How long after the last decision about it a key ends."""
    ttl_ns = lease.ttl_ms * NS_PER_MS
    return min(ttl_ns or SESSION_NS, SESSION_NS) if lease.pool else ttl_ns
