"""Runs calls that may block or never return in a bounded number of threads. Callers poll, and never wait.

The threads are daemons, unlike those of `concurrent.futures`, so a call that hangs does not delay the process's exit.
"""

import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from threading import Lock, Thread

from mpreg_core import limits

TIMEOUT_S = 2.0
"""A call that runs longer has failed. So has a queued one, if no other has started for this long."""


@dataclass(slots=True, eq=False)
class ThreadedCall:
    """One call. `outcome` is its result or its exception, once it has `ended_s`."""

    function: Callable[[], object]
    queued_s: float
    started_s: float | None = None
    ended_s: float | None = None
    outcome: object = None

    def is_older(self, age_s: float) -> bool:
        """True if it ended more than `age_s` ago."""
        return self.ended_s is not None and time.monotonic() - self.ended_s > age_s


class ThreadedCalls:
    """A queue of calls. Its threads end when it is empty."""

    def __init__(self) -> None:
        self.queue: deque[ThreadedCall] = deque()
        self._lock = Lock()
        self._threads = 0
        self._started_s = 0.0

    def start(self, function: Callable[[], object]) -> ThreadedCall:
        """Queue a call."""
        call = ThreadedCall(function, time.monotonic())
        with self._lock:
            self.queue.append(call)
            if self._threads < limits.AUTHENTICATION_THREADS_MAX:
                Thread(target=self._work, name="mpreg-authentication", daemon=True).start()
                self._threads += 1
        return call

    def is_late(self, call: ThreadedCall) -> bool:
        """True if a call has passed its timeout, whether it has ended since or not."""
        since_s = call.started_s or max(call.queued_s, self._started_s)
        return (call.ended_s or time.monotonic()) - since_s > TIMEOUT_S

    def may_repeat(self, call: ThreadedCall) -> bool:
        """True if a call has hung for twice its timeout, and half of the threads are free."""
        hangs = (
            call.ended_s is None and call.started_s is not None and time.monotonic() - call.started_s > 2 * TIMEOUT_S
        )
        return hangs and self._threads < limits.AUTHENTICATION_THREADS_MAX // 2

    def _work(self) -> None:
        while True:
            with self._lock:
                if not self.queue:
                    self._threads -= 1
                    return
                call = self.queue.popleft()
            call.started_s = self._started_s = time.monotonic()
            try:
                call.outcome = call.function()
            except BaseException as error:  # also `SystemExit`
                call.outcome = error
            call.ended_s = time.monotonic()
