"""The `etcd` engine: a pure machine that requests writes from etcd and reports what etcd's history shows.

**Writes are compare-and-swap** on the key's last revision known here. So a write may be sent twice, and a late copy
does no harm.

**The watch decides.** A proposal is decided only when it appears in the stream of the pool's changes, which is the same
at every member. If another write came first, the proposal is sent again on top of that one.

**A linearizable read** gets the pool's current revision, and waits until the stream has reached it.

**A pool changes to this engine node by node.** While most members use another engine, they may decide without etcd. So
this one waits.

If etcd compacts changes that this node has not seen, the node loads the last decisions of all keys. It then cannot know
whether a pending write of its own succeeded and was overwritten. Such a proposal ends as `timeout`.

If etcd was restored from a snapshot, the node forgets all that it knew, and loads the keys as at a start. The core then
rolls its keys back to those of `last`.
"""

from collections import deque
from collections.abc import Sequence

from msgspec import Struct

from mpreg_consensus_etcd.closure import Closure
from mpreg_consensus_etcd.compaction import NO_HORIZON, Compaction
from mpreg_consensus_etcd.messages import (
    BEGIN,
    END,
    Changes,
    Entry,
    Failure,
    HistoryLost,
    KeyMissing,
    Load,
    Page,
    Progress,
    Record,
    Response,
    Watch,
    Write,
    WriteProbe,
)
from mpreg_consensus_etcd.options import EtcdOptions
from mpreg_consensus_etcd.requests import PendingProposal, PendingReads
from mpreg_consensus_etcd.takeover import Takeover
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
from mpreg_core.toolbox import COMPACTION_KEY, ENGINE_KEYS_MAX, committed, overtaken_at

LATE_NS = ns(0.01)
KEYS_MAX = ENGINE_KEYS_MAX
RECENT = 100
RETRY_NS = ns(0.5)
"""Retry interval: any request may be lost."""

IDLE_POLL_NS = ns(2.0)
"""Interval at which an idle engine checks that etcd responds."""

ABSENT = 0, 0
"""The revision and the index of a key that is not there."""


class Snapshot(Struct, frozen=True):
    """Status for operators. All writes up to `revision` are known here."""

    revision: int
    keys: int
    open: int
    reads: int
    loading: bool
    trouble: str


class Etcd:
    """One pool's engine on one node. `_known` maps each key to its last revision and decision index.

    During a load, `_loaded` collects its replacement; otherwise it is None. `_compaction` belongs to `_known`, and
    `_reloaded` to `_loaded`. `_records` has the last decision of each key.
    """

    def __init__(self, context: ConsensusContext, options: EtcdOptions) -> None:
        self._options = options
        self._silence_ns = ns(options.timeout)
        self._revision = self._highest_seen = 0  # `_highest_seen`: of changes that came after a gap
        self._known: dict[str, tuple[int, int]] = {}
        self._loaded: dict[str, tuple[int, int]] | None = {}
        self._records: dict[str, Record] = {}
        self._me = context.me.id
        self._compaction, self._reloaded = Compaction(self._me), Compaction(self._me)
        self._cursor = ""
        self._open: dict[str, PendingProposal] = {}
        self._waiting: dict[str, dict[str, PendingProposal]] = {}  # by key: the first one is being written
        self._reads = PendingReads()
        self._ended: deque[ProposalView] = deque(maxlen=RECENT)
        self._voters: tuple[NodeId, ...] = ()
        self._engine_name = _engine(context.me)
        self._uses_other_engine: dict[NodeId, bool] = {}

        self._is_early = False
        self._is_first = context.follows is None
        self._takeover = Takeover(context)
        self._has_memory = bool(context.records)
        self._closure = Closure(context)
        self._last_response_ns = context.now_ns
        self._silent = self._read_error = self._write_error = self._watch_error = ""
        self._due_ns = context.now_ns

    # local requests

    def on_proposal(self, now_ns: int, proposal: Proposal) -> Effects:
        if proposal.id in self._open:
            return NOTHING
        is_new = proposal.key not in self._known
        if len(self._open) >= self._options.max_proposals or (is_new and len(self._known) >= KEYS_MAX):
            return [self._end(now_ns, proposal, "rejected", 0)]
        pending = self._open[proposal.id] = PendingProposal(proposal, now_ns + proposal.timeout_ns)
        queue = self._waiting.setdefault(proposal.key, {})
        queue[proposal.id] = pending
        self._wake(now_ns + min(RETRY_NS, proposal.timeout_ns))
        return self._write(now_ns, proposal.key) if len(queue) == 1 else NOTHING

    def on_read(self, now_ns: int, read: str, timeout_ns: int) -> Effects:
        if len(self._reads) >= self._options.max_proposals or self._closure.is_over:
            return [Emit(ReadDone(read, False, "the pool has another engine, or too many reads are pending"))]
        self._wake(now_ns + min(RETRY_NS, timeout_ns))
        return self._watch() if self._reads.add(read, now_ns + timeout_ns) else NOTHING

    def _write(self, now_ns: int, key: str) -> list[Effect]:
        """Write the key's first queued proposal whose condition holds, and reject those before it."""
        effects: list[Effect] = []
        can_write = self._loaded is None and self._is_active and not self._closure.is_due
        while can_write and (queue := self._waiting.get(key)):
            pending, (revision, index) = next(iter(queue.values())), self._known.get(key, ABSENT)
            proposal = pending.proposal
            horizon, compacted = self._compaction.horizon, None if revision else self._compaction.revision
            overtaken = overtaken_at(proposal, index, horizon)
            if not overtaken:
                if (pending.before, pending.compacted) != (revision, compacted) or now_ns - pending.sent_ns >= RETRY_NS:
                    pending.before, pending.compacted, pending.sent_ns = revision, compacted, now_ns
                    record = Record(max(index or horizon.floor, proposal.above) + 1, proposal)
                    effects.append(Ask(Write(revision, record, compacted)))
                break
            self._drop(proposal)
            effects.append(self._end(now_ns, proposal, "rejected", overtaken))
        return effects

    def _watch(self, *, again: bool = False) -> list[Effect]:
        """Request changes and progress, or the next page if a load is under way."""
        if self._loaded is not None:
            return [Ask(Load(self._cursor))]
        return [Ask(Watch(self._revision, self._reads.begin(), again))]

    def on_close(self, now_ns: int) -> Effects:
        self._closure.is_due = True
        self._wake(now_ns + RETRY_NS)
        return self._close(now_ns) or [Ask(self._closure.write(now_ns, self._voters))]

    def decided(self) -> Sequence[Decided]:
        return self._closure.decided()

    @property
    def _is_active(self) -> bool:
        """True if this engine may decide: the previous one has handed over, and it is not closed."""
        return not (self._is_early or self._takeover.is_pending or self._closure.is_known)

    def _close(self, now_ns: int) -> list[Effect]:
        """Emit `Closed` once all decisions are known here."""
        closure = self._closure
        if not closure.is_due or not closure.is_known or self._loaded is not None:
            return []
        if not closure.has_all:
            closure.has_all = True
            return self._load()
        effects = list[Effect]()
        for proposal in [pending.proposal for pending in self._open.values()]:
            index, is_queued = (
                self._known.get(proposal.key, ABSENT)[1],
                proposal.id in self._waiting.get(proposal.key, {}),
            )
            if not is_queued:  # the write's outcome is now unknown
                effects.append(self._end(now_ns, proposal, "timeout", 0))
            elif overtaken := overtaken_at(proposal, index, self._compaction.horizon):
                effects.append(self._end(now_ns, proposal, "rejected", overtaken))
            else:
                continue
            self._drop(proposal)
        return [*effects, Emit(self._closure.finish(self._reads.take_all()))]

    # responses

    def on_answer(self, now_ns: int, answer: Response) -> Effects:
        if isinstance(answer, Failure):
            if answer.writing:
                self._write_error = answer.why
            else:
                self._read_error = answer.why
            return NOTHING
        self._last_response_ns, self._silent, self._read_error = now_ns, "", ""
        if isinstance(answer, HistoryLost):
            return self._on_history_lost(now_ns)
        if isinstance(answer, Page):
            return self._on_page(now_ns, answer)
        if self._loaded is not None:
            return NOTHING
        if isinstance(answer, Changes):
            return self._on_changes(now_ns, answer)
        if isinstance(answer, Progress):
            return self._on_progress(answer)
        if isinstance(answer, KeyMissing):
            if self._known.get(answer.key, ABSENT)[0] == answer.before:
                self._known.pop(answer.key, None)
                self._records.pop(answer.key, None)
                self._compaction.learn(Entry(answer.key, 0, None))
            return self._write(now_ns, answer.key)
        if answer.after != self._revision:  # it belongs to an earlier watch
            return NOTHING
        return self._load()

    def _load(self) -> list[Effect]:
        self._loaded, self._reloaded, self._cursor = {}, Compaction(self._me), ""
        return self._watch()

    def _on_history_lost(self, now_ns: int) -> list[Effect]:
        """Start again without a horizon, which `Compacted` tells the core. Writes in flight time out."""
        if self._closure.is_over:
            return []
        self._takeover.restart(now_ns, self._records)
        self._closure.reopen()
        self._known, self._records, self._compaction = {}, {}, Compaction(self._me)
        self._revision = self._highest_seen = 0
        for pending in self._open.values():
            if pending.before != -1:
                self._unqueue(pending.proposal)
        why = "etcd may have been restored from a snapshot, and its keys are loaded again: retry"
        failed = [Emit(ReadDone(read, False, why)) for read in self._reads.take_all()]
        self._wake(now_ns + RETRY_NS)
        return [*failed, Emit(Compacted(0)), *self._load()]

    def _on_changes(self, now_ns: int, changes: Changes) -> Effects:
        if changes.after > self._revision:  # some were lost, or are late
            self._highest_seen = max(self._highest_seen, changes.revision)
            self._wake(now_ns + LATE_NS)
            return NOTHING
        if changes.revision <= self._revision:
            return NOTHING
        self._revision, self._write_error = changes.revision, ""
        horizon = self.horizon()
        effects = self._learn(now_ns, self._known, changes.entries)
        keys = dict.fromkeys(entry.key for entry in changes.entries)
        if self.horizon().floor != horizon.floor:
            effects.append(Emit(Compacted(self.horizon().floor)))
        for key in list(self._waiting) if COMPACTION_KEY in keys else keys:
            effects += self._write(now_ns, key)
        return [*effects, *self._compact(now_ns), *self._done_reads(), *self._close(now_ns)]

    def _compact(self, now_ns: int) -> list[Effect]:
        if self._loaded is not None or not self._is_active or self._closure.is_due:
            return []
        rank = self._voters.index(self._me) if self._me in self._voters else len(self._voters)
        return self._compaction.advance(now_ns, rank, self._known)

    def _learn(self, now_ns: int, known: dict[str, tuple[int, int]], entries: Sequence[Entry]) -> list[Effect]:
        """Apply entries that were watched or loaded."""
        takeover, was_pending = self._takeover, self._takeover.is_pending
        self._closure.learn(entries)
        effects: list[Effect] = []
        for entry in entries:
            takeover.learn(now_ns, entry.key)
            effects += self._apply_entry(now_ns, known, entry)
        if was_pending and self._loaded is None:
            for key in () if takeover.is_pending else list(self._waiting):
                effects += self._write(now_ns, key)
            effects += takeover.advance(now_ns)
        return effects

    def _on_progress(self, progress: Progress) -> Effects:
        self._watch_error = progress.watch_error
        again = self._reads.reached(progress.round, progress.revision)
        effects = self._done_reads()
        if self._revision >= progress.revision:  # what was written since belongs to others
            self._revision = max(self._revision, progress.store)
        return [*effects, *self._watch()] if again else effects

    def _apply_entry(self, now_ns: int, known: dict[str, tuple[int, int]], entry: Entry) -> list[Effect]:
        """Record a write, and report its decision unless that was done before."""
        if entry.key in (BEGIN, END):
            return []
        if entry.revision <= known.get(entry.key, ABSENT)[0]:  # a page was newer
            return []
        (self._compaction if known is self._known else self._reloaded).learn(entry)
        if entry.record is None:
            known.pop(entry.key, None)
            self._records.pop(entry.key, None)
            return []
        reported = self._known.get(entry.key, ABSENT)[0]
        known[entry.key] = entry.revision, entry.record.index
        self._records[entry.key] = entry.record
        if entry.revision <= reported or entry.key == COMPACTION_KEY:
            return []
        self._drop(entry.record.proposal)
        return [self._end(now_ns, entry.record.proposal, "committed", entry.record.index)]

    def _on_page(self, now_ns: int, page: Page) -> Effects:
        if self._loaded is None or page.cursor != self._cursor or page.revision < self._closure.revision:
            return NOTHING
        if not page.cursor:
            self._revision = page.revision  # later writes arrive through the watch
        effects = self._learn(now_ns, self._loaded, page.entries)
        self._cursor = page.next
        if page.next:
            return [*effects, *self._watch()]
        self._known, self._loaded, self._compaction = self._loaded, None, self._reloaded
        self._records = {key: record for key, record in self._records.items() if key in self._known}
        if floor := self.horizon().floor:
            effects.append(Emit(Compacted(floor)))
        for key, queue in list(self._waiting.items()):
            pending = next(iter(queue.values()))
            is_compacted = pending.compacted not in (None, self._compaction.revision)
            if is_compacted or pending.before not in (-1, self._known.get(key, ABSENT)[0]):
                self._unqueue(pending.proposal)  # the write's outcome is now unknown: let it time out
            effects += self._write(now_ns, key)
        return [*effects, *self._takeover.advance(now_ns), *self._close(now_ns), *self._watch()]

    # time

    def on_deadline(self, now_ns: int) -> Effects:
        is_behind, self._highest_seen = self._highest_seen > self._revision, 0
        is_idle = self._loaded is None and not (self._reads or is_behind) and now_ns - self._last_response_ns < RETRY_NS
        effects = [] if is_idle else self._watch(again=is_behind)
        if now_ns - self._last_response_ns > IDLE_POLL_NS + self._silence_ns:
            self._silent = "it does not respond"
        if self._write_error:
            effects.append(Ask(WriteProbe()))
        if self._loaded is None:
            effects += [*self._takeover.advance(now_ns), *self._compact(now_ns)]
        if self._closure.is_due:
            effects.append(Ask(self._closure.write(now_ns, self._voters)))
        for pending in [pending for pending in self._open.values() if pending.until_ns <= now_ns]:
            self._drop(pending.proposal)
            effects.append(self._end(now_ns, pending.proposal, "timeout", 0))
        for key in list(self._waiting):
            effects += self._write(now_ns, key)
        why = f"etcd did not respond in time: {self.health() or 'it is slow'}"
        effects += [Emit(ReadDone(read, False, why)) for read in self._reads.overdue(now_ns)]
        ends = [pending.until_ns for pending in self._open.values()] + self._reads.ends()
        busy = bool(ends) or self._loaded is not None or self._closure.is_due or self._takeover.is_pending
        self._due_ns = max(now_ns + 1, min([now_ns + (RETRY_NS if busy else IDLE_POLL_NS), *ends]))
        return effects

    def next_deadline(self) -> int | None:
        return None if self._closure.is_over else self._due_ns

    def _wake(self, at_ns: int) -> None:
        self._due_ns = min(self._due_ns, at_ns)

    # completion

    def _done_reads(self) -> list[Effect]:
        if not self._is_active:  # another engine may have decided more
            return []
        return [Emit(ReadDone(read, True)) for read in self._reads.done(self._revision)]

    def _drop(self, proposal: Proposal) -> None:
        """Remove a proposal from the pending ones."""
        if self._open.pop(proposal.id, None) is not None:
            self._unqueue(proposal)

    def _unqueue(self, proposal: Proposal) -> None:
        """Do not write a proposal any more."""
        queue = self._waiting.get(proposal.key, {})
        queue.pop(proposal.id, None)
        if not queue:
            self._waiting.pop(proposal.key, None)

    def _end(self, now_ns: int, proposal: Proposal, status: str, index: int) -> Emit:
        self._ended.append(ProposalView(proposal, status, {}, 0, 0, now_ns))
        return Emit(Decided(proposal.id, proposal.key, proposal.value, proposal.proposer, status, {}, index))  # type: ignore[arg-type]

    # queries and membership

    def health(self) -> str:
        if self._is_early:
            return "most members use another engine: it stays active until they have this one, too"
        why = self._read_error or self._silent or self._write_error or self._watch_error
        return f"etcd at {', '.join(self._options.urls())}: {why}" if why else ""

    def horizon(self) -> Horizon:
        """Return the horizon. It is empty during the takeover, because an absent key may still arrive."""
        return NO_HORIZON if self._takeover.is_pending else self._compaction.horizon

    def holds(self, key: str) -> bool:
        return key in self._known

    def last(self, key: str) -> Decided | None:
        """Return the key's last decision in etcd, as far as it is known here."""
        record = self._records.get(key)
        return committed(record.proposal, record.index) if record is not None else None

    def proposals(self) -> Sequence[ProposalView]:
        views = (ProposalView(pending.proposal, "pending", {}, 0, 0) for pending in self._open.values())
        return [*self._ended, *views]

    def snapshot(self) -> Struct:
        is_loading = self._loaded is not None
        return Snapshot(self._revision, len(self._known), len(self._open), len(self._reads), is_loading, self.health())

    def voters(self) -> Sequence[NodeId]:
        """Return the members that manage the pool's leases. This engine has no votes."""
        return self._voters

    def forgetful(self) -> Sequence[NodeId]:
        return ()

    def on_voters(self, now_ns: int, voters: Voters) -> Effects:
        self._voters = voters.ids
        if self._has_memory:
            return NOTHING
        self._has_memory = True
        return [Persist(1, b"here")]  # shows a later process run that this node keeps its journal

    def may_leave(self) -> bool:
        return True

    def on_members(self, now_ns: int, members: Sequence[Member]) -> Effects:
        for member in members:
            if member.status == "left":
                self._uses_other_engine.pop(member.id, None)
            else:
                self._uses_other_engine[member.id] = _engine(member) != self._engine_name
        self._is_early = self._is_first and 2 * sum(self._uses_other_engine.values()) > len(self._uses_other_engine)
        self._closure.on_members(members)
        return NOTHING

    # inputs that this engine ignores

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
