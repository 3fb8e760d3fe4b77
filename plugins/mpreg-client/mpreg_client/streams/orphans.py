"""Has the garbage collector close the streams that only a reference cycle keeps alive.

A dropped stream closes in its `__del__`. But a web framework that cancels a response leaves its generator in a cycle
with the exception, and an idle process may not collect that for hours. The cancellation itself proves nothing: a
program may read on after a timeout, or in another task. Only the collector knows that nobody can.
"""

import gc
import os
import time
from contextvars import Context
from typing import Any
from weakref import WeakKeyDictionary, WeakSet, ref

from mpreg_client.runtime.awaiters import current_task
from mpreg_client.runtime.background import DelayedTask
from mpreg_client.runtime.loops import current_event_loop

CHECK_S = 0.5

TIME_SHARE_MAX = 0.05
"""The share of an event loop's time that these collections may take."""


class Reader:
    """Who reads one open stream. The stream is an orphan while the task that last waited for it has left."""

    def __init__(self) -> None:
        self.is_active = True
        """The stream sets this at each item."""
        self.is_main_thread = False
        """True if that thread blocks for the items. Any other may belong to a pool, and outlive its reader."""
        self._task: ref[Any] | None = None
        self._checks, self._checks_max = 0, 2

    def on_wait(self) -> None:
        """Note that the current task reads the stream."""
        self._task, self.is_active = ref(current_task()), True

    def on_cancelled(self) -> None:
        """Note that a read was cancelled."""
        self._task = None

    def check(self) -> bool:
        """Return True if the stream has been an orphan for a while."""
        is_read = self.is_active or self.is_main_thread or (self._task is not None and _is_running(self._task()))
        self._checks, self.is_active = 0 if is_read else self._checks + 1, False
        return self._checks >= self._checks_max

    def on_survived(self) -> None:
        """Back off: the program keeps the stream, and may only be slow."""
        self._checks_max *= 2


def _is_running(task: Any) -> bool:
    if task is None:
        return False
    return not task.done() if hasattr(task, "done") else task.coro.cr_frame is not None


class _Collector:
    """Checks the readers of one event loop while there are any."""

    def __init__(self) -> None:
        self.readers = WeakSet[Reader]()
        self._is_scheduled = False
        self._not_before_s = 0.0

    def schedule(self) -> None:
        if self.readers and not self._is_scheduled:
            self._is_scheduled = True
            Context().run(DelayedTask, CHECK_S, self._check)  # a context variable may hold a stream

    async def _check(self) -> None:
        orphans, begun_s = [it for it in self.readers if it.check()], time.monotonic()
        if orphans and begun_s >= self._not_before_s and gc.isenabled() and gc.get_threshold()[0]:
            gc.collect()
            self._not_before_s = begun_s + (time.monotonic() - begun_s) / TIME_SHARE_MAX
            for it in orphans:
                it.on_survived()
        self._is_scheduled = False
        self.schedule()


_collectors = WeakKeyDictionary[Any, _Collector]()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_collectors.clear)


def watch(reader: Reader) -> None:
    """Check a reader in this event loop, until its stream drops it."""
    collector = _collectors.get(loop := current_event_loop()) or _collectors.setdefault(loop, _Collector())
    collector.readers.add(reader)
    collector.schedule()
