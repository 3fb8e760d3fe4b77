"""The broker's client of the pool's consensus engine: compare-and-swap proposals, and read barriers."""

from collections.abc import Callable, Iterator

from mpreg_client.flow_control.byte_window import ByteLimit
from mpreg_client.wire.jobs import DECISION_S_MIN
from mpreg_core import NS_PER_S, Proposal, ReadDone, ns
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_queues.slot import PageSlot
from mpreg_queues.waiters import OpenProposal

DECISION_TIMEOUT_NS = ns(DECISION_S_MIN)
"""Time limit of a read barrier, and the least one of a proposal."""

GRACE_NS = NS_PER_S
OPEN_MAX = 16
"""Proposals that this hub may have open at once."""


class ConsensusClient:
    """Proposals and read barriers in one pool. `open` has the undecided proposals by id.

    One read barrier runs at a time. Callers that come meanwhile share the next one.
    """

    def __init__(self, state: NodeState, stack: PoolStack) -> None:
        self._state = state
        self._stack = stack
        self.pool = stack.pool
        self.open: dict[str, OpenProposal] = {}
        self._limit = ByteLimit()
        self._read = ""  # id of the running read barrier, or empty
        self._read_ns = self._confirmed_ns = state.now_ns  # its start; that of the last successful one
        self._reading: list[Callable[[bool], None]] = []
        self._next: list[Callable[[bool], None]] = []

    @property
    def has_failed(self) -> bool:
        return self._stack.consensus.stopped

    @property
    def member_count(self) -> int:
        """The members that have not left, alive or not."""
        return sum(entry.member.status != "left" for entry in self._stack.table)

    @property
    def is_busy(self) -> bool:
        return len(self.open) >= OPEN_MAX

    @property
    def has_room_for_page(self) -> bool:
        """False while many bytes are under way, behind which lease renewals would wait."""
        return not self.open or (not self.is_busy and sum(it.size for it in self.open.values()) < self._limit.bytes)

    @property
    def may_be_behind(self) -> bool:
        """True if this process was paused, and no read barrier has succeeded since."""
        return self._confirmed_ns < self._state.woke_ns

    def propose(
        self, key: str, value: bytes, after: int, proposed: OpenProposal, timeout_ns: int = DECISION_TIMEOUT_NS
    ) -> None:
        """Propose a value that commits only if `after` is still the key's latest index (compare-and-swap)."""
        proposed.due_ns, proposed.size = self._state.now_ns + timeout_ns + GRACE_NS, len(value)
        self.open[self.propose_untracked(key, value, after, timeout_ns)] = proposed

    def on_page_ended(self, proposed: OpenProposal, *, others_wait: bool) -> None:
        """Adapt the limit of bytes to the time that a page has taken."""
        if self.open or others_wait:
            begun_ns = proposed.due_ns - DECISION_TIMEOUT_NS - GRACE_NS
            self._limit.on_end(proposed.size, self._state.now_ns - begun_ns, others_wait=others_wait)
        else:
            self._limit.reset()

    def propose_untracked(self, key: str, value: bytes, after: int, timeout_ns: int = DECISION_TIMEOUT_NS) -> str:
        """Propose as `propose` does, without an entry in `open`. Return the id of the proposal."""
        state = self._state
        proposal = Proposal(
            id=state.new_id(),
            key=key,
            value=value,
            proposer=state.id,
            created_ms=state.wall_ms,
            timeout_ns=timeout_ns,
            after=after,
            above=max(after, state.wall_ms),
        )
        self._stack.consensus.call("on_proposal", proposal)
        return proposal.id

    def overdue(self) -> Iterator[str]:
        """Return the proposals that the engine did not end in time, because it has failed."""
        return iter([proposal for proposal, proposed in self.open.items() if proposed.due_ns <= self._state.now_ns])

    def is_putting(self, queue: str, slot: PageSlot | None = None) -> bool:
        """True if a page of this queue is being decided; with `slot`, only in that slot."""
        return any(proposed.queue == queue and slot in (None, proposed.slot) for proposed in self.open.values())

    def after_read(self, act: Callable[[bool], None]) -> None:
        """Read barrier: call `act` when this hub knows all that was decided before now, with False if there is no
        quorum.
        """
        self._next.append(act)
        self._begin_read()

    def _begin_read(self) -> None:
        if self._next and not self._read:
            self._read = f"jobs-{self._state.new_id()}"
            self._read_ns, self._reading, self._next = self._state.now_ns, self._next, []
            self._stack.consensus.read(self._read, DECISION_TIMEOUT_NS)

    def on_read(self, event: ReadDone) -> None:
        """Finish the running read barrier. Reads of other features are ignored."""
        if event.read == self._read:
            acts, self._reading, self._read = self._reading, [], ""
            self._confirmed_ns = self._read_ns if event.ok else self._confirmed_ns
            for act in acts:
                act(event.ok)
            self._begin_read()
