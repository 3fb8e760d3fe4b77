"""Timestamps as logs and spreadsheets write them.

Only the gaps between arrivals matter. So `01/02/2024` needs no decision, unless its two readings give different gaps.
"""

import re
from contextlib import suppress
from datetime import UTC, date, datetime, time
from functools import lru_cache, partial
from itertools import pairwise

from mpreg_testkit.traces.columns import Column, shown

MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
HALF_DAY_S = 43_200

CHARACTERS_MAX = 200
"""A longer cell is no timestamp. `_STAMP` takes quadratic time on a run of spaces."""

_STAMP = re.compile(
    r"\[?(?:(?P<date>.{6,40}?)(?:,?\s+|[T:_]))?(?P<hour>\d\d?):(?P<minute>\d\d)(?P<second>:\d\d(?:[.,]\d+)?)?"
    r"\s*(?P<half>[AP]M)?\s*(?P<utc>Z|UTC|GMT)?(?P<offset>[-+]\d\d(?::?\d\d)?)?(?: UTC)?\]?"
)
_WEEKDAY = re.compile(r"^(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*")


def seconds_of(column: Column, order: str | None) -> list[float]:
    """Return the seconds from the first row to each. `order` is that of `Columns.dates`. Raises `ValueError`."""
    if order or not any(map(_has_two_orders, column.cells)):
        return _read(column, is_day_first=order != "month-first")
    readings: list[list[float]] = []
    for is_day_first in (True, False):
        with suppress(ValueError):
            readings.append(_read(column, is_day_first=is_day_first))
    if not readings:  # the error must be about the bad row, and not about the wrong order
        return _read(column, is_day_first=_valid_rows(column, True) >= _valid_rows(column, False))
    for row, (one, other) in enumerate(zip(readings[0], readings[-1], strict=True)):
        if one != other:
            advice = "set `columns.dates` to day-first or month-first in the file of --setup"
            raise column.error(row, f"expected a date with one reading, got {shown(column.cells[row])}: {advice}")
    return readings[0]


def _has_two_orders(cell: str) -> bool:
    """Dates with points have the day first everywhere."""
    return re.search(r"(?:^|[\s\[])\d\d?[-/ ]\d\d?[-/ ]", cell) is not None


def _valid_rows(column: Column, is_day_first: bool) -> int:
    count = 0
    for cell in column.cells:
        with suppress(ValueError):
            _moment(cell, is_day_first=is_day_first)
            count += 1
    return count


def _read(column: Column, *, is_day_first: bool) -> list[float]:
    moments = column.read(partial(_moment, is_day_first=is_day_first))
    for row, (before, moment) in enumerate(pairwise(moments), 1):
        if _form(moment) != _form(before):
            got = shown(column.cells[row])
            raise column.error(row, f"expected {_form(before)} as in the rows above, got {got}: use one form")
        if moment.date() == date.min and abs((moment - before).total_seconds()) > HALF_DAY_S:
            got = shown(column.cells[row])
            raise column.error(row, f"expected times of one day, got {got}, which may be past midnight: add the dates")
    return [(it - moments[0]).total_seconds() for it in moments]


def _form(moment: datetime) -> str:
    return f"{'a time' if moment.date() == date.min else 'a date and time'} with{'' if moment.tzinfo else 'out'} a zone"


def _moment(cell: str, *, is_day_first: bool) -> datetime:
    """Return a cell's value. A time without a date is on `date.min`."""
    match = _STAMP.fullmatch(cell.upper()) if len(cell) <= CHARACTERS_MAX else None
    with suppress(ValueError, OverflowError):
        if match and (match["date"] or match["second"]):  # 15:46 may be minutes and seconds
            hour = int(match["hour"])
            if match["half"] and hour <= 12:
                hour = hour % 12 + (12 if match["half"] == "PM" else 0)
            clock = time.fromisoformat(f"{hour:02}:{match['minute']}{match['second'] or ''}{match['offset'] or ''}")
            day = _date(match["date"], is_day_first) if match["date"] else date.min
            return datetime.combine(day, clock, clock.tzinfo or (UTC if match["utc"] else None))
        if "T" in cell:
            return datetime.fromisoformat(cell)
    advice = "correct the row, or save the column with its date and seconds"
    raise ValueError(f"expected a timestamp such as 2024-01-31 18:15:46.680, got {shown(cell)}: {advice}")


@lru_cache(maxsize=64)
def _date(text: str, is_day_first: bool) -> date:
    first, second, third = re.findall(r"\d+|[a-z]{3,}", _WEEKDAY.sub("", text.lower()))
    if first.isdigit() and len(first) == 4:
        year, month, day = first, second, third
    elif second.isalpha() or (is_day_first and first.isdigit()):
        day, month, year = first, second, third
    else:
        month, day, year = first, second, third
    century = 2000 if len(year) == 2 else 0
    return date(century + int(year), MONTHS.index(month[:3]) + 1 if month.isalpha() else int(month), int(day))
