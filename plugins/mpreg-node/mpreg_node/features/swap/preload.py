"""Imports what a strategy needs while the node serves.

An import in a thread still holds up the event loop: Python lets a waiting thread run only after 5 ms, and a request
needs several turns at each node. So here, a waiting thread runs after 0.5 ms, and the import rests between two modules.
"""

import sys
import time
from collections.abc import Callable
from random import uniform
from threading import Lock, get_ident

import anyio

PAUSE_S = 0.25
"""All members have the same work to do. A request passes several of them, so they do not do it at the same moment."""

GIVE_WAY_S = 0.0005

RESTS = 4
"""The import rests so many times as long as it works."""

REST_S_MAX = 2.0
"""And so long at most: others may wait for the same module, and for the strategy."""

_one_at_a_time = Lock()


class _Resting:
    """Python asks this finder before it imports a module. It finds none, but takes its time."""

    def __init__(self) -> None:
        self._thread = get_ident()
        self._rested_s = time.thread_time()
        self._left_s = REST_S_MAX

    def find_spec(self, *_: object) -> None:
        if get_ident() == self._thread:
            rest_s = min(RESTS * (time.thread_time() - self._rested_s), self._left_s)
            self._left_s -= rest_s
            time.sleep(rest_s)
            self._rested_s = time.thread_time()


async def pause(times: int = 1) -> None:
    """Wait for a random time. `times`: how much longer than usual the work takes that follows."""
    await anyio.sleep(uniform(0, times * PAUSE_S))


def unhurried(work: Callable[[], object]) -> None:
    """Do work that imports modules. Call it in a thread of its own. Raises what `work` raises."""
    with _one_at_a_time:
        finder, usual_s = _Resting(), sys.getswitchinterval()
        sys.meta_path = [finder, *sys.meta_path]  # a new list, because another thread may read the old one
        sys.setswitchinterval(GIVE_WAY_S)
        try:
            work()
        finally:
            sys.setswitchinterval(usual_s)
            sys.meta_path = [each for each in sys.meta_path if each is not finder]
