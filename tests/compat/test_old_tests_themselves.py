"""The selection of public tests, and the checks of a run, on small trees."""

import importlib
import subprocess
import sys
from pathlib import Path
from textwrap import dedent
from types import SimpleNamespace

import pytest
from releases import HEAD, Installation

pytestmark = pytest.mark.compat

PUBLIC = {
    "mpreg_core": "mpreg_core",
    "mpreg_core.Reply": "mpreg_core.Reply",
    "mpreg_core.gone.Reply": "mpreg_core.Reply",
}

FILES = {
    "tests/conftest.py": """
        import pytest
        from helpers import inside, outside

        @pytest.fixture
        def private():
            return inside()

        @pytest.fixture
        def public():
            return outside()

        @pytest.fixture
        def indirect(private):
            pass
    """,
    "tests/support/helpers.py": """
        from mpreg_core.gone import Link, Reply

        LINK = Link()

        def inside():
            return LINK

        def outside():
            return Reply
    """,
    "tests/test_it.py": """
        import mpreg_core
        from helpers import inside

        def test_public(public):
            assert public is mpreg_core.Reply

        def test_by_fixture(indirect): ...
        def test_by_helper(): inside()
        def test_by_module(): mpreg_core.gone
        def test_by_patch(monkeypatch): monkeypatch.setattr("mpreg_core.gone.LIMIT", 1)
        def test_by_program(): exec("from mpreg_core.gone import Link")
        def test_by_attribute(public): public._link
        def test_by_path(public): open("contrib/tools/reference.py")
        def test_of_something_else(): ...
    """,
}


@pytest.fixture(scope="module")
def old_tests():
    return importlib.import_module("old_tests")  # not at the top, so that other runs do not pay for it


def tree_of(old_tests, folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(dedent(text))
    return old_tests.Tree(folder, PUBLIC)


def test_each_way_to_a_private_name_leaves_a_test_out(old_tests, tmp_path):
    verdicts = tree_of(old_tests, tmp_path, FILES).verdicts()
    assert {name.partition("::test_")[2]: it.reason for name, it in verdicts.items()} == {
        "public": "",
        **dict.fromkeys(("by_fixture", "by_helper", "by_module", "by_patch", "by_program"), "uses a private name"),
        "by_attribute": "uses a private attribute",
        "by_path": "reads the source tree",
        "of_something_else": "does not use mpreg",
    }


def test_a_pruned_tree_runs_although_the_private_modules_are_gone(old_tests, tmp_path):
    tree = tree_of(old_tests, tmp_path, FILES)
    tree.prune(tree.verdicts())
    words = [sys.executable, "-m", "pytest", "-q", "--disable-plugin-autoload", "-o", "pythonpath=tests/support"]
    assert "1 passed in" in subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, check=True).stdout


@pytest.mark.parametrize(
    ("old", "new", "is_same"),
    [
        ("def test_public(", "@pytest.mark.slow\n        def test_public(", True),
        ("def test_by_helper", "def test_renamed", True),
        ("assert public is", "assert public is not", False),
        ("def test_public(", "def test_renamed(", False),
        ("return Reply", "return None", False),
    ],
)
def test_a_test_has_changed_if_code_that_it_reaches_has(old_tests, tmp_path, old, new, is_same):
    verdict = tree_of(old_tests, tmp_path / "old", FILES).verdicts()["tests/test_it.py::test_public"]
    today = tree_of(old_tests, tmp_path / "new", {name: text.replace(old, new) for name, text in FILES.items()})
    assert today.has_same(verdict) == is_same


@pytest.mark.parametrize(
    ("listed", "outcome", "text", "surprise"),
    [
        (None, "passed", "", None),
        (None, "flaky", "timeout", None),
        (None, "failed", "boom", "is not listed"),
        ("f.py::test", "failed", "boom", None),
        ("f.py::test[1]", "failed", "boom", None),
        ("f.py::test", "skipped", "", None),
        ("f.py::test", "passed", "", "is listed, but passed"),
        ("f.py::test", "failed", "timeout", "failed otherwise"),
        ("f.py::test[2]", "passed", "", "no such case"),
    ],
)
def test_the_list_is_strict(old_tests, listed, outcome, text, surprise):
    entries = [old_tests.MustFail(listed, "reworded", "why", "boom")] if listed else []
    result = old_tests.Run({"f.py::test[1]": {"outcome": outcome, "text": text}}, {}, [])
    assert [surprise in it for it in old_tests.surprises(result, entries)] == ([True] if surprise else [])


def test_a_run_with_the_wrong_code_or_without_its_tests_does_not_count(old_tests, tmp_path):
    old, new = (folder / "mpreg_core/__init__.py" for folder in (tmp_path, HEAD.source))
    old.parent.mkdir()
    old.touch()
    suite = SimpleNamespace(release=Installation("old", Path("python"), tmp_path), subject=HEAD)

    def gaps(mode, client, hub=None, tests=("f.py::test",)):
        hubs = [["f.py::test (setup)", hub]] if hub else []
        result = old_tests.Run({"f.py::test": {"outcome": "passed"}}, {"mpreg_core": client} if client else {}, hubs)
        return "\n".join(old_tests.gaps(result, suite, mode, tests))

    assert gaps("new-code", new) == gaps("old-client", old, new) == ""
    assert "came from" in gaps("new-code", old)
    assert "came from" in gaps("old-client", new, new)
    assert "a node ran" in gaps("old-client", old, old)
    assert "started no new node" in gaps("old-client", old)
    assert "imported no package" in gaps("new-code", None)
    assert "did not run" in gaps("new-code", new, tests=["f.py::test_other"])


def test_a_warning_fails_an_old_test_unless_it_is_ignored_for_the_tests_of_today(old_tests, tmp_path):
    source = """
        import gc
        import warnings
        from hypothesis import given, seed, strategies

        gc.freeze()  # as the releases' conftest.py does

        @seed(1)
        @given(strategies.none())
        def test_property(nothing): ...

        def test_warning(): warnings.warn("a new warning")
    """
    (tmp_path / "test_it.py").write_text(dedent(source))
    tests = ["test_it.py::test_property", "test_it.py::test_warning"]
    result = old_tests.run(SimpleNamespace(subject=HEAD, tree=tmp_path), "new-code", tests, [], tmp_path)
    assert [result.cases[name]["outcome"] for name in tests] == ["passed", "failed"]
    assert "UserWarning: a new warning" in result.cases[tests[1]]["text"]
