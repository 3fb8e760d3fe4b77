"""Commits the markers of a restore in the pool's engine, so that a read barrier brings them to a member that was away.

They are the value of a key without a `/`, which is no key of the store, so users do not see it.
Each restore has a key of its own, so a late commit cannot replace the markers of a newer restore.

Gossip spreads the markers too, so a restore needs no quorum. The member that restored proposes until there is one.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from msgspec import msgpack

from mpreg_core import Decided, PoolId, Proposal, ns
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_node.crdt.copies import CopyEntry
from mpreg_node.crdt.keys import FullKey, read_path
from mpreg_node.crdt.restore import RESTORED
from mpreg_node.features.state.replication import Replication, state_item
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue

PREFIX = "restore-"
COMMIT_NS = ns(3)
"""Timeout of one proposal."""

_entries = msgpack.Decoder(list[CopyEntry])


class Uncommitted(NamedTuple):
    """A key and its value for the engine. `done` ends the wait of `mpreg restore`, if that still waits."""

    key: str
    value: bytes
    done: Callable[[], object] = lambda: None


class Markers:
    """Proposes the markers of this node's restores, and merges those that the engine has committed."""

    def __init__(self, state: NodeState, replication: Replication) -> None:
        self._state = state
        self._replication = replication
        self._uncommitted: dict[PoolId, Uncommitted] = {}
        self.overdue: TimerQueue[PoolId] = TimerQueue(self._on_deadline)

    def commit(self, stack: PoolStack, epoch: int, marks: Sequence[FullKey], done: Callable[[], object]) -> None:
        """Call `done` after the commit or its first timeout. If most voters are away, call it at once."""
        self._end(stack.pool)
        value = msgpack.encode([(it.scope, it.path, self._replication.store.payload(it)) for it in marks])
        it = Uncommitted(f"{PREFIX}{epoch:x}", value)
        if stack.has_majority():
            it = it._replace(done=done)
        else:
            done()
        self._uncommitted[stack.pool] = it
        self._propose(stack.pool)

    def _propose(self, pool: PoolId) -> None:
        """With manual voting, no operator would see the proposal."""
        state, it, stack = self._state, self._uncommitted[pool], self._state.deciding.get(pool)
        if stack is None or stack.consensus.stopped or getattr(stack.consensus.part.options, "voting", "") == "manual":
            self._end(pool)
            return
        self.overdue.set(pool, state.now_ns + COMMIT_NS)
        proposal = Proposal(state.new_id(), it.key, it.value, state.id, state.wall_ms, COMMIT_NS, above=state.wall_ms)
        stack.consensus.call("on_proposal", proposal)

    def _end(self, pool: PoolId) -> None:
        self.overdue.cancel(pool)
        if (it := self._uncommitted.pop(pool, None)) is not None:
            it.done()

    def _on_deadline(self) -> None:
        for pool in self.overdue.pop_due(self._state.now_ns):
            it = self._uncommitted[pool]
            self._uncommitted[pool] = Uncommitted(it.key, it.value)
            it.done()
            self._propose(pool)

    def on_decided(self, stack: PoolStack, event: Decided) -> None:
        """Merge committed markers at once: the end of a read barrier may be the next event."""
        if not event.key.startswith(PREFIX) or "/" in event.key or event.status != "committed":
            return
        if (it := self._uncommitted.get(stack.pool)) is not None and it.key == event.key:
            self._end(stack.pool)
        try:
            for scope, path, payload in _entries.decode(event.value):
                if (full := read_path(scope, path)).key == RESTORED and full.pool == stack.pool:
                    self._replication.on_remote(stack, state_item(full, payload, event.proposer, self._state.wall_ms))
        except (*DECODE_ERRORS, ValueError) as error:
            self._state.skip_decision(stack.pool, event.key, error)
