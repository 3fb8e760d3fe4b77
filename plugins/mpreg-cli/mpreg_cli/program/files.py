"""Files that commands read."""

from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from mpreg_cli.program.exits import fail

if TYPE_CHECKING:
    from msgspec import Struct

RecordT = TypeVar("RecordT", bound="Struct")


def read_record(file: str, kind: type[RecordT]) -> RecordT:
    """The record that a YAML file holds. If something in it is wrong, end the program and name all that is."""
    from mpreg_node import ConfigProblems
    from mpreg_node.config.decode import Decoder
    from mpreg_node.config.yaml import read_file

    try:
        data, origins = read_file(Path(file))
    except ConfigProblems as error:
        fail(str(error))
    decoder = Decoder(origins)
    record = decoder.struct(kind, data, ())
    if record is None or decoder.problems:
        fail("\n".join(str(problem if problem.file else problem._replace(file=file)) for problem in decoder.problems))
    return record
