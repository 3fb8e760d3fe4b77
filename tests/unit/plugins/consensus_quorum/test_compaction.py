"""Compaction under faults: keys are created and removed by compare-and-swap, and removed ones are forgotten."""

from collections import defaultdict

import pytest
from msgspec import structs
from quorum_story import member
from seeds import seeds

from mpreg_consensus_quorum.options import QuorumOptions
from mpreg_core import Compacted, Decided, Proposal, ReadDone, ns
from mpreg_core.toolbox import compaction

CHAOS_S = 14.0


@pytest.fixture(autouse=True)
def compact_often(monkeypatch):
    monkeypatch.setattr(compaction, "TOMBSTONES_MIN", 4)


class Clients:
    """Creates and removes keys as the core does. `views` has each node's live keys, `history` all decisions."""

    def __init__(self, pool, keys=24):
        self.pool, self.keys = pool, [f"k{n}" for n in range(keys)]
        self.made, self.indexes, self.history = {}, {}, defaultdict(dict)
        self.views, self.reads = defaultdict(dict), {}
        self.rejected = set()
        pool.emit = self.emit

    def view(self, process):
        return self.views[process.id, process.life]

    def emit(self, process, event):
        view, engine = self.view(process), process.machine
        self.pool.events.append((self.pool.now_ns, process.id, event))
        if isinstance(event, Compacted):
            for key in [key for key, (index, _) in view.items() if engine.horizon().covers(index)]:
                if not engine.holds(key):
                    del view[key]
        elif isinstance(event, ReadDone) and event.ok:
            for key, index in self.reads[event.read].items():
                known = view.get(key)
                may_be_gone = any(at >= index and self.made[name].gone for at, name in self.history[key].items())
                assert known[0] >= index if known else may_be_gone, f"stale read of {key} at {process.id}"
        elif isinstance(event, Decided) and event.status == "rejected":
            self.rejected.add(event.proposal)
        elif isinstance(event, Decided) and event.status == "committed":
            assert self.indexes.setdefault(event.proposal, event.index) == event.index, "decided twice"
            assert self.history[event.key].setdefault(event.index, event.proposal) == event.proposal, "two decisions"
            if event.index > view.get(event.key, (0,))[0]:
                view[event.key] = event.index, self.made[event.proposal].gone

    def toggle(self, node, key=None, timeout=3.0):
        """Create a key that the node knows as absent; remove one that it knows as alive."""
        pool, process = self.pool, self.pool.nodes[node]
        key = key or pool.rng.choice(self.keys)
        index, is_absent = self.view(process).get(key, (0, True))
        name = f"{node}-{len(self.made)}"
        made = Proposal(name, key, b"v", node, 0, ns(timeout), index, index, not is_absent, is_absent)
        self.made[name] = made
        pool.step(process, lambda m: m.on_proposal(pool.now_ns, made))
        return name

    def read(self, node, timeout=3.0):
        name = f"read-{len(self.reads)}"
        self.reads[name] = {key: max(decisions) for key, decisions in self.history.items() if decisions}
        self.pool.step(self.pool.nodes[node], lambda m: m.on_read(self.pool.now_ns, name, ns(timeout)))
        return name

    def alive(self, node=None):
        if node is not None:
            return {key: index for key, (index, gone) in self.view(self.pool.nodes[node]).items() if not gone}
        last = {key: max(decisions) for key, decisions in self.history.items() if decisions}
        return {key: index for key, index in last.items() if not self.made[self.history[key][index]].gone}

    def check(self):
        """Each removal follows the value that it names, and each creation a removal."""
        assert not self.rejected & self.indexes.keys()
        for key, decisions in self.history.items():
            holder = None
            for index, name in sorted(decisions.items()):
                made = self.made[name]
                assert holder == (made.after if made.gone else None), f"{key}: {name} at {index} follows {holder}"
                holder = None if made.gone else index

    def decide(self, node, key):
        name = self.toggle(node, key, timeout=20)
        assert self.pool.run(20, lambda: name in self.indexes or name in self.rejected)
        return name

    def sync(self, node):
        read = self.read(node, timeout=30)
        assert self.pool.run(30, lambda: self.pool.read_done(read) is not None)
        assert self.pool.read_done(read).ok


def wreck(pool, clients):
    rng, nodes = pool.rng, sorted(pool.nodes)
    pool.loss, pool.doubled, pool.in_order = rng.choice((0.0, 0.01, 0.05)), rng.choice((0.0, 0.1)), rng.random() < 0.5
    pool.delay = rng.choice(((0.001, 0.002), (0.001, 0.02), (0.001, 0.08)))
    pool.disk = rng.choice(((0.0002, 0.001), (0.001, 0.03)))

    def crash():
        name = rng.choice(nodes)
        if pool.nodes[name].running:
            pool.crash(name)
            pool.after((0.01, rng.choice((0.1, 1.0, 6.0))), lambda: pool.start(name))

    def cut():
        mixed = rng.sample(nodes, len(nodes))
        split = rng.randint(0, len(nodes) // 2)
        pool.partition(mixed[:split], mixed[split:])

    def change_voters():
        pool.set_voters(rng.sample(nodes, rng.randint(3, len(nodes))), 2)

    acts = [(crash, 8), (cut, 8), (lambda: clients.toggle(rng.choice(nodes)), 350)]
    acts += [(lambda: clients.read(rng.choice(nodes)), 20), (change_voters, 3 * (pool.seed % 3 == 0))]
    for act, count in acts:
        for _ in range(count):
            pool.after((0.0, CHAOS_S), act)
    pool.run(CHAOS_S)
    pool.loss, pool.doubled, pool.cut, pool.in_order = 0.0, 0.0, set(), True
    pool.delay, pool.disk = (0.001, 0.002), (0.0002, 0.001)
    pool.run(7)
    pool.set_voters(pool.voters.ids, 3)
    pool.run(5)


def generations(pool):
    return {process.machine._state.ledger.generation for process in pool.nodes.values()}


@pytest.mark.slow
@pytest.mark.parametrize("block", seeds(1, 10))
def test_no_fault_brings_a_key_back_or_gives_it_two_holders(make_pool, block):
    compactions = 0
    for seed in range(24 * block, 24 * block + 24):
        print(f"seed {seed}")
        size = (3, 4, 5, 3)[seed % 4]
        pool = make_pool(size, seed=seed, voters=max(3, size - seed % 2), options=QuorumOptions(retry_interval=0.2))
        clients = Clients(pool)
        wreck(pool, clients)
        for key in clients.keys:  # this settles votes that were left open
            clients.decide("n0", key)
        for node in pool.nodes:
            clients.sync(node)
            assert clients.alive(node) == clients.alive()
        clients.check()
        compactions += max(generations(pool))
    assert compactions > 48


def churn(clients, node, names):
    for name in names:
        for _ in range(2):
            assert clients.decide(node, name) in clients.indexes


def test_a_voter_that_returns_after_many_compactions_drops_what_was_removed(make_pool):
    pool = make_pool(3)
    clients = Clients(pool)
    for key in ("kept", "removed", "again"):
        clients.decide("n0", key)
    pool.run(1)
    pool.crash("n2")
    first = clients.alive()["again"]
    clients.decide("n0", "removed")
    clients.decide("n0", "again")
    for number in range(20):
        churn(clients, "n0", [f"order/{number}/{n}" for n in range(3)])
        pool.run(1)
    clients.decide("n0", "again")
    assert pool.nodes["n0"].machine.snapshot().keys < 12
    assert not pool.nodes["n0"].machine.holds("removed")
    pool.crash("n1")  # the returning voter is needed now
    pool.start("n2")
    failed = structs.replace(member("n1"), status="failed")
    pool.after((1, 1), lambda: pool.step(pool.nodes["n2"], lambda m: m.on_members(pool.now_ns, [failed])))
    stale = clients.toggle("n2", "removed", timeout=20)
    clients.sync("n2")
    assert pool.run(5, lambda: stale in clients.rejected)
    assert clients.alive("n2").keys() == {"kept", "again"}
    assert clients.alive("n2")["again"] > first
    clients.check()


def test_a_restart_keeps_the_horizon(make_pool):
    pool = make_pool(3)
    clients = Clients(pool)
    churn(clients, "n0", [f"order/{n}" for n in range(8)])
    assert pool.run(5, lambda: generations(pool) != {0} and len(generations(pool)) == 1)
    pool.run(5)
    before = {name: (it.machine.horizon(), it.machine.snapshot().held_bytes) for name, it in pool.nodes.items()}
    for name in pool.nodes:
        pool.crash(name)
        pool.start(name)
    assert {name: (it.machine.horizon(), it.machine.snapshot().held_bytes) for name, it in pool.nodes.items()} == before
    removed = max(clients.history["order/0"])
    assert clients.indexes[clients.decide("n1", "order/0")] > removed


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 2, 3])
def test_proposals_go_on_through_a_compaction_without_a_retry(make_pool, size):
    pool = make_pool(size)
    clients = Clients(pool)
    longest_ns = 0
    for number in range(1500 // size):
        names = [clients.toggle(node, f"{node}/{number // 2}") for node in pool.nodes]
        began_ns = pool.now_ns
        assert pool.run(3, lambda names=names: clients.indexes.keys() >= set(names))
        longest_ns = max(longest_ns, pool.now_ns - began_ns)
    assert min(generations(pool)) >= 2
    assert longest_ns < ns(0.1)
    clients.check()
