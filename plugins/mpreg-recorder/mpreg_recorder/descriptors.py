"""Closes the file descriptors that a forked child has inherited."""

import os

FIRST_FILE = 3
"""The first file descriptor after standard input, output and error."""

FEW_FILES, MANY_FILES = 1 << 16, 1 << 20
"""A range that is quick to close one by one, and Linux's default for the highest limit (`fs.nr_open`)."""


def close_all_but(*kept: int) -> None:
    """Close all descriptors except the standard ones and `kept`."""
    begin = FIRST_FILE
    for end in (*sorted(kept), _end()):
        if end >= begin:
            os.closerange(begin, end)
            begin = end + 1


def _end() -> int:
    """Return a number above all open descriptors.

    No limit is reported as -1, or on macOS as 2**63 - 1. There, `closerange` also makes one system call per number.
    """
    limit = os.sysconf("SC_OPEN_MAX")
    if 0 < limit <= FEW_FILES:
        return limit
    try:
        return max(map(int, os.listdir("/dev/fd"))) + 1
    except OSError, ValueError:
        return MANY_FILES
