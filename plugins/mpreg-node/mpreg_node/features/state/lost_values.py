"""Keeps the acknowledged values that have lost to a decision, so that none vanishes in silence.

A node that is cut off may take an eventual write for a key that is linearizable elsewhere. And if two pools meet, both
may have decided a key (`rival_pools.py`). The losing value then becomes the eventual key `LOST<key>` of the same scope.
`mpreg doctor` reports each such key until an operator deletes it.

An eventual value keeps its stamp there, so all replicas that had it make the same version. Its tombstone is copied too:
a value that was deleted or converted on purpose is no loss, even at a replica that has missed that.
"""

from collections.abc import Sequence
from itertools import islice

from msgspec import json

from mpreg_core.limits import NAME_CHARACTERS_MAX, STATE_KEY_BYTES_MAX
from mpreg_core.units import NEVER_NS
from mpreg_node.crdt.clock import stamp_ms
from mpreg_node.crdt.keys import FullKey, full_key
from mpreg_node.crdt.registers import Decision, LWWRegister, Register
from mpreg_node.crdt.version import Version, decode, encode
from mpreg_node.features.state.decisions import Decisions
from mpreg_node.features.state.replication import Replication
from mpreg_node.kernel.feature import Feature, Problem
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer

LOST = "mpreg.lost/"

NAMED_MAX = 16
"""Keys that get a finding of their own."""


class LostValues(Feature, Timer):
    """`_unwritten` has the versions that the store has reported in the middle of a change."""

    def __init__(self, state: NodeState, replication: Replication, decisions: Decisions) -> None:
        self._state = state
        self._replication = replication
        self._store = replication.store
        self._unwritten: list[tuple[FullKey, Version]] = []
        decisions.on_converted = self._on_converted
        self.timed = (self,)

    def start(self) -> None:
        """Begin after the store has replayed its journal, whose losses are recorded already."""
        self._store.on_overruled = self._on_overruled

    def keep(self, full: FullKey, lost: Decision) -> None:
        """Record the decision of a pool that has lost against another. A removal is recorded as null."""
        register = Register(self._store.clock.now(self._state.wall_ms), self._state.id, lost.text or b"null")
        self._note(full, Version(self._store.epoch(full), LWWRegister(register)))

    def _on_overruled(self, full: FullKey, lost: Version, decision: Decision, revision: int) -> None:
        """After a restart, the engine repeats its decisions over the values that they replaced long ago."""
        if revision > self._replication.first_revision or stamp_ms(lost.stamp()) >= decision.index:
            self._note(full, lost)

    def _on_converted(self, full: FullKey) -> None:
        self._note(full, self._store.erased(decode(self._store.payload(full)), wall_ms=self._state.wall_ms))

    def _note(self, full: FullKey, version: Version) -> None:
        name = (LOST + full.key).encode()[:STATE_KEY_BYTES_MAX].decode(errors="ignore")
        self._unwritten.append((full_key(full.scope, full.domain, name), version))
        self.due_ns = self._state.now_ns

    def on_deadline(self) -> None:
        """Write the versions, and gossip them."""
        unwritten, self._unwritten, self.due_ns = self._unwritten, [], NEVER_NS
        self._replication.merge(self._state.id, [(full, encode(version)) for full, version in unwritten])

    def problems(self) -> Sequence[Problem]:
        """Name each key of this node's pools that has a lost value."""
        entries = (it for it in self._replication.entries(LOST, None) if it.pool in self._state.deciding)
        found = []
        for entry in islice(entries, NAMED_MAX):
            key, value = entry.key.removeprefix(LOST), json.encode(entry.value).decode()
            what = f"a write of {key!r:.120} in {entry.pool} has lost to a conflicting one: {value:.100}"
            found.append(Problem("lost_value", f"{entry.scope}/{key}"[:NAME_CHARACTERS_MAX], what))
        if more := sum(1 for _ in entries):
            found.append(Problem("lost_value", LOST, f"writes of {more} more keys have lost to conflicting ones"))
        return found
