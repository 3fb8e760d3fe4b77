"""Closes the log when the pool changes to another engine.

Any closing member has the leader append a final entry, after which no proposal is applied. So all members hand over the
same decisions. The entry names the voters that bootstrap the next engine: the voters of this one.
"""

from collections.abc import Sequence, Sized

from mpreg_consensus_raft.majority import members
from mpreg_consensus_raft.requests import RETRY_NS, LocalRequests
from mpreg_consensus_raft.state import RaftState
from mpreg_consensus_raft.state_machine import CLOSED_KEY
from mpreg_core import ConsensusContext, Member, NodeId, Proposal
from mpreg_core.toolbox import begun_ms, ending, next_number, read_ending


class LogClosure:
    """Proposes the closing entry, and emits `Closed` once it is applied.

    `unreplayed` holds the decisions of a journal or snapshot that have not been reported to the node yet.
    `Closed` waits for them.
    """

    def __init__(self, state: RaftState, requests: LocalRequests, unreplayed: Sized, context: ConsensusContext) -> None:
        self._state = state
        self._requests = requests
        self._unreplayed = unreplayed
        self._began_ns, self._begun_ms = context.now_ns, begun_ms(context)
        self._has_journal = bool(context.records)
        self._is_due = False  # the node requested the close, and `Closed` is not emitted yet
        self._boots: dict[NodeId, int] = {}

    def on_members(self, members: Sequence[Member]) -> None:
        """Track the start time of each member's current process run."""
        for member in members:
            if member.status == "left":
                self._boots.pop(member.id, None)
            elif member.id in self._state.members:
                self._boots[member.id] = member.started_ms

    def begin(self, now_ns: int) -> None:
        """Start closing."""
        self._is_due = self._state.is_closing = True
        self.advance(now_ns)

    def on_applied(self, now_ns: int) -> None:
        """Complete reads, and finish closing if the closing entry was applied."""
        self._requests.on_applied(now_ns)
        if self._state.applied.is_closed:
            self.advance(now_ns)

    def advance(self, now_ns: int) -> None:
        """Emit `Closed` if the log is closed. Otherwise propose the closing entry and arm a retry."""
        if not self._is_due or self._unreplayed:
            return
        kept = self._state.applied.keys.get(CLOSED_KEY)
        if kept is not None:
            self._is_due = False
            self._state.timers.pop("close", None)
            end, reads = read_ending(kept.proposal.value), self._requests.close(now_ns)
            self._state.checkpoint()  # so that a restart finds the log closed without the other members
            self._state.emit(end.closed(self._state.me, self._state.boot, reads, has_memory=self._has_journal))
        else:
            self._state.set_timer("close", now_ns + RETRY_NS)
            self._propose_close(now_ns)

    def _propose_close(self, now_ns: int) -> None:
        state = self._state
        if state.config is None or state.cluster is None:
            return
        number = next_number(self._begun_ms, now_ns - self._began_ns, state.cluster.founded_ms)
        value = ending(number, members(state.config), self._boots)
        name = f"close-{state.me}-{state.boot:x}"
        self._requests.forward_to_leader(now_ns, Proposal(name, CLOSED_KEY, value, state.me, 0, RETRY_NS))
