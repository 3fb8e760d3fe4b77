"""The engine `etcd`: pure. It asks etcd to write decisions, and tells what etcd's log says.

**A write is conditional**: it names the last revision of the key that this node knows. etcd takes it only if that is
still the last one. So a write may be sent twice, and a late copy does no harm.

**The news decide.** Nothing is decided until it comes in the stream of all that was written in the pool, in etcd's
order. This is the same stream at every member. If somebody else wrote the key first, the news say so, and the write is
sent again behind that one.

**A read** asks how far etcd is, and waits until the news have come so far.

**A pool changes to this engine node by node.** As long as most members use another one, they may decide without etcd.
So this one waits.

If etcd was compacted before this node heard all news, it loads the last decisions of all keys. Then it cannot know any
more whether an open write of its own was taken and overwritten since. Such a proposal ends as `timeout`.
"""

from collections import deque
from collections.abc import Sequence

from msgspec import Struct

from mpreg_consensus_etcd.asks import (
    BEGIN,
    END,
    Answer,
    Entry,
    Follow,
    Load,
    Missing,
    News,
    Page,
    Reached,
    Record,
    Touch,
    Trouble,
    Write,
)
from mpreg_consensus_etcd.beginning import Beginning
from mpreg_consensus_etcd.closing import Closing
from mpreg_consensus_etcd.compaction import NO_HORIZON, Compaction
from mpreg_consensus_etcd.options import EtcdOptions
from mpreg_consensus_etcd.waiting import Open, Reads
from mpreg_core import (
    NOTHING,
    Ask,
    Compacted,
    ConsensusContext,
    Decided,
    Effect,
    Effects,
    Emit,
    Horizon,
    Member,
    NodeId,
    Persist,
    Proposal,
    ProposalView,
    ReadDone,
    Voters,
    ns,
)
from mpreg_core.toolbox import COMPACTION_KEY, ENGINE_KEYS_MAX, overtaken_at

LATE_NS = ns(0.01)
KEYS_MAX = ENGINE_KEYS_MAX
NEVER_NS = 1 << 63
RECENT = 100
RETRY_NS = ns(0.5)
"""Every question may be lost: it is asked again after this time."""

LOOK_NS = ns(2.0)
"""How often an idle engine asks whether etcd is there."""

ABSENT = 0, 0
"""The revision and the index of a key that is not there."""


class Snapshot(Struct, frozen=True):
    """`revision`: all that etcd wrote up to it is known here."""

    revision: int
    keys: int
    open: int
    reads: int
    loading: bool
    trouble: str


class Etcd:
    """`_known` has the last revision and index of each key. While keys are loaded, `_loaded` has those so far.

    `_compaction` belongs to `_known`, and `_reloaded` to `_loaded`.
    """

    def __init__(self, context: ConsensusContext, options: EtcdOptions) -> None:
        self._options = options
        self._silence_ns = ns(options.timeout)
        self._revision = self._heard_of = 0  # `_heard_of`: news that came before those between
        self._known: dict[str, tuple[int, int]] = {}
        self._loaded: dict[str, tuple[int, int]] | None = {}
        self._me = context.me.id
        self._compaction, self._reloaded = Compaction(self._me), Compaction(self._me)
        self._cursor = ""
        self._open: dict[str, Open] = {}
        self._waiting: dict[str, dict[str, Open]] = {}  # by key: the first one is being written
        self._reads = Reads()
        self._ended: deque[ProposalView] = deque(maxlen=RECENT)
        self._voters: tuple[NodeId, ...] = ()
        self._mine = _engine(context.me)
        self._strange: dict[NodeId, bool] = {}  # whether a member uses another engine
        self._is_early = False
        self._is_first = context.follows is None
        self._beginning = Beginning(context)
        self._has_memory = bool(context.records)
        self._closing = Closing(context)
        self._heard_ns = context.now_ns
        self._silent = self._troubled = self._refused = ""
        self._due_ns = context.now_ns

    # what this node wants

    def on_proposal(self, now_ns: int, proposal: Proposal) -> Effects:
        if proposal.id in self._open:
            return NOTHING
        is_new = proposal.key not in self._known
        if len(self._open) >= self._options.max_proposals or (is_new and len(self._known) >= KEYS_MAX):
            return [self._end(now_ns, proposal, "rejected", 0)]
        made = self._open[proposal.id] = Open(proposal, now_ns + proposal.timeout_ns)
        queue = self._waiting.setdefault(proposal.key, {})
        queue[proposal.id] = made
        self._wake(now_ns + min(RETRY_NS, proposal.timeout_ns))
        return self._write(now_ns, proposal.key) if len(queue) == 1 else NOTHING

    def on_read(self, now_ns: int, read: str, timeout_ns: int) -> Effects:
        if len(self._reads) >= self._options.max_proposals or self._closing.is_over:
            return [Emit(ReadDone(read, False, "the pool has another engine, or too many reads wait"))]
        self._wake(now_ns + min(RETRY_NS, timeout_ns))
        return self._follow() if self._reads.add(read, now_ns + timeout_ns) else NOTHING

    def _write(self, now_ns: int, key: str) -> list[Effect]:
        """Have the first proposal for a key written that still can be. Reject those before it."""
        effects: list[Effect] = []
        can_write = self._loaded is None and self._is_open and not self._closing.is_due
        while can_write and (queue := self._waiting.get(key)):
            made, (revision, index) = next(iter(queue.values())), self._known.get(key, ABSENT)
            proposal = made.proposal
            horizon, compacted = self._compaction.horizon, None if revision else self._compaction.revision
            overtaken = overtaken_at(proposal, index, horizon)
            if not overtaken:
                if (made.before, made.compacted) != (revision, compacted) or now_ns - made.asked_ns >= RETRY_NS:
                    made.before, made.compacted, made.asked_ns = revision, compacted, now_ns
                    record = Record(max(index or horizon.floor, proposal.above) + 1, proposal)
                    effects.append(Ask(Write(revision, record, compacted)))
                break
            self._drop(proposal)
            effects.append(self._end(now_ns, proposal, "rejected", overtaken))
        return effects

    def _follow(self, *, again: bool = False) -> list[Effect]:
        """Ask for news, and how far etcd is. If nothing is known yet, load everything first."""
        if self._loaded is not None:
            return [Ask(Load(self._cursor))]
        return [Ask(Follow(self._revision, self._reads.begin(), again))]

    def on_close(self, now_ns: int) -> Effects:
        self._closing.is_due = True
        self._wake(now_ns + RETRY_NS)
        return self._close(now_ns) or [Ask(self._closing.write(now_ns, self._voters))]

    def decided(self) -> Sequence[Decided]:
        return self._closing.decided()

    @property
    def _is_open(self) -> bool:
        """True if this engine may decide: not the one before it, nor the next one."""
        return not (self._is_early or self._beginning.is_open or self._closing.is_known)

    def _close(self, now_ns: int) -> list[Effect]:
        """Say that this engine has ended, if all that was decided is known here."""
        closing = self._closing
        if not closing.is_due or not closing.is_known or self._loaded is not None:
            return []
        if not closing.has_all:
            closing.has_all = True
            return self._load()
        effects = list[Effect]()
        for proposal in [made.proposal for made in self._open.values()]:
            index, is_queued = (
                self._known.get(proposal.key, ABSENT)[1],
                proposal.id in self._waiting.get(proposal.key, {}),
            )
            if not is_queued:  # nobody knows any more whether it was written
                effects.append(self._end(now_ns, proposal, "timeout", 0))
            elif overtaken := overtaken_at(proposal, index, self._compaction.horizon):
                effects.append(self._end(now_ns, proposal, "rejected", overtaken))
            else:
                continue
            self._drop(proposal)
        return [*effects, Emit(self._closing.told(self._reads.overdue(NEVER_NS)))]

    # what etcd says

    def on_answer(self, now_ns: int, answer: Answer) -> Effects:
        if isinstance(answer, Trouble):
            if answer.writing:
                self._refused = answer.why
            else:
                self._troubled = answer.why
            return NOTHING
        self._heard_ns, self._silent, self._troubled = now_ns, "", ""
        if isinstance(answer, Page):
            return self._on_page(now_ns, answer)
        if self._loaded is not None:
            return NOTHING
        if isinstance(answer, News):
            return self._on_news(now_ns, answer)
        if isinstance(answer, Reached):
            return self._on_reached(answer)
        if isinstance(answer, Missing):
            if self._known.get(answer.key, ABSENT)[0] == answer.before:
                self._known.pop(answer.key, None)
                self._compaction.learn(Entry(answer.key, 0, None))
            return self._write(now_ns, answer.key)
        if answer.after != self._revision:  # it was about an earlier question
            return NOTHING
        return self._load()

    def _load(self) -> list[Effect]:
        self._loaded, self._reloaded, self._cursor = {}, Compaction(self._me), ""
        return self._follow()

    def _on_news(self, now_ns: int, news: News) -> Effects:
        if news.after > self._revision:  # some were lost, or are late
            self._heard_of = max(self._heard_of, news.revision)
            self._wake(now_ns + LATE_NS)
            return NOTHING
        if news.revision <= self._revision:
            return NOTHING
        self._revision, self._refused = news.revision, ""
        horizon = self.horizon()
        effects = self._learn(now_ns, self._known, news.entries)
        keys = dict.fromkeys(entry.key for entry in news.entries)
        if self.horizon().floor != horizon.floor:
            effects.append(Emit(Compacted(self.horizon().floor)))
        for key in list(self._waiting) if COMPACTION_KEY in keys else keys:
            effects += self._write(now_ns, key)
        return [*effects, *self._compact(now_ns), *self._done_reads(), *self._close(now_ns)]

    def _compact(self, now_ns: int) -> list[Effect]:
        if self._loaded is not None or not self._is_open or self._closing.is_due:
            return []
        turn = self._voters.index(self._me) if self._me in self._voters else len(self._voters)
        return self._compaction.go_on(now_ns, turn, self._known)

    def _learn(self, now_ns: int, known: dict[str, tuple[int, int]], entries: Sequence[Entry]) -> list[Effect]:
        """These keys were written, or loaded."""
        beginning, was_open = self._beginning, self._beginning.is_open
        self._closing.learn(entries)
        effects: list[Effect] = []
        for entry in entries:
            beginning.learn(entry.key)
            effects += self._take(now_ns, known, entry)
        if was_open and self._loaded is None:
            for key in () if beginning.is_open else list(self._waiting):
                effects += self._write(now_ns, key)
            effects += beginning.go_on(now_ns)
        return effects

    def _on_reached(self, reached: Reached) -> Effects:
        again = self._reads.reached(reached.round, reached.revision)
        effects = self._done_reads()
        if self._revision >= reached.revision:  # what was written since belongs to others
            self._revision = max(self._revision, reached.store)
        return [*effects, *self._follow()] if again else effects

    def _take(self, now_ns: int, known: dict[str, tuple[int, int]], entry: Entry) -> list[Effect]:
        """A key was written. Tell the decision, unless it was told before."""
        if entry.key in (BEGIN, END):
            return []
        if entry.revision <= known.get(entry.key, ABSENT)[0]:  # a page was newer
            return []
        (self._compaction if known is self._known else self._reloaded).learn(entry)
        if entry.record is None:
            known.pop(entry.key, None)
            return []
        told = self._known.get(entry.key, ABSENT)[0]
        known[entry.key] = entry.revision, entry.record.index
        if entry.revision <= told or entry.key == COMPACTION_KEY:
            return []
        self._drop(entry.record.proposal)
        return [self._end(now_ns, entry.record.proposal, "committed", entry.record.index)]

    def _on_page(self, now_ns: int, page: Page) -> Effects:
        if self._loaded is None or page.cursor != self._cursor or page.revision < self._closing.revision:
            return NOTHING
        if not page.cursor:
            self._revision = page.revision  # what is written from now on comes again as news
        effects = self._learn(now_ns, self._loaded, page.entries)
        self._cursor = page.next
        if page.next:
            return [*effects, *self._follow()]
        self._known, self._loaded, self._compaction = self._loaded, None, self._reloaded
        if floor := self.horizon().floor:
            effects.append(Emit(Compacted(floor)))
        for key, queue in list(self._waiting.items()):
            made = next(iter(queue.values()))
            is_compacted = made.compacted not in (None, self._compaction.revision)
            if is_compacted or made.before not in (-1, self._known.get(key, ABSENT)[0]):
                self._unqueue(made.proposal)  # nobody knows any more whether it was written: let it time out
            effects += self._write(now_ns, key)
        return [*effects, *self._beginning.go_on(now_ns), *self._close(now_ns), *self._follow()]

    # time

    def on_deadline(self, now_ns: int) -> Effects:
        is_behind, self._heard_of = self._heard_of > self._revision, 0
        is_idle = self._loaded is None and not (self._reads or is_behind) and now_ns - self._heard_ns < RETRY_NS
        effects = [] if is_idle else self._follow(again=is_behind)
        if now_ns - self._heard_ns > LOOK_NS + self._silence_ns:
            self._silent = "it does not answer"
        if self._refused:
            effects.append(Ask(Touch()))
        if self._loaded is None:
            effects += [*self._beginning.go_on(now_ns), *self._compact(now_ns)]
        if self._closing.is_due:
            effects.append(Ask(self._closing.write(now_ns, self._voters)))
        for made in [made for made in self._open.values() if made.until_ns <= now_ns]:
            self._drop(made.proposal)
            effects.append(self._end(now_ns, made.proposal, "timeout", 0))
        for key in list(self._waiting):
            effects += self._write(now_ns, key)
        why = f"etcd did not answer in time: {self.health() or 'it is slow'}"
        effects += [Emit(ReadDone(read, False, why)) for read in self._reads.overdue(now_ns)]
        ends = [made.until_ns for made in self._open.values()] + self._reads.ends()
        busy = bool(ends) or self._loaded is not None or self._closing.is_due or self._beginning.is_open
        self._due_ns = max(now_ns + 1, min([now_ns + (RETRY_NS if busy else LOOK_NS), *ends]))
        return effects

    def next_deadline(self) -> int | None:
        return None if self._closing.is_over else self._due_ns

    def _wake(self, at_ns: int) -> None:
        self._due_ns = min(self._due_ns, at_ns)

    # what is over

    def _done_reads(self) -> list[Effect]:
        if not self._is_open:  # another engine may have decided more
            return []
        return [Emit(ReadDone(read, True)) for read in self._reads.done(self._revision)]

    def _drop(self, proposal: Proposal) -> None:
        """A proposal is not open any more, if it was."""
        if self._open.pop(proposal.id, None) is not None:
            self._unqueue(proposal)

    def _unqueue(self, proposal: Proposal) -> None:
        """Do not write a proposal any more."""
        queue = self._waiting.get(proposal.key, {})
        queue.pop(proposal.id, None)
        if not queue:
            self._waiting.pop(proposal.key, None)

    def _end(self, now_ns: int, made: Proposal, status: str, index: int) -> Emit:
        self._ended.append(ProposalView(made, status, {}, 0, 0, now_ns))
        return Emit(Decided(made.id, made.key, made.value, made.proposer, status, {}, index))  # type: ignore[arg-type]

    # what others may know

    def health(self) -> str:
        if self._is_early:
            return "most members use another engine: it decides until they have this one, too"
        why = self._troubled or self._silent or self._refused
        return f"etcd at {', '.join(self._options.endpoints)}: {why}" if why else ""

    def horizon(self) -> Horizon:
        """It covers nothing until etcd has all keys of the engine before: a key that it lacks may be on its way."""
        return NO_HORIZON if self._beginning.is_open else self._compaction.horizon

    def holds(self, key: str) -> bool:
        return key in self._known

    def proposals(self) -> Sequence[ProposalView]:
        pending = (ProposalView(made.proposal, "pending", {}, 0, 0) for made in self._open.values())
        return [*self._ended, *pending]

    def snapshot(self) -> Struct:
        is_loading = self._loaded is not None
        return Snapshot(self._revision, len(self._known), len(self._open), len(self._reads), is_loading, self.health())

    def voters(self) -> Sequence[NodeId]:
        """Nobody votes. These members look after the leases of the pool."""
        return self._voters

    def forgetful(self) -> Sequence[NodeId]:
        return ()

    def on_voters(self, now_ns: int, voters: Voters) -> Effects:
        self._voters = voters.ids
        if self._has_memory:
            return NOTHING
        self._has_memory = True
        return [Persist(1, b"here")]  # a later life knows by it that this node keeps its records

    def may_leave(self) -> bool:
        return True

    def on_members(self, now_ns: int, members: Sequence[Member]) -> Effects:
        for member in members:
            if member.status == "left":
                self._strange.pop(member.id, None)
            else:
                self._strange[member.id] = _engine(member) != self._mine
        self._is_early = self._is_first and 2 * sum(self._strange.values()) > len(self._strange)
        self._closing.on_members(members)
        return NOTHING

    # what an engine without votes has no use for

    def on_vote(self, now_ns: int, proposal: str, yes: bool) -> Effects:
        return NOTHING

    def on_persisted(self, now_ns: int, token: int) -> Effects:
        return NOTHING

    def on_message(self, now_ns: int, sender: NodeId, message: Struct) -> Effects:
        return NOTHING

    def on_leave(self, now_ns: int) -> Effects:
        return NOTHING


def _engine(member: Member) -> str:
    """The name of the engine that a member uses."""
    return next((speaks.strategy for speaks in member.speaks if speaks.family == "consensus"), "")
