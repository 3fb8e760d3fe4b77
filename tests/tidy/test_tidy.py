"""Lint as tests: calls and words that do not belong in the source."""

import ast
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

# Commands talk to a person: those of the core and of plugins, and the scripts of contrib.
PRINTS = (
    "plugins/mpreg-cli/",
    "plugins/mpreg-testkit/mpreg_testkit/commands/",
    "plugins/mpreg-recorder/mpreg_recorder/command.py",
    "contrib/",
)

BANNED_CALLS = {
    "print": "emit an event or log; only commands print",
    "breakpoint": "left over from debugging",
    "eval": "data is not code",
    "exec": "data is not code",
}
BANNED_WORDS = {
    "FIXME": "fix it, or say why it stays",
    "TODO": "do it, or open an issue",
    "XXX": "say what is wrong here",
}
RETIRED_NAMES = {
    "Asking": "RequestOptions",
    "CallOff": "CancelRequest",
    "Young": "a name for the state or its grace period",
    "holding": "hold_policy",
    "locating": "locator",
    "programs": "clients",
}
"""Name of a class, function or attribute -> what to use. Prose, and an alias by `renamed`, may have the word."""


def python_files() -> Iterator[tuple[str, str]]:
    """Path from the root, and text, of every Python file that ships."""
    for folder in ("mpreg_core", "plugins", "contrib"):
        for path in sorted((ROOT / folder).rglob("*.py")):
            yield path.relative_to(ROOT).as_posix(), path.read_text(encoding="utf-8")


def word_complaints(path: str, source: str) -> list[str]:
    complaints = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id in BANNED_CALLS:
            name = node.func.id
            if name != "print" or not path.startswith(PRINTS):
                complaints.append(f"{path}:{node.lineno}: {name}(): {BANNED_CALLS[name]}")
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef | ast.Attribute):
            name = (node.attr if isinstance(node, ast.Attribute) else node.name).lstrip("_")
            if name in RETIRED_NAMES and not path.startswith("contrib/tools/"):  # their programs are executables
                complaints.append(f"{path}:{node.lineno}: {name}: use {RETIRED_NAMES[name]}")
    for number, line in enumerate(source.splitlines(), start=1):
        complaints += [f"{path}:{number}: {word}: {why}" for word, why in BANNED_WORDS.items() if word in line]
    return complaints


# --- the checkers bite ---


def test_a_banned_call_is_found_where_it_is_banned() -> None:
    assert word_complaints("plugins/mpreg-node/mpreg_node/kernel/core.py", "x = 1\nprint(x)") == [
        "plugins/mpreg-node/mpreg_node/kernel/core.py:2: print(): emit an event or log; only commands print"
    ]
    assert word_complaints("plugins/mpreg-cli/status.py", "print(1)\npprint(2)") == []
    assert word_complaints("plugins/mpreg-cli/status.py", "eval('1')") == [
        "plugins/mpreg-cli/status.py:1: eval(): data is not code"
    ]


def test_a_banned_word_is_found_in_a_comment() -> None:
    assert word_complaints("a.py", "x = 1  # FIXME") == ["a.py:1: FIXME: fix it, or say why it stays"]


def test_a_retired_name_is_found_in_code_but_not_in_prose_or_an_alias() -> None:
    assert word_complaints("a.py", "class CallOff: ...") == ["a.py:1: CallOff: use CancelRequest"]
    assert word_complaints("a.py", "self._programs = {}") == ["a.py:1: programs: use clients"]
    assert word_complaints("a.py", "locating = renamed('locator')  # for old programs") == []


# --- the tree ---


def test_no_banned_call_or_word_is_left() -> None:
    complaints = [text for path, source in python_files() for text in word_complaints(path, source)]
    assert not complaints, "\n".join(complaints)
