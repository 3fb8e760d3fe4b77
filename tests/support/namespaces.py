"""Network namespaces for threads."""

import ctypes
import os
import sys
from contextlib import contextmanager

CLONE_NEWNET = 0x40000000  # linux/sched.h


@contextmanager
def inside(namespace):
    """Let this thread make its sockets in a network namespace."""
    libc = ctypes.CDLL(None, use_errno=True)

    def enter(path):
        with open(path) as file:
            if libc.setns(file.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), f"setns {path}")
        _discard_trio_threads()

    home = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    enter(f"/run/netns/{namespace}")
    try:
        yield
    finally:
        enter(home)


def _discard_trio_threads():
    """A thread stays in the namespace in which it began, and trio keeps idle threads for later runs and tests."""
    if (cache := sys.modules.get("trio._core._thread_cache")) is not None:
        cache.THREAD_CACHE = cache.ThreadCache()
