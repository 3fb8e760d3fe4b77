"""Text for terminals: plain tables, with control characters escaped."""

import json
import re
import sys
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import zip_longest
from shutil import get_terminal_size
from textwrap import wrap
from typing import Any

# Names and values come from the network. Control characters, bidi controls and lone surrogates are escaped.
_CONTROLS = re.compile("[\x00-\x1f\x7f-\x9f\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")


def clean(text: str) -> str:
    """Return the text with its control characters escaped."""
    return _CONTROLS.sub(_escaped, text)


def _escaped(match: re.Match[str]) -> str:
    code = ord(match[0])
    return f"\\x{code:02x}" if code < 256 else f"\\u{code:04x}"


def to_json(value: Any, *, indent: int | None = None) -> str:
    """Return JSON with its control characters escaped."""
    text = json.dumps(value, indent=indent, ensure_ascii=False)
    steering = "[\x7f-\x9f\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"
    return re.sub(steering, lambda match: f"\\u{ord(match[0]):04x}", text)


def shown(value: object) -> str:
    """A value in words: texts as they are, lists by commas, the rest as JSON."""
    if value is None or value == "" or value == []:
        return "-"
    if isinstance(value, str):
        return value
    if isinstance(value, list | tuple) and all(isinstance(item, str) for item in value):
        return ", ".join(value)
    return to_json(value)


FOLDED_LEAST = 16
"""Characters a line that a column of long texts keeps."""


def table(columns: Sequence[str], rows: Iterable[Sequence[object]], *, fold: Collection[str] = ()) -> str:
    """Rows below the names of their columns. On a terminal the texts in the columns `fold` fold to its width."""
    return _laid_out([columns, *rows], [place for place, name in enumerate(columns) if name in fold])


def facts(pairs: Mapping[str, object]) -> str:
    """One thing's properties, a line each."""
    return _laid_out(list(pairs.items()), [1])


def _laid_out(rows: Sequence[Sequence[object]], folding: Sequence[int]) -> str:
    cells = [[clean(shown(value)) for value in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    if sys.stdout.isatty():
        spare = get_terminal_size().columns - 2 * (len(widths) - 1)
        while sum(widths) > spare and any(widths[place] > FOLDED_LEAST for place in folding):
            widths[max(folding, key=widths.__getitem__)] -= 1
    lines = []
    for row in cells:
        folded = [wrap(text, width, break_on_hyphens=False) for text, width in zip(row, widths, strict=True)]
        for line in zip_longest(*folded, fillvalue=""):
            lines.append("  ".join(map(str.ljust, line, widths, strict=True)).rstrip())
    return "\n".join(lines)
