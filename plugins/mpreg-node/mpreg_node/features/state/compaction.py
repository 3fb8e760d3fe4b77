"""Compaction: garbage-collects tombstones, and keeps a stale replica from resurrecting removed keys.

`crdt/tombstones.py` says which tombstones a store keeps. For decided keys, the members of the deciding pool need
none: if their engine does not hold a key, and its horizon covers the key's index, then the key was removed. They drop
such a key from their store, refuse it from other replicas, and publish a tombstone for it.

That holds only for keys that this engine decided (`origins`), and only if it has not lost any. If a replica has a
key that the engine lacks, members propose it again, unchanged, before the horizon reaches it. With an external
system such as etcd, `rollback` removes it instead.
"""

from collections import OrderedDict
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from mpreg_core.contracts.consensus import Horizon
from mpreg_core.contracts.events import Compacted, MemberChanged, PoolLeft
from mpreg_core.errors import MpregError
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.registers import Decision
from mpreg_node.crdt.restore import PRESENT
from mpreg_node.crdt.version import Version, decode
from mpreg_node.features.state.decisions import Decisions, ReadReady
from mpreg_node.features.state.origins import horizon_of, is_decided_by
from mpreg_node.features.state.replication import Replication
from mpreg_node.features.state.rollback import Rollback, rolls_back
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Scheduled

ROUND_NS = 2 * NS_PER_S
ADOPT_NS = 5 * NS_PER_S
"""Time that the engine has to learn a decision that came by gossip, and to decide it again if it does not."""

ADOPTED_MAX = 64
"""Most keys that are proposed again in one batch."""


class Compaction(Feature, Scheduled):
    """Trims tombstones in rounds, and reconciles decided keys with the consensus engine.

    `_unconfirmed` maps decided keys that came from another replica or the journal to the time of their next check.
    """

    def __init__(self, state: NodeState, replication: Replication, decisions: Decisions, rollback: Rollback) -> None:
        self._state = state
        self._replication = replication
        self._decisions = decisions
        self._rollback = rollback
        self._store = replication.store
        self._store.removal_of, self._store.on_tombstone = self._removal_of, self.reschedule
        replication.on_merged = self._on_merged
        self._unconfirmed: OrderedDict[FullKey, int] = OrderedDict()
        self._waiting = 0  # for the engine
        self._is_answered = False
        self._round_ns = 0
        self._is_compacted = False
        self.timed = (self,)
        self.events = {
            Compacted: self._on_compacted,
            MemberChanged: self._on_member,
            PoolLeft: lambda stack, event: self._store.on_absence(),
        }

    def start(self) -> None:
        """Assume an absent replica: any may have gone offline before or since this node stopped."""
        self._store.tombstones.on_absence()

    def on_pool(self, stack: PoolStack) -> None:
        """Schedule a check of the pool's decided keys, which its engine may not know."""
        for full in self._store.decided:
            if full.pool == stack.pool:
                self._on_merged(full)

    @property
    def due_ns(self) -> int:
        if self._store.refuted or self._is_answered:
            return 0
        return self._round_ns if self._store.tombstones.is_busy or self._unconfirmed or self._is_compacted else NEVER_NS

    def on_deadline(self) -> None:
        """Publish tombstones against stale versions at once. Forget and check the rest in rounds."""
        state, store = self._state, self._store
        for full in store.wake():
            self._replication.tell(full, None, state.own_pool())
        self._check()
        if state.now_ns < self._round_ns:
            return
        self._round_ns, self._is_compacted = state.now_ns + ROUND_NS, False
        self._replication.forget(store.trim(self._may_forget))
        if store.tombstones.dropped:
            state.count("mpreg_state_dormant_dropped_total", store.tombstones.dropped)
            store.tombstones.dropped = 0

    def _on_member(self, stack: PoolStack, event: MemberChanged) -> None:
        if event.change in ("suspect", "failed", "left"):
            self._store.on_absence()

    # decided keys

    def _is_held(self, full: FullKey) -> bool:
        """True if the key's engine at this node has a decision of it, or cannot tell."""
        stack = self._state.deciding[full.pool]
        engine = stack.consensus.machine
        return stack.consensus.stopped or not hasattr(engine, "holds") or bool(engine.holds(full.path))

    def _may_forget(self, full: FullKey) -> bool:
        """A member keeps a tombstone as long as its engine does: its next proposal has to name the index."""
        return full.pool not in self._state.deciding or not self._is_held(full)

    def _lacking(self, full: FullKey, version: Version) -> Horizon | None:
        """The engine's horizon if it decided a version, and does not hold the key.

        What steers a pool counts only from its engine. So one member's gossip about it is never proposed.
        """
        horizon = horizon_of(self._state.deciding.get(full.pool)) if full.key not in PRESENT else None
        return horizon if horizon is not None and not self._is_held(full) and is_decided_by(version, horizon) else None

    def _removal_of(self, full: FullKey, version: Version) -> Version | None:
        horizon = self._lacking(full, version)
        if horizon is None or not isinstance(version.state, Decision) or not horizon.covers(version.state.newest):
            return None
        return Version(version.epoch, Decision(horizon.floor))

    def _on_compacted(self, stack: PoolStack, event: Compacted) -> None:
        """Drop the keys whose removal this member has missed."""
        store, self._is_compacted = self._store, True
        self.reschedule()
        older = [full for full, index in store.decided.items() if index < event.floor and full.pool == stack.pool]
        for full in older:
            if stack.is_left or self._is_held(full):
                continue
            tombstone = self._removal_of(full, decode(store.payload(full)))
            if tombstone is not None and isinstance(tombstone.state, Decision):
                self._decisions.forget(full)
                self._replication.decide(stack, full, tombstone.state, tombstone.epoch)

    def _on_merged(self, full: FullKey) -> None:
        self._rollback.on_merged(full)
        stack = self._state.deciding.get(full.pool)
        if full in self._store.decided and stack is not None and not rolls_back(stack):
            self._unconfirmed.setdefault(full, self._state.now_ns + ADOPT_NS)
            self.reschedule()

    def _lacked(self, full: FullKey) -> Decision | None:
        version = decode(self._store.payload(full)) if full in self._store.decided else None
        is_lacked = version is not None and self._lacking(full, version) is not None
        return version.state if version is not None and is_lacked and isinstance(version.state, Decision) else None

    def _check(self) -> None:
        """Start a linearizable read if the engine has not learned some keys in time."""
        now_ns, lacked = self._state.now_ns, list[FullKey]()
        self._is_answered = False
        while self._unconfirmed and not self._waiting and len(lacked) < ADOPTED_MAX:
            full, due_ns = next(iter(self._unconfirmed.items()))
            if due_ns > now_ns or (lacked and lacked[0].pool != full.pool):
                break
            del self._unconfirmed[full]
            if self._lacked(full) is not None:
                self._unconfirmed[full] = now_ns + ADOPT_NS
                lacked.append(full)
        if lacked:
            self._waiting = 1
            self._decisions.read(partial(self._adopt, lacked), "pool", ADOPT_NS, lacked[0].pool)

    def _adopt(self, keys: Sequence[FullKey], outcome: object) -> None:
        """Propose the keys again that the engine still lacks."""
        for full in keys if isinstance(outcome, ReadReady) else ():
            if (held := self._lacked(full)) is not None:
                with suppress(MpregError):  # the next check finds the key again
                    self._decisions.follow(self._on_answer, full, held, ADOPT_NS, gone=False)
                    self._waiting += 1
        self._on_answer(outcome)

    def _on_answer(self, outcome: object) -> None:
        self._waiting -= 1
        self._is_answered = not self._waiting  # the next keys do not wait for a round: the horizon moves on
        self.reschedule()
