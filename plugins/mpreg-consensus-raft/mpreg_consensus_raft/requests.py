"""Local proposals and linearizable reads: forwarded to the leader and retried until they finish or time out.

The outcome of a proposal that timed out is unknown: it may be in some log and commit later. Retrying it under the same
id is safe, because an id is applied once. Reads are batched into one ReadIndex request (thesis, 6.4).

A proposal is forwarded again only in a new term, or if it is lost. A ReadIndex that was sent behind it shows that: its
response has come and its index is applied, but the proposal is not in the log. So a thin link carries a value once.
"""

from collections import OrderedDict
from collections.abc import Sequence, Sized
from typing import Literal

from mpreg_consensus_raft.leader import Leader
from mpreg_consensus_raft.majority import members
from mpreg_consensus_raft.messages import NUMBER_MAX, ForwardProposal, ReadIndex, ReadIndexResponse
from mpreg_consensus_raft.state import RaftState
from mpreg_consensus_raft.state_machine import OWN_KEYS
from mpreg_core import ITEM_BYTES_MAX, KEY_BYTES_MAX, NS_PER_MS, Decided, NodeId, Proposal, ProposalView, ReadDone
from mpreg_core.toolbox import COMPACTION_KEY

RETRY_NS = 300 * NS_PER_MS
RETRIED_MAX = 256
ENDED_BYTES_MAX = 4 * 1024 * 1024
"""Limit on the values of finished proposals that are kept for inspection."""

READS_MAX = 1_000
_ID_CHARACTERS_MAX = 256
_NONCE_BITS = 20

Status = Literal["committed", "rejected", "timeout"]


class LocalRequests:
    """This node's pending proposals and reads. Reads wait until no decision is `unreplayed`: the node lacks those."""

    def __init__(self, state: RaftState, leader: Leader, unreplayed: Sized, boot: int) -> None:
        self._state = state
        self._unreplayed = unreplayed
        self._leader = leader
        leader.respond_to_read = self._respond_to_read
        self._pending: OrderedDict[str, tuple[Proposal, int]] = OrderedDict()
        self._ended: OrderedDict[str, tuple[Proposal, Status, int]] = OrderedDict()  # with the time of the outcome
        self._ended_bytes = 0
        self._forwarded: dict[str, tuple[int, int, int]] = {}  # id -> the term, the last nonce before, and the time
        self._confirmed = ReadIndexResponse(0, 0)  # the leader has handled all that was forwarded before its request
        self._reads: OrderedDict[str, int] = OrderedDict()  # read -> its deadline
        self._read_batch: dict[str, int] | None = None  # the reads of the ReadIndex in flight -> their first nonce
        self._read_index: int | None = None  # the leader's response to it; None until that arrives
        self._nonce = (boot << _NONCE_BITS) % NUMBER_MAX
        self._is_closed = False

    @property
    def reads_count(self) -> int:
        """Number of pending reads."""
        return len(self._reads)

    @property
    def open_count(self) -> int:
        """Number of pending proposals."""
        return len(self._pending)

    # proposals

    def propose(self, now_ns: int, proposal: Proposal) -> None:
        """Submit a local proposal, or reject it if it is invalid or a limit is reached."""
        state = self._state
        if proposal.id in self._pending or proposal.id in state.applied.recent:
            return
        is_refused = proposal.key in OWN_KEYS or not is_well_formed(proposal) or not state.applied.has_room(proposal)
        if len(self._pending) >= state.options.max_proposals or is_refused:
            self._end(now_ns, proposal, "rejected")
            return
        due_ns = now_ns + proposal.timeout_ns
        self._pending[proposal.id] = (proposal, due_ns)
        if not state.is_closing:
            self.forward_to_leader(now_ns, proposal)
        self._retry_by(now_ns, due_ns)

    def on_forward(self, now_ns: int, forward: ForwardProposal) -> None:
        """Handle a proposal that another member forwarded. Only the leader accepts it."""
        if not is_well_formed(forward.proposal) or forward.proposal.key == COMPACTION_KEY:
            self._state.drop("malformed")
        elif self._state.role == "leader":
            self._leader.propose(now_ns, forward.proposal)

    def on_decided(self, now_ns: int, proposal: Proposal, instance: int, *, is_ordered: bool = False) -> None:
        """Report a proposal as committed and applied, with its decision index. See `Decided.is_ordered`."""
        self._pending.pop(proposal.id, None)
        if proposal.key not in OWN_KEYS:
            self._end(now_ns, proposal, "committed", instance, is_ordered=is_ordered)

    def on_condition_failed(self, now_ns: int, proposal: Proposal) -> None:
        """Reject a local proposal whose compare-and-swap condition failed."""
        if self._pending.pop(proposal.id, None) is not None:
            self._end(now_ns, proposal, "rejected", self._state.applied.overtaken_at(proposal))

    def close(self, now_ns: int) -> tuple[str, ...]:
        """Stop, and return the pending reads. They and the pending proposals go to the next engine."""
        applied = self._state.applied
        for proposal, _ in list(self._pending.values()):
            if proposal.id in applied.recent:  # committed, but overwritten before this member saw the decision
                del self._pending[proposal.id]
                self._end(now_ns, proposal, "timeout")
            elif applied.overtaken_at(proposal):
                self.on_condition_failed(now_ns, proposal)
        self._is_closed = True
        reads, self._reads = tuple(self._reads), OrderedDict()
        return reads

    def forward_to_leader(self, now_ns: int, proposal: Proposal) -> None:
        """Pass a proposal to the leader, if one is known."""
        state = self._state
        if state.role == "leader":
            self._leader.propose(now_ns, proposal)
        elif state.leader:
            self._forwarded[proposal.id] = state.term, self._nonce, now_ns
            state.send(state.leader, ForwardProposal(proposal))

    def _forward_lost(self, now_ns: int) -> bool:
        """Forward the pending proposals that the leader lacks. True if the fate of an overdue one is unknown."""
        state, is_in_doubt = self._state, False
        confirmed = self._confirmed.nonce if self._confirmed.index <= state.applied.index else 0
        logged = {each.proposal.id for each in state.log.since(state.applied.index + 1) if each.proposal is not None}
        for proposal, _ in list(self._pending.values())[:RETRIED_MAX] if not state.is_closing else ():
            term, nonce, sent_ns = self._forwarded.get(proposal.id, (-1, 0, 0))
            is_overdue = now_ns - sent_ns >= RETRY_NS and proposal.id not in logged
            if term != state.term or (is_overdue and nonce < confirmed):
                self.forward_to_leader(now_ns, proposal)
            else:
                is_in_doubt |= is_overdue
        return is_in_doubt

    def _end(
        self, now_ns: int, proposal: Proposal, status: Status, instance: int = 0, *, is_ordered: bool = False
    ) -> None:
        ended = self._ended
        self._forwarded.pop(proposal.id, None)
        known = ended.pop(proposal.id, None)
        ended[proposal.id] = (proposal, status, now_ns)
        self._ended_bytes += len(proposal.value) if known is None else 0
        while len(ended) > self._state.options.max_proposals or self._ended_bytes > ENDED_BYTES_MAX:
            self._ended_bytes -= len(ended.popitem(last=False)[1][0].value)
        made = proposal.id, proposal.key, proposal.value, proposal.proposer
        self._state.emit(Decided(*made, status, {}, instance, proposal.created_ms, is_ordered=is_ordered))

    def views(self) -> Sequence[ProposalView]:
        """Return finished proposals, oldest first, then pending ones."""
        config = self._state.config
        voters = len(members(config)) if config is not None else 0
        needed = voters // 2 + 1
        return [
            *(ProposalView(each, status, {}, needed, voters, at_ns) for each, status, at_ns in self._ended.values()),
            *(ProposalView(each, "pending", {}, needed, voters, None) for each, _ in self._pending.values()),
        ]

    # reads

    def read(self, now_ns: int, read: str, timeout_ns: int) -> None:
        """Start a linearizable read. It ends with `ReadDone` within `timeout_ns`."""
        if read in self._reads:
            return
        if len(self._reads) >= READS_MAX or timeout_ns <= 0 or self._is_closed:
            reason = f"{READS_MAX} reads are pending" if timeout_ns > 0 else "deadline exceeded"
            reason = "the pool has another engine" if self._is_closed else reason
            self._state.emit(ReadDone(read, False, reason))
            return
        self._reads[read] = now_ns + timeout_ns
        self._retry_by(now_ns, now_ns + timeout_ns)
        if self._read_batch is None:
            self._send_read_index(now_ns)

    def _send_read_index(self, now_ns: int, *, is_probe: bool = False) -> None:
        """Send one ReadIndex request for all pending reads, or as a probe without any. A retry has a new nonce."""
        asked = self._read_batch or {}
        self._read_batch = self._read_index = None
        if not self._reads and not is_probe:
            return
        self._nonce += 1
        self._read_batch = {read: asked.get(read, self._nonce) for read in self._reads} or None
        state = self._state
        if state.role == "leader":
            self._leader.read(now_ns, state.me, self._nonce)
        elif state.leader:
            state.send(state.leader, ReadIndex(self._nonce))

    def on_read_index(self, now_ns: int, sender: NodeId, request: ReadIndex) -> None:
        """Handle another member's ReadIndex request. Only the leader responds."""
        if self._state.role == "leader":
            self._leader.read(now_ns, sender, request.nonce)

    def _respond_to_read(self, now_ns: int, reader: NodeId, nonce: int, index: int) -> None:
        if reader == self._state.me:
            self.on_read_index_response(now_ns, ReadIndexResponse(nonce, index))
        else:
            self._state.send(reader, ReadIndexResponse(nonce, index))

    def on_read_index_response(self, now_ns: int, response: ReadIndexResponse) -> None:
        """Record the read index of the reads that began before its request.

        That need not be the latest request: a far leader responds after the retry.
        """
        if self._confirmed.nonce < response.nonce <= self._nonce:
            self._confirmed = response
        if self._read_batch is None or self._read_index is not None or response.nonce > self._nonce:
            return
        if answered := {read: first for read, first in self._read_batch.items() if first <= response.nonce}:
            self._read_batch, self._read_index = answered, response.index
            self.on_applied(now_ns)

    def on_applied(self, now_ns: int) -> None:
        """Complete the batch of reads once the state machine has reached its read index."""
        if self._read_index is None or self._read_batch is None or self._state.applied.index < self._read_index:
            return
        if self._unreplayed or self._state.applied.is_closed:  # the next engine may have decided more already
            return
        for read in self._read_batch:
            if self._reads.pop(read, None) is not None:
                self._state.emit(ReadDone(read, True))
        self._send_read_index(now_ns)

    # time

    def on_leader(self, now_ns: int) -> None:
        """Retry all pending requests at once after a change of leader.

        The old leader's read index is dropped: after a recovery, the log may end before it.
        """
        self._read_batch = self._read_index = None
        if self._pending or self._reads:
            self._state.set_timer("retry", now_ns + 1)

    def on_retry(self, now_ns: int) -> None:
        """Time out expired requests and resend the others."""
        if self._is_closed:
            return
        for proposal, due_ns in list(self._pending.values()):
            if due_ns <= now_ns:
                del self._pending[proposal.id]
                self._end(now_ns, proposal, "timeout")
        for read, due_ns in list(self._reads.items()):
            if due_ns <= now_ns:
                del self._reads[read]
                self._state.emit(ReadDone(read, False, "no quorum"))
        is_in_doubt = self._forward_lost(now_ns)
        if self._read_index is None:
            self._send_read_index(now_ns, is_probe=is_in_doubt)
        due = [due_ns for _, due_ns in self._pending.values()]
        due += self._reads.values()
        if due:
            self._retry_by(now_ns, min(due))

    def _retry_by(self, now_ns: int, due_ns: int) -> None:
        """Arm the retry timer for `due_ns` or `RETRY_NS` from now, whichever is earlier."""
        soonest = max(now_ns + 1, min(now_ns + RETRY_NS, due_ns))
        if soonest <= self._state.timers.get("retry", soonest):
            self._state.set_timer("retry", soonest)


def is_well_formed(proposal: Proposal) -> bool:
    """True if every field of a proposal is within its bounds."""
    try:
        key_bytes = len(proposal.key.encode())
    except UnicodeEncodeError:  # half of a surrogate pair
        return False
    return (
        0 < len(proposal.id) <= _ID_CHARACTERS_MAX
        and proposal.id.isprintable()
        and 0 < len(proposal.proposer) <= _ID_CHARACTERS_MAX
        and 0 < key_bytes <= KEY_BYTES_MAX
        and len(proposal.value) <= ITEM_BYTES_MAX
        and 0 < proposal.timeout_ns <= NUMBER_MAX * 64
        and 0 <= (proposal.after or 0) <= NUMBER_MAX
        and 0 <= proposal.above <= NUMBER_MAX
    )
