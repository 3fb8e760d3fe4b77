"""Tells the SIGWINCH of a resized terminal from one that a process has sent. Apache httpd stops at that signal."""

import fcntl
import os
import termios
from contextlib import suppress
from math import inf

SETTLE_S = 1.0
"""While a window is dragged, a size may be read before its signal arrives. So a resize counts for this long."""


class Terminal:
    """The controlling terminal of this process, if it has one."""

    def __init__(self) -> None:
        self._size = _foreground_size()
        self._resized_s = -inf

    def was_resized(self, now_s: float) -> bool:
        """Return True if a resize explains the SIGWINCH that has just arrived."""
        before, self._size = self._size, _foreground_size()
        if self._size not in (None, before):
            self._resized_s = now_s
        return now_s < self._resized_s + SETTLE_S


def _foreground_size() -> bytes | None:
    """Return the size in characters and pixels. Return None in the background, which a terminal does not signal."""
    with suppress(OSError), open(os.ctermid(), "rb", buffering=0) as terminal:
        if os.tcgetpgrp(terminal.fileno()) == os.getpgrp():
            return fcntl.ioctl(terminal, termios.TIOCGWINSZ, bytes(8))
    return None
