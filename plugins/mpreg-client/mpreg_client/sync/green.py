"""Threads of the operating system, and waiting for them, also in a program that gevent has patched.

gevent makes greenlets of Python's threads. An event loop must not run in one: asyncio knows one loop for each thread of
the system, so all other greenlets would seem to run in that loop. And a greenlet must not wait as a thread does: all
others would wait with it. A program may be patched at any time (`gunicorn --preload`), so each call looks anew.
"""

import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any

JOIN_S = 2.0
"""Most time for which the end of the program waits for the threads that were started under gevent."""

TASKS = "/proc/self/task"


class _NativeThread:
    """A thread that was started beside gevent, which offers no `join` for it."""

    def __init__(self) -> None:
        self.id = 0
        self.returned_at: float | None = None

    def is_gone(self) -> bool:
        """True once the thread has also run its destructors. Where the system does not tell, that is a moment later."""
        if self.returned_at is None:
            return False
        if os.path.isdir(TASKS):
            return not os.path.exists(f"{TASKS}/{self.id}")
        return time.monotonic() > self.returned_at + 0.05


_native_threads: set[_NativeThread] = set()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_native_threads.clear)


def _gevent() -> Any:
    """The module, if it has patched the program. Else None."""
    monkey = sys.modules.get("gevent.monkey")
    is_patched = monkey is not None and any(map(monkey.is_module_patched, ("socket", "threading")))
    return sys.modules["gevent"] if is_patched else None


def unpatched(module: str, name: str) -> Any:
    """Something of the standard library, as it is without gevent."""
    gevent = _gevent()
    return gevent.monkey.get_original(module, name) if gevent else getattr(import_module(module), name)


def start_thread(work: Callable[[], object]) -> None:
    """Run something in a thread of the system. The end of the program does not wait for it."""
    gevent = _gevent()
    if gevent is None:
        threading.Thread(target=work, daemon=True, name="mpreg").start()
        return

    thread = _NativeThread()
    _native_threads.difference_update([each for each in tuple(_native_threads) if each.is_gone()])
    _native_threads.add(thread)

    def run() -> None:
        thread.id = threading.get_native_id()
        hub = gevent.get_hub()  # each socket asks for the one of its thread
        try:
            work()
        finally:
            hub.destroy(destroy_loop=True)
            thread.returned_at = time.monotonic()

    gevent.get_hub()  # the first hub imports modules, and gevent fails if two threads make theirs at once
    unpatched("_thread", "start_new_thread")(run, ())


def join_threads() -> None:
    """Wait for the threads that were started under gevent, at the end of the program.

    greenlet cleans up when a thread ends. If the interpreter shuts down meanwhile, the process crashes.
    """
    deadline = time.monotonic() + JOIN_S
    while not all(each.is_gone() for each in tuple(_native_threads)) and time.monotonic() < deadline:
        unpatched("time", "sleep")(0.001)


def greenlet_starter() -> Callable[[Callable[[], object]], object] | None:
    """A function by which any thread starts a greenlet in the thread that calls this. None without gevent."""
    gevent = _gevent()
    return partial(gevent.get_hub().loop.run_callback_threadsafe, gevent.spawn) if gevent else None


class Outcome[T]:
    """A result or an error. One thread sets it, and threads or greenlets wait for it.

    It has no lock: a waiter announces itself before it looks, and the result is there before waiters are woken.
    """

    def __init__(self) -> None:
        self.is_set = False
        self._value: T
        self._error: BaseException | None = None
        self._wakers: list[Callable[[], object]] = []

    def set(self, value: T) -> None:
        """Only the first call of this or of `fail` counts."""
        if not self.is_set:
            self._value = value
            self._wake()

    def fail(self, error: BaseException) -> None:
        """`get` raises this."""
        if not self.is_set:
            self._error = error
            self._wake()

    def _wake(self) -> None:
        self.is_set = True
        while self._wakers:
            self._wakers.pop()()

    def get(self) -> T:
        """Wait. Ctrl-C and gevent's `Timeout` interrupt it."""
        if not self.is_set:
            gevent = _gevent()
            if gevent is None:
                self._block()
            else:
                self._yield(gevent.get_hub().loop)
        if self._error is not None:
            raise self._error
        return self._value

    def _block(self) -> None:
        lock = threading.Lock()
        lock.acquire()
        self._wakers.append(lock.release)
        if not self.is_set:
            lock.acquire()

    def _yield(self, loop: Any) -> None:
        event = import_module("gevent.event").Event()

        def wake() -> None:
            with suppress(ValueError, AttributeError):  # the thread of the waiter has ended, and its loop with it
                loop.run_callback_threadsafe(event.set)

        with loop.async_() as watcher:
            watcher.start(bool)  # without a watcher, gevent believes that nothing can wake this greenlet
            self._wakers.append(wake)
            if not self.is_set:
                event.wait()
