"""A simulated application with a fixed number of slots, and a first-in-first-out queue before them."""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial

from mpreg_node.kernel.actions import Invoke

Done = Callable[[], None]


class Application:
    """`duration_s` says how long a call holds its slot, and `later` is that of the world."""

    def __init__(self, slots: int, duration_s: Callable[[Invoke], float], later: Callable[[float, Done], None]) -> None:
        self._slots = slots
        self._duration_s = duration_s
        self._later = later
        self._waiting: OrderedDict[str, tuple[Invoke, Done]] = OrderedDict()
        self._running: dict[str, Invoke] = {}

    def invoke(self, action: Invoke, timeout_s: float, done: Done) -> None:
        """Take a call. It ends with `done`, unless it is abandoned or times out first."""
        self._waiting[action.call] = action, done
        self._later(timeout_s, partial(self.abandon, action.call))
        self._start_waiting()

    def abandon(self, call: str) -> None:
        """Drop a call if it is here, and free its slot."""
        self._waiting.pop(call, None)
        if self._running.pop(call, None) is not None:
            self._start_waiting()

    def runs(self, action: Invoke) -> bool:
        """True while a call holds a slot."""
        return self._running.get(action.call) is action

    def _start_waiting(self) -> None:
        while self._waiting and len(self._running) < self._slots:
            call, (action, done) = self._waiting.popitem(last=False)
            self._running[call] = action
            self._later(self._duration_s(action), partial(self._finish, action, done))

    def _finish(self, action: Invoke, done: Done) -> None:
        if self.runs(action):
            self.abandon(action.call)
            done()
