"""The rows of CSV text, with their lines."""

import csv
import io
from collections.abc import Iterator

DELIMITERS = ",;\t|"


def rows_of(text: str, delimiter: str, *, is_strict: bool = False) -> Iterator[tuple[int, list[str]]]:
    """Yield the first line and the cells of each row that is not empty. Raises `csv.Error`.

    With `is_strict`, a quote that is never closed is an error. Otherwise, its cell swallows the rows below.
    """
    reader = csv.reader(io.StringIO(text), delimiter=delimiter, skipinitialspace=True, strict=is_strict)
    line = 1
    try:
        for row in reader:
            cells = [cell.strip().lstrip("\ufeff") for cell in row]
            if any(cells):
                yield line, cells
            line = reader.line_num + 1
    except csv.Error as error:
        raise csv.Error(f"line {line}: expected a row of CSV, got an error ({error}): check its quotes") from None
