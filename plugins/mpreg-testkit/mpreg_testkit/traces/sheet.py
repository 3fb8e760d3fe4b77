"""Finds named columns in CSV text, whatever its delimiter, and whatever stands above its header."""

import csv
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain, islice

from mpreg_testkit.sim.csv_rows import DELIMITERS, rows_of
from mpreg_testkit.traces.columns import Choices, Column, Header

HEAD_ROWS, HEAD_CHARACTERS = 30, 100_000
"""The header is within these."""


def read_columns(text: str, choices: Choices) -> tuple[dict[str, Column], str]:
    """Return the columns of a choice, and the delimiter. Raises `ValueError`, which names the line."""
    if not (rows := list(_first_rows(text))):
        raise ValueError("expected a header row and a row for each request, got no rows")
    names = set(chain(*choices))
    header, delimiter = max(rows, key=lambda it: (sum(bool(it[0].places(name)) for name in names), -_rank(it[0])))
    places = header.choose(choices)
    width = max(at for at, name in enumerate(header.names, 1) if name)
    cells: dict[str, list[str]] = {name: [] for name in places}
    lines: list[int] = []
    for line, row in rows_of(text, delimiter, is_strict=True):
        if line <= header.line or row == header.names:  # `cat` repeats the header
            continue
        if row[0].startswith("# ") and not any(row[1:]):  # a comment, unlike the cells `#REF!` and `#7`
            continue
        if len(row) < width or any(row[width:]):
            raise ValueError(
                f"line {line}: expected {width} cells as in the header, got {len(row)}: "
                f"complete or remove the row, and quote each cell that contains {delimiter!r}"
            )
        lines.append(line)
        for name, at in places.items():
            cells[name].append(row[at])
    if not lines:
        raise ValueError(f"expected a row for each request below the header in line {header.line}, got none")
    return {name: Column(name, cells[name], lines) for name in places}, delimiter


def _first_rows(text: str) -> Iterator[tuple[Header, str]]:
    """Yield each row that may be the header, with its delimiter."""
    for delimiter in DELIMITERS:
        with suppress(csv.Error):
            for line, row in islice(rows_of(text[:HEAD_CHARACTERS], delimiter), HEAD_ROWS):
                yield Header(line, row), delimiter


def _rank(header: Header) -> int:
    """If no row has the names, the error shows the first row with several cells."""
    return header.line + (0 if sum(map(bool, header.names)) > 1 else HEAD_CHARACTERS)
