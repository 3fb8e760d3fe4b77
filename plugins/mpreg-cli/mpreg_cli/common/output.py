"""The output of commands: a table or JSON.

Data goes to stdout. On a terminal it is a table unless told otherwise, in a pipe JSON: one document for an answer, one
line for each of many.
"""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from mpreg_cli.program.exits import UNREACHABLE, fail
from mpreg_cli.program.options import Output, wants_json
from mpreg_cli.program.text import to_json

if TYPE_CHECKING:
    from rich.console import Console, RenderableType

PIPE_COLUMNS = 10_000
"""In a pipe no line is folded."""

Draw = Callable[[Any], "RenderableType"]


@dataclass(frozen=True, slots=True)
class Asked:
    """The node that a verb asks, and how it shall print: `watch` is in seconds."""

    api: str
    token: str
    output: Output | None = None
    watch: float | None = None

    @property
    def json(self) -> bool:
        """Whether to print JSON."""
        return wants_json(self.output)


def write(answer: Any, draw: Draw, asked: Asked) -> None:
    """Print one answer."""
    if asked.json:
        print(to_json(answer, indent=2))
    else:
        print_drawn(drawn(draw, answer))


def print_drawn(made: RenderableType) -> None:
    """Print a table or the like: no line ends in spaces, none is folded in a pipe, none is cut off."""
    terminal = console()
    with terminal.capture() as capture:
        terminal.print(made, crop=False)
    print("\n".join(line.rstrip() for line in capture.get().splitlines()))


def console() -> Console:
    """Return the console for tables. It detects when colours are not wanted."""
    from rich.console import Console

    width = None if sys.stdout.isatty() else PIPE_COLUMNS
    return Console(file=sys.stdout, width=width, highlight=False, markup=False, emoji=False)


def drawn(draw: Draw, answer: Any) -> RenderableType:
    """Render a response with `draw`. Exit the program if the response lacks a field."""
    try:
        return draw(answer)
    except KeyError as error:
        fail(
            f"the response has no {error}: the node may run another version; --output json shows the raw response",
            UNREACHABLE,
        )
