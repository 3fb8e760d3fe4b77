"""Tracks the restored domains of which this node may lack keys.

A restore bypasses the engine, so a member can vote before it has the restored keys. It has them all if it made the
restore, or once it has compared the domain with a member that has them all (`api/restored_keys.py`).

After a restart, the restore is no news. The node then counts as complete, unless gossip finds keys missing.
"""

from collections.abc import Callable

from mpreg_core.ids import NodeId
from mpreg_node.crdt.clock import Stamp
from mpreg_node.crdt.keys import FullKey, full_key
from mpreg_node.crdt.registers import LWWRegister
from mpreg_node.crdt.restore import RESTORED
from mpreg_node.crdt.store import StateStore
from mpreg_node.kernel.state import NodeState


class Restores:
    """Each method takes any key of a domain. `is_news` is true for a key that has changed in this process run."""

    def __init__(self, state: NodeState, store: StateStore, is_news: Callable[[FullKey], bool]) -> None:
        self._state = state
        self._store = store
        self._is_news = is_news
        self._known: dict[FullKey, tuple[Stamp, bool]] = {}  # marker key -> an epoch, and if all its keys are here

    def is_incomplete(self, full: FullKey) -> bool:
        """True if this node decides for a restored domain, and may lack some of the restored keys."""
        mark, stack = _mark_of(full), self._state.deciding.get(full.pool)
        if stack is None or not self._store.payload(mark):
            return False
        epoch, is_complete = self._known.get(mark, (0, False))
        if epoch == self._store.epoch(mark):
            return not is_complete
        return self._is_news(mark) or stack.repair_bytes() > 0

    def epoch(self, full: FullKey) -> Stamp:
        """Return the epoch of the last restore that is known here; 0 if there is none."""
        return self._store.epoch(_mark_of(full))

    def restorer(self, full: FullKey) -> NodeId:
        """Return the node that made that restore; empty if it is not known."""
        state = self._store.state(_mark_of(full))
        return state.register.node if isinstance(state, LWWRegister) else ""

    def note(self, full: FullKey, epoch: Stamp, *, is_complete: bool) -> None:
        """Record whether this node has all keys of a restore. That has no effect once a later one is known."""
        if epoch == self.epoch(full):
            self._known[_mark_of(full)] = epoch, is_complete


def _mark_of(full: FullKey) -> FullKey:
    return full_key(full.scope, full.domain, RESTORED)
