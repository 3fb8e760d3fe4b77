"""The head runs a release's plugins: its strategies, its example, and projects from its `mpreg plugins new`."""

from contextlib import ExitStack, contextmanager

import pytest
from certificates import Files
from release_hubs import Hub, until
from releases import HEAD, register

pytestmark = [pytest.mark.compat, pytest.mark.timeout(600)]

FAMILIES = ("transport", "detector", "gossip", "consensus", "routing")
TEMPLATES = {"own_detector": "failure_detector", "own_gossip": "gossip", "own_router": "routing"}
SECTIONS = ("membership", "gossip", "consensus", "routing")


@pytest.fixture(scope="module")
def site(release, tmp_path_factory):
    """A folder for `PYTHONPATH` with the release's plugins, which hide the head's plugins of the same names."""
    folder, made = tmp_path_factory.mktemp("site"), tmp_path_factory.mktemp("projects")
    for name, family in TEMPLATES.items():
        release.run(release.mpreg, "plugins", "new", made / name, "--family", family, "--name", name)
    projects = [project for family in FAMILIES for project in release.source.glob(f"plugins/mpreg-{family}-*")]
    for project in (*projects, release.source / "contrib/mpreg-gossip-ring", *made.iterdir()):
        register(project, folder)
        for package in project.glob("*/__init__.py"):
            (folder / package.parent.name).symlink_to(package.parent)
    return folder


@contextmanager
def running(hubs, site):
    with ExitStack() as stack:
        for hub in hubs:
            stack.enter_context(hub).start(HEAD, env={"PYTHONPATH": str(site)})
        for hub in hubs:
            hub.wait()
        yield


def check_federation(first, second):
    """Gossip, consensus and routing work between two hubs."""
    first.must("PUT", "/api/state/told", {"value": 1})
    until(lambda: second.call("GET", "/api/state/told")[0] == 200, "gossip arrives")
    for hub in (first, second):
        hub.wait_for_quorum()
    request = {"service": "mpreg.echo", "payload": 7, "target": first.name}
    reply = until(lambda: second.call("POST", "/api/requests", request)[1].get("payload"), "a request is answered")
    assert reply == 7
    for hub in (first, second):
        assert "StrategyFailed" not in hub.log()
        assert "Traceback" not in hub.log()


@pytest.mark.parametrize(
    "strategies",
    [
        ("swim", "hybrid", "quorum", "hub"),
        ("phi", "plumtree", "raft", "graph"),
        ("own_detector", "own_gossip", "quorum", "own_router"),
        ("swim", "ring", "raft", "hub"),
    ],
    ids="-".join,
)
def test_two_new_hubs_run_old_strategies(site, tmp_path, strategies):
    first, second = hubs = Hub(tmp_path, "first"), Hub(tmp_path, "second")
    second.knows(first)
    for hub in hubs:
        hub.config |= {section: {"strategy": name} for section, name in zip(SECTIONS, strategies, strict=True)}
    with running(hubs, site):
        assert set(strategies) <= set(first.must("GET", "/api/status")["pools"][-1]["strategies"].values())
        check_federation(first, second)


TLS_CLIENT = """
import sys
from mpreg_client import MpregError, sync, tls_context

hub, *files = sys.argv[1:]
try:
    with sync.Client(hub, tls=tls_context(*files) if files else None, connect_timeout=30 if files else 1) as client:
        print(client.state.put("key", 1).value)
except MpregError as error:
    print(error.code)
"""


def test_an_old_transport_encrypts_and_identifies_clients(site, tmp_path):
    def put(*tls):
        return HEAD.run(HEAD.python, "-c", TLS_CLIENT, first.routing, *tls).strip()

    files = Files(tmp_path / "tls")
    first, second = hubs = Hub(tmp_path, "first"), Hub(tmp_path, "second")
    second.knows(first)
    for hub in hubs:
        hub.config["security"] = files.security(hub.name)
    with running(hubs, site):
        check_federation(first, second)
        assert put(files.ca, *files.client("writer", "operator")) == "1"
        assert put(files.ca, *files.client("reader", "viewer")) == "forbidden"
        assert put() == "1", "loopback needs no TLS"


def test_the_tests_of_an_old_project_pass(site):
    project = next(site.glob("*own_router")).resolve().parent
    output = HEAD.run(HEAD.python, "-m", "pytest", "-q", cwd=project, env={"PYTHONPATH": str(site)})
    assert " passed" in output
