"""This project's stages leave nothing out, and fit into their budgets."""

import os
import re
import subprocess
import sys
from collections import Counter
from configparser import ConfigParser
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

pytestmark = pytest.mark.skipif(not (ROOT / ".git").exists(), reason="needs a git clone")


@pytest.fixture
def files(tools):
    return tools("history").files(ROOT)


@pytest.fixture
def suite(tools, files):
    return tools("checks").load(ROOT, files)


@pytest.fixture
def stages(tools, suite):
    return list(tools("checks").by_stage(suite.checks))


def test_each_test_file_is_in_one_stage(suite, files):
    tests = [path for path in files if re.fullmatch(r"(tests|contrib/examples)/(.*/)?test_\w+\.py", path)]
    assert Counter(check.file for check in suite.checks if check.file and check.index == 0) == Counter(tests)


def test_a_change_of_any_test_file_selects_a_stage(tools, suite, stages):
    listed = [pattern for stage in stages for pattern in stage.changes]
    others = {it.file for it in suite.checks if it.file and not it.stage.always and not it.stage.follows_source}
    assert [file for file in others if not tools("checks").matches(file, listed)] == []


def test_each_pattern_matches_a_file(tools, stages, files):
    patterns = {pattern for stage in stages for pattern in (*stage.changes, *stage.without)}
    assert [it for it in patterns if not any(tools("checks").matches(path, [it]) for path in files)] == []


def test_each_commit_has_time_for_its_change_and_each_part_takes_under_30_minutes(tools, suite):
    plan, expected_s = tools("plan"), tools("checks").expected_s
    always = [suite.install, *(check for check in suite.checks if check.stage.always)]
    assert max(expected_s([*always, *each]) for each in plan.slices(suite)) < suite.run_s
    assert max(expected_s([suite.install, *part]) for part in plan.parts_of_all(suite)) < 20 * 60


def test_a_stage_counts_on_the_workers_that_tox_starts(stages):
    (tox := ConfigParser(interpolation=None)).read(ROOT / "tox.ini")
    commands = {"compat": tox["testenv:compat"]["commands"]}
    commands |= re.findall(r"^(\w+): (.*)", tox["testenv:{tests,slow,py314,py315}"]["commands"], re.M)
    for stage in (it for it in stages if it.files):
        assert f"--numprocesses {stage.workers} " in commands[stage.command.split()[-1]], stage.name


@pytest.mark.slow
def test_each_tox_environment_runs_in_a_stage(stages):
    if not (tox := ROOT / ".venv/bin/tox").exists():
        pytest.skip("needs the tox of `make install`")

    def listed(*words):
        done = subprocess.run([tox, *words], cwd=ROOT, capture_output=True, text=True, check=True)
        return set(re.findall(r"^(?:\[testenv:)?([\w-]+)\]?$", done.stdout, re.MULTILINE))

    named = ",".join(name for stage in stages for name in re.findall(r" -e '?([^\s']+)", stage.command))
    run = listed("list", "--no-desc", "-d") | listed("config", "-k", "env_name", "-e", named)
    assert listed("list", "--no-desc") - run == set()


@pytest.mark.slow
def test_the_cases_of_a_file_with_shards_have_a_fixed_order(suite):
    """Shards run in different processes. If the cases came from a set, some would be in no shard."""
    files = sorted({check.file for check in suite.checks if check.shards > 1})

    def collected(seed):
        words = [sys.executable, "-m", "pytest", "--collect-only", "--verbosity=-1", "-m", "", *files]
        env = os.environ | {"PYTHONHASHSEED": seed}
        done = subprocess.run(words, cwd=ROOT, env=env, capture_output=True, text=True, check=True)
        return [line for line in done.stdout.splitlines() if "::" in line]

    assert collected("1") == collected("2") != []
