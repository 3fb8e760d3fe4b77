"""A pytest plugin through which `.ci/run` selects tests, and learns how they ended and how long they took.

`--selection` names a JSON file that maps test files to what runs of each:

- `{"shards": 5, "indexes": [0, 3], "seeds": ["12"]}`: the cases are dealt to five shards in turn, and two of the shards
  run. So does each case that has one of the seeds among its parameters, such as `test_it[12-raft]`.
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
        config.pluginmanager.register(Outcomes(config.option.outcomes, may_be_empty=bool(selected)))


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


def _parameters(item):
    return set(item.callspec.id.split("-")) if hasattr(item, "callspec") else set()


def _chosen(cases, wanted):
    if "shards" in wanted:
        return [
            item
            for position, item in enumerate(cases)
            if position % wanted["shards"] in wanted["indexes"] or _parameters(item) & set(wanted["seeds"])
        ]
    named = [item for item in cases if item.stash[ABOUT]["id"] in wanted["cases"]]
    return named if len(named) == len(wanted["cases"]) else cases


class Outcomes:
    """The outcomes are complete if the collection has succeeded, and each collected case has ended.

    pytest's exit status does not say that. If workers keep crashing, xdist gives up with "no tests" or "tests failed".
    """

    def __init__(self, path, *, may_be_empty):
        self._path = path
        self._may_be_empty = may_be_empty  # a selected file may have no slow test
        self._cases = {}
        self._collected = None
        self._ended = set()
        self._has_collection_error = False

    def pytest_collectreport(self, report):
        self._has_collection_error |= report.failed

    def pytest_collection_finish(self, session):
        self._collected = {item.nodeid for item in session.items}

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids):
        self._collected = set(ids)

    def pytest_runtest_logreport(self, report):
        if report.failed or report.when == "teardown":
            self._ended.add(report.nodeid)
        of_a_crash = {"id": report.nodeid, "position": 0, "is_grouped": False}  # xdist makes that report itself
        about = getattr(report, "about", of_a_crash)
        case = self._cases.setdefault(report.nodeid, {**about, "seconds": 0.0, "outcome": "passed"})
        case["has_failed_teardown"] = report.failed and report.when == "teardown"
        case["seconds"] += report.duration
        if case["outcome"] != "failed" and (hasattr(report, "flaky") or not report.passed):
            case["outcome"] = "flaky" if report.passed else report.outcome

    def pytest_sessionfinish(self, session, exitstatus):
        is_complete = (
            exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.NO_TESTS_COLLECTED)
            and not self._has_collection_error
            and self._collected is not None
            and self._collected <= self._ended
        )
        if is_complete and self._may_be_empty and exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK
        ended = [case for name, case in self._cases.items() if name in self._ended]
        self._path.write_text(json.dumps({"is_complete": is_complete, "cases": ended}))
