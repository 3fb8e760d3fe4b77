"""People search a log for the names of events. So each line has one, and the pages list it."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PACKAGES = ("mpreg_core", "plugins/*/mpreg_*")
WRITES = re.compile(r"(_?log(ger)?|logging\.getLogger\(.*\))\.(debug|info|warning|error|exception|critical|log)")


def sources() -> Iterator[tuple[str, str]]:
    for pattern in PACKAGES:
        for path in sorted(ROOT.glob(f"{pattern}/**/*.py")):
            if "log" in (text := path.read_text(encoding="utf-8")):
                yield str(path.relative_to(ROOT)), text


@pytest.mark.slow
def test_each_line_of_the_log_has_an_event():
    calls = [
        (f"{path}:{call.lineno}", call)
        for path, text in sources()
        for call in ast.walk(ast.parse(text))
        if isinstance(call, ast.Call) and WRITES.fullmatch(ast.unparse(call.func))
    ]
    assert len(calls) > 40
    assert [place for place, call in calls if not any(each.arg == "extra" for each in call.keywords)] == []


def test_the_page_lists_the_events_that_are_only_in_the_log():
    written = {name for _, text in sources() for name in re.findall(r'\{"event": "([A-Z]\w+)"', text)}
    page = (ROOT / "docs" / "reference" / "monitoring.md").read_text(encoding="utf-8")
    table = page.partition("These events are only in the log:\n\n")[2].partition("\n\n")[0]
    assert set(re.findall(r"`(\w+)`", table)) == written
