"""A pool whose voters are of a release and of the head keeps its quorum."""

import signal
from contextlib import ExitStack

import pytest
from release_hubs import Hub, until
from releases import HEAD

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]


def voters_at(hub):
    return hub.must("GET", "/api/consensus/status")["pools"][0]["voters"]


def test_a_new_hub_that_restarts_while_one_of_two_old_ones_is_dead_keeps_its_vote(tmp_path, release):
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


@pytest.mark.parametrize("engine", ["quorum", "raft"])
@pytest.mark.parametrize("joiner", ["old", "new"])
def test_a_hub_joins_the_large_state_of_another_release_and_votes(tmp_path, release, engine, joiner):
    """With raft, it gets a snapshot of many chunks."""
    consensus = {"strategy": engine} | ({"snapshot_after": 16} if engine == "raft" else {})

    def put(hub, key, value):
        hub.must("PUT", f"/api/state/{key}?scope=federation&consistency=linearizable", {"value": value})

    with Hub(tmp_path, "first") as first, Hub(tmp_path, "second") as second:
        for hub in (first, second):
            hub.config["node"]["data_dir"] += f"-{hub.name}"
            hub.config["tiers"] = {"global": {"consensus": consensus}}
        first.start(HEAD if joiner == "old" else release)
        first.wait()
        first.wait_for_quorum()
        for number in range(50):
            put(first, f"k{number}", "x" * 50_000)
        second.knows(first)
        second.start(release if joiner == "old" else HEAD)
        second.wait()
        until(lambda: len(voters_at(first)) == len(voters_at(second)) == 2, "both vote")
        for writer, reader in ((second, first), (first, second)):
            writer.wait_for_quorum()
            put(writer, "k0", writer.name * 10_000)
            read = reader.must("GET", "/api/state/k0?scope=federation&consistency=linearizable")
            assert read["value"] == writer.name * 10_000
