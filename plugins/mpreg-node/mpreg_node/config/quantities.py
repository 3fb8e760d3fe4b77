"""Numbers as people write them: `500_000`, durations such as `1m30s`, and sizes such as `256MiB`.

The name of a key says which unit its plain number has, so the options of every plugin accept units. A field whose name
does not say it has `Meta(extra={"unit": "seconds"})`, with one of `UNITS`, or None for no unit.
"""

import re
from collections.abc import Mapping
from fractions import Fraction
from types import NoneType, UnionType
from typing import Annotated, Any, Union, get_args, get_origin

from msgspec import Meta

BYTES = "bytes"

_SECONDS_OF = {
    spelling: Fraction(seconds)
    for seconds, spellings in (
        ("1e-9", "ns"),
        ("1e-6", "us \N{MICRO SIGN}s \N{GREEK SMALL LETTER MU}s"),
        ("1e-3", "ms msec millisecond milliseconds"),
        ("1", "s sec secs second seconds"),
        ("60", "m min mins minute minutes"),
        ("3600", "h hr hrs hour hours"),
        ("86400", "d day days"),
        ("604800", "w week weeks"),
    )
    for spelling in spellings.split()
}
_BYTES_OF = {"b": 1, "byte": 1, "bytes": 1} | {
    f"{prefix}{suffix}": base**power
    for power, prefix in enumerate("kmgt", 1)
    for suffix, base in (("b", 1000), ("ib", 1024), ("i", 1024))
}

UNITS = ("milliseconds", "seconds", "minutes", "hours", "days", BYTES)

_UNIT_OF_NAME = (
    (BYTES, r"bytes|(?:message|body|payload|frame|packet|buffer|chunk|segment|file)_size"),
    ("milliseconds", r"ms|millis|milliseconds"),
    ("seconds", r"s|secs?|seconds"),
    ("minutes", r"minutes"),
    ("hours", r"hours"),
    ("days", r"days"),
    (None, r"ns|us|[kmg]i?b|count|mult|multiplier|factor|ratio|rounds|ticks|per"),
    ("seconds", r"interval|timeout|time|ttl|age|delay|expiry|period|duration|deadline|pause"),
)
"""Unit and the words of a name that mean it. The first match counts."""

_TIME_IF_FLOAT = r"after|every|wait|window|lease|grace|backoff|within|for|deviation|estimate"
"""An integer with such a name is a count: `eject_after`."""

_AMOUNT = r"(?:[0-9]+(?:_[0-9]+)*(?:\.[0-9]*)?|\.[0-9]+)"
_PLAIN = re.compile(rf"[-+]?(?!0[0-9]){_AMOUNT}(?:[eE][-+]?[0-9]{{1,3}})?")  # 010 is 8 in YAML 1.1
_TERM = re.compile(rf"({_AMOUNT})\s*([^\W\d_]+)\s*")
_CHARACTERS_MAX = 64


def unit_of(name: str, kind: Any) -> str | None:
    """Return the unit of the plain number of the key `name` with this type, or None."""
    if get_origin(kind) in (Union, UnionType):
        members = [arg for arg in get_args(kind) if arg is not NoneType]
        return unit_of(name, members[0]) if len(members) == 1 else None
    if get_origin(kind) is Annotated:
        kind, *metas = get_args(kind)
        for meta in metas:
            if isinstance(meta, Meta) and "unit" in (meta.extra or {}):
                return next((unit for unit in UNITS if unit == (meta.extra or {})["unit"]), None)
        return unit_of(name, kind)
    if kind not in (int, float):
        return None
    for unit, words in (*_UNIT_OF_NAME, *([("seconds", _TIME_IF_FLOAT)] if kind is float else [])):
        if re.search(rf"(?:^|[_-])(?:{words})(?:[_-]|$)", name):
            return unit
    return None


def parse_quantity(text: str, unit: str | None) -> int | float | None:
    """Return the number that a text means in `unit`, or None if it is no number of that unit."""
    if len(text) > _CHARACTERS_MAX:
        return None
    if _PLAIN.fullmatch(text):
        amount = Fraction(text.replace("_", ""))
    else:
        terms = _TERM.findall(text)
        factors = _BYTES_OF if unit == BYTES else _SECONDS_OF
        if unit is None or not terms or _TERM.sub("", text) or (unit == BYTES and len(terms) > 1):
            return None
        if any(word == "M" or word.lower() not in factors for _, word in terms):  # M is also a month
            return None
        amount = sum(Fraction(number.replace("_", "")) * factors[word.lower()] for number, word in terms) / Fraction(
            factors[unit]
        )
        amount = Fraction(round(amount)) if unit == BYTES else amount
    if abs(amount) > 10**300:
        return None
    return int(amount) if amount.denominator == 1 else float(amount)


def with_plain_numbers(types_of: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
    """Return options with each duration or size as its plain number."""
    units = {name: unit_of(name, types_of.get(name)) for name, value in options.items() if isinstance(value, str)}
    numbers = {name: parse_quantity(options[name], unit) for name, unit in units.items() if unit is not None}
    return {**options, **{name: number for name, number in numbers.items() if number is not None}}


def advice(text: str, unit: str | None) -> str:
    """Return the end of the error message about a text that `parse_quantity` does not understand."""
    if re.fullmatch(r"[-+]?[0-9]+(?:[,.' ][0-9]+)*,[0-9]+\s*\w*", text):
        return ": a comma is ambiguous, so write 1.5 or 1_500"
    if re.fullmatch(r"0[0-9]+", text):
        return ": a leading zero may mean octal, so remove it"
    if unit == BYTES:
        return ": write bytes, or a size such as 64KiB, 256MiB or 1GB"
    if unit is not None:
        return f": write {unit}, or a duration such as 500ms, 30s or 1m30s"
    return ": this key has no unit" if _TERM.fullmatch(text) else ""


def plain_bound(bound: float) -> float:
    """60 for 60.0: `Annotated` keeps whichever of two equal bounds a process saw first."""
    return int(bound) if float(bound).is_integer() and abs(bound) < 1e15 else bound
