"""Runs the public tests of a release against other code, and checks which of them fail.

There are two modes. In `NEW_CODE`, a test and all that it starts run the other code. In `OLD_CLIENT`, the test, its
programs and its commands run the release, and only the nodes that it starts as processes run the other code.
"""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import tomllib
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from public_tests import SEARCHED, SETUP, Tree
from releases import ROOT, Installation, extract, install, public_modules

PROBES = ROOT / "tests/compat/probes"
LISTS = ROOT / "tests/compat/must_fail"

NEW_CODE, OLD_CLIENT = MODES = ("new-code", "old-client")

KINDS = ("corrected", "reworded", "conflict", "not-promised")
"""Why a test may fail: a wrong result was corrected, a message was reworded, `docs/reference/compatibility.md` names a
conflict between two releases, or the test asserts something that is not promised."""

WARNINGS = (
    *tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["pytest"]["ini_options"]["filterwarnings"],
    "ignore:.* is deprecated; use :DeprecationWarning",
    "ignore:Module globals is missing:DeprecationWarning:linecache",
    "ignore:Implicitly cleaning up <HTTPError:ResourceWarning",
)
"""The old tests run with today's libraries, so they have today's filters. Beyond those, an old name may warn. So does
Python of the code of two tests of 0.4.0: a compiled excerpt, and an open response."""

STARTS_NODE = re.compile(r"'mpreg(_cli)?', 'run'|tools\.node\(")
USES_CLIENT = re.compile(r"\bmpreg_client\b|\bmpreg\.sync\b|'mpreg_cli', (?!'run')|\.mpreg\(|\['mpreg', 'run'\]")

PART = {
    NEW_CODE: (
        "contrib/examples/",
        "tests/programs/",
        "tests/unit/api/",
        "tests/unit/client/",
        *(f"tests/unit/plugins/{name}/" for name in ("applications", "consul", "dns", "gateway", "queues")),
    ),
    OLD_CLIENT: ("tests/integration/test_serv",),
}
"""Where `--old-tests-part` has its tests: those of programs, and those in which an old client serves requests."""

PART_FOLDERS = (*PART[NEW_CODE], *PART[OLD_CLIENT])


@dataclass(frozen=True)
class MustFail:
    """An entry of a list. `test` is the id of one case, or of a function whose cases all fail. Each shows `error`."""

    test: str
    kind: str
    reason: str
    error: str
    modes: tuple = (NEW_CODE,)

    def __post_init__(self):
        assert self.kind in KINDS, f"{self.test}: kind must be one of {KINDS}"
        assert self.reason, f"{self.test}: needs a reason"
        assert self.error, f"{self.test}: needs a part of its error"
        assert {*self.modes} <= {*MODES}, f"{self.test}: modes must be among {MODES}"

    def covers(self, case):
        return self.test in (case, function_of(case))


def must_fail(commit):
    """The list of a release. Its file has a table for each reason, which maps the tests to their errors."""
    entries = []
    for group in tomllib.loads((LISTS / f"{commit}.toml").read_text()).get("failure", ()):
        entries += [MustFail(test, error=error, **group) for test, error in group.pop("tests").items()]
    return entries


def function_of(case):
    return "::".join(case.partition("[")[0].split("::")[:2])


def file_of(case):
    return case.partition("::")[0]


@dataclass(frozen=True)
class Suite:
    """The public tests of a release, in a tree without mpreg's source."""

    release: Installation
    subject: Installation
    tree: Path
    folders: tuple
    """The folders in which tests were searched."""
    tests: dict
    """The ids of the public test functions, by mode."""
    part: dict
    """Those of `--old-tests-part`."""
    left_out: dict
    """The reason for each other test function."""


def prepare(commit, subject, folder, folders=("",)):
    """Install a release, and select among its tests in `folders` those to run against the installation `subject`."""
    release, tree = install(commit, folder), folder / "tree"
    extract(commit, tree, "tests", "docs", "contrib", "README.md", "pyproject.toml")
    shutil.rmtree(tree / "contrib/mpreg")
    public = release.run(release.python, PROBES / "public_paths.py", stdin=json.dumps(public_modules(release.source)))
    old, new = Tree(tree, json.loads(public)), Tree(subject.source, {})
    verdicts = old.verdicts(folders)
    chosen = {name: verdict for name, verdict in verdicts.items() if not verdict.reason}
    tests = {NEW_CODE: [*chosen], OLD_CLIENT: [name for name, it in chosen.items() if has_client_and_node(it)]}
    part = {
        mode: [name for name in names if is_in_part(name, mode, chosen[name], new)] for mode, names in tests.items()
    }
    old.prune(chosen)
    for name in SETUP:
        (tree / f"tests/support/{name}.py").unlink(missing_ok=True)
    (site,) = release.python.parents[1].glob("lib/*/site-packages")
    shutil.copy(PROBES / "new_hubs.py", site)
    (site / "new_hubs.pth").write_text(f"import new_hubs; new_hubs.redirect({str(subject.python)!r})\n")
    left_out = {name: verdict.reason for name, verdict in verdicts.items() if verdict.reason}
    return Suite(release, subject, tree, folders, tests, part, left_out)


def has_client_and_node(verdict):
    """True if a test starts a node as a process, and uses the client library or a command, not only HTTP."""
    own = [it for it in verdict.reached if not it.module.path.endswith("conftest.py") and not it.is_setup]
    return all(any(pattern.search(it.text) for it in own) for pattern in (STARTS_NODE, USES_CLIENT))


def is_in_part(name, mode, verdict, new):
    """In `NEW_CODE`, the part has the tests that were changed or removed. The others are among today's own tests."""
    return name.startswith(PART[mode]) and (mode == OLD_CLIENT or not new.has_same(verdict))


@dataclass(frozen=True)
class Run:
    """The outcome of one pytest process.

    `cases` has the `outcome` and `text` of each case. `origins` has the file of each package of mpreg that the process
    imported. `hubs` has the test and the file of `mpreg_node` for each node that was redirected.
    """

    cases: dict
    origins: dict
    hubs: list

    def counts(self, listed):
        counts = Counter()
        for name, case in self.cases.items():
            is_listed = case["outcome"] == "failed" and any(
                it.covers(name) and it.error in case["text"] for it in listed
            )
            counts["failed as listed" if is_listed else case["outcome"]] += 1
        return counts


def run(suite, mode, tests, listed, folder):
    """Run some test functions of a suite in one process. Its files and its output stay in `folder`."""
    runner = suite.subject if mode == NEW_CODE else suite.release
    order, report, hubs, log = (folder / name for name in ("order.json", "report.json", "hubs.jsonl", "pytest.log"))
    order.write_text(json.dumps({"tests": tests, "must_fail": [entry.test for entry in listed]}))
    hubs.touch()
    paths = [*SEARCHED, str(runner.source / "tests/support"), str(ROOT / "tests/support")]
    words = [runner.python, "-P", PROBES / "run_tests.py", order, report, *sorted({*map(file_of, tests)})]
    words += ["-o", f"pythonpath={shlex.join(paths)}", "-p", "real_time", "-p", "no:asyncio", "-p", "no:cacheprovider"]
    words += ["-o", "filterwarnings=" + "\n".join(WARNINGS)]
    words += ["--basetemp", folder / "t", "--continue-on-collection-errors", "--tb", "short", "-v"]
    env = dict.fromkeys(("COLUMNS", "NO_COLOR", "PYTHONSAFEPATH", "PYTEST_ADDOPTS"))
    env |= {"PATH": f"{runner.python.parent}{os.pathsep}{os.environ['PATH']}", "RETRY_FLAKY": "1", "NEW_HUBS_LOG": hubs}
    with log.open("w") as output:
        streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
        with runner.start(*words, env=env, cwd=suite.tree, start_new_session=True, **streams) as process:
            try:
                process.wait()
            finally:
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(process.pid, signal.SIGKILL)  # also the nodes that a test has left
    found = json.loads(report.read_text()) if report.exists() else {}
    assert found.pop("status", None) in (0, 1), f"pytest did not finish:\n{log.read_text(errors='replace')[-5000:]}"
    return Run(**found, hubs=[json.loads(line) for line in hubs.read_text().splitlines()])


def surprises(result, listed):
    """Yield each difference between a run and the entries that apply to it."""
    for name, case in result.cases.items():
        entry = next((it for it in listed if it.covers(name)), None)
        if entry is None and case["outcome"] == "failed":
            yield f"{name} failed, and is not listed:\n{case['text'][-3000:]}"
        elif entry is not None and case["outcome"] in ("passed", "flaky"):
            yield f"{name} is listed, but passed"
        elif entry is not None and case["outcome"] == "failed" and entry.error not in case["text"]:
            yield f"{name} is listed with {entry.error!r}, but failed otherwise:\n{case['text'][-3000:]}"
    for entry in listed:
        if not any(entry.covers(name) or name == function_of(entry.test) for name in result.cases):
            yield f"{entry.test} is listed, but there is no such case"


def gaps(result, suite, mode, tests):
    """Yield each reason to believe that a run has not tested what it should."""
    yield from (f"{name} did not run" for name in sorted({*tests} - {*map(function_of, result.cases)}))
    runner = suite.subject if mode == NEW_CODE else suite.release
    if not result.origins:
        yield "the tests imported no package of mpreg"
    for name, file in result.origins.items():
        if is_package_of(runner, name) and not is_code_of(runner, file):
            yield f"{name} came from {file}, not from {runner.source}"
    if mode == OLD_CLIENT:
        yield from (
            f"a node ran {file}" for file in {file for _, file in result.hubs if not is_code_of(suite.subject, file)}
        )
        passed = {file_of(name) for name, case in result.cases.items() if case["outcome"] == "passed"}
        yield from (
            f"{file} started no new node" for file in sorted(passed - {file_of(test) for test, _ in result.hubs})
        )


def is_package_of(installation, name):
    """False for the plugins that tests write."""
    return any(
        any(installation.source.glob(f"{folder}{name}/__init__.py")) for folder in ("", "plugins/*/", "contrib/")
    )


def is_code_of(installation, file):
    folders = (installation.source.resolve() / name for name in ("mpreg_core", "plugins", "contrib"))
    return any(map(Path(file).resolve().is_relative_to, folders))
