"""The named columns of a trace, whatever the format of its file."""

from collections.abc import Callable, Sequence
from itertools import compress
from typing import NamedTuple
from unicodedata import normalize

MISSING = "-"
"""The cell of a value that is missing, as in access logs. JSON's `null` becomes this too."""

type Choices = Sequence[Sequence[str]]
"""Lists of names. The first one that a file has in full is read, and an error is about the last."""


class Column(NamedTuple):
    """The cells of a column, and the line of each."""

    name: str
    cells: Sequence[str]
    lines: Sequence[int]

    def read[T](self, parse: Callable[[str], T]) -> list[T]:
        """Parse each cell. `parse` raises `ValueError`, and this adds the place."""
        values: list[T] = []
        for row, cell in enumerate(self.cells):
            try:
                values.append(parse(cell))
            except ValueError as error:
                raise self.error(row, str(error)) from None
        return values

    def only(self, are_kept: Sequence[bool]) -> Column:
        """Return the column with some of its rows."""
        return Column(self.name, list(compress(self.cells, are_kept)), list(compress(self.lines, are_kept)))

    def error(self, row: int, message: str) -> ValueError:
        """Return the error about a cell."""
        return ValueError(f"line {self.lines[row]}, column {self.name}: {message}")


class Header(NamedTuple):
    """The names of a file's columns."""

    line: int
    names: list[str]

    def places(self, name: str) -> list[int]:
        """Return the indexes of the columns with a name. Case and spacing count only if some column matches in them."""
        exact = [at for at, it in enumerate(self.names) if it == name]
        return exact or [at for at, it in enumerate(self.names) if folded(it) == folded(name)]

    def choose(self, choices: Choices) -> dict[str, int]:
        """Return the index of each name of a choice. Raises `ValueError` unless exactly one column has it."""
        names = next((it for it in choices if all(map(self.places, it))), choices[-1])
        return {name: self._place(name) for name in names}

    def _place(self, name: str) -> int:
        places = self.places(name)
        if not places:
            raise ValueError(
                f"line {self.line}: expected a column {name!r}, got {repr(self.names)[1:-1]:.300}"
                ": name yours in the file of --setup, "
                "as in `columns: {arrival: NAME, cost: NAME}`"
            )
        if len(places) > 1:
            raise ValueError(f"line {self.line}: expected one column {name!r}, got {len(places)}: rename the others")
        return places[0]


def folded(name: str) -> str:
    """Return a column's name without its case and spacing."""
    return "".join(normalize("NFKC", name).casefold().replace("_", " ").split())


def shown(cell: str) -> str:
    """Format a cell for an error."""
    return f"{cell!r:.60}" if cell else "an empty cell"
