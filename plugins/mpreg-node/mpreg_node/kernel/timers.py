"""Deadlines of a node's parts, and the scheduler that calls them. A part that raises is suspended briefly.

The scheduler keeps the deadlines in a heap, and reads one again only if its part has reported a change. So a step costs
nothing for the parts that it does not touch. A plugin's part that is no `Scheduled` is read at each step.
"""

from collections.abc import Callable, Iterator, Sequence
from heapq import heappop, heappush
from typing import Protocol

from mpreg_core.toolbox.timers import Timers
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.strategy_runner import StrategyRunner

REST_NS = NS_PER_S
"""Suspension of a part that raised. Without it, the driver would call the part again at once, for ever."""


STALE_MAX = 64
"""Stale entries that a `TimerQueue` tolerates beyond one for each live entry."""


class Timed(Protocol):
    """A part with a deadline.

    Derive it from `mpreg_node.Timer` and assign `due_ns`, or use a `Round`: then a step that leaves the part alone
    does not read it. The node reads the `due_ns` of any other object at each step.
    """

    @property
    def due_ns(self) -> int:
        """The time for `on_deadline`, or `NEVER_NS`."""

    def on_deadline(self) -> object:
        """Do the work that is due."""


class Scheduled:
    """Base class of a `Timed` part that computes `due_ns`. It calls `reschedule` if that may have become earlier.

    The scheduler itself reads `due_ns` at the node's start, and before and after it calls `on_deadline`.
    """

    __changed: set[int] | None = None
    __position = 0

    def _report_to_scheduler(self, changed: set[int], position: int) -> bool:
        """From now on, `reschedule` is to add `position` to `changed`. False if the part must be polled."""
        if self.__changed is not None:  # it was added twice
            return False
        self.__changed, self.__position = changed, position
        return True

    def reschedule(self) -> None:
        """Have the scheduler read `due_ns` again."""
        if self.__changed is not None:
            self.__changed.add(self.__position)


class Timer(Scheduled):
    """Base class of a `Timed` part that sets `due_ns`. Each assignment reaches the scheduler, so no step has to ask."""

    __due_ns = NEVER_NS

    @property
    def due_ns(self) -> int:
        """The time for `on_deadline`. It is `NEVER_NS` until it is set."""
        return self.__due_ns

    @due_ns.setter
    def due_ns(self, due_ns: int) -> None:
        if due_ns != self.__due_ns:
            self.__due_ns = due_ns
            Scheduled.reschedule(self)  # a plugin's subclass of `Round` may have a method of that name

    def _report_to_scheduler(self, changed: set[int], position: int) -> bool:
        # A plugin's subclass of `Round` may have a `due_ns` of its own, which reports nothing.
        return type(self).due_ns is Timer.due_ns and super()._report_to_scheduler(changed, position)


class Round(Timer):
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


class TimerQueue[Key](Timer, Timers[Key]):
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
    """Calls the machines of the pools, then the timed parts in the order in which they were added.

    A part is known by its position in that order. Its entry in `_deadlines` is never later than its `due_ns`, unless it
    is suspended or in `_changed`.
    """

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._parts: list[Timed] = []
        self._deadlines = Timers[int]()
        self._changed: set[int] = set()
        self._polled: list[int] = []  # the parts that report no changes
        self._suspended: dict[int, int] = {}  # part -> end of its suspension

    def add(self, parts: Sequence[Timed]) -> None:
        for position, part in enumerate(parts, len(self._parts)):
            self._parts.append(part)
            self._changed.add(position)
            if not (isinstance(part, Scheduled) and part._report_to_scheduler(self._changed, position)):
                self._polled.append(position)

    def reschedule_all(self) -> None:
        """Read each deadline again, after a rare input that may concern any part."""
        self._changed.update(range(len(self._parts)))

    def next_deadline(self) -> int:
        """Return the earliest deadline of all machines and parts."""
        if self._changed or self._polled:
            self._update()
        due_ns, state = self._deadlines.next(), self._state
        if due_ns is None:
            due_ns = NEVER_NS
        for stack in state.deciding.values():
            for hosted in self._awake(stack) if state.cut_off else stack.hosted:
                if hosted.due_ns < due_ns:
                    due_ns = hosted.due_ns
        return due_ns

    def _update(self) -> None:
        """Read the deadlines that may have changed."""
        changed = self._changed
        changed.update(self._polled)
        while changed:
            position = changed.pop()
            due_ns = self._due_ns(position)
            if due_ns < NEVER_NS:
                self._deadlines.set(position, due_ns)
            else:
                self._deadlines.cancel(position)

    def _awake(self, stack: PoolStack) -> Sequence[StrategyRunner]:
        """Return the pool's runners, without the detector if the transport is down: silence proves nothing then."""
        if stack.tier not in self._state.cut_off:
            return stack.hosted
        return [hosted for hosted in stack.hosted if hosted.part.family != "failure_detector"]

    def on_deadline(self) -> None:
        """Call everything that is due, each part at most once. A part may make a later one due in the same step."""
        state, now_ns = self._state, self._state.now_ns
        for stack in state.deciding.values():
            for hosted in self._awake(stack) if state.cut_off else stack.hosted:
                if hosted.due_ns <= now_ns:
                    state.core_errors.attempt("a strategy's timer", hosted.on_deadline)
        waiting: list[int] = []  # a heap
        passed: list[int] = []
        last = -1
        while True:
            if self._changed or self._polled:
                self._update()
            while (position := self._deadlines.pop(now_ns)) is not None:
                passed.append(position)
                heappush(waiting, position)
            while waiting and waiting[0] <= last:
                heappop(waiting)
            if not waiting:
                break
            last = heappop(waiting)
            self._call(last)
        self._changed.update(passed)

    def _call(self, position: int) -> None:
        """Call a part if it is still due. Suspend it if it raises, or if the driver would call it again for ever."""
        part, now_ns = self._parts[position], self._state.now_ns
        if self._due_ns(position) > now_ns:
            return
        self._suspended.pop(position, None)
        try:
            due_ns = part.due_ns
            part.on_deadline()
            if part.due_ns == due_ns < now_ns:  # else it hurries
                raise RuntimeError(
                    f"due_ns is still {due_ns} after on_deadline: set it to the next time, or to NEVER_NS"
                )
        except Exception as error:
            self._state.core_errors.add(f"the timer {type(part).__name__}", error)
            self._suspended[position] = now_ns + REST_NS

    def _due_ns(self, position: int) -> int:
        """Return a part's deadline or the end of its suspension, or `NEVER_NS` if reading it raises."""
        part = self._parts[position]
        try:
            due_ns = part.due_ns
        except Exception as error:
            self._state.core_errors.add(f"the deadline of {type(part).__name__}", error)
            return NEVER_NS
        return max(due_ns, self._suspended.get(position, 0)) if self._suspended else due_ns
