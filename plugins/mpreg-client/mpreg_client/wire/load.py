"""Reported load: the named numbers by which an instance tells balancers how busy it is."""

import re
from collections.abc import Mapping
from numbers import Real
from typing import Annotated

from msgspec import Meta

from mpreg_core.errors import InvalidInputError
from mpreg_core.limits import LOAD_NAMES_MAX, LOAD_VALUE_MAX

_NAME = r"\A[A-Za-z0-9._-]{1,64}\Z"

type LoadName = Annotated[str, Meta(pattern=_NAME)]
type LoadValue = Annotated[float, Meta(ge=-LOAD_VALUE_MAX, le=LOAD_VALUE_MAX)]
type Load = Annotated[tuple[tuple[LoadName, LoadValue], ...], Meta(max_length=LOAD_NAMES_MAX)]


def checked_load(given: object) -> Load:
    """Return a program's numbers as frames carry them. Raises `InvalidInputError`."""
    if not isinstance(given, Mapping):
        raise InvalidInputError(f'load: expected a dict of numbers, such as {{"queue": 3}}, got {given!r:.80}')
    if len(given) > LOAD_NAMES_MAX:
        raise InvalidInputError(f"load: expected at most {LOAD_NAMES_MAX} numbers, got {len(given)}; report fewer")
    for name, value in given.items():
        if not (isinstance(name, str) and re.match(_NAME, name)):
            expected = "a name of 1 to 64 ASCII letters, digits, `-`, `_` and `.`"
            raise InvalidInputError(f"load: expected {expected}, got {name!r:.80}")
        if not (isinstance(value, Real) and value <= LOAD_VALUE_MAX and not value < -LOAD_VALUE_MAX):
            expected = f"a number from -{LOAD_VALUE_MAX:g} to {LOAD_VALUE_MAX:g}"
            raise InvalidInputError(f"load {name}: expected {expected}, got {value!r:.80}; leave out an unknown one")
    return tuple(sorted((str.__str__(name), float(value)) for name, value in given.items()))
