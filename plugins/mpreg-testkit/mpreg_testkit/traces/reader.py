"""Reads the requests of a trace from CSV or JSON Lines. A row is understood, or reported with its line."""

import csv
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, partial
from itertools import cycle, pairwise
from math import isnan, nan
from pathlib import Path

from mpreg_core import InvalidInputError
from mpreg_core.limits import NAME_CHARACTERS_MAX, PRIORITY_MAX
from mpreg_node.config.quantities import parse_quantity
from mpreg_testkit.sim.latency import region_of
from mpreg_testkit.traces.blocks import Blocks
from mpreg_testkit.traces.columns import MISSING, shown
from mpreg_testkit.traces.envelopes import envelope_of
from mpreg_testkit.traces.files import text_of
from mpreg_testkit.traces.formulas import Term, differences_of, terms_of
from mpreg_testkit.traces.json_lines import is_json, read_fields
from mpreg_testkit.traces.model import Pairs, Request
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
        self._first_item, self._prefill = (terms_of(it) if it else [] for it in (names.first_item, names.prefill))
        numeric = _named(*self._cost, *self._first_item, *self._prefill, names.priority)
        texts = (names.region, names.key, names.caller, names.prefixes, names.group)
        choices = [_named(*it, *numeric, *texts, *names.headers.values(), *names.tags.values()) for it in readings]
        self._columns, delimiter = (read_fields(text, choices), "") if is_json(text) else read_columns(text, choices)
        self._arrival, *self._earlier = next(it for it in readings if self._columns.keys() >= set(_named(*it)))
        self._leave_out_missing(warn)
        numbers = [self._columns[it] for it in _named(self._arrival, *self._earlier, *numeric) if it != names.prefixes]
        self._mark: Mark = (names.decimal or decimal_mark(numbers, delimiter)) if delimiter else "point"
        self._lines = self._columns[self._arrival.column].lines
        self._prefixes: list[tuple[int, ...]] = self._optional(names.prefixes, Blocks().of, ())

    def requests(self) -> list[Request]:
        setup, names = self._setup, self._setup.columns
        arrivals, costs = self._arrivals(), self._sum(self._cost)
        self._check_within_days(costs, "a cost", "cost: 1ms * NAME")
        first_items = self._part(self._first_item, "the first item", costs, "the cost")
        prefills = self._part(self._prefill, "the prefill", first_items, "the first item's time")
        rows = list(
            map(
                Request,
                arrivals,
                costs,
                first_items,
                self._optional(names.region, cache(self._region), ""),
                self._optional(names.priority, self._priority, 0),
                self._optional(names.key, _text, ""),
                self._optional(names.caller, _caller, ""),
                self._pairs(names.headers),
                self._pairs(names.tags),
                self._prefixes,
                (it if blocks else 0.0 for it, blocks in zip(prefills, self._prefixes, strict=True)),
                self._optional(names.group, lambda cell: cell or MISSING, ""),
                strict=False,
            )
        )
        if names.headers or names.tags:
            self._check_envelopes(rows)
        rows.sort(key=lambda it: it.arrival_s)
        callers, first_s = cycle(setup.callers or setup.regions), rows[0].arrival_s
        return [
            it._replace(arrival_s=round(it.arrival_s - first_s, 6), region=it.region or next(callers)) for it in rows
        ]

    def _optional[T](self, name: str, parse: Callable[[str], T], default: T) -> list[T]:
        return self._columns[name].read(parse) if name else [default] * len(self._lines)

    def _pairs(self, names: Mapping[str, str]) -> Iterator[Pairs]:
        """Yield the headers or the tags of each row, without those that have no value."""
        columns = {name: self._columns[column].cells for name, column in names.items()}
        for row in range(len(self._lines)):
            yield tuple((name, cells[row]) for name, cells in columns.items() if _text(cells[row]))

    def _check_envelopes(self, requests: Sequence[Request]) -> None:
        for line, request in zip(self._lines, requests, strict=True):
            try:
                envelope_of(request)
            except InvalidInputError as error:
                raise ValueError(f"line {line}: {error}") from None

    def _leave_out_missing(self, warn: Callable[[str], None]) -> None:
        """A log has no time for a request that reached no instance."""
        names = _named(
            self._arrival, *self._earlier, *(it for it in self._cost if it.column != self._setup.columns.prefixes)
        )
        needed = [self._columns[it] for it in names]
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

    def _part(self, terms: Sequence[Term], what: str, wholes: list[float], whole: str) -> list[float]:
        """Return a part of each of the `wholes`. It is all of it, if the setup or the row does not say."""
        if not terms:
            return wholes
        parts = [whole_s if isnan(it) else it for it, whole_s in zip(self._sum(terms), wholes, strict=True)]
        for line, part_s, whole_s in zip(self._lines, parts, wholes, strict=True):
            if round(part_s - whole_s, 9) > 0:
                got = f"{part_s:g} s: correct the row, or the units of the columns"
                raise ValueError(f"line {line}: expected {what} within {whole} of {whole_s:g} s, got {got}")
        return parts

    def _sum(self, terms: Sequence[Term]) -> list[float]:
        return [sum(row) for row in zip(*map(self._times, terms), strict=True)]

    def _times(self, term: Term) -> list[float]:
        if not term.column:
            return [term.unit_s or 0.0] * len(self._lines)
        if term.column == self._setup.columns.prefixes:
            return [len(it) * (1.0 if term.unit_s is None else term.unit_s) for it in self._prefixes]
        return self._columns[term.column].read(partial(self._duration_s, term.unit_s))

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


def _caller(cell: str) -> str:
    if len(cell) > NAME_CHARACTERS_MAX:
        raise ValueError(f"expected a name of at most {NAME_CHARACTERS_MAX} characters, got {len(cell)}: shorten it")
    return _text(cell)
