"""Which checks belong to a change. Each rule gives a changed file a group of test files.

No rule keeps a record that could go stale: they read the paths, the tests' text and git's history.
"""

import os
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import cache, partial
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from ci import history
from ci.checks import Check, Suite, by_stage, matches

PRODUCT = ("mpreg_core/*", "plugins/*", "contrib/mpreg/*")
WHOLE_SYSTEM = ("tests/sim/*", "tests/swarm/*", "tests/integration/*")
"""These tests run all of the product, so they belong to each change of it."""

PAGES, PAGE_TESTS = ("*.md",), ("tests/tidy/*", "tests/guide/*", "*_pages.py")

SEED_TABLES, SEED_ROW = ("*_seeds.py",), re.compile(r"\s+\(?(\d+),")
"""A fix adds the seed that found its fault to such a table. No run has time for the whole table."""

SEED_S = 30.0
"""The assumed duration of a seed."""


class Related(NamedTuple):
    """The checks of a change, each kind in the order in which it gets the budget.

    `stages` has the checks of the stages that list a changed path, and `tests` those of the groups of test files.
    """

    stages: Sequence[Check]
    tests: Sequence[Check]


def related(root: Path, suite: Suite, change: history.Change) -> Related:
    optional = [check for check in suite.checks if not check.stage.always]
    newest_first = sorted(change.ages, key=lambda path: (change.ages[path], path))
    stages = []
    for stage, checks in by_stage(optional).items():
        if paths := [path for path in newest_first if matches(path, stage.changes)]:
            stages.append((checks, change.ages[paths[0]]))
    rules = Rules(root, change.start, [check for check in optional if check.stage.follows_source])
    with ThreadPoolExecutor(os.cpu_count()) as pool:  # they wait for git
        found = pool.map(lambda path: list(rules.groups(path)), newest_first)
    tests: dict[tuple[Check, ...], int] = {}
    for path, groups in zip(newest_first, found, strict=True):
        for group in groups:
            tests.setdefault(tuple(group), change.ages[path])
    return Related(_ranked(stages), _ranked(tests.items()))


def _ranked(groups: Iterable[tuple[Sequence[Check], int]]) -> list[Check]:
    """The checks of groups, each with the age of its change. Short groups and those of new changes come first."""

    def cost(checks: Iterable[Check], age: int) -> float:
        return sum(check.seconds / check.stage.workers for check in checks) * (1 + age)

    ranked = sorted(groups, key=lambda group: cost(*group))
    return list(dict.fromkeys(check for checks, _ in ranked for check in sorted(checks, key=lambda it: it.seconds)))


class Rules:
    """The rules, over the checks of some test files. `start` is the commit before the change."""

    def __init__(self, root: Path, start: str, checks: Iterable[Check]) -> None:
        self._origins = cache(partial(history.origins, root, start))
        self._written_by = cache(partial(history.written_by, root))
        self._added_lines = cache(partial(history.added_lines, root))
        self._checks: dict[str, list[Check]] = defaultdict(list)
        for check in checks:
            self._checks[check.file].append(check)
        self._texts = {test: (root / test).read_text(encoding="utf-8", errors="replace") for test in self._checks}
        self._paths = {test: PurePosixPath(test) for test in self._checks}

    def groups(self, changed: str) -> Iterator[list[Check]]:
        for tests in self._files(changed):
            yield [check for test in tests for check in self._checks[test]]
        if matches(changed, PRODUCT):
            yield from self._seeds_committed_with(changed)

    def _files(self, changed: str) -> Iterator[list[str]]:
        if changed in self._texts:
            yield [changed]
            return
        path = PurePosixPath(changed)
        yield self._in_mirror_folder(path)
        yield self._mentioning(path)
        if matches(changed, PAGES):
            yield [test for test in self._paths if matches(test, PAGE_TESTS)]
            return
        yield from self._with_similar_name(path)
        yield from self._committed_with(changed)
        if matches(changed, PRODUCT):
            yield [test for test in self._paths if matches(test, WHOLE_SYSTEM)]

    def _in_mirror_folder(self, path: PurePosixPath) -> list[str]:
        """The tests whose folder has the name of one of the file's folders. A conftest.py has all tests below it."""
        if path.name == "conftest.py":
            return [test for test, it in self._paths.items() if it.is_relative_to(path.parent)]
        folders = set(map(_bare, path.parent.parts[1:]))
        return [test for test, it in self._paths.items() if it.parent.name in folders]

    def _mentioning(self, path: PurePosixPath) -> list[str]:
        """The tests that import a module, or that name a file."""
        names = [re.escape(path.name)]
        if path.suffix == ".py":
            *package, stem = _module(path)
            dotted = re.escape(".".join([*package, stem]))
            names.append(rf"{dotted}\b" if package else rf"(from|import) {dotted}\b")
            names.append(rf"from {re.escape('.'.join(package))} import .*\b{re.escape(stem)}\b")
        pattern, word = re.compile("|".join(names)), _module(path)[-1]
        return [test for test, text in self._texts.items() if word in text and pattern.search(text)]

    def _with_similar_name(self, path: PurePosixPath) -> Iterator[list[str]]:
        """For each word in the file's name and in its folder's, the tests that have it in theirs."""
        for word in sorted(_words(path.stem) | _words(_bare(path.parent.name))):
            yield [test for test, it in self._paths.items() if word in _words(it.stem.removeprefix("test_"))]

    def _committed_with(self, changed: str) -> Iterator[list[str]]:
        """For each commit that `git blame` names for the changed lines, the tests that it wrote."""
        for commit in sorted(self._origins(changed)):
            written = set(self._written_by(commit))
            moved = {PurePosixPath(path).name for path in written if path not in self._paths}
            yield [test for test, it in self._paths.items() if test in written or it.name in moved]

    def _seeds_committed_with(self, changed: str) -> Iterator[list[Check]]:
        """For each of those commits, the seeds that it added to a table."""
        for commit in sorted(self._origins(changed)):
            for test in self._written_by(commit):
                if test in self._checks and matches(test, SEED_TABLES):
                    rows = filter(None, map(SEED_ROW.match, self._added_lines(commit, test)))
                    yield [replace(self._checks[test][0], seed=row[1], seconds=SEED_S) for row in rows]


def _bare(folder: str) -> str:
    """`mpreg-admin-http` and `mpreg_admin_http` are `admin_http`."""
    return folder.replace("-", "_").removeprefix("mpreg_")


@cache
def _words(name: str) -> frozenset[str]:
    """The words of a name, in the singular."""
    return frozenset(word.removesuffix("s") for word in re.findall(r"[a-z0-9]+", name.lower()))


def _module(path: PurePosixPath) -> list[str]:
    """The parts of the name by which a file is imported."""
    parts = [*path.parent.parts, *([] if path.stem == "__init__" else [path.stem])]
    # plugins/DISTRIBUTION, tests/support and contrib/tools are on the import path, and so are their neighbours
    return (parts if parts[0] == "mpreg_core" else parts[1:] if parts[1:2] == ["mpreg"] else parts[2:]) or parts[-1:]
