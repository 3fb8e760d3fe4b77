"""The keys of two pools that were founded apart, and have met. The values of the established pool stay.

The engines merge by discarding one of them. But replicas order a key's decisions by their indexes, which follow the
clock, so the later write would win, whichever pool made it. Three rules prevent that:

1. A member whose engine holds a key refuses a later decision of another engine (`origins.py`) from other replicas.
2. After `EngineDiscarded`, a member lets each decision of the new engine replace its own, until it has caught up.
3. If the other engine's decision has reached a member first, its own engine's decision replaces that after a barrier.

In each case the key is contested. After a read barrier, the member decides the engine's value again, above the other
index, so that all replicas take it. The other value goes to `lost_values.py`.

Rule 1 also applies in the engine that is about to be discarded. If both engines decided again, they would never stop.
So a member that has only refused a value leaves the key to the other rules for `MERGE_NS`.

A swap also brings decisions of another engine. Those arrive through the engine before the barrier ends.
"""

from contextlib import suppress
from functools import partial
from itertools import islice

from mpreg_core.contracts.events import EngineDiscarded, ReadDone
from mpreg_core.errors import MpregError
from mpreg_core.ids import PoolId
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.registers import Decision
from mpreg_node.crdt.restore import PRESENT
from mpreg_node.crdt.version import Version
from mpreg_node.features.state.decisions import DecisionMade, Decisions, Decree, ReadReady
from mpreg_node.features.state.lost_values import LostValues
from mpreg_node.features.state.origins import UNFOUNDED, follows_recovery, horizon_of, mark_of, marked
from mpreg_node.features.state.replication import Replication
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer

ROUND_NS = 2 * NS_PER_S
"""Interval of the read barriers. Before the first, the engines have time to merge."""

MERGE_NS = 90 * NS_PER_S
"""Engines that can reach each other have merged by then, also after a recovery."""

TIMEOUT_NS = 5 * NS_PER_S

BATCH = 256
"""Keys of a pool that are decided again in one round."""


class RivalPools(Feature, Timer):
    """`_discarded` has the decisions from before an engine was discarded, and `_contested` the losing ones, by pool.

    `_overtaken` has the engine's last version of the keys that hold a later decision of another engine.
    `_ripe_ns` has the time from which a contested key is decided again.
    """

    def __init__(self, state: NodeState, replication: Replication, decisions: Decisions, lost: LostValues) -> None:
        self._state = state
        self._replication = replication
        self._store = replication.store
        self._decisions = decisions
        self._lost = lost
        self._discarded: dict[PoolId, dict[FullKey, Decision]] = {}
        self._contested: dict[PoolId, dict[FullKey, Decision]] = {}
        self._overtaken: dict[FullKey, Version] = {}
        self._ripe_ns: dict[FullKey, int] = {}
        self._reading: set[PoolId] = set()
        self._store.is_rival = self._is_rival
        decisions.before_apply = self._before_apply
        self.events = {EngineDiscarded: self._on_discarded, ReadDone: self._on_read_done}
        self.timed = (self,)

    def _is_rival(self, full: FullKey, held: Decision, other: Decision) -> bool:
        stack = self._state.deciding.get(full.pool)
        if stack is None or not _may_be_foreign(stack, full, other, held):
            return False
        own_mark = mark_of(marked("", horizon_of(stack)))
        if is_held := stack.consensus.machine.holds(full.path) or mark_of(held.proposal) == own_mark:
            self._contest(full, other, MERGE_NS)
        return bool(is_held)

    def _contest(self, full: FullKey, losing: Decision, wait_ns: int = 0) -> None:
        self._ripe_ns[full] = min(self._ripe_ns.get(full, NEVER_NS), self._state.now_ns + wait_ns)
        contested = self._contested.setdefault(full.pool, {})
        contested[full] = contested.get(full, losing).merge(losing)
        self.due_ns = min(self.due_ns, self._state.now_ns + ROUND_NS)

    def _on_discarded(self, stack: PoolStack, _: EngineDiscarded) -> None:
        """Save the pool's keys in the store's journal, because that of the engine no longer has them."""
        states = ((full, self._store.state(full)) for full in self._store.held_keys() if full.pool == stack.pool)
        own = self._discarded[stack.pool] = {full: state for full, state in states if isinstance(state, Decision)}
        self._store.unsaved.update(dict.fromkeys(own))
        for full in self._contested.pop(stack.pool, ()):
            self._overtaken.pop(full, None)
            del self._ripe_ns[full]
        self.due_ns = min(self.due_ns, self._state.now_ns + ROUND_NS)

    def _before_apply(self, stack: PoolStack, full: FullKey, decided: Decision, decree: Decree) -> None:
        if self._overtaken:
            self._overtaken.pop(full, None)
        if self._discarded and (own := self._discarded.get(stack.pool, {}).pop(full, None)) is not None:
            if decree.above == own.newest or _are_of_one_engine(own, decided):
                return  # the proposer knew it, or gossip had brought it from the established pool
            self._keep_if_lost(full, own, decided)
            if own.newest >= decided.newest and self._store.state(full) == own:
                self._put_back(full, Version(decree.epoch, decided))
                self._contest(full, own)
        elif self._store.newest(full) > decided.newest and decree.epoch == self._store.epoch(full):
            held = self._store.state(full)
            if isinstance(held, Decision) and _may_be_foreign(stack, full, held, decided):
                self._overtaken[full] = Version(decree.epoch, decided)
                self._contest(full, held)

    def _put_back(self, full: FullKey, version: Version) -> None:
        self._decisions.forget(full)
        self._replication.tell(full, self._store.replace(full, version), self._state.deciding[full.pool])

    def _keep_if_lost(self, full: FullKey, losing: Decision, winning: Decision) -> None:
        if losing.text != winning.text and full.key not in PRESENT:
            self._lost.keep(full, losing)

    def _on_read_done(self, stack: PoolStack, event: ReadDone) -> None:
        """A read barrier of the new engine has brought all its decisions."""
        if event.ok:
            self._discarded.pop(stack.pool, None)

    def on_deadline(self) -> None:
        """Start a read barrier in each pool that has work left."""
        pools = {pool for pool, keys in (*self._discarded.items(), *self._contested.items()) if keys}
        pools.intersection_update(self._state.deciding)
        self.due_ns = self._state.now_ns + ROUND_NS if pools else NEVER_NS
        for pool in sorted(pools - self._reading):
            ripe = (full for full in self._contested.get(pool, ()) if self._ripe_ns[full] <= self._state.now_ns)
            if not (keys := list(islice(ripe, BATCH))) and pool not in self._discarded:
                continue
            with suppress(MpregError):  # the next round tries again
                self._decisions.read(partial(self._reassert, pool, keys), "pool", TIMEOUT_NS, pool)
                self._reading.add(pool)

    def _reassert(self, pool: PoolId, keys: list[FullKey], outcome: object) -> None:
        self._reading.discard(pool)
        contested = self._contested.get(pool, {})
        for full in filter(contested.__contains__, keys) if isinstance(outcome, ReadReady) else ():
            losing, decided = contested[full], self._overtaken.pop(full, None)
            if decided is not None and self._store.state(full) == losing:
                self._put_back(full, decided)
            held = self._store.state(full)
            if not isinstance(held, Decision) or held.newest > losing.newest or held == losing:
                del contested[full], self._ripe_ns[full]
                continue
            with suppress(MpregError):
                on_decided = partial(self._on_reasserted, full, losing, held)
                self._decisions.reassert(on_decided, full, held, losing.newest, TIMEOUT_NS)

    def _on_reasserted(self, full: FullKey, losing: Decision, held: Decision, outcome: object) -> None:
        if isinstance(outcome, DecisionMade) and outcome.applied:
            self._keep_if_lost(full, losing, held)


def _are_of_one_engine(one: Decision, other: Decision) -> bool:
    return one.proposal == other.proposal or mark_of(one.proposal) == mark_of(other.proposal) != UNFOUNDED


def _may_be_foreign(stack: PoolStack, full: FullKey, later: Decision, earlier: Decision) -> bool:
    if _are_of_one_engine(later, earlier) or follows_recovery(later.proposal):
        return False
    if full.key in PRESENT or (horizon := horizon_of(stack)) is None:
        return False
    return bool(horizon.origin) and mark_of(later.proposal) not in ("", mark_of(marked("", horizon)))
