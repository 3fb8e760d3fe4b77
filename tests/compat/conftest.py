"""The compatibility guard: each test holds the head against every release in `releases.RELEASES`.

The head is reached only through imports, the `mpreg` program and HTTP, so its folders may move. The programs in
`probes` run in the environment of a release or of the head, where a `DeprecationWarning` is no error.
"""

import json
from collections import Counter, defaultdict
from pathlib import Path

import pytest
from release_hubs import Hub
from releases import HEAD, RELEASES, install

PROBES = Path(__file__).with_name("probes")


def pytest_addoption(parser):
    group = parser.getgroup("old tests", "the tests of earlier releases, in tests/compat/test_old_tests.py")
    group.addoption("--old-tests-part", action="store_true", help="run only the last release's tests that have changed")
    group.addoption("--old-tests-match", default="", metavar="REGEX", help="run only those whose id has a match")
    group.addoption("--old-tests-at", metavar="COMMIT", help="run them against this commit instead of the working tree")


def pytest_terminal_summary(terminalreporter):
    """Add up what the shards of `test_old_tests.py` have counted."""
    totals = defaultdict(Counter)
    for report in (*terminalreporter.getreports("passed"), *terminalreporter.getreports("failed")):
        for title, counts in report.user_properties if report.when == "call" else ():
            totals[title].update(counts)
    if totals:
        terminalreporter.section("tests of earlier releases")
    for title, counts in sorted(totals.items()):
        terminalreporter.line(f"{title}: " + ", ".join(f"{count} {what}" for what, count in counts.most_common()))


@pytest.fixture(scope="session", params=RELEASES)
def release(request, tmp_path_factory):
    return install(request.param, tmp_path_factory.mktemp(request.param))


@pytest.fixture(scope="session")
def probe():
    """Run a program of `probes` in an installation, with JSON as its input and its output."""

    def run(installation, name, given=None, **how):
        return json.loads(installation.run(installation.python, PROBES / f"{name}.py", stdin=json.dumps(given), **how))

    return run


@pytest.fixture(scope="session")
def new_hub(tmp_path_factory):
    """A hub of the head, with a new data directory."""
    with Hub(tmp_path_factory.mktemp("new-hub"), "hub") as hub:
        hub.start(HEAD)
        hub.wait()
        hub.wait_for_quorum()
        yield hub
