"""Sockets that the child of a fork does not keep.

A connection stays open as long as any process has it. So if a child kept one, a hub would not notice that the parent
has died.
"""

import os
import socket
from typing import TypeVar
from weakref import WeakSet

SocketT = TypeVar("SocketT", bound=socket.socket)

_sockets: WeakSet[socket.socket] = WeakSet()


def not_inherited(made: SocketT) -> SocketT:
    """Mark a socket to be closed in the child of a fork, and return it. The parent is not affected."""
    _sockets.add(made)
    return made


def _detach_in_child() -> None:
    """Redirect the marked descriptors to the null device.

    Closing them would free their numbers. Inherited objects could then close, or write to, the child's new files.
    """
    numbers = [number for each in _sockets if (number := each.fileno()) >= 0]
    _sockets.clear()
    if numbers:
        null = os.open(os.devnull, os.O_RDWR)
        for number in numbers:
            os.dup2(null, number, inheritable=False)
        os.close(null)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_detach_in_child)
