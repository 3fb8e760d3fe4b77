"""One table for several runs: a row for each figure, a column for each run, and the difference of the first two."""

from collections.abc import Sequence
from typing import NamedTuple


class Row(NamedTuple):
    """One figure of each run. A value is None if it was not measured. With the unit `%`, values are shares of 1."""

    label: str
    unit: str
    values: Sequence[float | str | None]


def side_by_side(names: Sequence[str], rows: Sequence[Row], *, has_difference: bool) -> list[list[str]]:
    """Return the cells, the header first. A figure that no run has is left out."""
    cells = [["figure", *names]]
    if has_difference:
        cells[0].insert(3, "difference")
    for row in rows:
        if any(it is not None for it in row.values):
            cells.append([row.label, *(_shown(it, row.unit) for it in row.values)])
            if has_difference:
                cells[-1].insert(3, _difference(row))
    return cells


def _shown(value: float | str | None, unit: str, sign: str = "") -> str:
    if value is None or isinstance(value, str):
        return value or "-"
    if unit == "%":
        percent = min(max(100 * value, 0.1), 99.9) if 0 < value < 1 else 100 * value  # 100 % means all
        return f"{percent:.1f} %"
    return f"{value:{sign}{',.0f' if abs(value) >= 100 else '.3g'}} {unit}".rstrip()


def _difference(row: Row) -> str:
    base, other = row.values[:2]
    if not isinstance(base, int | float) or not isinstance(other, int | float):
        return "-"
    if base == other:
        return "0"
    if row.unit == "%":
        return f"{100 * (other - base):+.1f} points"
    return _shown(other - base, row.unit, "+") + (f" ({100 * (other / base - 1):+,.1f} %)" if base else "")
