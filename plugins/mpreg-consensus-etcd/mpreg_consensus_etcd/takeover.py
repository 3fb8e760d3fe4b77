"""Copies the previous engine's decisions into etcd before this engine starts.

Any member that knows them may write them: they are the same everywhere, and only absent keys are written. `BEGIN` is
written last. Until it exists, no member writes or reads anything else.
"""

from collections.abc import Mapping

from mpreg_consensus_etcd.messages import BEGIN, Record, Write
from mpreg_core import Ask, ConsensusContext, Effect, Proposal, ns
from mpreg_core.toolbox import proposal_of

BATCH = 1_000
"""Limit on the writes in flight."""

STAGGER_NS = ns(0.5)
"""The first voter writes at once, and each next one this much later if keys are still missing."""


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
        self._sent: set[str] = set()
        self._sent_ns = 0

    def restart(self, now_ns: int, records: Mapping[str, Record]) -> None:
        """etcd has lost writes. If `BEGIN` is among them, copy the decisions that this member knew."""
        if self._follows:
            self._can_write = self._can_write or not self.is_pending
            self.is_pending, self._from_ns, self._sent = True, now_ns + self._delay_ns, set()
            self._missing |= records

    def learn(self, key: str) -> None:
        """Record that a key exists in etcd."""
        self._missing.pop(key, None)
        self._sent.discard(key)
        if key == BEGIN:
            self.is_pending = False
            self._missing.clear()

    def advance(self, now_ns: int) -> list[Effect]:
        """Write the next batch, or retry the last one."""
        is_waiting = bool(self._sent) and now_ns - self._sent_ns < STAGGER_NS
        if not self.is_pending or not self._can_write or is_waiting or now_ns < self._from_ns:
            return []
        records = [record for _, record in zip(range(BATCH), self._missing.values(), strict=False)]
        if not records:
            records = [Record(1, Proposal(f"begin-{self._me}", BEGIN, b"", self._me, 0, 1))]
        self._sent, self._sent_ns = {record.proposal.key for record in records}, now_ns
        return [Ask(Write(0, record)) for record in records]
