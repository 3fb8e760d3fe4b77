"""Single key presses from the terminal, for full-screen commands."""

import os
import select
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def key_presses() -> Iterator[Callable[[float], bytes]]:
    """Put the terminal into cbreak mode, and restore it on any exit, SIGTERM included.

    Yields a function that waits up to some seconds and returns the keys pressed. If the standard input is no
    terminal, that function only waits.
    """
    import termios
    import tty

    previous_handler = signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    try:
        if sys.stdin is None or not sys.stdin.isatty():
            yield _wait
            return
        previous_mode = termios.tcgetattr(sys.stdin)
        try:
            tty.setcbreak(sys.stdin, termios.TCSANOW)
            yield _read
        finally:
            termios.tcsetattr(sys.stdin, termios.TCSANOW, previous_mode)
    finally:
        signal.signal(signal.SIGTERM, previous_handler)


def _read(timeout_s: float) -> bytes:
    if not select.select([sys.stdin], [], [], timeout_s)[0]:
        return b""
    return os.read(sys.stdin.fileno(), 1024) or _wait(timeout_s)  # end of input: do not spin


def _wait(timeout_s: float) -> bytes:
    time.sleep(timeout_s)
    return b""
