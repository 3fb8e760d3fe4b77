"""A virtual clock for tests with real sockets and short timeouts. It stands still while the process does.

A test asks for it by `@pytest.mark.usefixtures("virtual_clock")`. The module `time` and all event loops then follow it.
Other processes and the timeouts of blocking calls do not.
"""

import _thread
import asyncio
import functools
import selectors
import time
from time import monotonic_ns, time_ns

import pytest

IDLE_S = 0.002
"""Time after which all that was sent on loopback has arrived."""

TICK_S = 0.005
STEP_NS_MAX = 6_000_000
"""The clock advances by at most so much between two ticks, however long they are apart. So load slows it, too."""


class VirtualClock:
    def __init__(self):
        self._last = (monotonic_ns(),) * 2  # the real and the virtual time of the last tick
        self._skipped_ns = 0
        self._wall_offset_ns = time_ns() - monotonic_ns()

    def _read(self):
        real_ns, virtual_ns = self._last
        now_ns = monotonic_ns()
        return now_ns, virtual_ns + min(now_ns - real_ns, STEP_NS_MAX)

    def tick_while(self, lock):
        while not lock.acquire(timeout=TICK_S):
            self._last = self._read()

    def skip(self, seconds):
        self._skipped_ns += round(seconds * 1e9)

    def monotonic_ns(self):
        return self._read()[1] + self._skipped_ns

    def monotonic(self):
        return self.monotonic_ns() / 1e9

    def time_ns(self):
        return self.monotonic_ns() + self._wall_offset_ns

    def time(self):
        return self.time_ns() / 1e9


class TrioClock:
    def start_clock(self):
        pass

    def current_time(self):
        return time.monotonic()

    def deadline_to_sleep_time(self, deadline):
        return deadline - time.monotonic()


class Timers:
    """Timers by `time.monotonic` for uvloop, whose own follow the real clock."""

    def time(self):
        return time.monotonic()

    def call_later(self, delay, callback, *args, context=None):
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(self, when, callback, *args, context=None):
        timer, later = asyncio.TimerHandle(when, callback, args, self, context), super().call_later

        def check():
            if timer.cancelled():
                return
            if self.time() < when:
                later(max(when - self.time(), 0.001), check)
            else:
                timer._run()

        later(max(when - self.time(), 0), check)
        return timer

    def _timer_handle_cancelled(self, timer):
        pass


@pytest.fixture
def virtual_clock(monkeypatch):
    import trio

    clock, running = VirtualClock(), _thread.allocate_lock()
    for name in ("monotonic", "monotonic_ns", "time", "time_ns"):
        monkeypatch.setattr(time, name, getattr(clock, name))
    for owner, name in ((trio, "run"), (trio.lowlevel, "start_guest_run")):
        monkeypatch.setattr(owner, name, functools.partial(getattr(owner, name), clock=TrioClock()))
    try:
        import uvloop
    except ImportError:
        pass
    else:
        monkeypatch.setattr(uvloop, "new_event_loop", type("Loop", (Timers, uvloop.Loop), {}))
    with running:
        _thread.start_new_thread(clock.tick_while, (running,))
        yield clock


@pytest.fixture
def skipping_clock(virtual_clock, monkeypatch):
    """The clock jumps to the next timer whenever asyncio's loop is idle, so a timeout takes no time.

    It is for a test whose peers all run in that loop. It would not wait for a thread or a process.
    """
    select = selectors.DefaultSelector.select

    def select_or_skip(selector, timeout=None):
        if timeout is None or timeout <= IDLE_S:
            return select(selector, timeout)
        if not (ready := select(selector, IDLE_S)):
            virtual_clock.skip(timeout - IDLE_S)
        return ready

    monkeypatch.setattr(selectors.DefaultSelector, "select", select_or_skip)
