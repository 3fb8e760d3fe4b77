"""No bound loses anything in silence: each one in a `limits` module says what happens when it is crossed."""

import ast
import re
from itertools import pairwise
from pathlib import Path

import pytest

from mpreg_admin_http.metrics.zeros import LABELLED
from mpreg_node.features.operations import kinds
from mpreg_node.features.operations.overflows import COUNTER, LOST

ROOT = Path(__file__).parents[2]
PACKAGES = ("mpreg_core", "plugins/*/mpreg_*", "contrib/mpreg")
CLASS = re.compile(r"Refused: \S|Harmless: \S|No bound\b.*: \S|Finding `(?P<kind>\w+)`")
HOW = (
    "put a docstring under each, which begins with 'Refused: ', 'Finding `kind`', 'Harmless: ' or 'No bound: '; "
    "see the top of mpreg_core/limits.py"
)


def sources(name):
    return [path.read_text(encoding="utf-8") for each in PACKAGES for path in sorted(ROOT.glob(f"{each}/**/{name}"))]


def bounds(source):
    """Name -> the docstring under it; empty if there is none."""
    found = {}
    for statement, below in pairwise([*ast.parse(source).body, None]):
        if isinstance(statement, ast.Assign | ast.AnnAssign):
            target = statement.targets[0] if isinstance(statement, ast.Assign) else statement.target
            is_text = isinstance(below, ast.Expr) and isinstance(below.value, ast.Constant)
            found[ast.unparse(target)] = below.value.value if is_text else ""
    return found


def unclassified(found):
    return sorted(name for name, text in found.items() if not CLASS.match(text))


BOUNDS = {name: text for source in sources("limits.py") for name, text in bounds(source).items()}
KINDS = {name: match["kind"] for name, text in BOUNDS.items() if (match := CLASS.match(text)) and match["kind"]}


def test_a_bound_without_a_class_is_noticed():
    source = 'A = 1\n"""Harmless: a cache."""\nB = 2  # Harmless: no\nC: int = 3\n"""Plenty."""\nD = 4\n'
    assert unclassified(bounds(source)) == ["B", "C", "D"]


def test_each_bound_says_what_happens_when_it_is_crossed():
    assert {"POOLS_MAX", "HOPS_MAX"} <= BOUNDS.keys()
    assert unclassified(BOUNDS) == [], HOW


def test_each_finding_that_a_bound_names_exists():
    assert {name: kind for name, kind in KINDS.items() if kind not in kinds.KINDS} == {}


@pytest.mark.slow
def test_each_bound_that_is_reported_as_exceeded_is_counted_and_explained():
    named = {name for name, kind in KINDS.items() if kind == "limit_exceeded"}
    assert named == LOST.keys(), "say in mpreg_node/features/operations/overflows.py what is lost"
    reporting = [text for text in sources("*.py") if ".exceeded(" in text and "\nLOST = " not in text]
    counted = {name for text in reporting for name in re.findall(r'"([A-Z_]+)"', text)} & BOUNDS.keys()
    assert counted | {"MEMBERS_PER_POOL_MAX"} == named, "call `state.exceeded` where something is dropped"
    assert {*LABELLED[COUNTER, "limit"]} == counted, "add it to `mpreg_admin_http/metrics/zeros.py`"
