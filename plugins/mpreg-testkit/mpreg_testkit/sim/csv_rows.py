"""The rows of CSV text, with their lines."""

import csv
import re
from collections.abc import Iterator

DELIMITERS = ",;\t|"

ROW_CHARACTERS_MAX = 4 * 1024 * 1024
"""A longer row is refused before it is split. With quoted line ends, it may consist of short lines."""


def lines_of(text: str) -> Iterator[str]:
    """Yield the lines with their line feeds, without a copy of the whole text."""
    return (it[0] for it in re.finditer(r".*\n|.+", text))


def rows_of(text: str, delimiter: str, *, is_strict: bool = False) -> Iterator[tuple[int, list[str]]]:
    """Yield the first line and the cells of each row that is not empty. Raises `csv.Error`.

    With `is_strict`, a quote that is never closed is an error. Otherwise, its cell swallows the rows below.
    """
    line, characters = 1, 0

    def bounded_lines() -> Iterator[str]:
        nonlocal characters
        for it in lines_of(text):
            if (characters := characters + len(it)) > ROW_CHARACTERS_MAX:
                raise csv.Error(f"more than {ROW_CHARACTERS_MAX:,} characters")
            yield it

    reader = csv.reader(bounded_lines(), delimiter=delimiter, skipinitialspace=True, strict=is_strict)
    try:
        for row in reader:
            if any(row) and any(cells := [cell.strip().lstrip("\ufeff") for cell in row]):
                yield line, cells
            line, characters = reader.line_num + 1, 0
    except csv.Error as error:
        raise csv.Error(f"line {line}: expected a row of CSV, got an error ({error}): check its quotes") from None
