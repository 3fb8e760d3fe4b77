"""Raft follower: log replication (section 5.3) and snapshot installation (section 7)."""

from collections.abc import Callable

import msgspec

from mpreg_consensus_raft.messages import AppendEntries, AppendEntriesResponse, InstallSnapshot, InstallSnapshotResponse
from mpreg_consensus_raft.state import RaftState
from mpreg_consensus_raft.state_machine import HELD_BYTES_MAX, SnapshotData, states
from mpreg_core import DECODE_ERRORS, CatchUp, NodeId

SNAPSHOT_BYTES_MAX = 2 * HELD_BYTES_MAX


class Follower:
    """Handles AppendEntries and InstallSnapshot."""

    def __init__(
        self,
        state: RaftState,
        on_leader_contact: Callable[[int, int, NodeId], None],
        commit_to: Callable[[int, int], None],
        install: Callable[[int, SnapshotData], None],
    ) -> None:
        self._state = state
        self._on_leader_contact = on_leader_contact
        self._commit_to = commit_to
        self._install = install
        self._incoming = (0, 0)  # leader's term and last index of the snapshot being received
        self._chunks = bytearray()
        self._acknowledged: AppendEntriesResponse | None = None  # the last response to a matching AppendEntries
        self._acknowledged_ns = 0
        self.is_asked_to_stay = False
        self._snapshot_bytes = 0
        self._lag = (0, 0)  # the commit index here when this member fell behind, and the leader's latest

    def catch_up(self) -> CatchUp | None:
        """Return the progress of a snapshot, or of the committed entries that are missing here."""
        state, (first, last) = self._state, self._lag
        if state.role == "leader":
            return None
        if self._chunks:
            return CatchUp(len(self._chunks), self._snapshot_bytes, "bytes")
        return CatchUp(state.commit - first, last - first, "entries") if first <= state.commit < last else None

    def on_append_entries(self, now_ns: int, sender: NodeId, request: AppendEntries) -> None:
        """AppendEntries, receiver (figure 2)."""
        state, log = self._state, self._state.log
        assert state.cluster is not None
        if request.term < state.term:
            state.send_after_persist(sender, state.append_response(False, 0, request.round))
            return
        self._on_leader_contact(now_ns, request.term, sender)
        self.is_asked_to_stay = request.stay
        first, last = self._lag
        self._lag = first if first <= state.commit < last else state.commit, request.commit
        if self._chunks and (request.term != self._incoming[0] or state.commit >= self._incoming[1]):
            self._chunks = bytearray()
        matched = request.prev_index + len(request.entries)
        if request.prev_index >= log.base:
            if log.term_at(request.prev_index) != request.prev_term:
                hint = self._reject_hint(request.prev_index)
                state.send_after_persist(sender, state.append_response(False, hint, request.round))
                return
            if not self._append_new_entries(request):
                return
        elif matched <= log.base:
            matched = log.base  # committed and applied long ago: all logs agree up to there
        else:
            self._append_new_entries(
                msgspec.structs.replace(
                    request,
                    prev_index=log.base,
                    prev_term=log.base_term,
                    entries=request.entries[log.base - request.prev_index :],
                )
            )
        if (
            matched >= request.commit and log.term_at(request.commit) == request.term
        ):  # else more may be committed (5.4.2)
            state.mark_caught_up()
        is_commit_notice = not request.entries and request.commit > state.commit
        self._commit_to(now_ns, min(request.commit, matched))
        if not request.entries:
            self._confirm_leader(now_ns, sender, request.round)
        response = state.append_response(True, matched, request.round)
        if is_commit_notice and response == self._acknowledged and now_ns - self._acknowledged_ns < state.heartbeat_ns:
            return  # the leader has just got the same response, and the next heartbeat repeats a lost one
        self._acknowledged, self._acknowledged_ns = response, now_ns
        state.send_after_persist(sender, response)

    def _confirm_leader(self, now_ns: int, leader: NodeId, round_: int) -> None:
        """Respond to a heartbeat at once if the disk is slow, or the leader would step down for lack of a quorum.

        The response acknowledges no entry. It says only that this node is in no later term, which needs no sync.
        """
        if self._state.is_disk_slow(now_ns):
            self._state.send(leader, self._state.append_response(True, 0, round_))

    def _reject_hint(self, index: int) -> int:
        """Return the index to retry after: the end of the log, or before the conflicting term (5.3)."""
        log = self._state.log
        if index > log.last_index:
            return log.last_index
        term = log.term_at(index)
        while index > max(log.base, self._state.commit) and log.term_at(index) == term:
            index -= 1
        return index

    def _append_new_entries(self, request: AppendEntries) -> bool:
        """Steps 3 and 4: truncate at the first conflict only, then append. False if a committed entry conflicts."""
        state, log = self._state, self._state.log
        for number, entry in enumerate(request.entries):
            index = request.prev_index + 1 + number
            if log.term_at(index) == entry.term:
                continue
            if index <= log.last_index:
                if index <= state.commit:
                    state.drop("against_a_commit")
                    return False
                state.truncate(index)
            state.append(request.entries[number:])
            break
        return True

    def on_install_snapshot(self, now_ns: int, sender: NodeId, request: InstallSnapshot) -> None:
        """InstallSnapshot, receiver (figure 13)."""
        state = self._state
        assert state.cluster is not None
        if request.term < state.term:
            state.send_after_persist(sender, state.append_response(False, 0, request.round))
            return
        self._on_leader_contact(now_ns, request.term, sender)
        if request.index <= state.commit:
            self._confirm_leader(now_ns, sender, request.round)
            state.send_after_persist(sender, state.append_response(True, state.commit, request.round))
            return
        if self._incoming != (request.term, request.index) or request.offset == 0:
            self._incoming, self._snapshot_bytes = (request.term, request.index), request.total
            self._chunks = bytearray()
        if request.offset != len(self._chunks) or request.total > SNAPSHOT_BYTES_MAX:
            state.send(
                sender,
                InstallSnapshotResponse(state.cluster, state.term, request.index, len(self._chunks), request.round),
            )
            return
        self._chunks += request.data
        if len(self._chunks) < request.total:
            state.send(
                sender,
                InstallSnapshotResponse(state.cluster, state.term, request.index, len(self._chunks), request.round),
            )
            return
        data, self._chunks, self._incoming = bytes(self._chunks), bytearray(), (0, 0)
        try:
            snapshot = states.decode(data)
        except DECODE_ERRORS:
            state.drop("malformed")
            return
        if (snapshot.index, snapshot.term) != (request.index, request.index_term):
            state.drop("malformed")
            return
        self._install(now_ns, snapshot)
        state.send_after_persist(sender, state.append_response(True, snapshot.index, request.round))
