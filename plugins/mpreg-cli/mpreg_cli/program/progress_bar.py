"""The bar that a command shows while it works for more than a second."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from threading import Event, Thread
from time import monotonic

AFTER_S, EVERY_S = 1.0, 0.2
CLEAR = "\r\x1b[K"
BAR = 20
RUNNER = "==="
"""Goes to and fro in the bar, if nobody knows how much is left."""


@contextmanager
def waiting(what: str, *, takes_s: float = 0.0, step: tuple[int, int] | None = None) -> Iterator[None]:
    """On a terminal, show a bar, what the command is doing, and for how long. Then remove the line.

    The bar fills if the time that the work takes is known, or which `step` of how many this is.
    """
    if not sys.stderr.isatty():
        yield
        return
    over = Event()
    teller = Thread(target=_tell, args=(what, takes_s, step, over), daemon=True)
    teller.start()
    try:
        yield
    finally:
        over.set()
        teller.join()


def line_of(what: str, spent_s: float, takes_s: float, step: tuple[int, int] | None, columns: int) -> str:
    """The bar and its words. They fit on one line, or the terminal could not remove them."""
    figure = f"{spent_s:.0f} s"
    if step:
        bar, figure = "=" * (BAR * (step[0] - 1) // step[1]), f"{step[0]} of {step[1]}, {figure}"
    elif takes_s:
        bar = "=" * min(BAR, int(BAR * spent_s / takes_s))
    else:
        room = BAR - len(RUNNER)
        bar = " " * (room - abs(round(spent_s / EVERY_S) % (2 * room) - room)) + RUNNER
    return f"[{bar:{BAR}}] {figure}  {what}"[: columns - 1]


def _tell(what: str, takes_s: float, step: tuple[int, int] | None, over: Event) -> None:
    begun = monotonic()
    if over.wait(AFTER_S):
        return
    while not over.is_set():
        line = line_of(what, monotonic() - begun, takes_s, step, _columns())
        print(CLEAR + line, end="", file=sys.stderr, flush=True)
        over.wait(EVERY_S)
    print(CLEAR, end="", file=sys.stderr, flush=True)


def _columns() -> int:
    with suppress(OSError):
        return os.get_terminal_size(sys.stderr.fileno()).columns or 80
    return 80
