"""`make benchmarks` writes what was measured, and only that."""

import importlib
import sys
from pathlib import Path

import pytest

FOLDER = Path(__file__).parents[2] / "contrib" / "benchmarks"
PAGE = "before\n<!-- table echo -->\nold\n<!-- end -->\nafter\n"
PLAN = """
headlines = []
versions.peer = "{version}"
tables.echo = {{commands = ["echo.py {values}"], runs = 3, columns.it = "Peer {{peer}}", rows.rate = "a second"}}
"""
SCRIPT = """
import sys
from published.recording import record
for value in sys.argv[1:]:
    record("rate", "it", float(value))
"""


@pytest.fixture
def publish(monkeypatch):
    monkeypatch.syspath_prepend(FOLDER)
    return importlib.import_module("publish")


@pytest.fixture
def run(publish, tmp_path, monkeypatch):
    def run(values, version="echo v1.2.3"):
        files = {"page": PAGE, "plan": PLAN.format(values=values, version=version), "results": "{}", "echo.py": SCRIPT}
        for name, text in files.items():
            (tmp_path / name).write_text(text)
        publish.main()

    monkeypatch.setenv("PYTHONPATH", str(FOLDER))
    monkeypatch.setattr(sys, "argv", ["publish.py"])
    monkeypatch.setattr(publish, "FOLDER", tmp_path)
    monkeypatch.setattr(publish, "PLAN", tmp_path / "plan")
    monkeypatch.setattr(publish, "RESULTS", tmp_path / "results")
    monkeypatch.setattr(publish, "PAGES", [tmp_path / "page"])
    return run


def test_the_pages_have_the_stored_figures(publish):
    plan, results = publish.read()
    pages = "".join(page.read_text(encoding="utf-8") for page in publish.PAGES)
    assert [name for name in plan.tables if name not in results or f"<!-- table {name} -->" not in pages] == []
    assert publish.filled(pages, plan, results) == pages, "run `make benchmarks ARGS=--no-run`"


def test_a_table_gets_the_median_the_range_the_version_and_the_command(run, tmp_path):
    run("1234567 0.0456 13140")
    table = "| measure | Peer 1.2.3 |\n|---|---|\n| a second | 13,100 (0.046\N{EN DASH}1,230,000) |"
    written = f"\n{table}\n\n3 runs, by `echo.py 1234567 0.0456 13140`.\n"
    assert (tmp_path / "page").read_text(encoding="utf-8") == PAGE.replace("old", written)


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (["1 2"], "expected 3 runs of 'rate' for it, got 2"),
        (["1 2 3 x"], "has ended with 1"),
        (["1 2 3", "no-such-peer"], "expected the version of peer"),
    ],
)
def test_an_incomplete_measurement_changes_nothing(run, tmp_path, arguments, problem):
    with pytest.raises(SystemExit, match=problem):
        run(*arguments)
    assert ((tmp_path / "page").read_text(), (tmp_path / "results").read_text()) == (PAGE, "{}")
