"""Every promise in `docs/reference/security.md` names a test that keeps it, and each of these tests is there."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/reference/security.md").read_text(encoding="utf-8")
TABLE = re.compile(r"^\|.*\| test \|\n\|[-|]+\|\n((?:\|.*\n)+)", re.MULTILINE)
"""A table whose last column says which test keeps the promise of the row."""


def test_every_promise_names_a_test_that_is_there():
    found = {name for file in ROOT.glob("tests/**/*.py") for name in re.findall(r"def (test_\w+)", file.read_text())}
    rows = [row for table in TABLE.findall(PAGE) for row in table.splitlines()]
    assert len(rows) > 10, "the page has its tables"
    kept = [re.findall(r"`(test_\w+)`", row.split(" | ")[-1]) for row in rows]
    assert [row for row, names in zip(rows, kept, strict=True) if not names] == []
    assert set(re.findall(r"`(test_\w+)`", PAGE)) - found == set()
