"""The end of the engine: a key that fences all later writes. It names the members that found the next engine."""

from collections.abc import Iterable, Sequence

from mpreg_consensus_etcd.asks import BEGIN, END, Entry, Record, Write
from mpreg_core import Closed, ConsensusContext, Decided, Member, NodeId, Proposal, ns
from mpreg_core.toolbox import begun_ms, committed, ending, next_number, read_ending

FOUNDERS = 7
"""In etcd nobody votes. So many members found an engine with votes: those that have been there for longest."""


class Closing:
    """`is_due`: the node asked for it, and was not told yet. `is_over`: it was told.

    In the end, all keys are loaded once more, with their values: the next engine gets them. `has_all`: that is done.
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
        """True if etcd takes no more writes, as far as this member has heard."""
        return self._ending is not None

    def on_members(self, members: Sequence[Member]) -> None:
        """Who lives."""
        for member in members:
            if member.status == "alive":
                self._started_ms[member.id] = member.started_ms
            else:
                self._started_ms.pop(member.id, None)

    def learn(self, entries: Iterable[Entry]) -> None:
        """These keys are there."""
        for entry in entries:
            if entry.record is not None and entry.key == END:
                self._ending, self.revision = entry.record.proposal.value, entry.revision
            elif entry.record is not None and self.is_due and self.is_known and entry.key != BEGIN:
                self._last[entry.key] = entry.record

    def decided(self) -> Sequence[Decided]:
        """The last decision of each key."""
        kept = sorted(self._last.items())
        return [committed(record.proposal, record.index) for _, record in kept]

    def write(self, now_ns: int, voters: Sequence[NodeId]) -> Write:
        """What to ask of etcd: the first one to write it decides."""
        context, started_ms = self._context, self._started_ms
        me, last = context.me, context.follows.number if context.follows is not None else 0
        number = next_number(begun_ms(context), now_ns - context.now_ns, last)
        founders = sorted({*voters} & started_ms.keys(), key=lambda node: (started_ms[node], node))[:FOUNDERS]
        value = ending(number, sorted(founders or [me.id]), started_ms)
        return Write(0, Record(1, Proposal(f"end-{me.id}-{me.started_ms:x}", END, value, me.id, 0, ns(1))))

    def told(self, reads: Sequence[str]) -> Closed:
        """All is known here."""
        assert self._ending is not None
        self.is_due, self.is_over = False, True
        me = self._context.me
        return read_ending(self._ending).closed(me.id, me.started_ms, reads, has_memory=bool(self._context.records))
