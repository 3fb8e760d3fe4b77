"""Watches of eventual and linearizable keys under clock steps, freezes, cuts and restarts from stale disks.

`MPREG_SEEDS=1000 pytest tests/sim/test_bad_days.py` plays 1,000 days. Even seeds run `quorum`, odd ones `raft`.
"""

from collections import defaultdict
from contextlib import suppress
from itertools import count, groupby, pairwise
from random import Random
from unittest import mock

import anyio
import pytest
from bad_days import Connection, Day
from seeds import seeds

from mpreg_client.keys.watch_progress import HOLD_S
from mpreg_core.errors import MpregError
from mpreg_node.api.state.watch_catchup import CatchUp
from mpreg_node.crdt.clock import stamp_ms
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.store import StateStore
from mpreg_node.crdt.version import AHEAD_MS_MAX

SCOPE = "region"
CALM_S = 40
"""All is well again so long after the last fault, at the latest."""


@pytest.fixture
def day_of(fleet):
    return lambda seed, **how: Day(fleet(seed, ("default", "raft")[seed % 2], loss=0.01), seed, **how)


KEYS = {f"{kind}/{number}": kind for kind in ("linearizable", "eventual") for number in range(3)}


def full(key):
    return full_key(SCOPE, "us", key)


class Writes:
    """Each value is written once. `made` says when a node took it: a frozen one does so late.

    `misdated` are the keys that a node wrote while it did not know the time. `dated` is the time that the node gave to
    each value: its own, or that of the value before if that is later. `restamped` has the key and the value of each
    write that is over a day ahead of the time, or that a node took to be so. `corrections` are their new versions.
    """

    def __init__(self, day):
        self.day, self.values, self.made, self.dated = day, count(1), {}, {}
        self.misdated, self.restamped, self.corrections = set(), set(), set()

    async def run(self, name):
        day, rng = self.day, Random(f"{self.day.world.seed}/{name}/writes")
        keys = Connection(day, name, day.nodes)
        while not day.is_calm:
            key, value = rng.choice(list(KEYS)), next(self.values) if rng.random() < 0.75 else None
            with suppress(MpregError):
                await keys.call(lambda process, key=key, value=value: self.write(process, key, value))
            await anyio.sleep(rng.uniform(0, 0.5))

    async def write(self, process, key, value):
        store, true_ms = process.core.replication.store, self.day.world.wall_ms
        own_ms, held = process.core.state.wall_offset_ns / 1e6 + self.day.now_s * 1e3, store.state(full(key))
        dated_ms = max(own_ms, stamp_ms(store.clock.last), stamp_ms(held.stamp()) if held else 0)
        self.made[value], self.dated[value] = self.day.now_s, dated_ms / 1000
        if abs(own_ms - true_ms) > 100:
            self.misdated.add(key)
        if dated_ms > true_ms + AHEAD_MS_MAX:
            self.restamped.add((key, value))
        if value is None:
            await process.keys.delete(key, scope=SCOPE, consistency=KEYS[key])
        else:
            await process.keys.put(key, value, scope=SCOPE, consistency=KEYS[key])

    def noting_restamps(self):
        replace = StateStore.replace

        def noted(store, full, version):
            self.restamped.add((full.key, version.state.read() if version.state.alive() else None))
            change = replace(store, full, version)
            if (entry := store.entry(full)) is not None:
                self.corrections.add(entry.version)
            return change

        return mock.patch.object(StateStore, "replace", noted)

    def are_corrections(self, one, other):
        """True for two replicas' corrections. To a watch that never saw the wrong stamp, they are two writes."""
        return bool(one and other) and len({one.version, other.version} & self.corrections) == 2

    def may_precede(self, key, one, other):
        """Writes are ordered by the true time, or by their stamps if a clock was wrong. A restamp may mix the two."""
        is_earlier, is_dated_earlier = (times[one] < times[other] + 0.1 for times in (self.made, self.dated))
        if key not in self.misdated:
            return is_earlier
        return is_dated_earlier or (is_earlier and any(key == each for each, _ in self.restamped))

    def ordered_runs(self, key, values):
        """Split a watch's values at those with a new stamp. By it, they may lose to a value that they had replaced."""
        values = [value for value in values if value is not None or (key, None) in self.restamped]
        runs = groupby(values, lambda value: (key, value) in self.restamped)
        return [list(run) for is_restamped, run in runs if not is_restamped]


class Watcher:
    """`shown` has the entries of each key in the order in which a watch gave them, None for a removal."""

    def __init__(self, day, name, is_prefix):
        self.name, self.shown = name, defaultdict(list)
        self.keys = [key for key in KEYS if key.startswith(name)]
        connection = Connection(day, f"watch {name}", day.nodes)
        day.start(self.of_prefix(connection) if is_prefix else self.of_key(connection))

    async def of_key(self, connection):
        watch = connection.watch(self.name, default=None, scope=SCOPE)
        async for _ in watch:
            self.shown[self.name].append(watch.entry)

    async def of_prefix(self, connection):
        async for change in connection.watch_prefix(self.name, scope=SCOPE):
            self.shown[change.key].append(change.entry)

    def view(self):
        return {key: shown[-1].value for key, shown in self.shown.items() if shown[-1] is not None}

    def check(self, writes):
        for key, shown in self.shown.items():
            values = [entry and entry.value for entry in shown]
            what = f"the watch of {self.name!r} went back: {key} was {values}"
            if KEYS[key] == "linearizable":
                indexes = [entry.index for entry in shown if entry is not None]
                assert all(one < other for one, other in pairwise(indexes)), what
            else:
                for (one, other), entries in zip(pairwise(values), pairwise(shown), strict=True):
                    assert one != other or writes.are_corrections(*entries), what
                for run in writes.ordered_runs(key, values):
                    assert len(set(run)) == len(run), what
                    assert all(writes.may_precede(key, *pair) for pair in pairwise(run)), what


def play_watches(day):
    writes = Writes(day)
    with day, writes.noting_restamps():
        for name in ("a", "b"):
            day.start(writes.run(name))
        watchers = [Watcher(day, key, is_prefix=False) for key in ("linearizable/0", "eventual/0")]
        watchers += [Watcher(day, prefix, is_prefix=True) for prefix in ("", "linearizable/", "eventual/")]
        day.run_troubled()

        def outdated():
            found = []
            for sim in day.world.nodes.values():
                entries = {key: sim.core.replication.store.entry(full(key)) for key in KEYS}
                for each in watchers:
                    held = {key: entries[key].value for key in each.keys if entries[key] is not None}
                    if each.view() != held:
                        found.append(f"the watch of {each.name!r} ends with {each.view()}, and {sim.id} has {held}")
            return found

        day.run(CALM_S + HOLD_S * bool(writes.restamped), until=lambda: not outdated())
        for each in watchers:
            each.check(writes)
        assert outdated() == []
        assert any(each.shown for each in watchers)


WRONG_CLOCK_SEEDS = (28, 110, 351, 514)
"""Two nodes restamp a write; a key is stamped an hour ahead; most clocks are a year behind, or two days for a while."""


@pytest.mark.slow
@pytest.mark.parametrize("seed", sorted({*seeds(2, 20), *WRONG_CLOCK_SEEDS}))
def test_a_watch_never_goes_back(day_of, seed):
    play_watches(day_of(seed, has_leaf=True))


@pytest.mark.slow
def test_a_hub_that_does_not_catch_up_is_noticed(day_of, monkeypatch):
    async def at_once(*_):
        pass

    monkeypatch.setattr(CatchUp, "reach", at_once)
    with pytest.raises(AssertionError, match=r"went back|ends with"):
        [play_watches(day_of(seed, has_leaf=True)) for seed in range(20)]
