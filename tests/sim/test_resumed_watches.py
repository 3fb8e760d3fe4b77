"""A watch that comes to another node: when that node answers, and what the watch shows."""

from itertools import pairwise

import pytest
from bad_days import HUBS, LEAF, Connection, Day

from mpreg_core.errors import UnavailableError
from mpreg_node.api.state import watch_catchup
from mpreg_node.api.state import watches as watching
from mpreg_node.crdt import tombstones

FIRST, SECOND, THIRD = HUBS
SCOPE = "region"
EVENTUAL = {"scope": SCOPE, "consistency": "eventual"}


@pytest.fixture
def day(fleet):
    with Day(fleet(1), 1, has_leaf=True) as day:
        day.is_calm = True
        yield day


def at(day, node):
    return Connection(day, node, (node,))


def done(day, work):
    task = day.loop.create_task(work)
    day.run(20, until=task.done)
    return task.result()


class Watching:
    """The changes of the prefix `k`, and the values of the key `k/1`."""

    def __init__(self, day, node):
        self.connection, self.changes, self.values = at(day, node), [], []
        day.start(self.of_prefix())
        day.start(self.of_key())
        day.run(0.5)

    async def of_prefix(self):
        async for change in self.connection.watch_prefix("k", scope=SCOPE):
            self.changes.append((change.key, change.value))

    async def of_key(self):
        async for value in self.connection.watch("k/1", default=None, scope=SCOPE):
            self.values.append(value)

    def move(self, node):
        self.connection._nodes = (node,)


@pytest.mark.slow
@pytest.mark.parametrize("consistency", ["linearizable", "eventual"])
@pytest.mark.parametrize("stale", [SECOND, LEAF])
def test_a_node_that_returns_first_with_its_old_disk_waits_for_the_others(day, consistency, stale, monkeypatch):
    monkeypatch.setattr(watch_catchup, "COMPARED_MAX", 2)
    monkeypatch.setattr(watching, "SETTLED_MS", 0)
    keys, world, how = at(day, FIRST), day.world, {"scope": SCOPE, "consistency": consistency}
    for key in ("k/0", "k/1"):
        done(day, keys.put(key, 1, **how))
    day.run(1)
    world.crash(stale)
    done(day, keys.delete("k/0", **how))
    for key in ("k/1", "k/2", "k/3", "k/4"):
        done(day, keys.put(key, 2, **how))
    watch = Watching(day, THIRD)
    seen = list(watch.changes)
    revision = world.nodes[THIRD].core.replication.store.revision
    watch.move(stale)
    for node in {*day.nodes} - {stale}:
        world.crash(node)
    world.start(stale)
    day.run(8)
    with pytest.raises(UnavailableError, match="may be behind"):
        done(day, at(day, stale)._ask("catch_up", revision, "k", scope=SCOPE, is_prefix=True))
    for node in sorted({*day.nodes} - {stale, THIRD}):
        world.start(node)
    day.run(15)
    done(day, keys.put("k/1", 3, **how))
    day.run(20, until=lambda: watch.values[-1] == 3 and watch.changes != seen)
    assert (watch.values, watch.changes) == ([2, 3], [*seen, ("k/1", 3)])


def test_a_node_catches_up_with_removals_whose_tombstones_are_forgotten(day, monkeypatch):
    keys, world, how = at(day, FIRST), day.world, {"scope": SCOPE, "consistency": "eventual"}
    for key in ("k/0", "k/1", "k/2"):
        done(day, keys.put(key, 1, **how))
    day.run(1)
    world.crash(LEAF)
    day.run(3)
    monkeypatch.setitem(tombstones.SHARES, "last", 10**9)
    for key in ("k/0", "k/2"):
        done(day, keys.delete(key, **how))
    day.run(25)
    transmit = world._transmit
    world._transmit = lambda sim, action: action.plane == "gossip" or transmit(sim, action)
    world.start(LEAF)
    day.run(1)
    stale = world.nodes[LEAF].core.replication
    assert [entry.key for entry in stale.list("k", SCOPE)] == ["k/0", "k/1", "k/2"]
    assert len(world.nodes[SECOND].core.replication.store) == 1
    done(day, at(day, LEAF)._ask("catch_up", 1, "k", scope=SCOPE, is_prefix=True))
    assert [entry.key for entry in stale.list("k", SCOPE)] == ["k/1"]


@pytest.mark.slow
def test_a_node_whose_store_refuses_what_it_reads_has_not_caught_up(day, monkeypatch):
    day.world.crash(SECOND)
    done(day, at(day, FIRST).put("k/1", 1, **EVENTUAL))
    day.run(1)
    monkeypatch.setattr("mpreg_core.limits.STATE_BYTES_MAX", 1)
    day.world.start(SECOND)
    day.run(5)
    with pytest.raises(UnavailableError, match="may be behind"):
        done(day, at(day, SECOND)._ask("catch_up", 1, "k/1", scope=SCOPE))


@pytest.mark.slow
def test_eventual_keys_are_watched_on_at_the_last_hub_if_it_has_what_the_watch_saw(day):
    done(day, at(day, FIRST).put("k/1", 1, **EVENTUAL))
    watch = Watching(day, FIRST)
    watch.move(THIRD)
    day.world.crash(FIRST)
    day.world.crash(SECOND)
    done(day, at(day, THIRD).put("k/1", 2, **EVENTUAL))
    day.run(5)
    assert (watch.values, watch.changes) == ([1, 2], [("k/1", 1), ("k/1", 2)])


@pytest.mark.slow
def test_eventual_writes_that_only_a_lost_hub_has_are_not_taken_back_at_once(day, monkeypatch):
    monkeypatch.setattr(watching, "SETTLED_MS", 20_000)
    keys = at(day, THIRD)
    for key in ("k/0", "k/1"):
        done(day, keys.put(key, 1, **EVENTUAL))
    watch = Watching(day, THIRD)
    day.world.network.partition([THIRD])
    done(day, keys.delete("k/0", scope=SCOPE))
    for key in ("k/1", "k/2"):
        done(day, keys.put(key, 2, **EVENTUAL))
    day.run(0.5)
    seen = list(watch.changes)
    watch.move(FIRST)
    day.world.crash(THIRD)
    done(day, at(day, FIRST).put("k/3", 3, **EVENTUAL))
    day.run(10)
    assert (watch.values, watch.changes) == ([1, 2], [*seen, ("k/3", 3)])
    day.run(40)
    assert watch.changes == [*seen, ("k/3", 3), ("k/2", None)]


@pytest.mark.slow
def test_a_removal_is_shown_though_the_new_hub_never_had_the_value(day):
    keys = at(day, THIRD)
    done(day, keys.put("k/1", 1, **EVENTUAL))
    done(day, keys.delete("k/1", scope=SCOPE))
    day.run(1)
    day.world.network.partition([THIRD])
    done(day, keys.put("k/1", 2, **EVENTUAL))
    watch = Watching(day, THIRD)
    watch.move(FIRST)
    day.world.pause(THIRD)
    day.run(8)
    day.world.resume(THIRD)
    done(day, keys.delete("k/1", scope=SCOPE))
    day.world.network.heal()
    day.run(40, until=lambda: len(watch.values) == len(watch.changes) == 2)
    assert (watch.values, watch.changes) == ([2, None], [("k/1", 2), ("k/1", None)])


@pytest.mark.slow
def test_revisions_of_nodes_that_started_at_the_same_moment_are_far_apart(day):
    revisions = sorted(sim.core.replication.store.revision for sim in day.world.nodes.values())
    assert min(later - earlier for earlier, later in pairwise(revisions)) > 1_000_000


def start_alone_ahead(day, node, ahead_s):
    """Restart a node behind a partition with a wrong clock, so that it takes that for the time."""
    day.world.crash(node)
    day.world.network.partition([node])
    day.world.jump(node, ahead_s)
    day.world.start(node)


@pytest.mark.slow
def test_a_write_that_gets_a_new_stamp_is_shown_once(day):
    start_alone_ahead(day, THIRD, 2 * 86_400)
    done(day, at(day, THIRD).put("k/1", 1, **EVENTUAL))
    watch = Watching(day, THIRD)
    day.world.network.heal()
    day.run(30, until=lambda: day.world.nodes[FIRST].core.replication.list("k", SCOPE))
    done(day, at(day, FIRST).put("k/1", 2, **EVENTUAL))
    day.run(2)
    assert (watch.values, watch.changes) == ([1, 2], [("k/1", 1), ("k/1", 2)])


@pytest.mark.slow
@pytest.mark.parametrize("returns", [True, False], ids=["the writer returns", "the writer is gone"])
@pytest.mark.parametrize("has_older", [True, False], ids=["an older value", "no value"])
def test_a_stamp_from_the_future_holds_a_watch_back_for_a_limited_time(day, returns, has_older, monkeypatch):
    monkeypatch.setattr("mpreg_client.keys.watch_progress.HOLD_S", 20)
    if has_older:
        done(day, at(day, FIRST).put("k/1", 1, **EVENTUAL))
        day.run(1)
    start_alone_ahead(day, THIRD, 3_600)
    done(day, at(day, THIRD).put("k/1", 2, **EVENTUAL))
    watch = Watching(day, THIRD)
    watch.move(SECOND)
    day.world.crash(THIRD)
    day.world.network.heal()
    day.run(8)
    assert watch.values == [2]
    if returns:
        day.world.start(THIRD)
    day.run(25)
    expected = [2] if returns else [2, 1 if has_older else None]
    assert (watch.values, watch.changes) == (expected, [("k/1", value) for value in expected])
