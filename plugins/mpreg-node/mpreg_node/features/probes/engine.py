"""Consensus probe: a periodic linearizable read, and the outcomes of this node's own proposals.

A read needs the leader and the quorum that a commit needs, and ends when all commits are applied here. It adds nothing
to the log. That the voters' disks take records is proved by `disk.py` at each of them.
"""

from mpreg_core.contracts.events import Decided, ReadDone
from mpreg_core.units import NEVER_NS, NS_PER_S, seconds
from mpreg_node.features.state.decisions import Decisions
from mpreg_node.features.state.engine_progress import EngineProgress
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState

REST_NS = 60 * NS_PER_S
"""A pool has one read in this time, whatever its size: the members take turns."""

READ_NS = 2 * NS_PER_S
"""The time-out of a read."""

FAILING_NS = 5 * NS_PER_S
"""The engine fails if reads, or proposals, have failed for this time without a success."""

PREFIX = "probe-"


class EngineProbe:
    """Probe of one pool's engine. It writes its result to `PoolStack.engine_failure`."""

    def __init__(self, state: NodeState, stack: PoolStack, decisions: Decisions) -> None:
        self._state = state
        self._stack = stack
        self._decisions = decisions
        self._progress = EngineProgress(stack)
        self._turn = state.stream("engine probe", stack.pool).uniform(0.5, 1.5)
        self._read, self._read_ns = "", state.now_ns  # the open read, and when the last one began
        self._is_suspect = False
        self._oldest_read = ""
        self._read_failure: tuple[int, str] | None = None  # since when reads fail, and why
        self._stalled: tuple[int, int] | None = None  # when a proposal first and last made no progress
        self._pending: frozenset[str] = frozenset()

    def look(self) -> None:
        """Read if it is this node's turn, or if something has failed."""
        stack, now_ns = self._stack, self._state.now_ns
        self._watch_proposals()
        before, self._oldest_read = self._oldest_read, self._decisions.oldest_read()
        if before and before == self._oldest_read:  # its time-out may be far away
            self._suspect()
        if self._read and now_ns - self._read_ns > 2 * READ_NS:
            self.on_read(ReadDone(self._read, False, "the engine does not respond"))
        is_due = self._is_suspect or now_ns - self._read_ns >= self._turn * REST_NS * len(stack.table)
        if self._read or not is_due:
            return
        self._is_suspect, self._read_ns = False, now_ns
        if stack.consensus.stopped or not stack.voters.ids or not stack.needs_voters():
            self._read_failure, stack.engine_failure = None, ""
            return
        self._read = PREFIX + self._state.new_id()
        stack.consensus.read(self._read, READ_NS)

    def _watch_proposals(self) -> None:
        """Mark a proposal of this node as stalled if it is open in two consecutive rounds."""
        before, me = self._pending, self._state.id
        views = self._decisions.views(self._stack) if self._decisions.is_waiting else ()
        self._pending = frozenset(
            it.proposal.id for it in views if it.status == "pending" and it.proposal.proposer == me
        )
        if before & self._pending:
            self._stall()
        elif self._stalled is not None and self._state.now_ns - self._stalled[1] > FAILING_NS:
            self._stalled = None
            self._update_failure()

    def _stall(self) -> None:
        if getattr(self._stack.consensus.part.options, "voting", "") != "manual":  # else people vote, for hours
            now_ns = self._state.now_ns
            self._stalled = min(now_ns, self._stalled[0] if self._stalled else NEVER_NS), now_ns
            self._suspect()

    def _suspect(self) -> None:
        self._is_suspect = True
        if self._stack.trouble() is None and not self._progress.is_catching_up():  # else decisions arrive
            for voter in self._stack.counted():
                self._state.paths.doubt(voter, "consensus", "datagram")
                self._state.paths.doubt(voter, "consensus")
        self._update_failure()

    def on_read(self, event: ReadDone) -> None:
        """A read has ended: the probe's, or that of a program, whose time-out may be too short."""
        is_own = event.read == self._read
        if is_own:
            self._read = ""
        if event.ok:
            self._read_failure = None
            self._update_failure()
        elif is_own:
            self._read_failure = (
                self._read_failure[0] if self._read_failure else self._read_ns,
                event.reason or "no quorum",
            )
            self._suspect()
        else:
            self._is_suspect = True

    def on_decided(self, event: Decided) -> None:
        """A proposal has ended, here or at another member."""
        if event.proposer != self._state.id:
            return
        if event.status == "timeout":
            self._stall()
        elif self._stalled is not None:
            self._stalled = None
            self._update_failure()

    def _update_failure(self) -> None:
        now_ns, failure = self._state.now_ns, ""
        if self._read_failure is not None and now_ns - self._read_failure[0] >= FAILING_NS:
            since_ns, why = self._read_failure
            failure = f"linearizable reads have failed for {seconds(now_ns - since_ns):.0f} s: {why}"
        elif self._stalled is not None and self._stalled[1] - self._stalled[0] >= FAILING_NS:
            failure = f"no proposal of this node was committed for {seconds(now_ns - self._stalled[0]):.0f} s"
        state, stack = self._state, self._stack
        if failure and self._progress.is_catching_up():
            failure = f"it is catching up, and {failure}"
        if failure and state.id not in stack.voters.ids and state.home_hub not in (None, state.parent):
            failure += f"; the node is only a guest there, until its hub {state.home_hub} is back"
        stack.engine_failure = failure
