"""Files that commands read and write."""

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from mpreg_cli.program.exits import fail

if TYPE_CHECKING:
    from msgspec import Struct

    from mpreg_node.config.problems import Path as KeyPath


def read_record[RecordT: "Struct"](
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


def write_atomically[T](
    file: Path, lines: Iterable[str], what: str, check: Callable[[Path], T], mode: int = 0o666
) -> T:
    """Replace a file by these lines, and return what `check` made of them. On failure, end the program.

    A link is followed. A new file has mode 600. Another one keeps its mode, within `mode` and the umask.
    """
    from mpreg_core.durable_files import OWNER_ONLY, replacing

    refusal = f"{file}: cannot write the {what}"
    try:
        if file.exists() and not file.is_file():
            next(iter(lines), None)  # an unreachable node has its own exit code, which goes first
            fail(f"{refusal}: expected a regular file, got a directory, pipe or device; choose another path")
        with replacing(file, OWNER_ONLY, mode_max=mode) as out:
            out.writelines(f"{line}\n".encode() for line in lines)
            out.flush()
            return check(Path(out.name))
    except OSError as error:
        fail(f"{refusal}: {error.strerror}")
