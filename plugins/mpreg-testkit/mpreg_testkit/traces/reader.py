"""Reads the requests of a trace from CSV or JSON Lines. A row is understood, or reported with its line."""

import csv
from collections.abc import Callable, Sequence
from functools import cache, partial
from itertools import cycle, pairwise, repeat
from math import isnan, nan
from pathlib import Path

from mpreg_core import InvalidInputError
from mpreg_core.limits import PRIORITY_MAX
from mpreg_node.config.quantities import parse_quantity
from mpreg_testkit.sim.latency import region_of
from mpreg_testkit.traces.columns import MISSING, shown
from mpreg_testkit.traces.files import text_of
from mpreg_testkit.traces.formulas import Term, differences_of, terms_of
from mpreg_testkit.traces.json_lines import is_json, read_fields
from mpreg_testkit.traces.model import Request
from mpreg_testkit.traces.numbers import Mark, decimal_mark, is_number, number
from mpreg_testkit.traces.setup import Setup
from mpreg_testkit.traces.sheet import read_columns
from mpreg_testkit.traces.timestamps import seconds_of

DAY_S = 86_400

GAP_DAYS_MAX = 7
"""A longer gap between arrivals, or a higher cost, is taken for a wrong cell."""

EPOCH_S_MAX = 1e11
"""A larger Unix time counts in a smaller unit."""

SERIAL_DAYS = range(40_000, 55_000)
"""The years 2009 to 2050, as a spreadsheet saves a date that has lost its format."""


def read_trace(path: Path, setup: Setup, warn: Callable[[str], None] = lambda text: None) -> list[Request]:
    """Return at least one request, in the order of arrival. Raises `InvalidInputError`."""
    try:
        return _Reader(text_of(path), setup, warn).requests()
    except OSError as error:
        raise InvalidInputError(f"cannot read the trace: {error.strerror}", where=str(path)) from error
    except (ValueError, csv.Error) as error:
        raise InvalidInputError(str(error), where=str(path)) from error


class _Reader:
    """The columns that a setup names. Each method raises `ValueError`."""

    def __init__(self, text: str, setup: Setup, warn: Callable[[str], None]) -> None:
        self._setup, names = setup, setup.columns
        readings, self._cost = differences_of(names.arrival), terms_of(names.cost)
        self._first_item = terms_of(names.first_item) if names.first_item else []
        numeric = _named(*self._cost, *self._first_item, names.priority)
        choices = [_named(*it, *numeric, names.region, names.key) for it in readings]
        self._columns, delimiter = (read_fields(text, choices), "") if is_json(text) else read_columns(text, choices)
        self._arrival, *self._earlier = next(it for it in readings if self._columns.keys() >= set(_named(*it)))
        self._leave_out_missing(warn)
        numbers = [self._columns[it] for it in _named(self._arrival, *self._earlier, *numeric)]
        self._mark: Mark = (names.decimal or decimal_mark(numbers, delimiter)) if delimiter else "point"
        self._lines = self._columns[self._arrival.column].lines

    def requests(self) -> list[Request]:
        setup, names, columns = self._setup, self._setup.columns, self._columns
        arrivals, costs = self._arrivals(), self._sum(self._cost)
        first_items = self._sum_or(self._first_item, costs)
        self._check_within_days(costs, "a cost", "cost: 1ms * NAME")
        for line, cost_s, first_s in zip(self._lines, costs, first_items, strict=True):
            if round(first_s - cost_s, 9) > 0:
                got = f"{first_s:g} s: correct the row, or the units of the columns"
                raise ValueError(f"line {line}: expected the first item within the cost of {cost_s:g} s, got {got}")
        regions = columns[names.region].read(cache(self._region)) if names.region else repeat("")
        priorities = columns[names.priority].read(self._priority) if names.priority else repeat(0)
        keys = columns[names.key].read(_text) if names.key else repeat("")
        rows = sorted(zip(arrivals, costs, first_items, regions, priorities, keys, strict=False), key=lambda it: it[0])
        callers = cycle(setup.callers or setup.regions)
        return [
            Request(round(arrival_s - rows[0][0], 6), cost_s, first_s, region or next(callers), priority, key)
            for arrival_s, cost_s, first_s, region, priority, key in rows
        ]

    def _leave_out_missing(self, warn: Callable[[str], None]) -> None:
        """A log has no time for a request that reached no instance."""
        needed = [self._columns[it] for it in _named(self._arrival, *self._earlier, *self._cost)]
        are_kept = [MISSING not in row for row in zip(*(it.cells for it in needed), strict=True)]
        if all(are_kept):
            return
        row = are_kept.index(False)
        column = next(it for it in needed if it.cells[row] == MISSING)
        if not any(are_kept):
            raise column.error(row, "expected a row with an arrival and a cost, got none: name other columns")
        first = f"the first is in line {column.lines[row]}, column {column.name}"
        warn(
            f"{are_kept.count(False):,} of {len(are_kept):,} rows lack an arrival or a cost, and are left out; {first}"
        )
        self._columns = {name: it.only(are_kept) for name, it in self._columns.items()}

    def _check_within_days(self, times: Sequence[float], what: str, example: str) -> None:
        for line, time_s in zip(self._lines, times, strict=True):
            if time_s > GAP_DAYS_MAX * DAY_S:
                advice = f"correct the row, or give the unit, as in `{example}`"
                raise ValueError(f"line {line}: expected {what} below {GAP_DAYS_MAX} days, got {time_s:g} s: {advice}")

    def _arrivals(self) -> list[float]:
        column, unit_s = self._columns[self._arrival.column], self._arrival.unit_s
        if 2 * sum(map(is_number, column.cells)) < len(column.cells):
            arrivals = seconds_of(column, self._setup.columns.dates)
        else:
            arrivals = column.read(lambda cell: number(cell, self._mark) * (unit_s or 1.0))
            first, last = min(arrivals), max(arrivals)
            may_be_days = int(first) in SERIAL_DAYS and last - first < 31
            if unit_s is None and (may_be_days or first > EPOCH_S_MAX):
                advice = f"give the unit, as in `arrival: 1{'d' if may_be_days else 'ms'} * {column.name}`"
                raise column.error(
                    0, f"expected seconds, got {shown(column.cells[0])}, which looks unlike them: {advice}"
                )
        order = sorted(range(len(arrivals)), key=arrivals.__getitem__)
        for place, (before, after) in enumerate(pairwise(order), 1):
            if arrivals[after] - arrivals[before] > GAP_DAYS_MAX * DAY_S:
                row = before if 2 * place < len(order) else after
                got = f"{shown(column.cells[row])}: correct the row, or the unit of the column"
                raise column.error(row, f"expected an arrival within {GAP_DAYS_MAX} days of the others, got {got}")
        if not self._earlier:
            return arrivals
        durations = self._sum(self._earlier)
        self._check_within_days(durations, "a duration", "arrival: END - 1ms * NAME")
        return [end_s - it for end_s, it in zip(arrivals, durations, strict=True)]

    def _sum_or(self, terms: Sequence[Term], defaults: list[float]) -> list[float]:
        """Return a time that a setup or a row need not have."""
        if not terms:
            return defaults
        return [default if isnan(it) else it for it, default in zip(self._sum(terms), defaults, strict=True)]

    def _sum(self, terms: Sequence[Term]) -> list[float]:
        parts = [
            self._columns[it.column].read(partial(self._duration_s, it.unit_s))
            if it.column
            else [it.unit_s or 0.0] * len(self._lines)
            for it in terms
        ]
        return [sum(row) for row in zip(*parts, strict=True)]

    def _duration_s(self, unit_s: float | None, cell: str) -> float:
        """A cell may bring its own unit, as in `120ms`, if its column has none."""
        if cell == MISSING:
            return nan
        if unit_s is None and cell[-1:].isalpha() and (own_s := parse_quantity(cell, "seconds")) is not None:
            return own_s
        if (value := number(cell, self._mark)) < 0:
            raise ValueError(f"expected 0 or more, got {shown(cell)}: correct or remove the row")
        return value if unit_s is None else value * unit_s

    def _region(self, cell: str) -> str:
        if cell == MISSING:
            return ""
        known = self._setup.regions
        if not cell or (region := region_of(cell, "region")) not in known:
            got = shown(cell)
            raise ValueError(f"expected one of {', '.join(known)}, got {got}: correct it, or add it to `callers`")
        return region

    def _priority(self, cell: str) -> int:
        cell = _text(cell) or "0"
        value = number(cell, self._mark) if is_number(cell) else None
        if value is None or not value.is_integer() or abs(value) > PRIORITY_MAX:
            expected = f"an integer from {-PRIORITY_MAX} to {PRIORITY_MAX}"
            raise ValueError(f"expected {expected}, got {shown(cell)}: a higher one goes first, and 0 is the default")
        return int(value)


def _named(*parts: Term | str) -> list[str]:
    """Return the names of the columns, each once."""
    return [name for name in dict.fromkeys(it if isinstance(it, str) else it.column for it in parts) if name]


def _text(cell: str) -> str:
    return "" if cell == MISSING else cell
