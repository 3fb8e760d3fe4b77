"""Deadlines of a node's parts, and the scheduler that calls them. A part that raises is suspended briefly."""

from collections.abc import Callable, Iterator, Sequence
from typing import Protocol, TypeVar

from mpreg_core.toolbox.timers import Timers
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.strategy_runner import StrategyRunner

REST_NS = NS_PER_S
"""Suspension of a part that raised. Without it, the driver would call the part again at once, for ever."""


STALE_MAX = 64
"""Stale entries that a `TimerQueue` tolerates beyond one for each live entry."""

Key = TypeVar("Key")


class Timed(Protocol):
    """A part with a deadline. Each step of the node reads it, so it is an attribute wherever that is possible."""

    @property
    def due_ns(self) -> int:
        """The time for `on_deadline`, or `NEVER_NS`."""

    def on_deadline(self) -> object:
        """Do the work that is due."""


class Round:
    """Periodic timer: calls `work` after each `period_ns`, or earlier after `hurry`."""

    def __init__(self, state: NodeState, period_ns: Callable[[], int], work: Callable[[], None]) -> None:
        self._state = state
        self._period_ns = period_ns
        self._work = work
        self.due_ns = 0

    def on_deadline(self) -> None:
        self.due_ns = self._state.now_ns + self._period_ns()
        self._work()

    def hurry(self, by_ns: int | None = None) -> None:
        """Run the work at `by_ns` at the latest; by default now."""
        self.due_ns = min(self.due_ns, self._state.now_ns if by_ns is None else by_ns)


class TimerQueue(Timers[Key]):
    """`Timers` as a `Timed` part: the node calls `on_deadline`, in which the owner takes the keys from `pop_due`.

    `due_ns` may be early. Most deadlines are cancelled, and a needless call costs less than keeping it exact.
    """

    def __init__(self, on_deadline: Callable[[], object]) -> None:
        super().__init__()
        self.on_deadline = on_deadline
        self._slack = STALE_MAX

    def pop_due(self, now_ns: int) -> Iterator[Key]:
        """Remove and yield the keys that are due, earliest first. The caller may set and cancel deadlines meanwhile."""
        while (key := self.pop(now_ns)) is not None:
            yield key


class Scheduler:
    """Calls the machines of the pools, then the timed parts in the order in which they were added."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._parts: list[Timed] = []
        self._suspended: dict[Timed, int] = {}  # part -> end of its suspension

    def add(self, parts: Sequence[Timed]) -> None:
        self._parts.extend(parts)

    def next_deadline(self) -> int:
        """Return the earliest deadline of all machines and parts."""
        try:
            due = [part.due_ns for part in self._parts]
        except Exception:
            due = [self._due_ns(part) for part in self._parts]
        if self._suspended:
            due = [max(due_ns, self._suspended.get(part, 0)) for due_ns, part in zip(due, self._parts, strict=True)]
        for stack in self._state.deciding.values():
            due += [hosted.due_ns for hosted in self._awake(stack)]
        return min(due, default=NEVER_NS)

    def _awake(self, stack: PoolStack) -> Sequence[StrategyRunner]:
        """Return the pool's runners, without the detector if the transport is down: silence proves nothing then."""
        if stack.tier not in self._state.cut_off:
            return stack.hosted
        return [hosted for hosted in stack.hosted if hosted.part.family != "failure_detector"]

    def on_deadline(self) -> None:
        """Call everything that is due."""
        now_ns, errors = self._state.now_ns, self._state.core_errors
        for stack in self._state.deciding.values():
            for hosted in self._awake(stack):
                if hosted.due_ns <= now_ns:
                    errors.attempt("a strategy's timer", hosted.on_deadline)
        for part in self._parts:
            try:  # this runs at each deadline, and a call would take most of the time
                due_ns = part.due_ns
            except Exception:
                due_ns = self._due_ns(part)
            if due_ns <= now_ns and self._suspended.get(part, 0) <= now_ns:
                self._suspended.pop(part, None)
                if not errors.attempt(f"the timer {type(part).__name__}", self._call, part, due_ns):
                    self._suspended[part] = now_ns + REST_NS

    def _call(self, part: Timed, due_ns: int) -> None:
        """Call a part. Raises if the driver would do so again at once, for ever."""
        part.on_deadline()
        if part.due_ns == due_ns < self._state.now_ns:  # else it hurries
            raise RuntimeError(f"due_ns is still {due_ns} after on_deadline: set it to the next time, or to NEVER_NS")

    def _due_ns(self, part: Timed) -> int:
        """Return a part's deadline, or `NEVER_NS` if reading it raises."""
        try:
            return part.due_ns
        except Exception as error:
            self._state.core_errors.add(f"the deadline of {type(part).__name__}", error)
            return NEVER_NS
