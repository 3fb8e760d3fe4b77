"""Closes the engine with a key that fences all later writes and names the voters of the next engine."""

from collections.abc import Iterable, Sequence

from mpreg_consensus_etcd.messages import BEGIN, END, Entry, Record, Write
from mpreg_core import Closed, ConsensusContext, Decided, Member, NodeId, Proposal, ns
from mpreg_core.toolbox import begun_ms, committed, ending, next_number, read_ending

FOUNDERS = 7
"""Number of voters handed to the next engine: the longest-running members. This engine has no votes."""


class Closure:
    """Progress of the close. `is_due`: the node requested it. `is_over`: `Closed` was emitted.

    Before that, all keys are loaded again with their values, for the next engine. `has_all`: that load has been
    started.
    """

    def __init__(self, context: ConsensusContext) -> None:
        self._context = context
        self._started_ms: dict[NodeId, int] = {}  # of the members that live
        self._ending: bytes | None = None
        self._last: dict[str, Record] = {}
        self.revision = 0  # nothing was written after it
        self.is_due = self.is_over = self.has_all = False

    @property
    def is_known(self) -> bool:
        """True if this member has seen the fence."""
        return self._ending is not None

    def on_members(self, members: Sequence[Member]) -> None:
        """Track the start time of each live member."""
        for member in members:
            if member.status == "alive":
                self._started_ms[member.id] = member.started_ms
            else:
                self._started_ms.pop(member.id, None)

    def learn(self, entries: Iterable[Entry]) -> None:
        """Note the fence, and collect the records for the next engine."""
        for entry in entries:
            if entry.record is not None and entry.key == END:
                self._ending, self.revision = entry.record.proposal.value, entry.revision
            elif entry.record is not None and self.is_due and self.is_known and entry.key != BEGIN:
                self._last[entry.key] = entry.record

    def reopen(self) -> None:
        """etcd has lost writes, and the fence may be among them. The next load shows it."""
        self._ending, self._last, self.revision, self.has_all = None, {}, 0, False

    def decided(self) -> Sequence[Decided]:
        """The last decision of each key."""
        kept = sorted(self._last.items())
        return [committed(record.proposal, record.index) for _, record in kept]

    def write(self, now_ns: int, voters: Sequence[NodeId]) -> Write:
        """Return the request that writes the fence. The first writer wins."""
        context, started_ms = self._context, self._started_ms
        me, last = context.me, context.follows.number if context.follows is not None else 0
        number = next_number(begun_ms(context), now_ns - context.now_ns, last)
        founders = sorted({*voters} & started_ms.keys(), key=lambda node: (started_ms[node], node))[:FOUNDERS]
        value = ending(number, sorted(founders or [me.id]), started_ms)
        return Write(0, Record(1, Proposal(f"end-{me.id}-{me.started_ms:x}", END, value, me.id, 0, ns(1))))

    def finish(self, reads: Sequence[str]) -> Closed:
        """Return the `Closed` event."""
        assert self._ending is not None
        self.is_due, self.is_over = False, True
        me = self._context.me
        return read_ending(self._ending).closed(me.id, me.started_ms, reads, has_memory=bool(self._context.records))
