"""Raft leader: replication, commit, check quorum, ReadIndex and lease reads, membership, leadership transfer."""

from collections.abc import Callable, Sequence

from mpreg_consensus_raft.log import ENTRY_BYTES
from mpreg_consensus_raft.majority import has_majority, is_quorum_active, members, quorum_index
from mpreg_consensus_raft.messages import (
    CHUNK_BYTES,
    ENTRIES_MAX,
    AppendEntries,
    AppendEntriesResponse,
    Config,
    Entry,
    InstallSnapshot,
    InstallSnapshotResponse,
    Packed,
    RaftMessage,
    TimeoutNow,
)
from mpreg_consensus_raft.progress import Progress
from mpreg_consensus_raft.state import LONG_AGO_NS, RaftState
from mpreg_consensus_raft.state_machine import encode
from mpreg_core import NS_PER_MS, NS_PER_S, NodeId, Proposal
from mpreg_core.toolbox import Placement, compress

APPEND_BYTES = 512 * 1024
UNCOMMITTED_BYTES_MAX = 64 * 1024 * 1024

PACKED_ENTRY_BYTES_MAX = 4_096
"""A catch-up is compressed up to this mean size of its entries or keys. Larger ones have little overhead to save."""

COMMIT_NOTICE_DELAY_NS = 4 * NS_PER_MS
"""Maximum time that a new commit index waits to be piggybacked on the next `AppendEntries`.

It applies only to the leader's own proposals, and only in a series: more entries are in flight, or the last proposal
came within this time after a commit. It saves a third of the messages.
"""

PROMOTION_DELAY_NS = 60 * NS_PER_S
"""Time that a new member stays a learner, so that many short-lived members cannot take the quorum with them."""

SMALL_CONFIG = 3
SMALL_CONFIG_DELAY_NS = 2 * NS_PER_S
"""The shorter delay until there are `SMALL_CONFIG` voters: fewer do not survive the loss of the leader."""

REPLACE_NS = 60 * NS_PER_S
"""A voter that is dead for this long is removed, provided that `SMALL_CONFIG` voters remain, with the new ones."""

BYPASS_NS = 60 * NS_PER_S
"""Least interval at which a node gives up leadership because of a domain that it cannot reach: perhaps none can."""

LEASE_SHARE = 0.8
"""Length of the leader's lease as a share of the election timeout, from the start of a round (thesis, 6.4.1)."""


class Leader:
    """The leader role (section 5.3 onwards)."""

    def __init__(
        self, state: RaftState, commit_to: Callable[[int, int], None], step_down: Callable[[int], None]
    ) -> None:
        self._state = state
        self._commit_to = commit_to
        self._step_down = step_down
        self.placement = Placement(state.options.voters_max, lambda voters: voters // 2 + 1)
        self._progress: dict[NodeId, Progress] = {}
        """Progress of every other voter and every learner."""
        self._round = 0
        """Sequence number that followers echo. A quorum for round n proves leadership at the start of round n."""
        self._is_read_round_open = False
        self._queued_reads: list[tuple[NodeId, int]] = []
        """(reader, nonce) of ReadIndex requests that wait for the next round."""
        self._reads_in_round: list[tuple[NodeId, int]] = []
        self._read_index = 0
        """The commit index at the start of `_read_round`, which `_reads_in_round` get as their read index."""
        self._read_round = 0
        self._lease_round_started_ns: dict[int, int] = {}
        """Unconfirmed heartbeat round -> its start, ns. Empty without `lease_reads`."""
        self._lease_until_ns = -1
        """Before this time, a lease read needs no round."""
        self._no_lease_until_ns = self._transfer_until_ns = -1
        self._bypassed_ns = LONG_AGO_NS
        self._transferee: NodeId = ""
        """The voter that gets TimeoutNow as soon as it has been sent the whole log."""
        self._append_from_ns = -1
        """Until then, proposals wait in the batch: the voters would refuse a transferee that lacks them."""
        self._unapplied: dict[str, int] = {}
        """Id of a proposal that is batched or in the log, but not applied -> size of its value."""
        self._batch: list[Proposal] = []
        """Proposals that the next `flush_batch` appends."""
        self._is_commit_sent = True
        self._committed_ns = LONG_AGO_NS
        self._is_series = False
        """True if the last proposal closely followed a commit, so that another one is likely to follow its commit."""
        self._uncommitted_bytes = 0
        self.respond_to_read: Callable[[int, NodeId, int, int], None] = lambda now_ns, to, nonce, index: None

    def reset(self) -> None:
        """Drop the state of a term, with the snapshots that were being sent."""
        self._progress, self._state.needed_after = {}, None
        self._queued_reads, self._reads_in_round, self._is_read_round_open = [], [], False
        self._lease_round_started_ns, self._lease_until_ns = {}, -1
        self._batch, self._is_commit_sent = [], True
        self._transferee, self._append_from_ns = "", -1
        self._unapplied, self._uncommitted_bytes = {}, 0

    def become_leader(self, now_ns: int) -> None:
        """Take office and append a no-op: earlier entries commit only with one of this term (5.4.2, figure 8)."""
        state = self._state
        state.role = "leader"
        state.timers.pop("election", None)
        state.set_leader(state.me)
        self.reset()
        log = state.log
        unapplied = log.since(state.applied.index + 1)
        self._unapplied = {
            each.proposal.id: len(each.proposal.value) for each in unapplied if each.proposal is not None
        }
        self._uncommitted_bytes = sum(self._unapplied.values())
        state.append((Entry(state.term),))
        self._sync_progress(now_ns)
        self.on_heartbeat(now_ns)

    # proposals

    @property
    def has_room(self) -> bool:
        """False while too much of the log waits for its commit."""
        return self._uncommitted_bytes <= UNCOMMITTED_BYTES_MAX

    def propose(self, now_ns: int, proposal: Proposal) -> None:
        """Add a new proposal to the batch, which becomes one journal record and one message per follower."""
        state = self._state
        if proposal.id in state.applied.recent or proposal.id in self._unapplied or state.applied.is_closed:
            return
        if not self.has_room or not state.applied.has_room(proposal):
            state.drop("full")
            return
        self._unapplied[proposal.id] = len(proposal.value)
        self._uncommitted_bytes += len(proposal.value)
        self._batch.append(proposal)
        self._is_series = now_ns - self._committed_ns < COMMIT_NOTICE_DELAY_NS
        state.set_timer("batch", now_ns + 1)

    def flush_batch(self, now_ns: int) -> None:
        """Append and replicate the batch, and send the commit index if it has advanced."""
        state = self._state
        batch, self._batch = self._batch, []
        if state.role != "leader":
            return  # the proposers resend them to the new leader
        if batch and now_ns < self._append_from_ns:
            self._batch = batch
            state.set_timer("batch", self._append_from_ns)
        elif batch:
            state.append([Entry(state.term, proposal) for proposal in batch])
        is_commit_sent, self._is_commit_sent = self._is_commit_sent, True
        self._replicate(now_ns, empty=not is_commit_sent)

    def on_applied(self, proposal: str) -> None:
        """Stop counting an applied proposal as uncommitted."""
        self._uncommitted_bytes -= self._unapplied.pop(proposal, 0)

    # replication

    def _sync_progress(self, now_ns: int) -> None:
        """Keep a `Progress` for exactly the other voters and the learners."""
        state = self._state
        config = state.config
        assert config is not None
        wanted = {*members(config), *state.desired} - {state.me}
        for node in sorted(wanted - self._progress.keys()):
            self._progress[node] = Progress(now_ns, state.log.last_index + 1)
        for node in sorted(self._progress.keys() - wanted):
            del self._progress[node]

    def on_heartbeat(self, now_ns: int) -> None:
        """Send heartbeats, and step down if no quorum is active."""
        state = self._state
        config = state.config
        assert config is not None
        state.set_timer("heartbeat", now_ns + state.heartbeat_ns)
        self._retain_log(now_ns)
        if not is_quorum_active(config, lambda node: node == state.me or self._is_active(now_ns, node)):
            self._step_down(now_ns)  # check quorum (thesis, 6.2): there may be a new leader
            return
        self._transferee = ""  # it is chosen anew, if the reason for the transfer remains
        self.maybe_change_config(now_ns)
        self.transfer_if_draining(now_ns)
        self._transfer_if_link_is_cut(now_ns, config)
        if state.options.lease_reads or any(each.snapshot for each in self._progress.values()):
            self._round += 1
        if state.options.lease_reads:
            self._lease_round_started_ns[self._round] = now_ns
        for node, progress in self._progress.items():
            self._send(now_ns, node, progress, empty=True)
        self._check_round_acks(now_ns)  # a single voter gets no responses

    def _is_active(self, now_ns: int, node: NodeId) -> bool:
        progress = self._progress.get(node)
        within_ns = max(self._state.election_ns, self._state.disk_grace_ns(now_ns))
        return progress is not None and now_ns - progress.last_contact_ns <= within_ns

    def _retain_log(self, now_ns: int) -> None:
        """Keep the entries that members still need, or a slow one would get one snapshot after the other."""
        needed, base = [], self._state.log.base
        for node, progress in self._progress.items():
            if progress.snapshot is not None and now_ns - progress.last_contact_ns >= REPLACE_NS:
                self._rewind(progress)
                progress.snapshot = None
            if progress.snapshot is not None:
                needed.append(progress.snapshot[0])
            elif progress.match and self._is_active(now_ns, node):
                needed.append(progress.match)
        self._state.needed_after = min((index for index in needed if index >= base), default=None)

    def _replicate(self, now_ns: int, *, empty: bool = False) -> None:
        for node, progress in self._progress.items():
            if progress.snapshot is None and progress.takes_entries:
                self._send(now_ns, node, progress, empty=empty)

    def _send(self, now_ns: int, node: NodeId, progress: Progress, *, empty: bool) -> None:
        """Fill a member's window. With `empty`, it gets a message even if there is no room or nothing new."""
        state, log, window = self._state, self._state.log, progress.window
        if progress.snapshot is not None:
            self._send_chunks(now_ns, node, progress, empty=empty)
            return
        while log.base < progress.next <= log.last_index and progress.takes_entries:
            entries = log.between(progress.next, ENTRIES_MAX, min(window.chunk_bytes, APPEND_BYTES))
            previous, last = progress.next - 1, progress.next - 1 + len(entries)
            message, size = self._append_entries(node, previous, entries), log.bytes_after(previous, last)
            state.send(node, message if last > state.commit else _packed(message, size, len(entries)))
            window.on_sent(now_ns, (last, self._round), size)
            progress.next, empty = last + 1, False
        if empty:  # a member that lacks compacted entries rejects this, and gets a snapshot
            state.send(node, self._append_entries(node, max(progress.next - 1, log.base), ()))

    def _append_entries(self, node: NodeId, previous: int, entries: tuple[Entry, ...]) -> AppendEntries:
        state, term = self._state, self._state.log.term_at(previous)
        assert state.cluster is not None
        assert term is not None
        stay = self._depends_on(node) if node in state.gone else node in state.draining
        return AppendEntries(state.cluster, state.term, previous, term, state.commit, self._round, entries, stay)

    def _rewind(self, progress: Progress) -> None:
        """Give up the messages in flight. A new round tells the responses to them from later ones."""
        self._round += 1
        progress.is_probing, progress.rewound_round = True, self._round
        progress.window.on_lost()

    def _depends_on(self, leaving: NodeId) -> bool:
        """True until a majority without the leaving member has responded since it left, and has caught up."""
        state = self._state
        assert state.config is not None
        caught_up = {
            node
            for node, each in self._progress.items()
            if node != leaving and each.last_contact_ns > state.gone[leaving] and each.match >= each.catch_up_index
        }
        return not has_majority(state.config, {state.me, *caught_up})

    def _needs_snapshot(self, progress: Progress) -> bool:
        """True if a member's next entry is compacted, or if it has none and the log is larger than a snapshot."""
        log, applied = self._state.log, self._state.applied
        if progress.next <= log.base:
            return True
        if progress.next > 1:
            return False
        snapshot_bytes = applied.held_bytes + ENTRY_BYTES * len(applied.keys)
        return log.bytes_after(0, applied.index) > snapshot_bytes + progress.window.limit

    def _send_chunks(self, now_ns: int, node: NodeId, progress: Progress, *, empty: bool) -> None:
        state, window = self._state, progress.window
        assert state.cluster is not None
        assert progress.snapshot is not None
        index, term, data = progress.snapshot
        size = min(window.chunk_bytes, CHUNK_BYTES)
        while (part := data[progress.offset : progress.offset + size] if window.has_room else b"") or empty:
            chunk = InstallSnapshot(
                state.cluster, state.term, index, term, progress.offset, len(data), part, self._round
            )
            state.send(node, _packed(chunk, len(data), len(state.applied.keys)))
            progress.offset, empty = progress.offset + len(part), False
            if part:
                window.on_sent(now_ns, (progress.offset, self._round), len(part))

    def on_install_snapshot_response(self, now_ns: int, sender: NodeId, response: InstallSnapshotResponse) -> None:
        """Send further chunks. If one of an earlier round has not arrived, resume where the follower is."""
        progress = self._progress.get(sender)
        if progress is None or response.term != self._state.term:
            return
        self._on_response(now_ns, progress, response.round)
        if progress.snapshot is None or progress.snapshot[0] != response.index:
            return
        progress.on_arrived(now_ns, response.offset)
        if any(round_ < response.round for _, round_ in progress.window):
            self._rewind(progress)
            progress.offset = response.offset
        self._send_chunks(now_ns, sender, progress, empty=False)

    def on_append_entries_response(self, now_ns: int, sender: NodeId, response: AppendEntriesResponse) -> None:
        """Update the follower's next and match index (figure 2, leaders, rule 3)."""
        state = self._state
        progress = self._progress.get(sender)
        if progress is None or response.term != state.term or response.index > state.log.last_index:
            state.drop("stale")
            return
        self._on_response(now_ns, progress, response.round)
        if response.boot != progress.boot:  # it restarted, and may have lost what it acknowledged
            progress.boot, progress.match, progress.catch_up_index = response.boot, 0, state.log.last_index
        if not response.ok:
            if response.round >= progress.rewound_round:
                self._resume_after(now_ns, sender, progress, response.index)
            return
        if response.index > progress.match:
            progress.match = response.index
        if progress.snapshot is None:
            progress.on_arrived(now_ns, response.index)
        elif response.index >= progress.snapshot[0]:
            progress.on_arrived(now_ns, progress.offset)
            progress.snapshot = None
        progress.is_probing = progress.snapshot is not None
        progress.next = max(progress.next, progress.match + 1)
        if progress.match > state.commit:  # otherwise this match cannot advance the commit index
            self.maybe_commit(now_ns)
        if state.role == "leader" and progress.next <= state.log.last_index:
            self._send(now_ns, sender, progress, empty=False)
        if sender == self._transferee:
            self._send_timeout_now(now_ns)

    def _resume_after(self, now_ns: int, node: NodeId, progress: Progress, index: int) -> None:
        self._rewind(progress)
        progress.next, progress.snapshot = max(index, progress.match) + 1, None
        if index < progress.match and progress.next > self._state.log.base:
            return  # the hint skips a whole term, or is outdated: the next heartbeat goes on from the match
        if self._needs_snapshot(progress):
            snapshot = self._state.capture()
            progress.snapshot, progress.offset = (snapshot.index, snapshot.term, encode(snapshot)), 0
            self._retain_log(now_ns)
        self._send(now_ns, node, progress, empty=True)

    def _on_response(self, now_ns: int, progress: Progress, round_: int) -> None:
        progress.last_contact_ns = now_ns
        if round_ > progress.round:
            progress.round = round_
            self._check_round_acks(now_ns)

    def maybe_commit(self, now_ns: int) -> None:
        """Commit the highest index that a quorum has, if its entry is of this term (5.4.2)."""
        state = self._state
        config = state.config
        assert config is not None
        match = {node: progress.match for node, progress in self._progress.items()}
        match[state.me] = state.durable_index
        index, before = quorum_index(config, match), state.commit
        if index > state.commit and state.log.term_at(index) == state.term:
            self._committed_ns = now_ns
            if (index == state.log.last_index and not self._is_series) or self._is_awaited_by_others(before + 1, index):
                state.set_timer("batch", now_ns + 1)
            else:
                state.timers.setdefault("batch", now_ns + COMMIT_NOTICE_DELAY_NS)
            self._commit_to(now_ns, index)
            self._is_commit_sent = False
            self._start_read_round(now_ns)
            if before < state.log.config_index and self.maybe_change_config(now_ns):
                self._replicate(now_ns)

    def _is_awaited_by_others(self, first: int, last: int) -> bool:
        """True if one of these entries is another member's proposal, a removal (a lock release), or no proposal."""
        proposals = (self._state.log.entry(index).proposal for index in range(first, last + 1))
        return any(proposal is None or proposal.gone or proposal.proposer != self._state.me for proposal in proposals)

    # ReadIndex and lease reads (thesis, 6.4)

    def read(self, now_ns: int, reader: NodeId, nonce: int) -> None:
        """Serve a ReadIndex request: at once under a lease, else after a quorum confirms this leader."""
        state = self._state
        if now_ns < self._lease_until_ns and state.log.term_at(state.commit) == state.term:
            self.respond_to_read(now_ns, reader, nonce, state.commit)
            if not self._is_commit_sent:
                state.set_timer("batch", now_ns + 1)
            return
        self._queued_reads.append((reader, nonce))
        self._start_read_round(now_ns)

    def _start_read_round(self, now_ns: int) -> None:
        state = self._state
        if self._is_read_round_open or not self._queued_reads or state.log.term_at(state.commit) != state.term:
            return  # a new leader knows the commit index only after it commits an entry of its term
        self._is_read_round_open = True
        self._round += 1
        self._read_round = self._round
        self._read_index = state.commit
        self._reads_in_round, self._queued_reads = self._queued_reads, []
        for node, progress in self._progress.items():
            self._send(now_ns, node, progress, empty=True)
        self._check_round_acks(now_ns)

    def _check_round_acks(self, now_ns: int) -> None:
        state = self._state
        config = state.config
        assert config is not None
        rounds = {node: progress.round for node, progress in self._progress.items()}
        rounds[state.me] = self._round
        acked_round = quorum_index(config, rounds)
        self._extend_lease(acked_round)
        if self._is_read_round_open and acked_round >= self._read_round:
            self._is_read_round_open = False
            done, self._reads_in_round = self._reads_in_round, []
            for reader, nonce in done:
                self.respond_to_read(now_ns, reader, nonce, self._read_index)
            self._start_read_round(now_ns)

    def _extend_lease(self, acked_round: int) -> None:
        """Extend the lease after a quorum has acknowledged all rounds up to `acked_round`."""
        state = self._state
        for round_ in [each for each in self._lease_round_started_ns if each <= acked_round]:
            until_ns = self._lease_round_started_ns.pop(round_) + round(state.election_ns * LEASE_SHARE)
            if until_ns > self._no_lease_until_ns:
                self._lease_until_ns = max(self._lease_until_ns, until_ns)

    # membership changes by joint consensus (section 6)

    def maybe_change_config(self, now_ns: int) -> bool:
        """Append the next configuration towards the desired voters, one at a time. True if the log grew."""
        state, log = self._state, self._state.log
        config = state.config
        assert config is not None
        if now_ns < self._transfer_until_ns:  # the log must not grow past the transferee's
            return False
        if state.role != "leader" or log.config_index > state.commit or log.term_at(state.commit) != state.term:
            return False
        if config.old:
            state.append((Entry(state.term, config=Config(config.ids)),))
            return True
        self._sync_progress(now_ns)
        if state.me not in config.ids:
            self.transfer_leadership(now_ns)
            return False
        wanted = self._next_voters(now_ns, config)
        if wanted == tuple(sorted(config.ids)):
            return False
        if 2 * sum(node == state.me or self._is_following(now_ns, node) for node in wanted) <= len(wanted):
            return False  # the joint configuration would need a majority of these, so the pool would stop
        state.append((Entry(state.term, config=Config(wanted, config.ids)),))
        return True

    def _is_following(self, now_ns: int, node: NodeId) -> bool:
        """True if a member acknowledges this leader's entries. One that is down may not be known as `gone` yet."""
        return node not in self._state.gone and self._is_active(now_ns, node) and self._progress[node].match > 0

    def _next_voters(self, now_ns: int, config: Config) -> tuple[NodeId, ...]:
        """Return the voters that stay, plus the oldest caught-up learners for which their domains have room."""
        state = self._state
        stay = [node for node in config.ids if node in state.desired]
        ready = sorted(
            (state.desired_since.get(node, now_ns), node)
            for node, progress in self._progress.items()
            if node not in config.ids
            and node not in state.gone
            and self._has_caught_up(now_ns, node, progress)
            and now_ns - state.desired_since.get(node, now_ns) >= min(SMALL_CONFIG_DELAY_NS, PROMOTION_DELAY_NS)
        )
        stable = [each for each in ready if now_ns - each[0] >= PROMOTION_DELAY_NS]
        dead = [node for node in stay if now_ns - state.gone.get(node, now_ns) >= REPLACE_NS]
        incumbents = sorted({*stay} - {*dead}, key=lambda node: (node in state.gone, node != state.me, node))
        new = ready if self.placement.needs(incumbents, [node for _, node in ready]) else stable
        if placed := self.placement.choose([*incumbents, *(node for _, node in new)], state.gone):
            return placed
        ready = stable if len(stay) >= SMALL_CONFIG else [*stable, *(each for each in ready if each not in stable)]
        ready = ready[: max(len(stable), SMALL_CONFIG - len(stay))]
        spare = max(0, len(stay) + len(ready) - min(SMALL_CONFIG, state.options.voters_max))
        stay = [node for node in stay if node not in dead[:spare]]
        vacancies = state.options.voters_max - len(stay)
        return tuple(sorted([*stay, *(node for _, node in ready[: max(0, vacancies)])]))

    def _has_caught_up(self, now_ns: int, node: NodeId, progress: Progress) -> bool:
        """True if a learner responds, and what it lacks would arrive in about one round trip (thesis, 4.2.1)."""
        log = self._state.log
        if progress.is_probing or progress.match < max(1, log.base) or not self._is_active(now_ns, node):
            return False
        return log.bytes_after(progress.match, log.last_index) <= progress.window.limit

    def transfer_if_draining(self, now_ns: int) -> None:
        """Transfer leadership if this leader is draining and a voter stays. Each heartbeat retries."""
        state = self._state
        config = state.config
        if state.role == "leader" and state.me in state.draining and config is not None:
            staying = set(config.ids) - state.draining - state.gone.keys()
            if staying:
                self.transfer_leadership(now_ns)

    def _transfer_if_link_is_cut(self, now_ns: int, config: Config) -> None:
        """Transfer leadership to a third failure domain if no live member of another one responds.

        The failure detector still reaches them through others. Without a link to the leader, they could commit nothing.
        """
        state, domains = self._state, self.placement.domains
        if not domains or now_ns - self._bypassed_ns < BYPASS_NS:
            return
        live = [node for node in self._progress if node not in state.gone and node not in state.draining]
        reached = [node for node in live if self._is_active(now_ns, node)]
        cut = {*map(domains.get, live)} - {*map(domains.get, (state.me, *reached))}
        third = [node for node in reached if node in config.ids and domains.get(node) != domains.get(state.me)]
        if cut and third:
            self._bypassed_ns = now_ns
            self.transfer_leadership(now_ns, third)

    def transfer_leadership(self, now_ns: int, among: Sequence[NodeId] = ()) -> None:
        """Make the most up-to-date voter, of all or `among` these, the transferee (thesis, 3.10)."""
        state = self._state
        # after a failed transfer, configuration changes get a turn
        if now_ns >= self._transfer_until_ns + state.election_ns:
            self._transfer_until_ns = now_ns + state.election_ns
        config = state.config
        if config is None:
            return
        going = state.draining | state.gone.keys()
        voters = among or config.ids
        best = [(node in going, -self._progress[node].match, node) for node in voters if node in self._progress]
        if best:
            self._transferee = min(best)[2]
            self._send_timeout_now(now_ns)

    def _send_timeout_now(self, now_ns: int) -> None:
        """Send TimeoutNow if the transferee has been sent the whole log. Otherwise it would lose the election.

        It may be elected before the lease ends, so the lease is given up.
        """
        state, progress = self._state, self._progress.get(self._transferee)
        assert state.cluster is not None
        if state.role != "leader" or progress is None or progress.is_probing or progress.next <= state.log.last_index:
            return
        if now_ns >= self._transfer_until_ns and state.log.config_index > state.commit:
            return  # a configuration change has its turn, and its next entry would pass the transferee's log
        self._lease_until_ns, self._no_lease_until_ns = -1, now_ns + 3 * state.election_ns
        state.send_after_persist(self._transferee, TimeoutNow(state.cluster, state.term))
        self._transferee, self._append_from_ns = "", now_ns + state.heartbeat_ns // 2


def _packed(message: RaftMessage, size: int, entries: int) -> RaftMessage:
    is_worthwhile = size <= entries * PACKED_ENTRY_BYTES_MAX
    return Packed(data) if is_worthwhile and (data := compress(message)) else message
