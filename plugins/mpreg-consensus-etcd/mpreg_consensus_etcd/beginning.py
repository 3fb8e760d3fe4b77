"""The start of an engine that follows another one: first, etcd gets all that the other one had decided.

Each member that knows these decisions may write them: they are the same at all, and a key is only written if it is not
there. The key `BEGIN` comes last. Until it is there, nobody writes or reads anything else.
"""

from mpreg_consensus_etcd.asks import BEGIN, Record, Write
from mpreg_core import Ask, ConsensusContext, Effect, Proposal, ns
from mpreg_core.toolbox import proposal_of

BATCH = 1_000
"""So many keys are on their way at a time."""

TURN_NS = ns(0.5)
"""The first founder writes at once. Each other one waits so much longer, and helps if that is not enough."""


class Beginning:
    """`is_open`: nobody may write or read yet."""

    def __init__(self, context: ConsensusContext) -> None:
        self.is_open = context.follows is not None
        self._me = context.me.id
        self._missing = {
            each.key: Record(each.index, proposal_of(each)) for each in context.decided or () if self.is_open
        }
        voters = context.follows.voters if context.follows is not None else ()
        turn = voters.index(self._me) if self._me in voters else len(voters)
        self._from_ns = context.now_ns + turn * TURN_NS
        self._can_write = context.decided is not None
        self._sent: set[str] = set()
        self._sent_ns = 0

    def learn(self, key: str) -> None:
        """A key is there."""
        self._missing.pop(key, None)
        self._sent.discard(key)
        if key == BEGIN:
            self.is_open = False
            self._missing.clear()

    def go_on(self, now_ns: int) -> list[Effect]:
        """Have the next keys written, or those again that did not come."""
        is_waiting = bool(self._sent) and now_ns - self._sent_ns < TURN_NS
        if not self.is_open or not self._can_write or is_waiting or now_ns < self._from_ns:
            return []
        records = [record for _, record in zip(range(BATCH), self._missing.values(), strict=False)]
        if not records:
            records = [Record(1, Proposal(f"begin-{self._me}", BEGIN, b"", self._me, 0, 1))]
        self._sent, self._sent_ns = {record.proposal.key for record in records}, now_ns
        return [Ask(Write(0, record)) for record in records]
