"""Snapshots of a node, from which a replay can start. A forked child writes them, while the node keeps running.

A forked process has the memory as it was at that moment, and no other thread. So the node stops only for the fork, and
until the child has closed the files that it has inherited. Otherwise a port or a data directory that the node releases
next would still be in use.

No process copies its own node: `pickle` reads the `__dict__` of each object, and from then on Python finds the
attributes of these objects more slowly. This would cost a tenth of the time of each request.
"""

import gc
import os
import signal
import socket
import sys
import warnings
from collections.abc import Mapping
from contextlib import suppress
from tempfile import mkstemp
from threading import Lock
from types import MappingProxyType
from typing import Any

from mpreg_core.sockets.forks import fork_undetached
from mpreg_recorder.descriptors import close_all_but
from mpreg_recorder.serialization import Freezer

CHILD_S = 120
"""A child that takes longer is killed."""

CLOSE_S = 0.5
"""The longest wait for a child to close its files. A fork handler of the program may hang in it."""

DEPTH_MAX = 50_000
"""Maximum nesting depth of a node's objects."""


class Snapshot:
    """A snapshot in an unlinked temporary file. `took_s` is the CPU time of the child.

    `more` has attributes that only the copy of the node gets. `_child` is None once the child has ended. If it failed,
    `_failure` says why.
    """

    _file = -1
    _child: int | None = None  # 0 would be a whole group of processes

    def __init__(self, node: object, more: Mapping[str, Any] = MappingProxyType({})) -> None:
        self._file, name = mkstemp(prefix="mpreg-")
        os.unlink(name)
        self.took_s = 0.0
        self._failure = ""
        self._poll_lock = Lock()  # a thread may write a recording
        ours, theirs = socket.socketpair()
        with ours:
            with theirs, warnings.catch_warnings():
                warnings.simplefilter("ignore", DeprecationWarning)  # the child needs no lock of another thread
                if not (child := fork_undetached()):
                    _write(node, more, self._file, theirs.fileno())
            self._child = child
            ours.settimeout(CLOSE_S)
            with suppress(TimeoutError):
                ours.recv(1)

    def poll(self) -> bool:
        """True once the file is complete. Raises `OSError` if the child has failed."""
        with self._poll_lock:
            if self._child is not None:
                child, status, used = os.wait4(self._child, os.WNOHANG)
                if child:
                    self._child, self.took_s = None, used.ru_utime + used.ru_stime
                    self._failure = self._why(os.waitstatus_to_exitcode(status))
            if self._failure:
                raise OSError(f"the node could not be copied: {self._failure}")
            return self._child is None

    def _why(self, code: int) -> str:
        """Return the error of a child that ended with this code, or an empty string."""
        if code < 0:
            return f"the signal {-code} ended the child process"
        return self.read(0, 500).decode() if code else ""

    def read(self, begin: int, count: int) -> bytes:
        """Read `count` bytes of the file from offset `begin`."""
        return os.pread(self._file, count, begin)

    def __del__(self) -> None:
        if self._file >= 0:
            os.close(self._file)
        if self._child is None:
            return
        with suppress(OSError):
            if not os.waitpid(self._child, os.WNOHANG)[0]:
                os.kill(self._child, signal.SIGKILL)
                os.waitpid(self._child, 0)


def _write(node: object, more: Mapping[str, Any], file: int, to_parent: int) -> None:
    """In the child: write the node, and end. The parent waits until `to_parent` is closed."""
    code = 1
    try:
        gc.disable()
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(CHILD_S)
        close_all_but(file, to_parent)
        os.close(to_parent)
        sys.setrecursionlimit(DEPTH_MAX)
        for name, value in more.items():
            setattr(node, name, value)
        with os.fdopen(file, "wb", closefd=False) as out:
            Freezer(out).dump(node)
        code = 0
    except BaseException as error:  # a signal may raise anything here
        os.ftruncate(file, 0)
        os.pwrite(file, repr(error).encode(), 0)
    finally:
        os._exit(code)
