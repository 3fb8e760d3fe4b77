"""Numbers as spreadsheets save them: with a decimal point or comma, and with separators of thousands.

`1,234` has two readings. The other numbers of the file decide, and if they cannot, the user must.
"""

import re
from collections.abc import Sequence
from math import isfinite
from typing import Literal

from mpreg_testkit.traces.columns import Column, shown

type Mark = Literal["point", "comma"]

_SPACES = " '\N{NO-BREAK SPACE}\N{NARROW NO-BREAK SPACE}\N{THIN SPACE}\N{RIGHT SINGLE QUOTATION MARK}"
_SIGNS: dict[Mark, tuple[str, str]] = {"point": (".", "," + _SPACES), "comma": (",", "." + _SPACES)}
_FORMS = {
    mark: re.compile(
        rf"[-+\N{{MINUS SIGN}}]?(?:(?:\d+|[1-9]\d{{0,2}}(?:[{groups}]\d{{3}})+)(?:[{decimal}]\d*)?|[{decimal}]\d+)"
        r"(?:[eE][-+]?\d+)?",
        re.ASCII,
    )
    for mark, (decimal, groups) in _SIGNS.items()
}
_TO_PLAIN = {
    mark: str.maketrans(decimal + "\N{MINUS SIGN}", ".-", groups) for mark, (decimal, groups) in _SIGNS.items()
}


def is_number(cell: str) -> bool:
    """True if a cell is a number with either decimal mark."""
    return any(form.fullmatch(cell) for form in _FORMS.values())


def decimal_mark(columns: Sequence[Column], delimiter: str) -> Mark:
    """Return the mark that most numbers need. Raises `ValueError` if none needs one, and one has two readings."""
    votes: dict[Mark, int] = {"point": 0, "comma": 0}
    doubt: ValueError | None = None
    for column in columns:
        for row, cell in enumerate(column.cells):
            if "." not in cell and "," not in cell:
                continue
            marks = [mark for mark, form in _FORMS.items() if form.fullmatch(cell)]
            if len(marks) == 1:
                votes[marks[0]] += 1
            elif marks and doubt is None and ("," in cell or delimiter != ","):
                readings = " or ".join(f"{number(cell, mark):g}" for mark in marks)
                advice = "set `columns.decimal` to point or comma in the file of --setup"
                doubt = column.error(row, f"expected a number, got {cell!r}, which may be {readings}: {advice}")
    if doubt is not None and not any(votes.values()):
        raise doubt
    return max(votes, key=votes.__getitem__)


def number(cell: str, mark: Mark) -> float:
    """Return the value of a cell. Raises `ValueError`."""
    if _FORMS[mark].fullmatch(cell) and isfinite(value := float(cell.translate(_TO_PLAIN[mark]))):
        return value
    raise ValueError(f"expected a number such as 12{_SIGNS[mark][0]}5, got {shown(cell)}: correct or remove the row")
