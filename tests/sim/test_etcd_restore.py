"""etcd is restored from a snapshot: all replicas follow it, and no linearizable read returns a lost value."""

import pytest

from mpreg_core import NS_PER_S, RollbackStarted
from mpreg_core.contracts.consensus import Horizon
from mpreg_node.api.vitals import observed_in
from mpreg_node.features.state import rollback
from mpreg_node.features.state.decisions import Decisions, ReadReady
from mpreg_node.features.swap.record import Pick
from mpreg_testkit import Fleet, installed_parts

HUBS = ("global-1", "global-2", "us-east")
SAVED = {"changed": "old", "removed": "old", "same": "old", "created": None}


class Federation:
    """Three hubs use etcd. Two nodes below them only replicate."""

    def __init__(self, engine="etcd"):
        self.fleet = Fleet.of_shape(installed_parts(f"consensus={engine}"), 2, 1, 1, 1, seed=1)
        self.world = self.fleet.world
        self.until(self.fleet.is_whole)
        self.world.run(5)

    def until(self, holds, within_s=60):
        assert self.world.run_until(holds, within_s) < within_s

    def ask(self, node, act):
        token, results = self.world.ask(node, act), self.world.nodes[node].results
        self.until(lambda: token in results)
        return results[token]

    def write(self, key, value):
        how = {"gone": value is None, "exactly_next": True}
        made = self.ask(
            HUBS[0], lambda core, answer: core.decisions.propose(answer, "federation", key, value, 9 * NS_PER_S, **how)
        )
        assert made.applied

    def read(self, keys, at):
        """The values of the first linearizable read that succeeds."""
        for _ in range(100):
            if self.ask(at, lambda core, answer: core.decisions.read(answer, "federation", NS_PER_S)) == ReadReady():
                return {key: self.fleet.values(key)[at] for key in keys}
            self.world.run(0.1)
        raise AssertionError("no read succeeds")

    def converge(self, expected):
        self.until(lambda: all(set(self.fleet.values(key).values()) == {value} for key, value in expected.items()))

    def rollbacks(self):
        """The pools and engines of the rollbacks that the hubs have reported."""
        events = (each for hub in HUBS for each in self.world.nodes[hub].events)
        return {(each.pool, each.event.strategy) for each in events if isinstance(each.event, RollbackStarted)}

    def diverge(self, etcd):
        """Take a snapshot, and change the keys afterwards."""
        for key in ("changed", "removed", "same"):
            self.write(key, "old")
        snapshot, later = etcd.save(), {"changed": "lost", "removed": None, "created": "lost"}
        for key, value in later.items():
            self.write(key, value)
        self.converge(later)
        return snapshot


@pytest.mark.slow_except_first
@pytest.mark.parametrize("at", [HUBS[0], HUBS[2], None])
def test_running_members_roll_back(at):
    federation = Federation()
    etcd = federation.world.outsides.by_pool["global"]
    etcd.restore(federation.diverge(etcd))
    if at is not None:  # the rollback needs no reader
        assert federation.read(SAVED, at) == SAVED
    federation.converge(SAVED)
    federation.world.run(3)  # a write in flight times out when its member learns of the restore
    federation.write("created", "new")
    assert federation.read(["created"], HUBS[1]) == {"created": "new"}


@pytest.mark.slow
def test_members_that_were_stopped_for_the_restore_roll_back():
    federation = Federation()
    etcd = federation.world.outsides.by_pool["global"]
    snapshot = federation.diverge(etcd)
    federation.world.run(2)
    for hub in HUBS:
        federation.world.crash(hub)
    etcd.restore(snapshot)
    for hub in HUBS:
        federation.world.start(hub)
    assert federation.fleet.values("changed")["us-east-1"] == "lost"  # gossip will bring it back to the hubs
    for _ in range(60):
        assert federation.read(SAVED, HUBS[0]) == SAVED
        federation.world.run(0.5)
    federation.converge(SAVED)
    assert federation.rollbacks() == {("global", "etcd")}


@pytest.mark.slow
def test_more_keys_than_one_batch_roll_back():
    federation, keys = Federation(), [f"k{number}" for number in range(150)]
    etcd = federation.world.outsides.by_pool["global"]
    federation.write("first", 1)
    snapshot = etcd.save()
    for key in keys:
        federation.write(key, 1)
    etcd.restore(snapshot)
    assert federation.read(keys, HUBS[0]) == dict.fromkeys(keys)


@pytest.mark.slow
def test_an_empty_etcd_removes_no_key():
    federation = Federation()
    etcd = federation.world.outsides.by_pool["global"]
    empty = etcd.save()
    federation.write("kept", 1)
    etcd.restore(empty)
    federation.world.run(5)
    federation.write("new", 2)
    federation.world.run(15)
    assert federation.read(["kept", "new"], HUBS[1]) == {"kept": 1, "new": 2}
    assert federation.rollbacks() == set()


@pytest.mark.slow
def test_members_copy_their_keys_again_if_the_snapshot_is_older_than_the_swap_to_etcd():
    federation = Federation("quorum")
    federation.write("before", 1)
    how = {"within_ns": 30 * NS_PER_S, "dry_run": False}
    federation.ask(
        HUBS[0], lambda core, done: core.plugin_features["swap"].swap(done, "global", "consensus", Pick("etcd"), **how)
    )
    federation.write("after", 2)
    (etcd,) = [model for name, model in federation.world.outsides.by_pool.items() if name.startswith("global/")]
    keys = set(etcd.keys)
    etcd.restore((1, {}))
    assert federation.read(["before", "after"], HUBS[1]) == {"before": 1, "after": 2}
    assert set(etcd.keys) == keys


@pytest.mark.slow
def test_keys_that_are_rolled_back_repeatedly_are_a_health_problem():
    federation = Federation()
    world = federation.world
    etcd = world.outsides.by_pool["global"]

    def reasons():
        cores = [world.nodes[hub].core for hub in HUBS]
        return " ".join(observed_in(core, None, core.state.now_ns).undecided.get("global", "") for core in cores)

    snapshot = federation.diverge(etcd)
    etcd.restore(snapshot)
    federation.converge(SAVED)
    world.run(3)
    assert "repeatedly" not in reasons()
    for _ in HUBS:  # one of them reverts a key twice
        etcd.restore(snapshot)
        world.run(5)
    assert "rolled back repeatedly" in reasons()
    federation.until(lambda: "repeatedly" not in reasons())


def reverted_by_a_read(monkeypatch, *, before, during=(), is_compacted=False):
    """The keys that a read reverts if the engine lacks all. Gossip brings some `before` it, and others `during` it."""
    federation, reverted = Federation(), []
    for key in (*before, *during):
        federation.write(key, 1)
    federation.converge(dict.fromkeys((*before, *during), 1))
    core = federation.world.nodes[HUBS[1]].core
    names = {core.replication.scopes.full("federation", key): key for key in (*before, *during)}
    monkeypatch.setattr(rollback, "_last", lambda stack, full: None)
    monkeypatch.setattr(Horizon, "covers", lambda self, index: is_compacted)
    monkeypatch.setattr(Decisions, "revert", lambda self, answer, full, *rest: reverted.append(names[full]))

    def merge(keys):
        for key in keys:
            core.rollback.on_merged(core.replication.scopes.full("federation", key))

    merge(before)
    finish = core.decisions.guard_read("global", lambda outcome: None)
    merge(during)
    finish(ReadReady())
    return reverted


@pytest.mark.slow
def test_a_write_that_gossip_brings_during_a_read_is_not_rolled_back(monkeypatch):
    assert reverted_by_a_read(monkeypatch, before=["lost"], during=["new"]) == ["lost"]


@pytest.mark.slow
def test_a_key_that_the_engine_has_compacted_is_not_rolled_back(monkeypatch):
    assert reverted_by_a_read(monkeypatch, before=["removed"], is_compacted=True) == []
