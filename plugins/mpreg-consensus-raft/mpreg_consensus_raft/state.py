"""State shared by all roles of one Raft node: the persistent state of figure 2, timers and pending effects.

A message that depends on the persistent state is sent only after that state is durable (`send_after_persist`). The
leader's `AppendEntries` does not wait: the leader writes to its own disk in parallel (thesis, 10.2.1).
"""

from collections import Counter, deque
from collections.abc import Sequence
from math import inf
from random import Random
from typing import Literal

from mpreg_consensus_raft.log import Log
from mpreg_consensus_raft.messages import (
    AHEAD_MS_MAX,
    AppendEntriesResponse,
    ClusterId,
    Config,
    Entry,
    RaftMessage,
    highest,
)
from mpreg_consensus_raft.options import RaftOptions
from mpreg_consensus_raft.state_machine import Batch, Checkpoint, SnapshotData, StateMachine, encode, records
from mpreg_core import (
    DECODE_ERRORS,
    NS_PER_MS,
    Effect,
    Effects,
    Emit,
    Event,
    LeaderChanged,
    Member,
    NodeId,
    Persist,
    PoolTier,
    Send,
    StorageError,
    ns,
)

IN_FLIGHT_MAX = 1_000
"""Limit on journal records being written, and on messages waiting for them. At the limit, input is dropped."""

TAIL = 256
"""Applied entries that stay in the log after a checkpoint, so that a slow follower needs no snapshot."""

TAIL_BYTES_MAX = 16 * 1024 * 1024
"""A log larger than this keeps no tail. Entries that a member still needs may take this plus the state's size."""

CHECKPOINT_BYTES_MIN = 4 * 1024 * 1024

GRACE_SYNCS = 3
"""Syncs that a response may wait for: this node's, one that the voter has in progress, and the voter's next."""

GRACE_TIMEOUTS_MAX = 10
"""Limit on that wait, in election timeouts, so that a cut-off leader steps down even if its disk hangs."""

LONG_AGO_NS = -1 << 62
"""A time further in the past than any timeout."""

Role = Literal["follower", "trying", "candidate", "leader"]
"""`trying` is the pre-candidate of a pre-vote. Operators see these values in `RaftSnapshot.role`."""
Timer = Literal["election", "heartbeat", "batch", "retry", "bootstrap", "replay", "close"]

FIRST_ELECTION_DIVISOR = 8
"""Divides the election timeout in term 0: a log taken over from another engine has voters but no leader yet."""
FOUNDER_DIVISOR = 100
"""Replaces `FIRST_ELECTION_DIVISOR` on the first voter, so that it normally wins the first election."""


class RaftState:
    """The Raft state of one node, and the effects of the current step.

    Invariant: `log.base <= applied.index <= commit <= log.last_index`.
    """

    def __init__(self, me: NodeId, tier: PoolTier, boot: int, rng: Random, options: RaftOptions, now_ns: int) -> None:
        self.me = me
        self.boot = boot
        """Wall clock at the start of this process run, ms. It identifies the run."""
        self._started_ns = now_ns
        self.rng = rng
        self.options = options
        self.tail = min(TAIL, options.snapshot_after)
        self.election_ns, self.heartbeat_ns = map(ns, options.times_s(tier))
        self.cluster: ClusterId | None = None
        """Identity of the log. None until this node bootstraps or joins one. Persistent."""
        self.cluster_queries: dict[NodeId, ClusterId] = {}
        """Member -> the id that it would have bootstrapped at the time of its last `ClusterQuery`."""
        self.is_amnesiac = False
        """True if this node joined, with an empty journal, a log whose bootstrap it did not see, or if its journal has
        lost records. Persistent.

        An earlier run may have voted or acknowledged entries. So the node neither votes nor campaigns until it has all
        committed entries, however often it restarts.
        """
        self.is_closing = False
        """True once the pool is changing its engine. This member then forwards no more proposals."""
        self.term = 0
        """currentTerm. Persistent. It never decreases within one `cluster`."""
        self.vote: NodeId = ""
        """votedFor in `term`; empty if none. Persistent. It changes at most once a term."""
        self.log = Log()
        self.applied = StateMachine()
        self.commit = 0
        """commitIndex: the highest index known to be committed. It never decreases within one `cluster`."""
        self.role: Role = "follower"
        self.leader: NodeId = ""
        """The leader of `term`; empty if unknown."""
        self.leader_contact_ns = LONG_AGO_NS
        """Time of the last message from a leader. For `election_ns` after it, vote requests are ignored."""
        self.desired: tuple[NodeId, ...] = ()
        """The members that the node wants as voters, sorted. Those not in `config` are learners."""
        self.members: set[NodeId] = set()
        """Members of the pool that have not left."""
        self.gone: dict[NodeId, int] = {}
        """Failed or departed member -> time when that was first reported, ns."""
        self.draining: set[NodeId] = set()
        """Members that are about to stop."""
        self.desired_since: dict[NodeId, int] = {}
        """Member -> time when it entered `desired`, ns."""
        self.timers: dict[Timer, int] = {}
        """Armed timer -> deadline, ns."""
        self.drops: Counter[str] = Counter()
        self.durable_index = 0
        """The highest log index on this node's disk. A leader uses it as its own match index."""
        self.needed_after: int | None = None
        """On a leader, the index after which a member that is catching up needs the entries."""
        self.journal_bytes = 0
        self.checkpoint_bytes = 0
        self.position = 0
        """Token of the last record that the journal had at the start."""
        self._token = 0
        self._in_flight: dict[int, tuple[int, int]] = {}
        """Token of a record being written -> last log index at the time of the write, and that time, ns."""
        self._sync_ns = 0
        """Time that the last record took to become durable."""
        self._effects: list[Effect] = []
        self._record: Persist | None = None
        self._awaiting_persist: deque[tuple[int, Send]] = deque()
        """Held messages, each with the token that must be durable first. Tokens ascend."""
        self._hard_state_changed = False
        self._first_changed: int | None = None
        """The lowest log index changed in this step; None if the log is unchanged."""
        self._checkpoint_due = False

    # queries

    @property
    def config(self) -> Config | None:
        """The configuration in force."""
        return self.log.config

    @property
    def is_voter(self) -> bool:
        """True if this node may campaign.

        A removed voter still may until its removal is committed, because its log may be needed (thesis, 4.2.2).
        """
        log = self.log
        configs = [log.config]
        if log.config_index > self.commit:
            configs.append(log.config_at(log.config_index - 1))
        is_named = any(config is not None and self.me in (*config.ids, *config.old) for config in configs)
        return is_named and not self.is_amnesiac

    @property
    def is_stalled(self) -> bool:
        """True if the disk does not keep up, or failed."""
        return len(self._in_flight) >= IN_FLIGHT_MAX or len(self._awaiting_persist) >= IN_FLIGHT_MAX

    @property
    def last_token(self) -> int:
        """Token of the record written last, or of the one that this step will write."""
        return self._token + self._is_dirty

    def compactable(self, tail: int) -> int:
        """Return the last index that the log can do without, if it keeps `tail` applied entries."""
        index = self.applied.index - tail
        if self.needed_after is None or self.log.size > TAIL_BYTES_MAX + self.applied.held_bytes:
            return index
        return min(index, self.needed_after)

    def is_durable(self, token: int) -> bool:
        """True if this record and all earlier ones are durable."""
        return token <= self._token and token < min(self._in_flight, default=inf)

    def disk_grace_ns(self, now_ns: int) -> int:
        """Return how long disks that are as slow as this node's may delay a response."""
        return min(GRACE_SYNCS * max(self._sync_ns, self._writing_ns(now_ns)), GRACE_TIMEOUTS_MAX * self.election_ns)

    def is_disk_slow(self, now_ns: int) -> bool:
        """True if a write holds responses back for a good part of a heartbeat interval, but does not seem to hang."""
        return self.heartbeat_ns // 2 <= self._writing_ns(now_ns) <= GRACE_TIMEOUTS_MAX * self.election_ns

    def _writing_ns(self, now_ns: int) -> int:
        """Return the age of the oldest write in flight, or 0."""
        for _, written_ns in self._in_flight.values():
            return now_ns - written_ns
        return 0

    def is_too_high(self, now_ns: int, message: RaftMessage) -> bool:
        """True if a message carries a term or an index that no correct member can have reached."""
        return highest(message) > self.boot + (now_ns - self._started_ns) // NS_PER_MS + AHEAD_MS_MAX

    @property
    def _is_dirty(self) -> bool:
        return self._hard_state_changed or self._first_changed is not None or self._checkpoint_due

    def note_draining(self, member: Member) -> None:
        """Track whether a member is about to stop. One that has stopped is no longer draining."""
        stops = member.draining and member.status not in ("failed", "left")
        (self.draining.add if stops else self.draining.discard)(member.id)

    def drop(self, reason: str) -> None:
        """Count a message or call that had no effect."""
        self.drops[reason] += 1

    # timers

    def set_timer(self, timer: Timer, at_ns: int) -> None:
        """Set or move a timer."""
        self.timers[timer] = at_ns

    def reset_election_timer(self, now_ns: int) -> None:
        """Arm a randomized election timeout, which makes split votes rare (section 5.2)."""
        has_begun = self.cluster is None or self.term > 0
        is_founder = self.cluster is not None and self.cluster.founder == self.me
        divisor = 1 if has_begun else FOUNDER_DIVISOR if is_founder else FIRST_ELECTION_DIVISOR
        span_ns = self.election_ns // divisor
        self.timers["election"] = now_ns + round(span_ns * self.rng.uniform(1.0, 2.0))

    # persistent state

    def set_term(self, term: int, vote: NodeId = "") -> None:
        """Set currentTerm and votedFor."""
        self.term, self.vote = term, vote
        self._hard_state_changed = True

    def mark_caught_up(self) -> None:
        """Record that this node has all committed entries, so it may vote again."""
        self._hard_state_changed |= self.is_amnesiac
        self.is_amnesiac = False

    def set_cluster(self, cluster: ClusterId) -> None:
        """Set the identity of the log."""
        self.cluster = cluster
        self._hard_state_changed = True

    def append(self, entries: Sequence[Entry]) -> None:
        """Add to the log."""
        first = self.log.last_index + 1
        self.log.append(entries)
        self._first_changed = first if self._first_changed is None else min(first, self._first_changed)

    def truncate(self, first: int) -> None:
        """Drop entries that conflict with the leader's (section 5.3)."""
        self.log.truncate(first)
        self.durable_index = min(self.durable_index, first - 1)
        self._first_changed = first if self._first_changed is None else min(first, self._first_changed)

    def skip_to(self, position: int) -> None:
        """Give the next record a token above `position`."""
        self._token = max(self._token, position)

    def checkpoint(self) -> None:
        """Make this step write a checkpoint, which replaces all earlier records."""
        self._checkpoint_due = True

    # effects

    def send(self, to: NodeId, message: RaftMessage) -> None:
        """Send a message without waiting for the disk."""
        self._effects.append(Send((to,), message, "stream"))

    def send_after_persist(self, to: NodeId, message: RaftMessage) -> None:
        """Send a message once all persistent state is durable, including this step's changes."""
        self._awaiting_persist.append((self.last_token, Send((to,), message, "stream")))

    def append_response(self, ok: bool, index: int, round_: int) -> AppendEntriesResponse:
        """Build a response to the leader."""
        assert self.cluster is not None
        return AppendEntriesResponse(self.cluster, self.term, ok, index, round_, self.boot)

    def emit(self, event: Event) -> None:
        """Emit an event."""
        self._effects.append(Emit(event))

    def set_leader(self, leader: NodeId) -> None:
        """Record the current leader (empty for none), and emit `LeaderChanged` if it changed."""
        if leader != self.leader:
            self.leader = leader
            self.emit(LeaderChanged(leader or None, self.term))

    def on_durable(self, now_ns: int, token: int) -> None:
        """Advance `durable_index` after a record has reached the disk."""
        if token in self._in_flight:
            index, written_ns = self._in_flight.pop(token)
            self._sync_ns = now_ns - written_ns
            self.durable_index = max(self.durable_index, min(index, self.log.last_index))

    def take_effects(self, now_ns: int) -> Effects:
        """End the step: persist what changed, release held messages, and return the effects."""
        if self._is_dirty:
            self._write(now_ns)
        oldest = min(self._in_flight, default=inf)
        while self._awaiting_persist and self._awaiting_persist[0][0] < oldest:
            self._effects.append(self._awaiting_persist.popleft()[1])
        if self._record is not None:  # `Persist` delays the effects after it, so it comes last
            self._effects.append(self._record)
            self._record = None
        if not self._effects:
            return ()
        effects, self._effects = self._effects, []
        return effects

    def rebuild(self, found: Sequence[bytes]) -> None:
        """Restore the state from the journal. Raises `StorageError` for a record of another engine."""
        for number, data in enumerate(found):
            try:
                record = records.decode(data)
            except DECODE_ERRORS as error:
                raise StorageError(
                    f"the raft engine cannot decode this record: {error}; if another engine or release wrote it, "
                    "start that one, and change engines with `mpreg strategy swap`; else restore the journal from a "
                    "copy, or move the data directory away and join as a new node",
                    where=f"record {number}",
                ) from error
            self.cluster, self.term, self.vote, self.is_amnesiac = (
                record.cluster,
                record.term,
                record.vote,
                record.is_amnesiac,
            )
            self.position = record.token
            if isinstance(record, Batch):
                if record.first:
                    if not self.log.base < record.first <= self.log.last_index + 1:
                        raise StorageError("expected entries that follow the log, got a gap", where=f"record {number}")
                    self.log.truncate(record.first)
                    self.log.append(record.entries)
            else:
                self.log.reset(record.base, record.base_term, record.base_config)
                self.log.append(record.entries)
                self.applied.restore(record.state)
                self.commit = record.state.index
        self.durable_index = self.log.last_index
        self.journal_bytes = sum(map(len, found))

    def _write(self, now_ns: int) -> None:
        log = self.log
        self._token += 1
        if self._checkpoint_due or self.journal_bytes > max(CHECKPOINT_BYTES_MIN, 2 * self.checkpoint_bytes):
            data = encode(self._make_checkpoint())
            self.checkpoint_bytes, self.journal_bytes = len(data), 0
            is_checkpoint = True
        else:
            first = self._first_changed
            entries = () if first is None else log.since(first)
            assert self.cluster is not None
            data = encode(Batch(self.cluster, self.term, self.vote, first or 0, entries, self.is_amnesiac, self._token))
            self.journal_bytes += len(data) + 32
            is_checkpoint = False
        self._in_flight[self._token] = (log.last_index, now_ns)
        self._record = Persist(self._token, data, is_checkpoint)
        self._hard_state_changed = self._checkpoint_due = False
        self._first_changed = None

    def _make_checkpoint(self) -> Checkpoint:
        """Compact the log and return a checkpoint. A tail of entries stays for followers that lag a little."""
        log = self.log
        if (index := self.compactable(self.tail if log.size <= TAIL_BYTES_MAX else 0)) > log.base:
            log.compact(index)
        entries = log.since(log.base + 1)
        return Checkpoint(
            self.cluster,
            self.term,
            self.vote,
            log.base,
            log.base_term,
            log.base_config,
            self.capture(),
            entries,
            self.is_amnesiac,
            self._token,
        )

    def capture(self) -> SnapshotData:
        """Return a snapshot of the state machine."""
        term = self.log.term_at(self.applied.index)
        assert term is not None
        return self.applied.capture(term, self.log.config_at(self.applied.index))
