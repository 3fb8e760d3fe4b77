"""Sockets and locked files that the child of a fork does not keep.

A connection stays open as long as any process has it. So if a child kept one, a hub would not notice that the parent
has died. The same holds for a lock of `flock`.
"""

import os
import socket
from contextvars import ContextVar
from io import FileIO
from weakref import WeakSet

_marked: WeakSet[socket.socket | FileIO] = WeakSet()
_child_closes_all = ContextVar("child_closes_all", default=False)


def not_inherited[MarkedT: socket.socket | FileIO](made: MarkedT) -> MarkedT:
    """Mark a socket or file to be closed in the child of a fork, and return it. The parent is not affected."""
    _marked.add(made)
    return made


def fork_undetached() -> int:
    """`os.fork` for a child that closes all descriptors itself. Detaching 4,000 sockets first would take it 50 ms."""
    token = _child_closes_all.set(True)
    try:
        return os.fork()
    finally:
        _child_closes_all.reset(token)


def _is_open(marked: socket.socket | FileIO) -> bool:
    return not marked.closed if isinstance(marked, FileIO) else marked.fileno() >= 0


def _detach_in_child() -> None:
    """Redirect the marked descriptors to the null device.

    Closing them would free their numbers. Inherited objects could then close, or write to, the child's new files.
    """
    if _child_closes_all.get():
        return
    numbers = [each.fileno() for each in _marked if _is_open(each)]
    _marked.clear()
    if numbers:
        null = os.open(os.devnull, os.O_RDWR)
        for number in numbers:
            os.dup2(null, number, inheritable=False)
        os.close(null)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_detach_in_child)
