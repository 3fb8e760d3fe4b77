"""Watchdog that interrupts a call of a plugin's balancer if it blocks the event loop.

A thread samples the number of the running call. It counts samples, not time, so a paused process does not count. In the
main thread, it interrupts by SIGURG, which also ends a blocking system call. Python runs signal handlers only there. In
another thread, or if the program handles SIGURG itself, it raises an asynchronous exception. That ends a loop at once,
but a system call only when it returns. Neither stops an extension module that never returns to Python.
"""

import signal
import threading
from collections.abc import Callable
from typing import ClassVar

from mpreg_node.features.requests.balancing.guard import BalancerInterrupt, GuardedCalls

SAMPLE_S = 0.1

BLOCKED_SAMPLES, SLOW_CALLS = 10, 20
"""A balancer blocks if this many samples each find it in a call, and at most so many calls after the one before."""

FORGIVEN = 0.1
"""Each other sample takes this much off the count, so that rare delays of the scheduler do not add up."""

CREATE_WEIGHT = 0.2
"""The weight of a sample during `create`, which may import modules."""


class BalancerWatchdog:
    """The watchdog of one node. Create and stop it in the node's thread.

    `on_blocked` gets the number of a call before that is interrupted, in the watchdog's thread.
    """

    _in_main_thread: ClassVar[list[BalancerWatchdog]] = []  # the nodes of a process share the signal

    def __init__(self, calls: GuardedCalls, on_blocked: Callable[[int], object]) -> None:
        self._calls = calls
        self._on_blocked = on_blocked
        self._blocked_call = -1
        self._target = threading.get_ident()
        self._stopped = threading.Event()
        if threading.current_thread() is threading.main_thread():
            self._in_main_thread.append(self)
            if signal.getsignal(signal.SIGURG) == signal.SIG_DFL:
                signal.signal(signal.SIGURG, self._on_signal)
        self._thread = threading.Thread(target=self._watch, name="mpreg-balancer-watchdog", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """End the thread. The last watchdog releases the signal."""
        self._stopped.set()
        self._thread.join()
        if self._has_signal() and self._in_main_thread == [self]:
            signal.signal(signal.SIGURG, signal.SIG_DFL)
        if self in self._in_main_thread:
            self._in_main_thread.remove(self)

    def _has_signal(self) -> bool:
        return self in self._in_main_thread and signal.getsignal(signal.SIGURG) == self._on_signal

    def _watch(self) -> None:
        last, blocked = 0, 0.0
        while not self._stopped.wait(SAMPLE_S):
            call = self._calls.running
            if call and call - last <= SLOW_CALLS:
                blocked += CREATE_WEIGHT if self._calls.is_creating else 1
            else:
                blocked = max(0.0, blocked - FORGIVEN)
            last = call or -SLOW_CALLS
            if blocked >= BLOCKED_SAMPLES:
                blocked = 0.0
                self._interrupt(call)

    def _interrupt(self, call: int) -> None:
        self._blocked_call = call
        self._on_blocked(call)
        if self._has_signal():
            signal.pthread_kill(self._target, signal.SIGURG)
            return
        import ctypes  # few nodes ever need it

        raise_in = ctypes.pythonapi.PyThreadState_SetAsyncExc
        target, error = ctypes.c_ulong(self._target), ctypes.py_object(BalancerInterrupt)
        if self._calls.running == call:  # the GIL is not released between this test and the call
            raise_in(target, error)

    @classmethod
    def _on_signal(cls, number: int, frame: object) -> None:
        if any(it._calls.running == it._blocked_call for it in cls._in_main_thread):
            raise BalancerInterrupt
