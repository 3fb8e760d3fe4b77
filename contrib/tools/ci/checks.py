"""The stages of `.ci/stages.toml`, their checks, and the durations of `.ci/durations.json`."""

import json
import math
import tomllib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, get_type_hints

STAGES = ".ci/stages.toml"
DURATIONS = ".ci/durations.json"

SHARD_S = 120
"""A test file that takes longer is recorded in shards of about this length."""

COLLECT_S = 0.1
"""The time in which the workers import a test file."""

UNRECORDED_S = 60.0
"""The assumed duration of a check that has no record."""

Durations = dict[str, dict[str, list[float]]]
"""Stage -> test file -> the seconds of each shard. A stage without test files has one entry, with an empty name."""


class FileError(Exception):
    """`STAGES` or `DURATIONS` cannot be used. The text says where, and what to do."""


@dataclass(frozen=True, eq=False)
class Stage:
    """A table of `.ci/stages.toml`, whose header explains the fields."""

    name: str
    command: str
    always: bool = False
    changes: Sequence[str] = ()
    needs: Sequence[str] = ()
    files: Sequence[str] = ()
    without: Sequence[str] = ()
    follows_source: bool = False
    workers: int = 1
    start_s: float = 0


@dataclass(frozen=True)
class Check:
    """A whole stage, the shard `index` of a test file, or the file's cases of one `seed`.

    `seconds` is the time that it keeps one worker busy. Only a change selects a seed, which is also in a shard.
    """

    stage: Stage
    file: str = ""
    index: int = 0
    shards: int = 1
    seconds: float = UNRECORDED_S
    is_recorded: bool = False
    seed: str = ""

    def __str__(self) -> str:
        if self.seed:
            return f"{self.stage.name} {self.file} (seed {self.seed})"
        shard = f" ({self.index + 1} of {self.shards})" if self.shards > 1 else ""
        return f"{self.stage.name} {self.file}{shard}".strip()


@dataclass(frozen=True)
class Suite:
    """All checks, in the order of the stages and of the paths. `install` precedes the others in each run."""

    install: Check
    checks: list[Check]
    run_s: float
    slice_s: float


def matches(path: str, patterns: Iterable[str]) -> bool:
    """True if a path has one of the patterns, in which `*` also matches slashes."""
    return any(fnmatchcase(path, pattern) for pattern in patterns)


def load(root: Path, paths: Iterable[str]) -> Suite:
    """Read the stages, and find their test files among `paths`."""
    try:
        table = tomllib.loads((root / STAGES).read_text(encoding="utf-8-sig"))
        stages = [_stage(name, keys) for name, keys in dict(table["stages"]).items()]
        run_s, slice_s = 60 * float(table["run_minutes"]), 60 * float(table["slice_minutes"])
    except (OSError, ValueError, TypeError, KeyError) as error:
        problem = f"no {error}" if isinstance(error, KeyError) else error
        raise FileError(f"{STAGES}: expected TOML with the keys that its header lists, got: {problem}") from None
    durations, tree = read_durations(root), sorted(paths)
    install, *checks = (check for stage in stages for check in _checks(stage, tree, durations.get(stage.name, {})))
    return Suite(install, checks, run_s, slice_s)


def _stage(name: str, keys: Mapping[str, Any]) -> Stage:
    """Refuse a value of the wrong type. A string in place of a list would be read as a pattern for each character."""
    stage, types = Stage(name, **keys), get_type_hints(Stage)
    for key, value in keys.items():
        expected, is_valid = {
            str: ("a string that is not empty", type(value) is str and value.strip() != ""),
            bool: ("true or false", type(value) is bool),
            int: ("a whole number above 0", type(value) is int and value > 0),
            float: ("a number of 0 or more", type(value) in (int, float) and value >= 0),
            Sequence[str]: ("a list of strings", type(value) is list and all(type(it) is str for it in value)),
        }[types[key]]
        if not is_valid:
            raise FileError(f"{STAGES}: stages.{name}.{key}: expected {expected}, got {value!r}")
    return stage


def _checks(stage: Stage, tree: Sequence[str], recorded: Mapping[str, Sequence[float]]) -> Iterator[Check]:
    files = [path for path in tree if matches(path, stage.files) and not matches(path, stage.without)]
    for file in files if stage.files else [""]:
        if file not in recorded:
            yield Check(stage, file)
        for index, seconds in enumerate(recorded.get(file, ())):
            yield Check(stage, file, index, len(recorded[file]), seconds, is_recorded=True)


def by_stage(checks: Iterable[Check]) -> dict[Stage, list[Check]]:
    stages = defaultdict(list)
    for check in checks:
        stages[check.stage].append(check)
    return stages


def expected_s(checks: Iterable[Check]) -> float:
    """The time of a run. Stages follow each other, and a stage's workers share its checks."""
    total = 0.0
    for stage, own in by_stage(checks).items():
        seconds = [check.seconds for check in own]
        collect_s = COLLECT_S * len(own) if stage.files else 0
        total += stage.start_s + max(collect_s + sum(seconds) / stage.workers, *seconds)
    return total


def shard_durations(cases: Sequence[float], *, is_grouped: bool) -> list[float]:
    """The record of a file whose cases took so long. A file whose tests share their nodes stays whole."""
    shards = 1 if is_grouped else max(1, min(len(cases), math.ceil(sum(cases) / SHARD_S)))
    return [round(sum(cases[index::shards]), 1) for index in range(shards)]


def read_durations(root: Path) -> Durations:
    try:
        durations: Durations = json.loads((root / DURATIONS).read_text(encoding="utf-8"))
    except (OSError, ValueError) as error:
        raise FileError(f"{DURATIONS}: expected JSON, got: {error}; restore it from git, and use --record") from None
    return durations


def write_durations(root: Path, suite: Suite, measured: Durations) -> None:
    """Add new records to the old ones, and drop those of checks that are gone. Each file has a line of its own."""
    old, stages = read_durations(root), []
    for stage, checks in by_stage([suite.install, *suite.checks]).items():
        known = old.get(stage.name, {}) | measured.get(stage.name, {})
        files = sorted({check.file for check in checks} & {*known})
        lines = ",".join(f"\n    {json.dumps(file)}: {json.dumps(known[file])}" for file in files)
        stages.append(f"  {json.dumps(stage.name)}: {{{lines}\n  }}")
    (root / DURATIONS).write_text("{\n" + ",\n".join(stages) + "\n}\n", encoding="utf-8")
