"""The shell completes names that the node knows, and does not wait for a node that is not there."""

import socket
import time

import pytest
from typer.testing import CliRunner

from mpreg_cli.common import completion
from mpreg_cli.common.http import NodeHttp, Unreachable
from mpreg_cli.program.main import app


def completed(line):
    """What bash is offered for the last word of a line."""
    words = line.split(" ")
    env = {"_MPREG_COMPLETE": "complete_bash", "COMP_WORDS": line, "COMP_CWORD": str(len(words) - 1)}
    result = CliRunner().invoke(app, [], prog_name="mpreg", env=env)
    assert (result.exit_code, result.stderr) == (0, "")
    return result.stdout.split()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "names"),
    [
        ("mpreg routes re", ["region"]),
        ("mpreg request mpreg.echo 1 --target w", ["world"]),
        ("mpreg trace tab.", ["tab.service"]),
        ("mpreg discover tab", ["tab.service"]),
        ("mpreg services tab.service", ["tab.service"]),
        ("mpreg services --region e", ["eu"]),
        ("mpreg request tab.service 1 --target tab", ["tab-shop"]),
        ("mpreg clusters heartbeat tab", ["tab-shop"]),
        ("mpreg state get tab/", ["tab/a"]),
        ("mpreg state delete --scope pool tab/", ["tab/near"]),
        ("mpreg vote tab", []),
    ],
)
def test_names_that_the_node_knows_are_completed(ask, line, names, monkeypatch):
    """A key with what a shell would run is left out."""
    monkeypatch.setattr(completion, "ANSWER_S", 30.0)  # the machine of the tests may be busy
    for command in (
        ("clusters", "register", "tab-shop", "--service", "tab.service"),
        ("state", "put", "tab/a", "1"),
        ("state", "put", "tab/$(reboot)", "1"),
        ("state", "put", "tab/near", "1", "--scope", "pool"),
    ):
        assert ask(*command).exit_code == 0
    assert completed(line) == names


@pytest.mark.slow
def test_without_an_answer_there_are_no_names_soon(monkeypatch):
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        monkeypatch.setenv("MPREG_API", f"http://127.0.0.1:{silent.getsockname()[1]}")
        begun = time.monotonic()
        assert completed("mpreg state get k") == []
        assert time.monotonic() - begun < completion.ANSWER_S + 5
    monkeypatch.setenv("MPREG_API", "no address")
    assert completed("mpreg state get k") == []


@pytest.mark.slow_except_first
@pytest.mark.parametrize(("hubs_answer", "names"), [(True, ["far", "near"]), (False, ["near"])])
def test_nodes_of_other_pools_are_completed_if_the_hubs_answer_in_time(hubs_answer, names, monkeypatch):
    def call(self, method, path, *, timeout_s, **query):
        assert timeout_s <= completion.ANSWER_S
        if path == "/api/topology":
            return {"nodes": [{"id": "near"}]}
        if not hubs_answer:
            raise Unreachable("no answer in time")
        if path == "/api/services":
            return {"services": []}
        return {"pools": [{"at": time.time(), "members": [{"id": "far", "status": "alive"}]}]}

    monkeypatch.setattr(completion, "ANSWER_S", 3.0)
    monkeypatch.setattr(NodeHttp, "call", call)
    assert completed("mpreg request mpreg.echo 1 --target ") == names
