"""Rollback: makes the store follow an external system that has lost decisions, such as etcd after a restore.

It applies to an engine with the method `last`. A store keeps the decision with the highest index, so it would ignore
the older ones of the snapshot. A member therefore decides the engine's value again, with a higher index, and gossip
carries that to all replicas. Versions and fencing tokens keep growing.

A store is also ahead of its engine if gossip was faster. A linearizable read tells the two apart: a decision that was
in the store before the read began is lost if the engine lacks it afterwards.

Only decisions within the engine's memory count (`origins`). So an empty etcd removes no key.

Members that use an etcd and a copy of it revert each other's decisions without end. None of them can tell which one is
right, so they report it as a health problem.
"""

from collections import defaultdict
from functools import partial
from itertools import islice, takewhile
from typing import Any, NamedTuple

from msgspec import Struct

from mpreg_core.contracts.events import Compacted, Decided, RollbackStarted
from mpreg_core.errors import MpregError, UnavailableError
from mpreg_core.ids import PoolId
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.registers import Decision
from mpreg_node.crdt.restore import PRESENT
from mpreg_node.crdt.version import decode
from mpreg_node.features.state.decisions import Answer, DecisionMade, Decisions, ReadReady
from mpreg_node.features.state.origins import horizon_of, is_decided_by
from mpreg_node.features.state.replication import Replication
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.throttle import EventThrottle
from mpreg_node.kernel.timers import Timer

ROUND_NS = NS_PER_S
TIMEOUT_NS = 5 * NS_PER_S
BATCH = 64
"""Limit on the proposals in flight."""

REPEAT_NS = 30 * NS_PER_S
"""A key that this node reverts twice within this time is contested, and the pool is reported for this long."""


class Suspect(NamedTuple):
    """A decision in the store that the engine did not have. `reads` had begun by then."""

    newest: int
    reads: int


class Rollback(Feature, Timer):
    """Finds the decisions that an engine has lost, and reverts them. Until then, linearizable reads fail."""

    def __init__(self, state: NodeState, replication: Replication, decisions: Decisions) -> None:
        self._state = state
        self._store = replication.store
        self._decisions = decisions
        decisions.guard_read = self._guard_read
        self._suspects: defaultdict[PoolId, dict[FullKey, Suspect]] = defaultdict(dict)
        self._reads = 0
        self._reverting: set[FullKey] = set()
        self._checking: set[PoolId] = set()
        self._reverted_ns: dict[FullKey, int] = {}  # oldest first
        self._contested_ns: dict[PoolId, int] = {}
        self._reports = EventThrottle(REPEAT_NS)
        self.timed = (self,)
        self.events = {Compacted: lambda stack, event: self.on_pool(stack)}

    def on_pool(self, stack: PoolStack) -> None:
        """Compare all decided keys of the pool with its engine."""
        if rolls_back(stack):
            for full in [full for full in self._store.held_keys() if full.pool == stack.pool]:
                self._suspect(stack, full, 0)

    def on_merged(self, full: FullKey) -> None:
        """Another replica's version changed a key."""
        stack = self._state.deciding.get(full.pool)
        if stack is not None and rolls_back(stack):
            self._suspect(stack, full, ROUND_NS)

    def problem(self, pool: PoolId, now_ns: int) -> str:
        """Return the reason for the health check if the pool's keys are reverted repeatedly, or an empty text."""
        if pool not in self._contested_ns or now_ns - self._contested_ns[pool] >= REPEAT_NS:
            return ""
        return (
            "its keys are rolled back repeatedly, so members probably use different copies of the external store: "
            "give all members the endpoints of one cluster"
        )

    def _suspect(self, stack: PoolStack, full: FullKey, delay_ns: int) -> None:
        held, last = self._store.state(full), _last(stack, full)
        if not isinstance(held, Decision) or full.key in PRESENT or (last is not None and last.index >= held.newest):
            return
        suspects = self._suspects[stack.pool]
        known = suspects.get(full)
        reads = known.reads if known is not None and known.newest == held.newest else self._reads
        suspects[full] = Suspect(held.newest, reads)
        self.due_ns = min(self.due_ns, self._state.now_ns + delay_ns)

    def on_deadline(self) -> None:
        """Start a linearizable read in each pool with suspects, so that the check does not wait for a user's."""
        for pool, suspects in list(self._suspects.items()):
            stack = self._state.deciding.get(pool)
            if stack is None or not rolls_back(stack) or not suspects:
                del self._suspects[pool]
            elif pool not in self._checking and not self._reverting:
                self._checking.add(pool)
                self._decisions.read(partial(self._on_checked, pool), "pool", TIMEOUT_NS, pool)
        self.due_ns = self._state.now_ns + ROUND_NS if self._suspects else NEVER_NS

    def _on_checked(self, pool: PoolId, outcome: object) -> None:
        self._checking.discard(pool)

    def _guard_read(self, pool: PoolId, answer: Answer) -> Answer:
        if not self._suspects.get(pool):
            return answer
        self._reads += 1
        return partial(self._on_read, pool, self._reads, answer)

    def _on_read(self, pool: PoolId, number: int, answer: Answer, outcome: Struct | MpregError) -> None:
        stack = self._state.deciding.get(pool)
        if stack is not None and isinstance(outcome, ReadReady) and (lost := self._find_lost(stack, number)):
            self._revert(stack, lost)
            message = f"{stack.consensus.part.strategy} has lost writes, and pool {pool} is being rolled back: retry"
            outcome = UnavailableError(message, where=self._state.id)
        answer(outcome)

    def _find_lost(self, stack: PoolStack, read: int) -> list[FullKey]:
        """Check the suspects from before a read that has succeeded. Return the first batch of lost keys."""
        suspects, lost, cleared = self._suspects[stack.pool], list[FullKey](), list[FullKey]()
        for full, suspect in suspects.items() if rolls_back(stack) else ():
            if suspect.reads < read:
                (lost if self._is_lost(stack, full, suspect) else cleared).append(full)
            if len(lost) == BATCH:
                break
        for full in cleared:
            del suspects[full]
        return lost

    def _is_lost(self, stack: PoolStack, full: FullKey, suspect: Suspect) -> bool:
        payload, horizon, last = self._store.payload(full), horizon_of(stack), _last(stack, full)
        if not payload or horizon is None:
            return False
        version = decode(payload)
        held = version.state
        if not isinstance(held, Decision) or held.newest != suspect.newest or not is_decided_by(version, horizon):
            return False
        if last is None:  # below the floor, it was removed and compacted: `compaction` drops it
            return held.alive() and not horizon.covers(held.newest)
        return last.index < held.newest and (held.alive() or not last.gone)

    def _revert(self, stack: PoolStack, lost: list[FullKey]) -> None:
        if self._reports.add(self._state.now_ns, stack.pool):
            self._state.emit(stack, RollbackStarted(stack.consensus.part.strategy))
        room = BATCH - len(self._reverting)
        for full in list(islice((full for full in lost if full not in self._reverting), room)):
            self._reverting.add(full)
            try:
                self._decisions.revert(partial(self._on_reverted, full), full, _last(stack, full), TIMEOUT_NS)
            except MpregError:  # the next round finds the key again
                self._reverting.discard(full)

    def _on_reverted(self, full: FullKey, outcome: Struct | MpregError) -> None:
        self._reverting.discard(full)
        if isinstance(outcome, DecisionMade) and outcome.applied:
            self._note_revert(full)
        if not self._reverting and isinstance(outcome, DecisionMade) and (outcome.applied or outcome.overtaken):
            self.due_ns = self._state.now_ns  # the next batch does not wait for a round

    def _note_revert(self, full: FullKey) -> None:
        now_ns, reverted_ns = self._state.now_ns, self._reverted_ns
        for old in list(takewhile(lambda key: now_ns - reverted_ns[key] >= REPEAT_NS, reverted_ns)):
            del reverted_ns[old]
        if reverted_ns.pop(full, None) is not None:
            self._contested_ns[full.pool] = now_ns
        reverted_ns[full] = now_ns


def rolls_back(stack: PoolStack) -> bool:
    """True if the store follows the pool's engine when that loses decisions."""
    return not stack.consensus.stopped and hasattr(stack.consensus.machine, "last")


def _last(stack: PoolStack, full: FullKey) -> Decided | None:
    engine: Any = stack.consensus.machine
    last: Decided | None = engine.last(full.path)
    return last
