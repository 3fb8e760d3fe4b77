"""Writes that survive a crash and a power cut. Every sync, and every replacement of a file, goes through here.

A file's content is durable after its own sync, and its name after that of its folder (Pillai et al. 2014, "All File
Systems Are Not Created Equal"). All functions raise `OSError`.
"""

import errno
import fcntl
import io
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO

OWNER_ONLY, ANYBODY = 0o600, 0o666
"""Modes of new files. The umask applies to them."""

FULL_SYNC: int | None = getattr(fcntl, "F_FULLFSYNC", None)
"""On macOS, `fsync` leaves the data in the drive's cache, and only this call flushes that."""

_UNSUPPORTED = frozenset((errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.ENOSYS))


def sync_file(descriptor: int, *, only_data: bool = False) -> None:
    """Make an open file durable. With `only_data`, its times and its mode may stay behind.

    Any failure is `EIO`: the kernel may have dropped the data, so a later sync that succeeds proves nothing.
    """
    try:
        if not _sync_fully(descriptor):
            (getattr(os, "fdatasync", os.fsync) if only_data else os.fsync)(descriptor)
    except OSError as error:
        raise OSError(errno.EIO, f"sync failed: {error.strerror}") from error


def _sync_fully(descriptor: int) -> bool:
    """Return False if the system has no such call, or the file system refuses it, as SMB and FUSE may."""
    if FULL_SYNC is None:
        return False
    try:
        fcntl.fcntl(descriptor, FULL_SYNC)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
        return False
    return True


def sync_folder(folder: Path) -> None:
    """Make the names in a folder durable, unless this process may not read it or its file system cannot do that."""
    try:
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    except PermissionError:
        return
    try:
        if not _sync_fully(descriptor):
            os.fsync(descriptor)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
    finally:
        os.close(descriptor)


def make_folder(folder: Path, mode: int = 0o777) -> None:
    """Make a folder and those above it, durable under their names."""
    missing = [place for place in (folder, *folder.parents) if not os.path.exists(place)]
    folder.mkdir(mode, parents=True, exist_ok=True)
    for place in reversed(missing):
        sync_folder(place.parent)


def rename(old: Path, new: Path) -> None:
    """Give a durable file or folder another name in the same file system, in the place of what had that name."""
    old.replace(new)
    sync_folder(new.parent)


@contextmanager
def appending(path: Path) -> Iterator[BinaryIO]:
    """Append to a file, or create it. The new bytes are durable when the block ends, and gone if that fails."""
    with open(path, "ab", buffering=0) as file, io.BytesIO() as added:
        yield added
        with suppress(OSError):  # the file system has no locks
            fcntl.flock(file, fcntl.LOCK_EX)  # the truncation must not remove another writer's bytes
        size, rest = file.seek(0, os.SEEK_END), added.getvalue()
        try:
            while rest:
                rest = rest[file.write(rest) :]
            sync_file(file.fileno())
        except BaseException:
            file.truncate(size)
            raise
    sync_folder(path.parent)


@contextmanager
def creating(path: Path, mode: int = ANYBODY) -> Iterator[BinaryIO]:
    """Open a new file, or raise `FileExistsError`. It is durable when the block ends, and gone if that fails."""
    with open(path, "xb", opener=partial(os.open, mode=mode)) as file, _removed_on_error(path):
        yield file
        _flush(file)
    sync_folder(path.parent)


@contextmanager
def replacing(
    path: Path, mode: int = ANYBODY, *, mode_max: int | None = None, part: Path | None = None
) -> Iterator[BinaryIO]:
    """Open a file that takes the place of `path` when the block ends. A crash leaves the old file or the new one.

    A link is followed. A first file gets `mode`. A later one gets the mode of its predecessor, and where permitted its
    owner and group. `mode_max` is for secrets: the file is then the writer's, and that and the umask narrow the mode.

    The block writes to `part`, by default `PATH.part`. Raises `EBUSY` if another process does that now.
    """
    path = Path(os.path.realpath(path))
    part = part or Path(f"{path}.part")
    before = None
    with suppress(FileNotFoundError):
        before = path.stat()
        mode = stat.S_IMODE(before.st_mode) & (0o777 if mode_max is None else mode_max)

    def opener(name: str, flags: int) -> int:  # not truncated: another process may be writing it
        return os.open(name, flags & ~os.O_TRUNC, mode | OWNER_ONLY)

    with open(part, "w+b", opener=opener) as file:
        _lock(part, file.fileno())
        with _removed_on_error(part):
            if before is not None and mode_max is None:
                _set_owner(file, before)
            else:
                mode &= os.fstat(file.fileno()).st_mode
            _set_mode(file, mode | OWNER_ONLY)  # if this writer is killed, the next one must be able to open it
            file.truncate()
            yield file
            _flush(file)
            part.replace(path)
        if mode & OWNER_ONLY != OWNER_ONLY:
            _set_mode(file, mode)
            _flush(file)
    sync_folder(path.parent)


def _flush(file: BinaryIO) -> None:
    file.flush()
    sync_file(file.fileno())


def _set_owner(file: BinaryIO, like: os.stat_result) -> None:
    for owner, group in ((-1, like.st_gid), (like.st_uid, -1)):  # a member may set the group, only root the owner
        with suppress(OSError):
            os.fchown(file.fileno(), owner, group)


def _set_mode(file: BinaryIO, mode: int) -> None:
    if stat.S_IMODE(os.fstat(file.fileno()).st_mode) != mode:
        with suppress(PermissionError):  # some file systems have no modes
            os.fchmod(file.fileno(), mode)


@contextmanager
def _removed_on_error(path: Path) -> Iterator[None]:
    try:
        yield
    except BaseException:
        path.unlink(missing_ok=True)
        raise


def _lock(path: Path, descriptor: int) -> None:
    """Raise `OSError` if another process has locked an open file, or has renamed it since it was opened."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        is_ours = os.path.samestat(os.fstat(descriptor), path.stat())
    except BlockingIOError, FileNotFoundError:
        is_ours = False
    except OSError:  # the file system has no locks
        is_ours = True
    if not is_ours:
        raise OSError(errno.EBUSY, "another command is writing it; wait for that, or choose another path", str(path))
