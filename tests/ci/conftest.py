"""Small git projects with stages of their own, in which `.ci/run` is called."""

import json
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

STAGES = """
run_minutes = 10
slice_minutes = 2

[stages.install]
command = "true"
always = true

[stages.quick]
command = "test ! -e broken"
always = true

[stages.slow]
command = "PYTHONPATH='{support}' PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 '{python}' -B -m pytest -p xdist $CI_SELECTION"
files = ["tests/*/test_*.py"]
follows_source = true

[stages.model]
command = "touch model-ran"
changes = ["plugins/mpreg-quorum/*"]
"""


class Project:
    """Each test file is recorded with 60 s, and each other stage with 1 s, unless `record` says otherwise."""

    def __init__(self, root, capfd):
        self.root, self._capfd, self._main = root, capfd, import_module("ci.__main__")
        self.durations = {name: {"": [1]} for name in ("install", "quick", "model")} | {"slow": {}}
        self.git("init", "--quiet")
        stages = STAGES.format(support=ROOT / "tests/support", python=sys.executable)
        self.write({".ci/stages.toml": stages, ".gitignore": ".tox\n.pytest_cache\n*ran\nbroken\n", "pytest.ini": ""})

    def git(self, *words):
        words = ("git", "-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=no", *words)
        return subprocess.run(words, cwd=self.root, check=True, capture_output=True, text=True).stdout.strip()

    def write(self, files):
        for path, text in files.items():
            (self.root / path).parent.mkdir(parents=True, exist_ok=True)
            (self.root / path).write_text(text)
        self.record({path: [60] for path in files if "/test_" in path and path not in self.durations["slow"]})

    def record(self, files):
        self.durations["slow"] |= files
        (self.root / ".ci/durations.json").write_text(json.dumps(self.durations))

    def commit(self, files=None):
        self.write(files or {})
        self.git("add", "--all")
        self.git("commit", "--quiet", "--allow-empty", "--message", "Change")

    def run(self, *words):
        """Return the exit status and the output."""
        status = self._main.main(self.root, self._main.parser().parse_intermixed_args(words))
        return status, self._capfd.readouterr().out

    def plan(self, *words):
        """The checks that `--plan` lists, by their reason."""
        rows = self.run("--plan", *words)[1].partition("\n\n")[0].splitlines()[1:]
        planned = {"change": [], "rotation": [], "over budget": []}
        for row in rows:
            reason, _, check = (cell.strip() for cell in row.split("  ") if cell.strip())
            planned.setdefault(reason, []).append(check.removeprefix("slow "))
        return planned


@pytest.fixture
def tools(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "contrib/tools")
    return lambda name: import_module(f"ci.{name}")


@pytest.fixture
def project(tools, tmp_path, capfd):
    return Project(tmp_path, capfd)
