"""Tracks the restored domains of which this node may lack keys.

A restore bypasses the engine, so a member can vote before it has the restored keys. It has them all if it made the
restore, or once a comparison with a member that has them all has ended (`api/state/restored_keys.py`, `mpreg restore`).

`JOURNAL` lists the domains for which that is still to come, and exists only meanwhile. So a restore that is on the disk
at the start, and is not listed, is complete.
"""

from collections.abc import Callable
from typing import Literal

from msgspec import msgpack

from mpreg_core.api.state import Scope
from mpreg_core.ids import NodeId
from mpreg_core.toolbox.silence import silence_ns_max
from mpreg_node.crdt.clock import Stamp
from mpreg_node.crdt.keys import FullKey, full_key
from mpreg_node.crdt.registers import LWWRegister
from mpreg_node.crdt.restore import RESTORED
from mpreg_node.crdt.store import StateStore
from mpreg_node.kernel.journal import decode_last
from mpreg_node.kernel.state import NodeState

JOURNAL = "restores"

type Progress = Literal["comparing", "no_source", "complete"]
"""With `no_source`, the last comparison has reached no member that has all keys."""

_incomplete = msgpack.Decoder(list[tuple[Scope, str, Stamp]])


class Restores:
    """Each method takes any key of a domain. `is_news` is true for a key that has changed in this process run."""

    def __init__(self, state: NodeState, store: StateStore, is_news: Callable[[FullKey], bool]) -> None:
        self._state = state
        self._store = store
        self._is_news = is_news
        self._journal = state.journal(JOURNAL)
        self._known: dict[FullKey, tuple[Stamp, Progress]] = {}  # by marker key
        self._pushed_until_ns = 0
        without_it = "the node then takes an unfinished restore for complete, so repeat `mpreg restore`"
        for scope, domain, epoch in decode_last(JOURNAL, self._journal.take(), _incomplete, without_it) or ():
            self._known[full_key(scope, domain, RESTORED)] = epoch, "comparing"

    def progress(self, full: FullKey) -> Progress:
        """A domain is also `complete` if it was never restored, or if this node is not in the pool that decides."""
        mark = _mark_of(full)
        if full.pool not in self._state.deciding or not self._store.payload(mark):
            return "complete"
        epoch, progress = self._known.get(mark, (0, "complete"))
        return progress if epoch == self._store.epoch(mark) else "comparing" if self._is_news(mark) else "complete"

    def is_incomplete(self, full: FullKey) -> bool:
        """True if this node may lack restored keys of a domain."""
        return self.progress(full) != "complete"

    def is_source_away(self, full: FullKey) -> bool:
        """True if no member that responds has all restored keys, and a hub is away."""
        stack = self._state.deciding.get(full.pool)
        is_stuck = self.progress(full) == "no_source"
        return is_stuck and stack is not None and stack.roster.is_any_away(stack.table.present())

    def on_pushed(self, size: int) -> None:
        """Note a part of a restore from the member that makes it. Another of this size may be on its way."""
        self._pushed_until_ns = self._state.now_ns + silence_ns_max(size)

    def is_being_pushed(self, full: FullKey) -> bool:
        """True while the restored keys that this node lacks may come without a request."""
        return self._state.now_ns < self._pushed_until_ns and self.is_incomplete(full)

    def epoch(self, full: FullKey) -> Stamp:
        """Return the epoch of the last restore that is known here; 0 if there is none."""
        return self._store.epoch(_mark_of(full))

    def restorer(self, full: FullKey) -> NodeId:
        """Return the node that made that restore; empty if it is not known."""
        state = self._store.state(_mark_of(full))
        return state.register.node if isinstance(state, LWWRegister) else ""

    def note(self, full: FullKey, epoch: Stamp, progress: Progress) -> None:
        """Record the progress with a restore, unless that is complete, or a later one is known."""
        if epoch != self.epoch(full) or not self.is_incomplete(full):
            return
        before = self._listed()
        self._known[_mark_of(full)] = epoch, progress
        if (listed := self._listed()) and listed != before:
            self._journal.append(msgpack.encode(listed), checkpoint=True)
        elif before and not listed:
            self._journal.end()

    def _listed(self) -> list[tuple[Scope, str, Stamp]]:
        return [(it.scope, it.domain, epoch) for it, (epoch, progress) in self._known.items() if progress != "complete"]


def _mark_of(full: FullKey) -> FullKey:
    return full_key(full.scope, full.domain, RESTORED)
