"""The numbers in `docs/reference/limits.md` are those of `mpreg_core/limits.py`."""

import re
from pathlib import Path

from mpreg_core import limits

PAGE = (Path(__file__).resolve().parents[2] / "docs/reference/limits.md").read_text(encoding="utf-8")
ROWS = re.findall(r"^\|[^|]+\| ([^|]+) \|[^|]+\| `([A-Z_]+)` \|$", PAGE, re.MULTILINE)
"""The value and the name of each limit."""

UNITS = {"": 1, "bytes": 1, "KiB": 2**10, "MiB": 2**20, "s": 1, "minutes": 60, "hours": 3600, "days": 86_400}


def as_in_code(value: str, name: str) -> float:
    number, _, unit = value.partition(" ")
    per_second = 10**9 if name.endswith("_NS") else 1000 if "_MS_" in name else 1
    return float(number.replace(",", "")) * UNITS[unit] * per_second


def test_each_limit_on_the_page_has_the_value_of_the_code():
    assert len(ROWS) > 40
    assert {name: as_in_code(value, name) for value, name in ROWS} == {name: getattr(limits, name) for _, name in ROWS}


def test_each_limit_that_refuses_a_call_is_on_the_page():
    source = Path(limits.__file__).read_text(encoding="utf-8")
    refusing = set(re.findall(r'^(\w+) = .*\n"""Refused:', source, re.MULTILINE))
    assert refusing
    assert refusing - {name for _, name in ROWS} == set()
