"""Finds named columns in JSON Lines. A field of an inner object has a name such as `usage.tokens`."""

import json
import re
from collections.abc import Iterator, Mapping
from functools import lru_cache
from itertools import chain, islice

from mpreg_testkit.sim.csv_rows import lines_of
from mpreg_testkit.traces.columns import MISSING, Choices, Column, Header, folded, shown

HEAD_LINES = 30
"""So many lines decide whether a text is JSON Lines."""

OTHER_NAMES_MAX = 50
"""The error about a missing column shows some of the fields that were not asked for."""

NAME_CHARACTERS_MAX = 1_000
"""An inner object with a longer name is one value. Each of its fields would repeat that name."""

_decode = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=str).decode
_DOCUMENT = re.compile(r'\s*+(?:\[\s*+\{|\{ *+\n)\s*+"')


def is_json(text: str) -> bool:
    """True if most of the first lines begin an object, or if the text begins like an indented object or an array."""
    head = [it.startswith("{") for _, it in islice(_filled_lines(text), HEAD_LINES)]
    return 2 * sum(head) > len(head) or _DOCUMENT.match(text) is not None


def read_fields(text: str, choices: Choices) -> dict[str, Column]:
    """Return the columns of a choice. An absent field is an empty cell. Raises `ValueError`, which names the line."""
    if _DOCUMENT.match(text):
        advice = "convert it, as with `jq -c '.[]'`"
        raise ValueError(f"expected JSON Lines, with a request in each line, got one JSON document: {advice}")
    wanted, fold = set(map(folded, chain(*choices))), lru_cache(maxsize=1024)(folded)
    found: dict[str, dict[int, str]] = {}
    others: dict[str, None] = {}
    lines: list[int] = []
    for line, written in _filled_lines(text):
        lines.append(line)
        try:
            for name, value in _fields(_object(written)):
                if fold(name) in wanted:
                    found.setdefault(name, {})[line] = _cell(value)
                elif len(others) < OTHER_NAMES_MAX:
                    others[name] = None
        except ValueError, RecursionError:
            got = f"{shown(written)}: correct or remove the line"
            raise ValueError(f"line {line}: expected one whole JSON object, got {got}") from None
    header = Header(lines[0], [*found, *others])
    cells = {name: found[header.names[at]] for name, at in header.choose(choices).items()}
    return {name: Column(name, [it.get(line, "") for line in lines], lines) for name, it in cells.items()}


def _filled_lines(text: str) -> Iterator[tuple[int, str]]:
    stripped = enumerate(map(str.strip, lines_of(text)), 1)
    return ((line, it) for line, it in stripped if it and not it.startswith("#"))


def _object(written: str) -> dict[str, object]:
    if not isinstance(value := _decode(written), dict):
        raise ValueError(written)
    return value


def _fields(values: Mapping[str, object], prefix: str = "") -> Iterator[tuple[str, object]]:
    for key, value in values.items():
        name = prefix + key
        if isinstance(value, dict) and len(name) <= NAME_CHARACTERS_MAX:
            yield from _fields(value, f"{name}.")
        else:
            yield name, value


def _cell(value: object) -> str:
    """A number is a string here already. JSON can spell half of a surrogate pair, which nothing else can encode."""
    if isinstance(value, str):
        return value.strip().encode(errors="backslashreplace").decode()
    return MISSING if value is None else json.dumps(value)
