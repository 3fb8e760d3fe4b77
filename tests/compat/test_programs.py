"""Programs and commands of a release work with a hub of the head, and the programs also with the head's libraries."""

import json

import pytest
from release_hubs import Hub
from releases import HEAD, RELEASES

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]


def test_an_old_client_works_at_a_new_hub(release, new_hub, probe):
    steps = probe(release, "client_program", [new_hub.routing, f"of-{release.name}"])
    assert len(steps) == (3 if release.name == RELEASES[0] else 8)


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


@pytest.mark.parametrize("release", RELEASES[:1], indirect=True)
def test_an_old_program_runs_a_new_node(release, probe, tmp_path):
    def run(installation):
        folder = tmp_path / installation.name
        folder.mkdir()
        (folder / "hub.yaml").write_text(json.dumps(Hub(folder, "hub", "local").config))
        return probe(installation, "node_program", str(folder / "hub.yaml"))

    assert run(HEAD) == run(release)
