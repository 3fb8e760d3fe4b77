"""Compaction of tombstones: one member writes the next horizon, and then deletes the tombstones below its floor."""

from collections.abc import Mapping
from itertools import islice

from mpreg_consensus_etcd.messages import Delete, Entry, Record, Write
from mpreg_core import Ask, Effect, Horizon, NodeId, Proposal, ns
from mpreg_core.toolbox import COMPACTION_KEY, encode_horizon, is_compaction_due, next_horizon, read_horizon

NO_HORIZON = Horizon(oldest=1 << 62)
"""The horizon of an engine that knows no key yet: every index predates its history."""

BATCH = 500
"""Limit on the deletes in flight."""

STAGGER_NS = ns(2.0)
"""The first voter starts at once, and each next one this much later if nothing has happened."""


class Compaction:
    """Tracks the horizon and the tombstones. `revision` is the horizon's; 0 before the first compaction.

    `_tombstones` maps deleted keys at or above the floor to their indexes, and `_deletable` holds those below it.
    """

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self.revision = self._index = 0
        self.horizon = NO_HORIZON
        self._tombstones: dict[str, int] = {}
        self._deletable: dict[str, None] = {}
        self._sent: set[str] = set()
        self._due_ns: int | None = None

    def learn(self, entry: Entry) -> None:
        """A key was written or deleted."""
        key, record = entry.key, entry.record
        self._tombstones.pop(key, None)
        self._deletable.pop(key, None)
        if key in self._sent:
            self._sent.discard(key)
            self._due_ns = self._due_ns if self._sent else 0
        elif record is None:
            self._due_ns = None  # another member is at it
        if record is None:
            return
        if key == COMPACTION_KEY:
            self.revision, self._index = entry.revision, record.index
            self.horizon = read_horizon(record.proposal.value) or self.horizon
            self._deletable |= {key: None for key, index in self._tombstones.items() if index < self.horizon.floor}
            self._tombstones = {key: index for key, index in self._tombstones.items() if key not in self._deletable}
        elif not self.revision and record.index < self.horizon.oldest:
            self.horizon = Horizon(record.index)
        if record.proposal.gone and record.index < self.horizon.floor:
            self._deletable[key] = None
        elif record.proposal.gone:
            self._tombstones[key] = record.index

    def advance(self, now_ns: int, rank: int, known: Mapping[str, tuple[int, int]]) -> list[Effect]:
        """Request or retry the next step, if it is this member's turn."""
        if not self._deletable and not is_compaction_due(len(self._tombstones), len(known)):
            self._due_ns = None
            return []
        if self._due_ns is None:
            self._due_ns = now_ns + rank * STAGGER_NS
        if now_ns < self._due_ns:
            return []
        self._due_ns = now_ns + STAGGER_NS
        if self._deletable:
            keys = list(islice(self._deletable, BATCH))
            self._sent = set(keys)
            return [Ask(Delete(key, known[key][0])) for key in keys]
        value = encode_horizon(next_horizon(self.horizon, self._tombstones.values()))
        self._sent = {COMPACTION_KEY}
        proposal = Proposal(f"compaction-{self._me}-{self.revision}", COMPACTION_KEY, value, self._me, 0, 1)
        return [Ask(Write(self.revision, Record(self._index + 1, proposal)))]
