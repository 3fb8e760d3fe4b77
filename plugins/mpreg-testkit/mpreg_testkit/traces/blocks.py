"""The blocks of prompts, from cells such as `[0, 14, 15]` or `system turn-1`."""

import json
import re

from mpreg_testkit.traces.columns import MISSING, shown

BLOCKS_MAX = 10_000_000
"""A trace with more different blocks is refused. They would take gigabytes."""

_NAME = re.compile(r"""[^\s,;|\[\]"']+""")
_decode = json.JSONDecoder(parse_int=str, parse_float=str).decode


class Blocks:
    """Numbers the blocks of a trace. Two are the same only if all blocks before them are, as in a prefix cache."""

    def __init__(self) -> None:
        self._numbers: dict[tuple[int, str], int] = {}

    def of(self, cell: str) -> tuple[int, ...]:
        """Return the blocks of a prompt. Raises `ValueError`."""
        numbers, last = self._numbers, -1
        blocks = tuple(last := numbers.setdefault((last, name), len(numbers)) for name in _names(cell))
        if len(numbers) > BLOCKS_MAX:
            raise ValueError(f"expected at most {BLOCKS_MAX:,} different blocks, got more: take a part of the trace")
        return blocks


def _names(cell: str) -> list[str]:
    try:
        names = _decode(cell) if cell.startswith("[") else None
    except ValueError, RecursionError:
        names = None
    if names is None:
        names = [] if cell == MISSING else _NAME.findall(cell)
    is_whole = cell.startswith("[") == cell.endswith("]") and "..." not in names  # NumPy abridges a long array
    if not is_whole or cell.startswith("{") or not all(isinstance(it, str) for it in names):
        raise ValueError(f"expected a whole list of block ids such as [0, 14, 15], got {shown(cell)}: correct the row")
    return list(names)
