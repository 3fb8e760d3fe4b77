"""The head opens what a running release has stored, and the release opens it again afterwards."""

import signal
from contextlib import ExitStack

import pytest
from release_hubs import Hub, until
from releases import HEAD
from stored_jobs import JOBS
from stored_keys import VALUES, keys_at, run_jobs, start, store

pytestmark = [pytest.mark.compat, pytest.mark.timeout(600)]


@pytest.mark.parametrize(("engine", "stop"), [("quorum", signal.SIGKILL), ("raft", signal.SIGTERM)])
def test_three_hubs_keep_their_data_over_an_upgrade_and_a_rollback(release, tmp_path, engine, stop):
    def restart(installation, keys):
        for hub in hubs:
            hub.process.send_signal(stop)
        for hub in hubs:
            hub.process.wait()
        start(hubs, installation)
        until(lambda: all(keys_at(hub) == keys for hub in hubs), f"the hubs of {installation.name} have all keys")

    with ExitStack() as stack:
        hubs = [stack.enter_context(Hub(tmp_path, f"hub-{number}")) for number in range(3)]
        for hub in hubs:
            hub.config["consensus"] = {"strategy": engine}
            hub.knows(*(other for other in hubs if other is not hub))
        start(hubs, release)
        keys = store(hubs, [*VALUES, "x" * 100_000])
        token = run_jobs(release, hubs[0], "store")["token"]

        restart(HEAD, keys)
        assert hubs[1].must("PUT", "/api/state/t/counter", {"value": 10, "policy": "counter"})["value"] == 16
        hubs[1].must("PUT", "/api/state/t/upgraded?consistency=linearizable", {"value": 1})
        found = run_jobs(HEAD, hubs[1], "work")
        assert (found["jobs"], found["token"] > token) == (JOBS, True)
        token = run_jobs(HEAD, hubs[1], "store")["token"]

        restart(release, keys_at(hubs[1]))
        found = run_jobs(release, hubs[2], "work")
        assert (found["jobs"], found["token"] > token) == (JOBS, True)
