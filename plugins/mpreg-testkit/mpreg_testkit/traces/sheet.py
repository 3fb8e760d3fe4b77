"""Finds named columns in CSV text, whatever its delimiter, and whatever stands above its header."""

import csv
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import NamedTuple, TypeVar
from unicodedata import normalize

from mpreg_testkit.sim.csv_rows import DELIMITERS, rows_of

T = TypeVar("T")

HEAD_ROWS, HEAD_CHARACTERS = 30, 100_000
"""The header is within these."""


class Column(NamedTuple):
    """The cells of a column, and the line of each."""

    name: str
    cells: Sequence[str]
    lines: Sequence[int]

    def read(self, parse: Callable[[str], T]) -> list[T]:
        """Parse each cell. `parse` raises `ValueError`, and this adds the place."""
        values: list[T] = []
        for row, cell in enumerate(self.cells):
            try:
                values.append(parse(cell))
            except ValueError as error:
                raise self.error(row, str(error)) from None
        return values

    def error(self, row: int, message: str) -> ValueError:
        """Return the error about a cell."""
        return ValueError(f"line {self.lines[row]}, column {self.name}: {message}")


class Header(NamedTuple):
    """A row that may be the header."""

    delimiter: str
    line: int
    names: list[str]

    def places(self, name: str) -> list[int]:
        """Return the indexes of the columns with a name. Case and spacing count only if some column matches in them."""
        exact = [at for at, it in enumerate(self.names) if it == name]
        return exact or [at for at, it in enumerate(self.names) if _folded(it) == _folded(name)]

    def place(self, name: str) -> int:
        """Return the index of a column. Raises `ValueError` unless exactly one has the name."""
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


def read_columns(text: str, names: Sequence[str]) -> tuple[dict[str, Column], str]:
    """Return the columns with these names, and the delimiter. Raises `ValueError`, which names the line."""
    header = max(
        _first_rows(text), key=lambda it: (sum(bool(it.places(name)) for name in names), -_rank(it)), default=None
    )
    if header is None:
        raise ValueError("expected a header row and a row for each request, got no rows")
    places = {name: header.place(name) for name in names}
    width = max(at for at, name in enumerate(header.names, 1) if name)
    cells: dict[str, list[str]] = {name: [] for name in names}
    lines: list[int] = []
    for line, row in rows_of(text, header.delimiter, is_strict=True):
        if line <= header.line or row == header.names:  # `cat` repeats the header
            continue
        if row[0].startswith("# ") and not any(row[1:]):  # a comment, unlike the cells `#REF!` and `#7`
            continue
        if len(row) < width or any(row[width:]):
            raise ValueError(
                f"line {line}: expected {width} cells as in the header, got {len(row)}: "
                f"complete or remove the row, and quote each cell that contains {header.delimiter!r}"
            )
        lines.append(line)
        for name, at in places.items():
            cells[name].append(row[at])
    if not lines:
        raise ValueError(f"expected a row for each request below the header in line {header.line}, got none")
    return {name: Column(name, cells[name], lines) for name in names}, header.delimiter


def shown(cell: str) -> str:
    """Format a cell for an error."""
    return f"{cell!r:.60}" if cell else "an empty cell"


def _first_rows(text: str) -> Iterator[Header]:
    for delimiter in DELIMITERS:
        with suppress(csv.Error):
            for line, row in islice(rows_of(text[:HEAD_CHARACTERS], delimiter), HEAD_ROWS):
                yield Header(delimiter, line, row)


def _rank(header: Header) -> int:
    """If no row has the names, the error shows the first row with several cells."""
    return header.line + (0 if sum(map(bool, header.names)) > 1 else HEAD_CHARACTERS)


def _folded(name: str) -> str:
    return "".join(normalize("NFKC", name).casefold().replace("_", " ").split())
