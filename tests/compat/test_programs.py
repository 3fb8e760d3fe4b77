"""Programs and commands of a release work with a hub of the head, and the head's client with a hub of the release."""

import json

import pytest
from release_hubs import Hub
from releases import HEAD

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]


def test_an_old_client_works_at_a_new_hub(release, new_hub, probe):
    steps = probe(release, "client_program", [new_hub.routing, f"of-{release.name}"])
    assert len(steps) == 8


def test_an_old_program_works_with_the_new_client(new_hub, probe):
    assert len(probe(HEAD, "client_program", [new_hub.routing, "of-head"])) == 8


def test_old_commands_work_at_a_new_hub(release, new_hub):
    def mpreg(*words, output="table"):
        return release.run(release.mpreg, *words, "--api", new_hub.api, "--output", output)

    for command in ("status", "members", "topology"):
        assert "hub" in mpreg(command)
    key = f"command-{release.name}"
    mpreg("state", "put", key, "7")
    assert json.loads(mpreg("state", "get", key, output="json"))["value"] == 7
    assert key in mpreg("state", "list")
    assert "committed" in mpreg("propose", f"{key}-decided", "1")


def test_a_new_client_works_at_an_old_hub(release, probe, tmp_path):
    with Hub(tmp_path, "hub") as hub:
        hub.start(release)
        hub.wait()
        hub.wait_for_quorum()
        assert len(probe(HEAD, "client_program", [hub.routing, "of-head"])) == 8
