"""The standard streams of the program: they may be closed at its start, and its output may not be writable."""

import os
import sys
from collections.abc import Buffer, Iterator
from contextlib import contextmanager
from io import FileIO, TextIOWrapper

from mpreg_cli.program.exits import NO, discard, fail


class OutputError(OSError):
    """A write to stdout has failed, other than by a broken pipe."""


@contextmanager
def standard_streams() -> Iterator[None]:
    """Make the streams usable for a command. If its output cannot be written, end the program with one line."""
    _reopen_closed()
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")  # a terminal that lacks a character is no reason to fail
    _mark_output_errors()
    try:
        try:
            yield
        except SystemExit:
            _flush()
            raise
    except* OutputError as errors:
        error: BaseException = errors
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        assert isinstance(error, OutputError)
        discard(sys.stdout)
        remedy = "redirect it elsewhere; any changes that the command has made remain"
        fail(f"cannot write to standard output: {(error.strerror or '').lower()}; {remedy}")


def _flush() -> None:
    """Write the rest of the output. Python would do that too late for a message."""
    try:
        if sys.stdout is not None and not getattr(sys.stdout, "closed", False):  # a plugin may have replaced it
            sys.stdout.flush()
    except BrokenPipeError:  # a reader such as `head` wants no more; typer ends as quietly during a command
        discard(sys.stdout)
        raise SystemExit(NO) from None


def _reopen_closed() -> None:
    """Open the null device for each closed stream. Otherwise the next file or socket would get its descriptor.

    It is opened for writing, so a closed input still fails, and does not pass for an empty one.
    """
    while (descriptor := os.open(os.devnull, os.O_WRONLY)) <= 2:
        os.set_inheritable(descriptor, True)
        name = ("stdin", "stdout", "stderr")[descriptor]
        stream = os.fdopen(descriptor, "w" if descriptor else "r", encoding="utf-8", closefd=False)
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)
    os.close(descriptor)


def _mark_output_errors() -> None:
    """Let stdout raise `OutputError`. A plain `OSError` does not say which file it is about."""
    buffer = getattr(sys.stdout, "buffer", None)
    file = getattr(buffer, "raw", buffer)  # `python -u` has no buffer between them
    if not isinstance(file, FileIO):
        return

    def write(data: Buffer, /) -> int:
        try:
            return FileIO.write(file, data)
        except BrokenPipeError:
            raise
        except OSError as error:
            raise OutputError(*error.args) from None

    file.write = write  # type: ignore[method-assign]
