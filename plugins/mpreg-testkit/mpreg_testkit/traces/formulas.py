"""A time as a weighted sum of columns, such as `0.2ms * prompt + 8ms * tokens + 20ms`, or as a difference."""

import re
from contextlib import suppress
from typing import NamedTuple

from mpreg_node.config.quantities import parse_quantity

_UNIT_IN_NAME = re.compile(
    r"(?:^|[\W_])(ns|[uµμ]s|ms|msec|millis|micros|nanos|s|secs?|seconds|minutes|hours)(?:econds)?\W*$", re.IGNORECASE
)
_SHORT_UNITS = {"millis": "ms", "micros": "us", "nanos": "ns"}
_MINUS = "[-\N{MINUS SIGN}\N{EN DASH}]"


class Term(NamedTuple):
    """A `column` times `unit_s`, or a constant if it has no column. `unit_s` is None if nothing names a unit."""

    column: str
    unit_s: float | None

    def __str__(self) -> str:
        unit_s = 1.0 if self.unit_s is None else self.unit_s
        unit = f"{unit_s:g}s" if unit_s >= 1 else f"{unit_s * 1000:g}ms"
        return f"{unit} * {self.column}" if self.column else unit


def terms_of(formula: str) -> list[Term]:
    """Parse a sum. A column without a factor has the unit at the end of its name. Raises `ValueError`."""
    return [_term(text, formula) for text in formula.split("+")]


def differences_of(formula: str) -> list[list[Term]]:
    """Return the readings of an arrival: each has a column, and the terms to subtract from it. Raises `ValueError`.

    A column's name may contain a minus sign, so the file decides. The last reading is the likeliest.
    """
    readings: list[list[Term]] = []
    spaced = re.split(rf"\s{_MINUS}\s", formula)
    for parts in ([formula], re.split(_MINUS, formula), spaced):
        with suppress(ValueError):
            terms = [_term(it, formula) for it in parts]
            if terms[0].column and terms[0].unit_s != 0 and "+" not in formula:
                readings.append(terms)
    if not readings:
        expected = "a column for `arrival`, as in `time`, `1ms * time` or `end - duration`"
        raise ValueError(f"expected {expected}, got {formula!r:.80}")
    return readings


def _term(text: str, formula: str) -> Term:
    factors = [(it.strip(), parse_quantity(it.strip(), "seconds")) for it in text.split("*")]
    names = [name for name, value in factors if value is None]
    units = [value for _, value in factors if value is not None]
    if len(names) > 1 or len(units) > 1 or "" in names or any(it < 0 for it in units):
        raise ValueError(f"expected a column, or a sum such as `8ms * tokens + 20ms`, got {formula!r:.80}")
    name = names[0] if names else ""
    return Term(name, units[0] if units else _unit_in(name))


def _unit_in(name: str) -> float | None:
    """Return the unit of `took_ms`, `tookMs` or `Took (ms)`."""
    match = _UNIT_IN_NAME.search(re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name))
    unit = match[1].lower() if match else ""
    return parse_quantity(f"1{_SHORT_UNITS.get(unit, unit)}", "seconds") if unit else None
