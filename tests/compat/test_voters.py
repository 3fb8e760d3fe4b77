"""A pool whose voters are of 0.2.0 and of the head keeps its quorum."""

import signal
from contextlib import ExitStack

import pytest
from release_hubs import Hub, until
from releases import HEAD, install

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]


def voters_at(hub):
    return hub.must("GET", "/api/consensus/status")["pools"][0]["voters"]


def test_a_new_hub_that_restarts_while_one_of_two_old_ones_is_dead_keeps_its_vote(tmp_path):
    release = install("b37f0c74", tmp_path / "installed")
    with ExitStack() as stack:
        old, dead, new = hubs = [stack.enter_context(Hub(tmp_path, name)) for name in ("a-old", "b-dead", "c-new")]
        for hub in hubs:
            hub.config["node"]["data_dir"] += f"-{hub.name}"
            hub.knows(*hubs)
            hub.start(HEAD if hub is new else release)
        until(lambda: all(len(voters_at(hub)) == 3 for hub in hubs), "all three vote")
        for hub in hubs:
            hub.wait_for_quorum()
        dead.stop(signal.SIGKILL)
        until(lambda: new.must("GET", "/api/members?status=failed")["members"], "the new hub knows of the death")
        new.stop()
        new.start(HEAD)
        new.wait("/livez")
        assert len(voters_at(old)) == 3
        new.wait_for_quorum()
        old.wait_for_quorum()
