"""A hub was away during a restore, and serves a linearizable operation as soon as it is back."""

import pytest
from swarm.restore import back_up, restore

from mpreg_core import ConflictError, ExistsError, NotFoundError
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.restore import RESTORED

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("engine", ["quorum", "raft"])]

HOW = {"scope": "federation", "consistency": "linearizable", "timeout": 20}


def ask(hub, verb, *arguments, **how):
    return hub.federation.call(hub, lambda node: getattr(node.state, verb)(*arguments, **HOW, **how))


def take(hub, key, value):
    return hub.federation.call(hub, lambda node: node.state.take(key, value, ttl=60, wait=5, scope="federation"))


@pytest.fixture(params=["cut off", "paused", "killed"])
def back(request, federation, tmp_path):
    """It has returned in this moment. Since the backup, `key` was overwritten, `gone` removed and `stray` added."""
    first, *_, back = federation.hubs
    network = federation.world.network
    back.client = federation.client("client", [back])
    ask(first, "put", "gone", 1)
    back_up(first, tmp_path / "backup")
    back.version = ask(back, "put", "key", "overwritten").version
    ask(back, "put", "stray", 1)
    federation.call(back, lambda node: node.state.delete("gone", consistency="linearizable"))
    leave, come = {
        "cut off": (lambda: network.partition([back.machine.name, back.client.machine.name]), network.heal),
        "paused": (back.process.pause, back.process.resume),
        "killed": (back.kill, back.start),
    }[request.param]
    leave()
    assert not restore(first, tmp_path / "backup")
    for hub in federation.hubs[:-1]:  # else their send buffers may bring the restore in time
        hub.kill()
        hub.start()
    federation.world.run(10)
    come()
    assert federation.wait(lambda: back.is_running and back.stack() is not None, 20, 0.001)
    return back


def test_it_reads_the_backup(back):
    assert ask(back, "get", "key").value == 1
    with pytest.raises(NotFoundError):
        ask(back, "get", "stray")


@pytest.mark.parametrize(("key", "writer"), [("key", "client"), ("new", "program")])
def test_its_write_is_not_lost(federation, back, key, writer):
    ask(back if writer == "program" else back.client, "put", key, "after")
    federation.world.run(5)
    assert [ask(hub, "get", key).value for hub in federation.hubs] == ["after"] * 3


def test_its_lock_gets_no_second_holder(federation, back):
    take(back, "lock", "one")
    with pytest.raises(ExistsError):
        take(federation.hubs[0], "lock", "other")


def test_it_compares_with_the_backup(back):
    with pytest.raises(ConflictError):
        ask(back, "put", "key", "after", if_version=back.version)
    ask(back, "put", "key", "after", if_version=ask(back, "get", "key").version)


def test_it_creates_no_key_that_the_backup_has(back):
    with pytest.raises(ExistsError):
        ask(back, "put", "gone", "again", if_absent=True)


def test_a_restore_without_a_quorum_is_committed_when_there_is_one(federation, tmp_path):
    first, *others = federation.hubs
    back_up(first, tmp_path / "backup")
    ask(first, "put", "key", "overwritten")
    for hub in others:
        hub.kill()
    federation.world.run(15)
    assert not restore(first, tmp_path / "backup")
    federation.world.run(10)
    others[0].start()
    assert federation.wait(lambda: others[0].is_running, 20)
    key = f"restore-{first.api._driver.core.itself.replication.store.epoch(full_key('federation', '', 'key')):x}"
    assert federation.wait(lambda: others[0].stack().consensus.machine.holds(key), 30)
    assert [it.key for it in first.look(lambda node: node.state.list(scope="federation")[0])] == ["key", RESTORED]
    assert ask(others[0], "get", "key").value == 1
