"""The model names functions that exist, and its runner accepts only a whole search. These tests need no checker."""

import pkgutil
import re
import runpy
from pathlib import Path
from types import SimpleNamespace

import pytest

check = SimpleNamespace(**runpy.run_path(str(Path(__file__).with_name("check.py"))))
TEXT = check.MODEL.read_text()

WHOLE = """reached: rejection
Full statespace search for:
State-vector 156 byte, depth reached 50, errors: 0
   195873 states, stored
"""
FAULT = "pan:1: assertion violated agreement (at depth 61)\n" + WHOLE.replace("errors: 0", "errors: 1")


def test_each_function_that_the_model_names_exists():
    names = set(re.findall(r"`([a-z_]+(?:\.\w+)+)`", TEXT))
    assert len(names) > 40
    for name in sorted(names):
        pkgutil.resolve_name(f"mpreg_consensus_quorum.{name}")


def test_each_rule_and_each_situation_of_the_model_has_a_search():
    assert set(re.findall(r"WITHOUT_(\w+)", TEXT)) == {each.without for each in check.SEARCHES} - {""}
    assert set(re.findall(r'"reached: (.+?)\\n"', TEXT)) == {name for each in check.SEARCHES for name in each.reaches}


@pytest.mark.parametrize(
    ("output", "breaks", "passes"),
    [
        (WHOLE, "", True),
        ("error: max search depth too small\n" + WHOLE, "", False),
        ("pan: reached -DMEMLIM bound\nWarning: Search not completed\n" + WHOLE, "", False),
        (WHOLE.replace("Full statespace", "Bit statespace"), "", False),
        (WHOLE.replace("Full statespace", "Hash-Compact 4"), "", False),
        (WHOLE.replace("reached: rejection", ""), "", False),
        ("", "", False),
        (FAULT, "", False),
        (FAULT, "agreement", True),
        (FAULT, "survival", False),
        (WHOLE, "agreement", False),
    ],
    ids=range(11),
)
def test_only_a_whole_search_with_the_expected_result_passes(output, breaks, passes):
    search = check.Search("any", check.Bounds(), reaches=("rejection",), breaks=breaks)
    assert (not check.complaint(search, check.parse(output))) is passes


def test_without_the_checker_each_search_is_skipped_by_name(monkeypatch, capsys):
    monkeypatch.setenv("PATH", "/nonexistent")
    assert check.main([]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert [line.partition(": needs spin")[0] for line in lines] == [f"SKIPPED {each.name}" for each in check.SEARCHES]
