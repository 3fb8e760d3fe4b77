"""A hub joins a restored pool over a thin link. Its engine does not bring the restored keys."""

from functools import partial
from itertools import cycle, product
from random import Random

import pytest
from swarm.newcomers import MBIT_S, newcomer, noise
from swarm.restore import back_up, restore

from mpreg_core import ConflictError, ExistsError, NoQuorumError, NotFoundError
from mpreg_node.api.state.restored_keys import RestoredKeys
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_testkit.sim.network import Link

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("engine", ["quorum", "raft"])]

VALUES = {f"kept/{number}": noise(Random(number), 10_000 + number) for number in range(200)}
"""Gossip brings the largest ones last."""


@pytest.fixture(params=["hubs:1", "hubs:3"])
def layout(request):
    return request.param


def ask(hub, verb, *arguments, **how):
    how |= {"scope": "federation", "consistency": "linearizable"}
    return hub.federation.call(hub, lambda node: getattr(node.state, verb)(*arguments, **how))


async def lock(node, timeout):
    async with node.lock("lock", timeout=timeout, scope="federation"):
        pass


@pytest.fixture
def late(request, federation, tmp_path):
    """Since the backup, the engine has decided a small value for each key, and one more key."""
    first, late = federation.hubs[0], newcomer(federation, "late", is_global=getattr(request, "param", "") == "global")
    for key, value in VALUES.items():
        ask(first, "put", key, value)
    back_up(first, tmp_path / "backup")
    for hub in federation.hubs:
        hub.kill()
        hub.wipe()
        hub.start()
    federation.world.run(15)
    for key in (*VALUES, "stray"):
        ask(first, "put", key, "overwritten")
    assert not restore(first, tmp_path / "backup")
    federation.limit(late, MBIT_S)
    federation.world.network.slow[late.machine.name] = Link(delay_s=0.05)
    late.start()
    assert federation.wait(lambda: late.stack() is not None and len(late.stack().table) > 1, 10, 0.01)
    return late


def test_its_first_write_is_not_lost(late):
    ask(late, "put", "new", 1)
    assert ask(late.federation.hubs[0], "get", "new").value == 1


def test_its_linearizable_operations_see_the_backup(late):
    assert ask(late, "get", "kept/199", timeout=10).value == VALUES["kept/199"]
    with pytest.raises(ExistsError):
        ask(late, "put", "kept/198", "again", if_absent=True)
    with pytest.raises(ConflictError):
        late.federation.call(late, lambda node: node.state.take("kept/196", 1, ttl=10, wait=0, scope="federation"))
    ask(late, "delete", "kept/197")
    with pytest.raises(NotFoundError):
        ask(late, "get", "stray")


def test_doctor_names_it_until_it_has_all_keys(late):
    def is_named():
        findings = late.federation.hubs[0].look(lambda node: node.findings())
        return ("incomplete_replica", late.name) in {(it.kind, it.where) for it in findings}

    assert late.federation.wait(is_named, 10)
    assert late.federation.wait(lambda: not is_named(), 60)
    assert late.look(lambda node: len(list(node.state.iterate("kept/", scope="federation")[0]))) == len(VALUES)


def test_its_silence_fails_nothing_at_a_hub_that_has_all_keys(late):
    late.process.pause()
    assert ask(late.federation.hubs[0], "put", "new", 1, if_absent=True, timeout=0.5).value == 1


def test_it_asks_nobody_once_it_has_all_keys(late, monkeypatch):
    late.federation.world.run(40)
    monkeypatch.delattr(RestoredKeys, "fetch")
    assert ask(late, "put", "new", 2, if_absent=True).value == 2


def test_it_still_asks_after_a_restart_during_the_transfer(late):
    late.federation.world.run(3)
    late.kill()
    late.start()
    assert late.federation.wait(lambda: late.stack() is not None, 20, 0.01)
    assert ask(late, "get", "kept/199", timeout=10).value == VALUES["kept/199"]


@pytest.mark.parametrize("late", ["regional", "global"], indirect=True)
def test_it_ends_its_comparison_after_a_restart_and_then_forgets_it(late):
    late.federation.world.run(3)
    late.kill()
    late.start()
    assert list(late.folder.glob("restores/*.log"))
    assert late.federation.wait(lambda: not list(late.folder.glob("restores/*.log")), 60)
    assert late.look(lambda node: len(list(node.state.iterate("kept/", scope="federation")[0]))) == len(VALUES)


@pytest.mark.parametrize("layout", ["hubs:1"])
@pytest.mark.parametrize("late", ["global"], indirect=True)
def test_it_ends_no_comparison_if_it_restarts_alone(federation, late, monkeypatch):
    first = federation.hubs[0]
    assert federation.wait(lambda: list(late.folder.glob("restores/*.log")), 10, 0.01)
    first.kill()
    late.kill()
    monkeypatch.setattr(PoolStack, "awaited", lambda _: 0)  # without `bootstrap_expect`
    monkeypatch.setattr(PoolStack, "counted", lambda _: [])  # as with a part of a snapshot
    late.start()
    assert not federation.wait(lambda: not list(late.folder.glob("restores/*.log")), 20)


@pytest.mark.parametrize("layout", ["hubs:3"])
def test_a_later_repair_of_gossip_puts_no_restore_in_doubt(federation, tmp_path):
    lost, *others = federation.hubs
    back_up(lost, tmp_path / "backup")
    assert not restore(lost, tmp_path / "backup")
    federation.world.run(5)
    for hub in federation.hubs:
        hub.kill()
    for hub in others:
        hub.start()
    federation.world.run(20)
    cut_off(federation, others[:1], federation.world.network.block)
    for (key, value), hub in zip(VALUES.items(), cycle(others)):
        federation.call(hub, lambda node, key=key, value=value: node.state.put(key, value, consistency="eventual"))
    federation.world.run(30)
    federation.limit(others[0], MBIT_S)
    cut_off(federation, others[:1], federation.world.network.unblock)
    assert federation.wait(lambda: all(hub.stack().repair_bytes() for hub in others), 30)
    for hub in others:
        assert not is_incomplete(hub)
        assert ask(hub, "put", hub.name, 1, if_absent=True, timeout=10).value == 1


@pytest.mark.parametrize("layout", ["hubs:3"])
def test_the_hub_that_restores_may_stop_as_soon_as_all_hold_the_same(federation, tmp_path, monkeypatch):
    monkeypatch.setattr(RestoredKeys, "compare", lambda _: None)  # as if the members' own comparisons took longer
    first, *others = federation.hubs
    back_up(first, tmp_path / "backup")
    assert not restore(first, tmp_path / "backup")
    first.kill()
    federation.world.run(10)
    assert ask(others[0], "put", "new", 1, if_absent=True).value == 1


def cut_off(federation, hubs, change):
    for one, other in product(hubs, {*federation.hubs, *federation.newcomers} - {*hubs}):
        change(one.machine.name, other.machine.name)
        change(other.machine.name, one.machine.name)


def is_incomplete(hub):
    """Return the severity of the finding, if there is one."""
    findings = hub.look(lambda node: node.findings())
    return next((it.severity for it in findings if (it.kind, it.where) == ("incomplete_replica", hub.name)), None)


def test_it_still_asks_after_a_long_partition_during_the_transfer(late):
    federation, network = late.federation, late.federation.world.network
    federation.world.run(3)
    cut_off(federation, [late], network.block)
    federation.world.run(45)
    assert is_incomplete(late)
    cut_off(federation, [late], network.unblock)
    assert ask(late, "get", "kept/199", timeout=30).value == VALUES["kept/199"]


@pytest.mark.parametrize("layout", ["hubs:1"])
@pytest.mark.parametrize("end", ["stop", "kill"])
def test_two_newcomers_call_no_key_absent_while_the_hub_that_has_it_is_down(late, end):
    federation, first = late.federation, late.federation.hubs[0]
    other = federation.node("other", "regional", "eu-west", first)
    federation.newcomers.append(other)
    federation.limit(other, MBIT_S)
    other.start()
    assert federation.wait(lambda: late.voters() == other.voters() == {first.name, late.name, other.name}, 10)
    getattr(first, end)()
    federation.world.run(40)
    ask(late, "put", "decided", 1)
    with pytest.raises(NoQuorumError, match="may lack restored keys"):
        ask(late, "put", "kept/199", "again", if_absent=True)
    assert is_incomplete(late) == "critical"
    for timeout in (0, 3):
        with pytest.raises(NoQuorumError, match="may lack restored keys"):
            federation.call(late, partial(lock, timeout=timeout))
    if end == "stop":
        first.start()
        assert ask(late, "get", "kept/199", timeout=30).value == VALUES["kept/199"]
    else:
        federation.call(late, lambda node: node.feature("operations").force_leave(first.name))
        assert ask(late, "put", "kept/199", "again", if_absent=True, timeout=30).value == "again"
    assert federation.wait(lambda: not is_incomplete(late), 120)


@pytest.mark.parametrize("layout", ["hubs:1"])
def test_a_recovery_there_names_the_keys_that_it_lacks_and_gives_them_up(federation, late):
    federation.world.run(3)
    federation.hubs[0].kill()
    federation.world.run(10)
    assert federation.call(late, lambda node: node.feature("backup").losses("global"))["lacks_restored_keys"]
    assert not federation.call(late, lambda node: node.feature("backup").recover("global"))["lacks_restored_keys"]
    assert ask(late, "put", "new", 1, if_absent=True).value == 1


@pytest.mark.parametrize("layout", ["hubs:1"])
@pytest.mark.parametrize("down_s", range(20, 27, 2))
def test_a_comparison_without_the_hub_that_has_all_keys_proves_nothing_if_that_returns(federation, late, down_s):
    first = federation.hubs[0]
    assert federation.wait(lambda: late.name in first.voters(), 10)
    first.kill()
    federation.world.run(down_s)
    first.start()
    assert federation.wait(lambda: first.is_running, 10)
    assert ask(late, "get", "kept/199", timeout=30).value == VALUES["kept/199"]
