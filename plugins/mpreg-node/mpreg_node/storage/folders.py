"""The names and the lock of a node's folder in the data directory."""

import fcntl
import os
from io import FileIO
from pathlib import Path
from urllib.parse import quote

from mpreg_core.errors import StorageError
from mpreg_core.sockets import not_inherited

LOCK = "lock"


def folder_of(journal: str) -> str:
    """Return the name of a journal's folder."""
    return quote(journal, safe="")


def lock(folder: Path) -> FileIO:
    """Hold the folder for this process alone. Raises `StorageError` if another one holds it."""
    file = not_inherited(FileIO(os.open(folder / LOCK, os.O_RDWR | os.O_CREAT, 0o600)))
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        file.close()
        message = "another running node uses this data directory; give each node its own node.id or node.data_dir"
        raise StorageError(message, where=str(folder)) from error
    return file


def is_locked(folder: Path) -> bool:
    """True if a node runs in a folder."""
    try:
        with open(folder / LOCK, "rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def is_at(descriptor: int, path: Path) -> bool:
    """False if an open file was removed, moved, or hidden by a mount."""
    try:
        return os.path.samestat(os.fstat(descriptor), os.stat(path))
    except FileNotFoundError, NotADirectoryError:
        return False
