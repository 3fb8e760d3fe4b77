"""Exit codes, and the one way in which a verb ends with an error."""

import errno
import os
import sys
from typing import NoReturn, TextIO

DONE, NO, USAGE, UNREACHABLE, REFUSED = 0, 1, 2, 3, 78
"""Done; the answer is no; wrong usage; the node could not be reached; `run` refuses to begin."""


def say(text: str) -> None:
    """Words go to stderr; stdout is for data. A command goes on if they cannot be written."""
    try:
        print(text, file=sys.stderr)
    except OSError as error:
        if error.errno in (errno.EPIPE, errno.EIO):
            discard_stderr()


def discard_stderr() -> None:
    """The reader or the terminal has gone."""
    discard(sys.stderr)


def discard(stream: TextIO) -> None:
    """Send a stream to the null device. Its later output needs a valid descriptor, or Python exits with 120."""
    with open(os.devnull, "wb") as null:
        os.dup2(null.fileno(), stream.fileno())


def fail(text: str, code: int = NO) -> NoReturn:
    """Say why and end."""
    say(f"mpreg: {text}")
    raise SystemExit(code)
