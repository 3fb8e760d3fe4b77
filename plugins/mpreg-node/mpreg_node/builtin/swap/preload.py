"""Imports a strategy's modules in the background, throttled so that the node keeps serving.

An import in a thread still delays the event loop: Python hands the GIL to a waiting thread only after 5 ms, and a
request needs several turns at each node. So the switch interval is lowered to 0.5 ms, and the import sleeps between
modules.
"""

import sys
import time
from collections.abc import Callable
from random import uniform
from threading import Lock, get_ident

import anyio

PAUSE_S = 0.25
"""Greatest random delay. It staggers the members' work, because a request passes several of them."""

GIVE_WAY_S = 0.0005

RESTS = 4
"""The import sleeps this many times as long as it works."""

REST_S_MAX = 2.0
"""Bound on the total sleep, because others may wait for the same module or for the strategy."""

_one_at_a_time = Lock()


class _ThrottlingFinder:
    """A meta path finder that finds nothing, and sleeps before each import of its thread."""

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


def run_throttled(work: Callable[[], object]) -> None:
    """Do work that imports modules. Call it in a thread of its own. Raises what `work` raises."""
    with _one_at_a_time:
        finder, usual_s = _ThrottlingFinder(), sys.getswitchinterval()
        sys.meta_path = [finder, *sys.meta_path]  # a new list, because another thread may read the old one
        sys.setswitchinterval(GIVE_WAY_S)
        try:
            work()
        finally:
            sys.setswitchinterval(usual_s)
            sys.meta_path = [each for each in sys.meta_path if each is not finder]
