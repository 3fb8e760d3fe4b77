"""A pool changes its consensus engine while it serves."""

import pytest

from mpreg_core.contracts.events import CoreFailed, StrategyFailed
from mpreg_core.errors import MpregError
from mpreg_node.features.swap.record import Pick

pytestmark = [pytest.mark.usefixtures("replays"), pytest.mark.slow]

POOL = "local:l-us-1"


class Pool:
    """A hub and its nodes."""

    def __init__(self, fleet, clusters=3, **more):
        self.fed = fleet(**more)
        self.world = self.fed.world
        self.fed.grow(regions=("us",), hubs=1, clusters=clusters)
        self.world.run(5)

    def members(self):
        return [name for name, node in self.world.nodes.items() if node.alive and POOL in node.core.state.stacks]

    def engines(self):
        return {self.world.nodes[name].core.state.stacks[POOL].consensus.part.strategy for name in self.members()}

    def outcome(self, at, token, within_s=40):
        results = self.world.nodes[at].results
        self.world.run_until(lambda: token in results, within_s)
        return results.get(token)

    def record(self):
        """What the pool has decided, as the members know it that know most."""
        known = [self.world.nodes[name].core.plugin_features["swap"].strategies(POOL) for name in self.members()]
        return max(known, key=lambda each: (each.epoch, each.swap is not None))

    def begin(self, use, at="l-us-1"):
        def begin(core, answer):
            swaps = core.plugin_features["swap"]
            swaps.swap(answer, POOL, "consensus", Pick(use), within_ns=30_000_000_000, dry_run=False)

        return self.world.ask(at, begin)

    def swap(self, use, at="l-us-1"):
        """Swap the engine, and wait for the outcome."""
        return self.outcome(at, self.begin(use, at))

    def write(self, at, key, value):
        def write(core, answer):
            core.decisions.propose(answer, "pool", key, value, 5_000_000_000, pool=POOL)

        return self.outcome(at, self.world.ask(at, write))

    def values(self, key):
        found = set()
        for name in self.members():
            entries = self.world.nodes[name].core.replication.list(key, "pool")
            found |= {entry.value for entry in entries if entry.key == key} or {None}
        return found

    def failures(self):
        kinds = (CoreFailed, StrategyFailed)
        return [o.event for n in self.world.nodes.values() for o in n.events if isinstance(o.event, kinds)]


@pytest.mark.parametrize("other", ["raft", "etcd"])
def test_a_pool_changes_its_engine_and_changes_it_back(fleet, other):
    pool = Pool(fleet)
    told = []
    pool.world.nodes["c-us-1-1"].core.plugin_features["swap"].on_change = told.append
    for number, use in enumerate((other, "quorum", other)):
        assert not isinstance(pool.write("c-us-1-1", f"k{number}", number), MpregError)
        outcome = pool.swap(use)
        assert not isinstance(outcome, MpregError), outcome
        assert (outcome.strategy, outcome.done, outcome.epoch) == (use, True, number + 1)
        pool.world.run(15)
        assert pool.engines() == {use}
        assert told[number:] == [f"{POOL} runs {use} as its consensus from now on"]
    made = pool.write("c-us-1-2", "last", 1)
    assert not isinstance(made, MpregError), made
    pool.world.run(3)
    assert [pool.values(key) for key in ("k0", "k1", "k2", "last")] == [{0}, {1}, {2}, {1}]
    assert pool.failures() == []


PHASES = {
    "asked": lambda pool: True,
    "begun": lambda pool: pool.record().swap is not None,
    "one has changed": lambda pool: len(pool.engines()) == 2,
    "all have changed": lambda pool: pool.engines() == {"raft"},
    "done": lambda pool: pool.record().epoch == 1,
}


def crash(pool, node):
    """It stops, and starts again later, with its disk."""
    pool.world.crash(node)
    pool.world.later(20, lambda: pool.world.start(node))


def cut(pool, node):
    """It reaches nobody for a while."""
    pool.world.network.partition([node], [each for each in pool.world.nodes if each != node])
    pool.world.later(20, pool.world.network.heal)


@pytest.mark.parametrize("phase", list(PHASES))
@pytest.mark.parametrize("trouble", [crash, cut])
@pytest.mark.parametrize("at", ["l-us-1", "c-us-1-1"])
def test_whatever_fails_all_members_come_to_the_same_engine(fleet, trouble, phase, at):
    pool = Pool(fleet)
    pool.begin("raft")
    pool.world.run_until(lambda: PHASES[phase](pool), 20)
    trouble(pool, at)
    pool.world.run(5)
    assert not isinstance(pool.write("c-us-1-2", "meanwhile", 1), MpregError)
    pool.world.run(60)
    assert pool.record().swap is None
    assert pool.engines() == ({"raft"} if pool.record().epoch else {"quorum"})
    for node in pool.members():
        assert not isinstance(pool.write(node, node, 1), MpregError), node
    pool.world.run(5)
    assert [pool.values(key) for key in ("meanwhile", *pool.members())] == [{1}] * 5
    assert pool.failures() == []


def test_after_a_restart_of_all_the_pool_has_the_engine_that_it_chose(fleet):
    pool = Pool(fleet)
    pool.write("c-us-1-1", "before", 1)
    pool.swap("raft")
    pool.write("c-us-1-1", "after", 2)
    nodes = list(pool.world.nodes)
    for node in nodes:
        pool.world.crash(node)
    pool.world.run(1)
    for node in nodes:
        pool.world.start(node)
    pool.world.run(20)
    assert pool.engines() == {"raft"}
    assert not isinstance(pool.write("c-us-1-2", "later", 3), MpregError)
    pool.world.run(2)
    assert [pool.values(key) for key in ("before", "after", "later")] == [{1}, {2}, {3}]


@pytest.mark.parametrize("stops_s", [None, 0.5, 3], ids=["no restart", "a restart at once", "a restart later"])
def test_the_decisions_of_an_engine_that_has_ended_leave_the_disk(fleet, stops_s):
    pool = Pool(fleet)
    node = pool.world.nodes["c-us-1-1"]
    for number, use in enumerate(("raft", "quorum")):
        pool.write("c-us-1-1", f"k{number}", number)
        assert pool.swap(use).done
        if stops_s is not None:
            pool.world.run(stops_s)
            pool.world.crash(node.id)
            pool.world.start(node.id)
        pool.world.run(25)
    journals = [name for name in node.disk.journals if name.startswith(f"{POOL}/consensus")]
    assert journals == [f"{POOL}/consensus/{node.core.plugin_features['swap'].engines.at[POOL].number}"]
    pool.world.crash(node.id)
    pool.world.start(node.id)
    pool.world.run(10)
    assert pool.write(node.id, "last", 1).applied
    assert [pool.values(key) for key in ("k0", "k1", "last")] == [{0}, {1}, {1}]
    assert pool.failures() == []


def test_the_number_of_an_engine_is_about_the_time_at_which_it_began(fleet):
    pool = Pool(fleet)
    state = pool.world.nodes["l-us-1"].core.state
    for use in ("raft", "etcd", "quorum", "raft"):
        pool.world.run(20)
        assert pool.swap(use).done
        number = state.stacks[POOL].consensus.follows.number
        assert 0 <= state.wall_ms - number < 5_000, use


def test_a_node_that_joins_later_comes_to_the_engine_of_the_pool(fleet):
    pool = Pool(fleet)
    pool.write("c-us-1-1", "before", 1)
    pool.swap("raft")
    pool.world.crash("c-us-1-3")
    pool.world.run(30)
    pool.world.replace("c-us-1-3")
    pool.world.run(20)
    assert pool.engines() == {"raft"}
    assert not isinstance(pool.write("c-us-1-3", "later", 3), MpregError)
    pool.world.run(2)
    assert [pool.values(key) for key in ("before", "later")] == [{1}, {3}]
