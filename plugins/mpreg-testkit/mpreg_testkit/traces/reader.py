"""Reads the requests of a trace from a CSV file. A row is either understood, or refused with its line."""

import csv
from collections.abc import Sequence
from functools import cache, partial
from itertools import cycle, pairwise, repeat
from pathlib import Path

from mpreg_core import InvalidInputError
from mpreg_core.limits import PRIORITY_MAX
from mpreg_core.text_files import read_text_file
from mpreg_node.config.quantities import parse_quantity
from mpreg_testkit.sim.latency import region_of
from mpreg_testkit.traces.formulas import Term, terms_of
from mpreg_testkit.traces.model import Request
from mpreg_testkit.traces.numbers import decimal_mark, is_number, number
from mpreg_testkit.traces.setup import Setup
from mpreg_testkit.traces.sheet import read_columns, shown
from mpreg_testkit.traces.timestamps import seconds_of

FILE_BYTES_MAX = 128 * 1024 * 1024
DAY_S = 86_400

GAP_DAYS_MAX = 7
"""A longer gap between arrivals, or a higher cost, is taken for a wrong cell."""

EPOCH_S_MAX = 1e11
"""A larger Unix time counts in a smaller unit."""

SERIAL_DAYS = range(40_000, 55_000)
"""The years 2009 to 2050, as a spreadsheet saves a date that has lost its format."""


def read_trace(path: Path, setup: Setup) -> list[Request]:
    """Return at least one request, in the order of arrival. Raises `InvalidInputError`."""
    try:
        text = read_text_file(path, FILE_BYTES_MAX)
        if "\0" in text:
            raise ValueError("expected CSV text, got a binary file: unpack it, or export the sheet as CSV")
        return _Reader(text, setup).requests()
    except OSError as error:
        raise InvalidInputError(f"cannot read the trace: {error.strerror}", where=str(path)) from error
    except (ValueError, csv.Error) as error:
        raise InvalidInputError(str(error), where=str(path)) from error


class _Reader:
    """The columns that a setup names. Each method raises `ValueError`."""

    def __init__(self, text: str, setup: Setup) -> None:
        self._setup, names = setup, setup.columns
        self._arrival, self._cost = terms_of(names.arrival)[0], terms_of(names.cost)
        self._first_item = terms_of(names.first_item) if names.first_item else []
        numeric = [it.column for it in (self._arrival, *self._cost, *self._first_item)] + [names.priority]
        self._columns, delimiter = read_columns(text, [it for it in (*numeric, names.region, names.key) if it])
        self._mark = names.decimal or decimal_mark(
            [self._columns[it] for it in dict.fromkeys(numeric) if it], delimiter
        )
        self._lines = self._columns[self._arrival.column].lines

    def requests(self) -> list[Request]:
        setup, names, columns = self._setup, self._setup.columns, self._columns
        arrivals, costs = self._arrivals(), self._sum(self._cost)
        first_items = self._sum(self._first_item) if self._first_item else costs
        for line, cost_s, first_s in zip(self._lines, costs, first_items, strict=True):
            if cost_s > GAP_DAYS_MAX * DAY_S:
                advice = "correct the row, or give the unit, as in `cost: 1ms * NAME`"
                raise ValueError(f"line {line}: expected a cost below {GAP_DAYS_MAX} days, got {cost_s:g} s: {advice}")
            if round(first_s - cost_s, 9) > 0:
                got = f"{first_s:g} s: correct the row, or the units of the columns"
                raise ValueError(f"line {line}: expected the first item within the cost of {cost_s:g} s, got {got}")
        regions = columns[names.region].read(cache(self._region)) if names.region else repeat("")
        priorities = columns[names.priority].read(self._priority) if names.priority else repeat(0)
        keys = columns[names.key].cells if names.key else repeat("")
        rows = sorted(zip(arrivals, costs, first_items, regions, priorities, keys, strict=False), key=lambda it: it[0])
        callers = cycle(setup.callers or setup.regions)
        return [
            Request(round(arrival_s - rows[0][0], 6), cost_s, first_s, region or next(callers), priority, key)
            for arrival_s, cost_s, first_s, region, priority, key in rows
        ]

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
        return arrivals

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
        if unit_s is None and cell[-1:].isalpha() and (own_s := parse_quantity(cell, "seconds")) is not None:
            return own_s
        if (value := number(cell, self._mark)) < 0:
            raise ValueError(f"expected 0 or more, got {shown(cell)}: correct or remove the row")
        return value if unit_s is None else value * unit_s

    def _region(self, cell: str) -> str:
        known = self._setup.regions
        if not cell or (region := region_of(cell, "region")) not in known:
            got = shown(cell)
            raise ValueError(f"expected one of {', '.join(known)}, got {got}: correct it, or add it to `callers`")
        return region

    def _priority(self, cell: str) -> int:
        value = number(cell or "0", self._mark) if is_number(cell or "0") else None
        if value is None or not value.is_integer() or abs(value) > PRIORITY_MAX:
            expected = f"an integer from {-PRIORITY_MAX} to {PRIORITY_MAX}"
            raise ValueError(f"expected {expected}, got {shown(cell)}: a higher one goes first, and 0 is the default")
        return int(value)
