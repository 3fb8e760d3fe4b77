"""Run some tests, and report on each. Arguments: the file of the order, the file of the report, and those of pytest.

The order has `tests`, the ids of test functions, and `must_fail`, the ids of functions or cases that get no second try.
"""

import fcntl
import json
import sys
from pathlib import Path

import pytest

EXCLUSIVE = {"test_ansible_merges_settings_and_restarts_a_node_only_for_a_change_that_needs_it"}
"""Tests that use a fixed data directory, so that their copies of two releases cannot run at once."""

ERASED = (r"[^\n]*\r\x1b\[K", "")
"""The `reader` of 0.3.0 and 0.4.0 takes the erased bar of a slow command for its output, also with their own code."""


class Reporter:
    def __init__(self, tests, must_fail):
        self._tests, self._must_fail = set(tests), set(must_fail)
        self.cases = {}

    def pytest_collectreport(self, report):
        if not report.passed:
            for test in self._tests:
                if test.startswith(f"{report.nodeid}::"):
                    self._note(test, report.outcome, report)

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items):
        items[:] = [item for item in items if function_of(item.nodeid) in self._tests]
        if reader := sys.modules.get("reader"):
            reader.VARYING = (ERASED, *reader.VARYING)
        for item in items:
            if not self._must_fail.isdisjoint((item.nodeid, function_of(item.nodeid))):
                item.add_marker(pytest.mark.xfail(reason="listed", strict=False), append=False)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item):
        with Path(__file__).open() as lock:
            if item.name in EXCLUSIVE:
                fcntl.flock(lock, fcntl.LOCK_EX)
            return (yield)

    def pytest_runtest_logreport(self, report):
        is_listed = report.skipped and getattr(report, "wasxfail", "") == "listed"
        self._note(report.nodeid, "failed" if is_listed else report.outcome, report)

    def _note(self, name, outcome, report):
        case = self.cases.setdefault(name, {"outcome": "passed", "text": "", "seconds": 0})
        case["seconds"] += getattr(report, "duration", 0)
        if outcome != "passed" and case["outcome"] != "failed":
            case.update(outcome=outcome, text=report.longreprtext)
        elif hasattr(report, "flaky"):
            case.update(outcome="flaky", text=report.flaky)


def function_of(case):
    return "::".join(case.partition("[")[0].split("::")[:2])


if __name__ == "__main__":
    order, report, *arguments = sys.argv[1:]
    reporter = Reporter(**json.loads(Path(order).read_text()))
    status = pytest.main(arguments, plugins=[reporter])
    packages = {name: module for name, module in sys.modules.items() if name.startswith("mpreg") and "." not in name}
    origins = {name: module.__file__ for name, module in packages.items() if getattr(module, "__file__", None)}
    Path(report).write_text(json.dumps({"status": status, "cases": reporter.cases, "origins": origins}))
