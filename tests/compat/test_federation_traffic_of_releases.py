"""A hub of 0.3.0 counts no calls for the dashboard. It is named, and the calls that it serves count."""

from pathlib import Path
from subprocess import PIPE

import pytest
from release_hubs import Hub, until
from releases import HEAD, install

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]

PROGRAM = Path(__file__).parent / "probes/stream_program.py"


def test_an_older_hub_hides_only_its_own_callers(tmp_path_factory):
    release = install("2ff06b13", tmp_path_factory.mktemp("release"))
    with (
        Hub(tmp_path_factory.mktemp("old"), "old") as old,
        Hub(tmp_path_factory.mktemp("new"), "new", "regional") as new,
    ):
        new.config["node"]["parent_hub"] = "old"
        new.knows(old)
        for hub, installation in ((old, release), (new, HEAD)):
            hub.start(installation)
            hub.wait()

        def traffic():
            return new.must("GET", "/api/federation/traffic")

        with (
            release.start(release.python, PROGRAM, old.routing, "server", stdin=PIPE, stdout=PIPE),
            HEAD.start(HEAD.python, PROGRAM, new.routing, "caller", stdin=PIPE, stdout=PIPE) as caller,
        ):
            print("server", file=caller.stdin, flush=True)
            assert caller.stdout.readline()
            until(lambda: any(it["target"] for it in traffic()["flows"]), "the calls to count")
        assert (traffic()["older"], traffic()["unreachable"]) == (["old"], [])
        assert "new" in {it["seen_by"] for it in old.must("GET", "/api/federation")["pools"]}
