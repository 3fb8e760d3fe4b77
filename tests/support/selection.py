"""A pytest plugin through which `.ci/run` selects tests, and learns how they ended and how long they took.

`--selection` names a JSON file that maps test files to what runs of each:

- `{"shards": 5, "indexes": [0, 3]}`: the cases are dealt to five shards in turn, and two of the shards run.
- `{"cases": [ID, ...]}`: these cases. If one of them no longer exists, the whole file runs.

The files run in the order given. `--outcomes` names the JSON file that gets an entry for each case that ran.
"""

import json
from collections import defaultdict
from pathlib import Path

import pytest

ABOUT = pytest.StashKey()


def pytest_addoption(parser):
    parser.addoption("--selection", type=Path, metavar="FILE", help="run only the tests that this JSON file selects")
    parser.addoption("--outcomes", type=Path, metavar="FILE", help="write each case's outcome to this JSON file")


def pytest_configure(config):
    selected = json.loads(config.option.selection.read_text()) if config.option.selection else {}
    if selected:
        config.args = list(selected)
    config.pluginmanager.register(Selection(selected))
    if config.option.outcomes and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Outcomes(config.option.outcomes))


class Selection:
    def __init__(self, selected):
        self._selected = selected

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, config, items):
        """Select among what `-m` has left. The ids are those from before xdist appends a group's name."""
        for item in items:
            item.stash[ABOUT] = {"id": item.nodeid}
        yield
        files = defaultdict(list)
        for item in items:
            cases = files[item.nodeid.partition("::")[0]]
            item.stash[ABOUT] |= {"position": len(cases), "is_grouped": bool(item.get_closest_marker("xdist_group"))}
            cases.append(item)
        if self._selected:
            kept = [item for file, wanted in self._selected.items() for item in _chosen(files[file], wanted)]
            config.hook.pytest_deselected(items=list(set(items) - set(kept)))
            items[:] = kept

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        report.about = item.stash[ABOUT]
        return report

    def pytest_sessionfinish(self, session, exitstatus):
        """A selected file may have no slow test."""
        if self._selected and exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK


def _chosen(cases, wanted):
    if "shards" in wanted:
        return [item for position, item in enumerate(cases) if position % wanted["shards"] in wanted["indexes"]]
    named = [item for item in cases if item.stash[ABOUT]["id"] in wanted["cases"]]
    return named if len(named) == len(wanted["cases"]) else cases


class Outcomes:
    def __init__(self, path):
        self._path = path
        self._cases = {}
        self._is_complete = True

    def pytest_collectreport(self, report):
        self._is_complete &= not report.failed

    def pytest_runtest_logreport(self, report):
        of_a_crash = {"id": report.nodeid, "position": 0, "is_grouped": False}  # xdist makes that report itself
        about = getattr(report, "about", of_a_crash)
        case = self._cases.setdefault(report.nodeid, {**about, "seconds": 0.0, "outcome": "passed"})
        case["seconds"] += report.duration
        if case["outcome"] != "failed" and (hasattr(report, "flaky") or not report.passed):
            case["outcome"] = "flaky" if report.passed else report.outcome

    def pytest_sessionfinish(self, exitstatus):
        """`is_complete` is true if each selected case has its entry."""
        has_ended = exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.NO_TESTS_COLLECTED)
        outcomes = {"is_complete": self._is_complete and has_ended, "cases": list(self._cases.values())}
        self._path.write_text(json.dumps(outcomes))
