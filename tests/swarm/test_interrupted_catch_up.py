"""Voters go away while a newcomer catches up over a thin link. The hubs are whole nodes, as in the swarm."""

from contextlib import nullcontext
from random import Random

import pytest
from swarm.newcomers import MBIT_S, newcomer, noise
from swarm.plan import ENGINES
from swarm.restore import back_up, restore

from mpreg_core import ConflictError, NoQuorumError, UnavailableError
from mpreg_testkit.sim.network import Link

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("engine", ENGINES)]

KEYS = 100


def read(hub, key):
    return hub.federation.call(hub, lambda node: node.state.get(key, consistency="linearizable")).value


@pytest.fixture
def settings(request, engine):
    return {"raft.snapshot_after": 16} if (engine, getattr(request, "param", "")) == ("raft", "snapshot") else {}


@pytest.fixture
def late(request, federation):
    """It has had two seconds of the twenty that it needs."""
    late = newcomer(federation, "late", is_global=getattr(request, "param", "") == "global")
    value = noise(Random(1), 50_000)
    for number in range(KEYS):
        federation.call(
            federation.hubs[0], lambda node, key=f"big/{number}": node.state.put(key, value, consistency="linearizable")
        )
    federation.limit(late, 2 * MBIT_S)
    federation.world.network.slow[late.machine.name] = Link(delay_s=0.05)
    late.start()
    assert federation.wait(lambda: late.stack() is not None and late.stack().catch_up(), 10)
    federation.world.run(2)
    return late


@pytest.mark.parametrize("layout", ["hubs:1"])
@pytest.mark.parametrize("settings", ["log", "snapshot"], indirect=True)
def test_the_only_voter_hands_over_to_it_before_it_stops(federation, late):
    federation.hubs[0].stop()
    assert federation.wait(lambda: not federation.hubs[0].is_alive, 40)
    assert late.voters() == {late.name}
    assert read(late, f"big/{KEYS - 1}")


@pytest.mark.parametrize("layout", ["hubs:1"])
@pytest.mark.parametrize("settings", ["snapshot"], indirect=True)
def test_it_misses_the_vote_of_an_only_voter_that_could_not_wait(federation, late):
    federation.limit(late, MBIT_S / 2)
    federation.hubs[0].stop()
    federation.world.run(60)
    (finding,) = [it for it in late.look(lambda node: node.findings()) if it.kind == "no_quorum"]
    assert "no longer voting" not in finding.what
    assert federation.hubs[0].name in finding.what


@pytest.mark.parametrize("layout", ["hubs:2"])
def test_it_reports_no_lost_quorum_by_the_voters_of_long_ago(federation, late):
    first, second = federation.hubs
    first.stop()
    assert federation.wait(lambda: not first.is_alive, 10)

    def is_reported():
        return any(it.kind == "no_quorum" for hub in (second, late) for it in hub.look(lambda node: node.findings()))

    assert not federation.wait(is_reported, 25, 0.5)
    assert read(second, "key") == 1


@pytest.mark.parametrize("layout", ["hubs:1"])
def test_a_recovery_there_names_what_is_missing_and_decides_at_once(federation, late):
    federation.hubs[0].kill()
    federation.world.run(10)
    lag = federation.call(late, lambda node: node.feature("backup").losses("global"))["catch_up"]
    assert 0 < lag.done < lag.total
    assert federation.call(late, lambda node: node.feature("backup").recover("global"))["decides"]
    assert read(late, "key") == 1


@pytest.mark.parametrize("layout", ["hubs:1"])
def test_a_read_that_waited_for_lost_decisions_blocks_none_after_a_recovery(federation, late):
    with pytest.raises(NoQuorumError):
        federation.call(late, lambda node: node.state.get("key", consistency="linearizable", timeout=2))
    federation.hubs[0].kill()
    federation.world.run(10)
    assert federation.call(late, lambda node: node.feature("backup").recover("global"))["decides"]
    assert read(late, "key") == 1


@pytest.mark.parametrize("layout", ["hubs:1", "hubs:3"])
@pytest.mark.parametrize("voters_tell", [True, False], ids=["voters tell", "voters do not tell"])
def test_a_recovery_there_is_refused_while_the_pool_decides(federation, late, monkeypatch, voters_tell):
    if not voters_tell:
        monkeypatch.setattr("mpreg_node.builtin.backup.api.DECIDES", "mpreg.backup.later")
    with pytest.raises(ConflictError, match="nothing to recover" if voters_tell else "cannot tell"):
        federation.call(late, lambda node: node.feature("backup").recover("global"))
    assert federation.call(late, lambda node: node.feature("backup").losses("global"))["can_tell"] == voters_tell


@pytest.mark.parametrize("layout", ["hubs:1"])
def test_it_gets_no_vote_until_its_disk_has_the_decisions(federation, late):
    first = federation.hubs[0]
    late.machine.sync_s = 60
    assert not federation.wait(lambda: late.name in first.voters(), 50)
    late.machine.sync_s = 0.001
    assert federation.wait(lambda: late.name in first.voters(), 60)


@pytest.mark.parametrize("layout", ["hubs:1"])
@pytest.mark.parametrize("settings", ["snapshot"], indirect=True)
def test_a_recovery_with_a_part_of_a_snapshot_follows_the_removal_of_the_voter(federation, late, engine):
    federation.hubs[0].kill()
    federation.world.run(10)
    if engine == "raft":
        with pytest.raises(ConflictError, match="force-leave"):
            federation.call(late, lambda node: node.feature("backup").recover("global"))
    federation.call(late, lambda node: node.feature("operations").force_leave(federation.hubs[0].name))
    assert federation.call(late, lambda node: node.feature("backup").recover("global"))["decides"]


@pytest.mark.parametrize("layout", ["hubs:1", "hubs:3"])
@pytest.mark.parametrize("settings", ["log", "snapshot"], indirect=True)
@pytest.mark.parametrize("late", ["global"], indirect=True)
def test_a_recovery_after_its_restart_is_refused_or_warns(federation, late, settings):
    for hub in (*federation.hubs, late):
        hub.kill()
    late.start()
    federation.world.run(10)
    assert not federation.call(late, lambda node: node.feature("backup").losses("global"))["has_vote"]
    if settings:  # it has no decision at all, and cannot know who else has
        with pytest.raises(ConflictError, match="restart all its hubs"):
            federation.call(late, lambda node: node.feature("backup").recover("global"))


@pytest.mark.parametrize("layout", ["hubs:3"])
@pytest.mark.parametrize("settings", ["log", "snapshot"], indirect=True)
def test_it_takes_no_silent_voters_with_empty_disks_for_a_quorum(federation, late, monkeypatch):
    federation.limit(late, MBIT_S / 2)
    for hub in federation.hubs[1:]:
        hub.kill()
        hub.wipe()
    federation.world.run(4)
    for hub in federation.hubs[1:]:
        hub.start()
    federation.world.run(6)
    monkeypatch.setattr("mpreg_node.builtin.backup.api.DECIDES", "mpreg.backup.later")
    assert not federation.call(late, lambda node: node.feature("backup").losses("global"))["decides"]


@pytest.mark.parametrize("layout", ["hubs:1"])
def test_the_failing_reads_of_another_newcomer_prove_no_lost_quorum(federation, late, monkeypatch):
    monkeypatch.setattr("mpreg_node.builtin.backup.api.DECIDES", "mpreg.backup.later")  # only the newcomers serve it
    late.kill()
    for hub in (late, other := newcomer(federation, "other", is_global=True)):
        federation.limit(hub, MBIT_S / 2)
        hub.start()
    federation.world.run(8)
    assert other.stack().catch_up()
    with pytest.raises(ConflictError, match="cannot tell"):
        federation.call(late, lambda node: node.feature("backup").recover("global"))


def recover(hub):
    return hub.federation.call(hub, lambda node: node.feature("backup").recover("global"))


@pytest.mark.parametrize("layout", ["hubs:1"])
@pytest.mark.parametrize("settings", ["snapshot"], indirect=True)
@pytest.mark.parametrize("has_restarted", [False, True])
def test_two_newcomers_are_recovered_as_the_errors_say(federation, late, engine, has_restarted):
    lost, other = federation.hubs[0], newcomer(federation, "other")
    federation.limit(other, 2 * MBIT_S)
    other.start()
    federation.world.run(4)
    lost.kill()
    if has_restarted:
        late.kill()
        late.start()
    federation.world.run(15)
    if engine == "raft":
        with pytest.raises(ConflictError, match="force-leave"):
            recover(late)
        federation.call(late, lambda node: node.feature("operations").force_leave(lost.name))
        federation.world.run(3)
        if has_restarted:
            with pytest.raises(ConflictError, match="recover` at other"):
                recover(late)
    assert recover(other)["decides"]
    assert federation.wait(lambda: late.voters() == {late.name, other.name}, 120)
    federation.call(late, lambda node: node.state.put("new", 2, consistency="linearizable"))
    assert read(other, "new") == 2


@pytest.mark.parametrize("layout", ["hubs:1"])
@pytest.mark.parametrize("settings", ["snapshot"], indirect=True)
@pytest.mark.parametrize("late", ["global"], indirect=True)
def test_a_restarted_newcomer_without_any_decision_is_told_to_restore(federation, late, engine, tmp_path):
    lost = federation.hubs[0]
    late.kill()
    back_up(lost, tmp_path / "backup")
    lost.kill()
    late.start()
    federation.world.run(10)
    if engine == "raft":
        with pytest.raises(ConflictError, match=r"start them with an empty `node\.data_dir`, and restore a backup"):
            recover(late)
    federation.limit(late, 100 * MBIT_S)
    for hub in (lost, late):
        hub.kill()
        hub.wipe()
        hub.start()
    federation.world.run(15)
    assert not restore(late, tmp_path / "backup")
    assert read(late, "key") == 1


@pytest.mark.parametrize("layout", ["hubs:1"])
@pytest.mark.parametrize("settings", ["snapshot"], indirect=True)
def test_a_backup_there_does_not_blame_the_quorum(late, engine, tmp_path):
    """With `quorum`, it has some keys already."""
    with pytest.raises(UnavailableError, match="this node is catching up") if engine == "raft" else nullcontext():
        back_up(late, tmp_path / "backup")
