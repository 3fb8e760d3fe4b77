"""Detects that files have changed since they were read."""

import os

type Version = tuple[tuple[int, int, int] | None, ...]


def version_of(*files: str | None) -> Version:
    """Return a value that differs if one of the files was written, replaced or made readable."""
    return tuple(_stamp(file) for file in files)


def _stamp(file: str | None) -> tuple[int, int, int] | None:
    try:
        found = os.stat(file or "")
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns, found.st_ctime_ns
