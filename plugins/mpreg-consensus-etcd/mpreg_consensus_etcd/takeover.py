"""Copies the previous engine's decisions into etcd before this engine starts.

Any member that knows them may write them: they are the same everywhere, and only absent keys are written. `BEGIN` is
written last. Until it exists, no member writes or reads anything else.
"""

from collections.abc import Mapping
from itertools import islice

from mpreg_consensus_etcd.messages import BEGIN, Record, Write
from mpreg_core import Ask, ConsensusContext, Effect, Proposal, ns
from mpreg_core.toolbox import SendWindow, proposal_of

BATCH = 1_000
"""Limit on the writes in flight. A window limits their bytes, so that no transaction times out on a thin link."""

RECORD_BYTES = 256
"""Estimated size of a write without its value."""

STAGGER_NS = ns(0.5)
"""The first voter writes at once, and each next one this much later than the last write of another."""


class Takeover:
    """Progress of the copy. While `is_pending`, proposals and reads wait."""

    def __init__(self, context: ConsensusContext) -> None:
        self.is_pending = self._follows = context.follows is not None
        self._me = context.me.id
        self._missing = {
            each.key: Record(each.index, proposal_of(each)) for each in context.decided or () if self.is_pending
        }
        voters = context.follows.voters if context.follows is not None else ()
        rank = voters.index(self._me) if self._me in voters else len(voters)
        self._delay_ns = rank * STAGGER_NS
        self._from_ns = context.now_ns + self._delay_ns
        self._can_write = context.decided is not None
        self._window = SendWindow[str]()
        self._progress_ns = 0

    def restart(self, now_ns: int, records: Mapping[str, Record]) -> None:
        """etcd has lost writes. If `BEGIN` is among them, copy the decisions that this member knew."""
        if self._follows:
            self._can_write = self._can_write or not self.is_pending
            self.is_pending, self._from_ns = True, now_ns + self._delay_ns
            self._window.on_lost()
            self._missing |= records

    def learn(self, now_ns: int, key: str) -> None:
        """Record that a key exists in etcd."""
        was_missing = self._missing.pop(key, None) is not None
        if key in self._window:
            self._window.on_arrived(now_ns, key)
            self._progress_ns = now_ns
        elif was_missing:
            self._from_ns = now_ns + self._delay_ns
        if key == BEGIN:
            self.is_pending = False
            self._missing.clear()

    def advance(self, now_ns: int) -> list[Effect]:
        """Fill the window. Without progress, ask again for the writes in it: the companion may have given them up."""
        if not self.is_pending or not self._can_write or now_ns < self._from_ns:
            return []
        window = self._window
        missing = self._missing or {BEGIN: Record(1, Proposal(f"begin-{self._me}", BEGIN, b"", self._me, 0, 1))}
        keys = list(window) if now_ns - self._progress_ns >= STAGGER_NS else []
        for key, record in islice(missing.items(), BATCH):
            if window.has_room and key not in window:
                window.on_sent(now_ns, key, RECORD_BYTES + len(record.proposal.value))
                keys.append(key)
        if keys:
            self._progress_ns = now_ns
        return [Ask(Write(0, missing[key])) for key in keys]
