"""Writes a directory so that an interrupted command can be repeated. Functions raise `OSError`.

The files are written to a temporary directory. If the target does not exist, one rename makes it appear whole.

An empty target must stay the same directory: it may be a shell's working directory, a mount point, or the user's own
in a parent that only root may write. So the temporary directory is renamed to `WHOLE` in it, which commits the write.
Then its entries move up, and `finish` completes that after a crash.

Scripts take a target that has any file for a finished one. So temporary files are beside it wherever that works.

A run locks its temporary directory, so that no other run takes it for one that a killed run has left.
"""

import errno
import fcntl
import glob
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from mpreg_cli.operate.security.ca_defaults import CONFIG
from mpreg_core.durable_files import make_folder, rename

SCRATCH = ".mpreg."
"""The prefix of temporary names inside a target."""

WHOLE = f"{SCRATCH}whole"


def is_unused(path: Path) -> bool:
    """True if a directory is missing or empty. One that is kept may have what a killed run or `mkfs` has left."""
    names = [it.name for it in path.iterdir()] if path.exists() else []
    has_only_leftovers = all(it.startswith(SCRATCH) or it == "lost+found" for it in names)
    return not names or (has_only_leftovers and _is_filled_in_place(path))


def _is_filled_in_place(path: Path) -> bool:
    """True if `new_directory` keeps this directory. It replaces another user's, who could swap the files in it."""
    if not os.path.isdir(path):
        return False
    is_own = path.stat().st_uid == os.geteuid() and os.access(path, os.R_OK | os.W_OK | os.X_OK)
    return is_own or os.path.ismount(path)


def has_scratch_inside(path: Path) -> bool:
    """True if temporary files must be in a directory, because nothing can be renamed between it and its parent."""
    if not _is_filled_in_place(path):
        return False
    try:
        with tempfile.TemporaryDirectory(".part", f".{path.name}.", path.parent) as probe:
            Path(probe).rename(inside := path / f"{SCRATCH}probe")  # `ismount` misses a bind mount
            inside.rmdir()
    except OSError:
        return True
    return False


@contextmanager
def new_directory(path: Path) -> Iterator[Path]:
    """Yield an owner-only directory, whose contents then become those of `path`. That fails if `path` has any."""
    make_folder(path.parent, 0o700)
    beside, inside = (path.parent, f".{path.name}."), (path, SCRATCH)
    for folder, prefix in (beside, inside):
        for left in folder.glob(f"{glob.escape(prefix)}{'?' * 8}.part"):  # a killed run has left secrets there
            with suppress(OSError), _locked(left, fcntl.LOCK_NB):
                shutil.rmtree(left, ignore_errors=True)
    folder, prefix = inside if has_scratch_inside(path) else beside
    part = Path(tempfile.mkdtemp(".part", prefix, folder))
    try:
        with _locked(part):
            yield part
            if _is_filled_in_place(path):
                _commit(part, path)
                _move_up(path)
            else:
                rename(part, path)
    finally:
        shutil.rmtree(part, ignore_errors=True)


def finish(path: Path) -> None:
    """Complete a committed write, if there is one, or wait for the run that is completing it."""
    if (path / WHOLE).is_dir(follow_symlinks=False):
        with suppress(FileNotFoundError), _locked(path / WHOLE):
            _move_up(path)


@contextmanager
def _locked(folder: Path, flags: int = 0) -> Iterator[None]:
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | flags)
        except BlockingIOError:
            raise
        except OSError:  # the file system has no locks
            pass
        yield
    finally:
        os.close(descriptor)


def _move_up(path: Path) -> None:
    """The configuration is last: no node starts before."""
    for entry in sorted((path / WHOLE).iterdir(), key=lambda it: it.name == CONFIG):
        rename(entry, path / entry.name)
    (path / WHOLE).rmdir()


def _commit(part: Path, path: Path) -> None:
    """Close `path` to other users as far as that is permitted, and commit the write."""
    if not is_unused(path):
        raise OSError(errno.ENOTEMPTY, os.strerror(errno.ENOTEMPTY), str(path))
    for folder, _, _ in part.walk():
        folder.chmod(0o700)  # in case `path` stays open
    with suppress(OSError):
        path.chmod(0o700)
    rename(part, path / WHOLE)
