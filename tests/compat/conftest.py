"""The compatibility guard: each test holds the head against every release in `releases.RELEASES`.

The head is reached only through imports, the `mpreg` program and HTTP, so its folders may move. The programs in
`probes` run in the environment of a release or of the head.
"""

import json
import re
from pathlib import Path

import pytest
from release_hubs import Hub
from releases import HEAD, RELEASES, ROOT, install

PROBES = Path(__file__).with_name("probes")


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
def announced():
    """The names that the changelog's upgrade steps for this version have in backticks. Only these may break."""
    steps = (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1].split("\n### ")[1]
    return set(re.findall(r"`([^`]+)`", steps))


@pytest.fixture(scope="session")
def new_hub(tmp_path_factory):
    """A hub of the head, with a new data directory."""
    with Hub(tmp_path_factory.mktemp("new-hub"), "hub") as hub:
        hub.start(HEAD)
        hub.wait()
        hub.wait_for_quorum()
        yield hub
