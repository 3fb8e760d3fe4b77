"""Files that commands read and write."""

import fcntl
import os
import stat
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from mpreg_cli.program.exits import fail

if TYPE_CHECKING:
    from msgspec import Struct

    from mpreg_node.config.problems import Path as KeyPath

RecordT = TypeVar("RecordT", bound="Struct")
T = TypeVar("T")


def read_record(
    file: str, kind: type[RecordT], check: Callable[[RecordT], Iterable[tuple["KeyPath", str]]] = lambda _: ()
) -> RecordT:
    """The record that a YAML file holds. If something in it is wrong, end the program and name all that is.

    `check` returns the errors that the types do not show.
    """
    from mpreg_node import ConfigProblems
    from mpreg_node.config.decode import Decoder
    from mpreg_node.config.yaml import read_file

    try:
        data, origins = read_file(Path(file))
    except ConfigProblems as error:
        fail(str(error))
    decoder = Decoder(origins)
    record = decoder.struct(kind, data, ())
    if record is not None and not decoder.problems:
        for path, message in check(record):
            decoder.problem(path, message)
    if record is None or decoder.problems:
        fail("\n".join(str(problem if problem.file else problem._replace(file=file)) for problem in decoder.problems))
    return record


def write_atomically(file: Path, lines: Iterable[str], what: str, check: Callable[[Path], T], mode: int = 0o666) -> T:
    """Replace a file by these lines, and return what `check` made of them. On failure, end the program.

    A link is followed. The file gets no permission that `mode` or its predecessor lacks.
    """
    target, refusal = Path(os.path.realpath(file)), f"{file}: cannot write the {what}"
    part = Path(f"{target}.part")
    try:
        with suppress(FileNotFoundError):
            if not stat.S_ISREG(before := file.stat().st_mode):
                next(iter(lines), None)  # an unreachable node has its own exit code, which goes first
                fail(f"{refusal}: expected a regular file, got a directory, pipe or device; choose another path")
            mode &= before
        with open(os.open(part, os.O_WRONLY | os.O_CREAT, mode | 0o600), "w", encoding="utf-8") as out:
            if not _lock(part, out.fileno()):
                fail(f"{refusal}: another command is writing it; wait for that, or choose another path")
            try:
                out.truncate()
                out.writelines(f"{line}\n" for line in lines)
                out.flush()
                os.fsync(out.fileno())
                checked = check(part)
                with suppress(PermissionError):  # some file systems have no modes
                    part.chmod(part.stat().st_mode & mode)
                part.replace(target)
            except BaseException:
                part.unlink(missing_ok=True)
                raise
        folder = os.open(target.parent, os.O_RDONLY)
        os.fsync(folder)
        os.close(folder)
    except OSError as error:
        fail(f"{refusal}: {error.strerror}")
    return checked


def _lock(path: Path, descriptor: int) -> bool:
    """Lock an open file. False if another process has it, or has renamed it since it was opened."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except (BlockingIOError, FileNotFoundError):
        return False
    except OSError:  # the file system has no locks
        return True
