"""What this hub asks the engine of a pool: decisions about pages and marks, and whether it knows all decisions."""

from collections.abc import Callable, Iterator

from mpreg_core import NS_PER_S, Proposal, ReadDone
from mpreg_core.inside import NodeState, PoolStack
from mpreg_queues.place import Place
from mpreg_queues.waiting import Asked

TRY_NS = 5 * NS_PER_S
"""How long the engine may take."""

GRACE_NS = NS_PER_S
OPEN_MAX = 16
"""Decisions that this hub waits for at once."""


class Engine:
    """The engine of one pool. `open` are the proposals that wait for their end."""

    def __init__(self, state: NodeState, stack: PoolStack) -> None:
        self._state = state
        self._stack = stack
        self.pool = stack.pool
        self.open: dict[str, Asked] = {}
        self._read = ""
        self._read_ns = self._knows_ns = state.now_ns  # when that read began, and the last one that had a quorum
        self._reading: list[Callable[[bool], None]] = []
        self._next: list[Callable[[bool], None]] = []

    @property
    def has_failed(self) -> bool:
        return self._stack.consensus.stopped

    @property
    def is_busy(self) -> bool:
        return len(self.open) >= OPEN_MAX

    @property
    def may_be_behind(self) -> bool:
        """True if this node stood still, and has not asked since what the others decided meanwhile."""
        return self._knows_ns < self._state.woke_ns

    def propose(self, key: str, value: bytes, after: int, asked: Asked) -> None:
        """Ask for a decision that counts only as the very next one about a key."""
        asked.due_ns = self._state.now_ns + TRY_NS + GRACE_NS
        self.open[self.propose_alone(key, value, after)] = asked

    def propose_alone(self, key: str, value: bytes, after: int) -> str:
        """The same for a decision that nobody waits for here. Gives the id of the proposal."""
        state = self._state
        proposal = Proposal(
            id=state.new_id(),
            key=key,
            value=value,
            proposer=state.id,
            created_ms=state.wall_ms,
            timeout_ns=TRY_NS,
            after=after,
            above=max(after, state.wall_ms),
        )
        self._stack.consensus.call("on_proposal", proposal)
        return proposal.id

    def overdue(self) -> Iterator[str]:
        """Proposals that the engine did not end in time, because it has failed."""
        return iter([proposal for proposal, asked in self.open.items() if asked.due_ns <= self._state.now_ns])

    def is_putting(self, queue: str, place: Place | None = None) -> bool:
        """True if a page for a queue is being decided, or a page at a place."""
        return any(asked.queue == queue and place in (None, asked.place) for asked in self.open.values())

    def after_read(self, act: Callable[[bool], None]) -> None:
        """Call `act` when this hub knows all that was decided before now. It gets False if there is no quorum."""
        self._next.append(act)
        self._begin_read()

    def _begin_read(self) -> None:
        if self._next and not self._read:
            self._read = f"jobs-{self._state.new_id()}"
            self._read_ns, self._reading, self._next = self._state.now_ns, self._next, []
            self._stack.consensus.call("on_read", self._read, TRY_NS)

    def on_read(self, event: ReadDone) -> None:
        """The engine has answered a read, perhaps that of another feature."""
        if event.read == self._read:
            acts, self._reading, self._read = self._reading, [], ""
            self._knows_ns = self._read_ns if event.ok else self._knows_ns
            for act in acts:
                act(event.ok)
            self._begin_read()
