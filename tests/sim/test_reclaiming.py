"""Keys that are created and removed for ever take bounded room, and a node that returns does not bring them back."""

from collections import defaultdict
from contextlib import suppress
from random import Random

import pytest
from msgspec import msgpack
from seeds import seeds

from mpreg_consensus_etcd import takeover
from mpreg_core import NS_PER_S, Proposal, UnavailableError, limits
from mpreg_core.toolbox import compaction
from mpreg_node.crdt import tombstones
from mpreg_node.crdt.clock import COUNTER_BITS
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.registers import Decision
from mpreg_node.crdt.version import Version, encode
from mpreg_node.features.state.decisions import DecisionMade, Decree, ReadReady
from mpreg_node.features.state.origins import marked
from mpreg_node.features.state.replication import item_key
from mpreg_node.features.swap.record import Pick
from mpreg_node.kernel.hierarchy.founding import Founder
from mpreg_testkit import Fleet, installed_parts

pytestmark = pytest.mark.slow

ENGINES = ("quorum", "raft", "etcd")
KEYS_MAX = 600
ACTIVE = KEYS_MAX // 20
HUBS = ("global-1", "global-2", "us-east")
LEAF = "us-east-1-c1"


@pytest.fixture(autouse=True)
def small_bounds(monkeypatch):
    monkeypatch.setattr(limits, "STATE_KEYS_MAX", KEYS_MAX)
    monkeypatch.setattr(compaction, "TOMBSTONES_MIN", 16)


class Shop:
    """Two global hubs and a regional one decide. A local hub and a cluster node below them only replicate."""

    def __init__(self, engine="quorum", seed=1):
        self.fleet = Fleet.of_shape(installed_parts(f"consensus={engine}"), 2, 1, 1, 1, seed=seed)
        self.world, self.orders = self.fleet.world, 0
        self.until(self.fleet.is_whole)
        self.world.run(5)

    def until(self, holds, within_s=120):
        assert self.world.run_until(holds, within_s) < within_s

    def core(self, node):
        return self.world.nodes[node].core

    def ask(self, node, act):
        token, results = self.world.ask(node, act), self.world.nodes[node].results
        self.until(lambda: token in results)
        return results[token]

    def decide(self, key, value=None, at="global-1"):
        """Write by compare-and-swap; without a value, remove."""
        how = {"gone": value is None, "exactly_next": True, "converts": True}
        made = self.ask(
            at, lambda c, answer: c.decisions.propose(answer, "federation", key, value, 20 * NS_PER_S, **how)
        )
        assert isinstance(made, DecisionMade)
        return made

    def lost_decision(self, text):
        """A decision of the pool's engine that it has lost, and that only a replica outside the pool has."""
        horizon = self.core("global-1").state.stacks["global"].consensus.machine.horizon()
        return Decision(self.world.wall_ms, marked("lost-1", horizon), text)

    def read(self, key, at):
        assert self.ask(at, lambda c, answer: c.decisions.read(answer, "federation", 60 * NS_PER_S)) == ReadReady()
        return self.fleet.values(key)[at]

    def churn(self, count):
        for self.orders in range(self.orders + 1, self.orders + count + 1):  # noqa: B020
            assert self.decide(f"orders/{self.orders}", 1).applied
            assert self.decide(f"orders/{self.orders}").applied
            self.world.run(0.25)

    def put(self, key, value, policy=None, at="global-1"):
        self.world.command(at, lambda core: core.replication.put(key, value, "federation", policy, None))

    def delete(self, key, at="global-1"):
        self.world.command(at, lambda core: core.replication.delete(key, "federation", None))

    def churn_eventual(self, count, policy=None):
        for self.orders in range(self.orders + 1, self.orders + count + 1):  # noqa: B020
            self.put(f"carts/{self.orders}", 1, policy)
            self.delete(f"carts/{self.orders}")
            self.world.run(0.1)

    def swap(self, engine):
        how = {"within_ns": 30 * NS_PER_S, "dry_run": False}
        self.ask(
            "global-1", lambda c, done: c.plugin_features["swap"].swap(done, "global", "consensus", Pick(engine), **how)
        )

    def everywhere(self, key):
        return set(self.fleet.values(key).values())

    def holders(self, key):
        """The nodes that have a value or an active tombstone of a key."""
        full = full_key("federation", "", key)
        return [node for node in self.fleet.alive() if self.core(node).replication.store.payload(full)]

    def sizes(self):
        return {len(self.core(node).replication.store) for node in self.fleet.alive()}

    def agree(self):
        """True if the members of each pool have the same items, so that anti-entropy is at rest."""
        stacks = [stack for node in self.fleet.alive() for stack in self.core(node).state.stacks.values()]
        return len({(it.pool, it.items.root()) for it in stacks}) == len({it.pool for it in stacks})


@pytest.mark.parametrize("engine", ENGINES)
def test_decided_keys_that_were_removed_free_their_room(engine):
    shop = Shop(engine)
    shop.decide("kept", "for good")
    first = shop.decide("again", 1).decided.index
    shop.decide("again")
    shop.churn(150)
    shop.until(lambda: max(shop.sizes()) <= ACTIVE + 2 and shop.agree())
    for hub in HUBS:
        assert shop.core(hub).state.stacks["global"].consensus.machine.snapshot().keys <= 20
    assert shop.holders("again") == []
    assert shop.decide("again", 2, at="global-2").decided.index > first + 1
    shop.until(lambda: shop.everywhere("again") == {2})
    assert shop.everywhere("kept") == {"for good"}


@pytest.mark.parametrize("seed", seeds(1, 10))
@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("has_dormant", [True, False], ids=["dormant", "engine alone"])
def test_nodes_that_return_after_a_long_time_bring_no_decided_key_back(engine, has_dormant, seed):
    shop = Shop(engine, seed)
    for key in ("kept", "removed"):
        shop.decide(key, 1)
    shop.until(lambda: shop.everywhere("removed") == {1})
    shop.world.run(2)
    for node in ("global-2", LEAF):
        shop.world.crash(node)
    shop.world.run(15)
    shop.decide("removed")
    shop.churn(100)
    shop.until(lambda: not shop.holders("removed"))
    for node in () if has_dormant else shop.fleet.alive():
        shop.core(node).replication.store.tombstones.dormant.clear()
    for node in ("global-2", LEAF):
        shop.world.start(node)
    shop.until(lambda: "global" in shop.core("global-2").state.stacks)
    assert shop.read("removed", "global-2") is None
    unaffected = ["global-1", "us-east", *(["us-east-1"] if has_dormant else [])]

    def is_gone():
        values = shop.fleet.values("removed")
        assert [values[node] for node in unaffected] == [None] * len(unaffected)
        return set(values.values()) == {None} and shop.fleet.is_whole()

    shop.until(is_gone, 300)
    shop.until(shop.agree, 300)
    assert (shop.everywhere("removed"), shop.everywhere("kept")) == ({None}, {1})


@pytest.mark.parametrize("engine", ["quorum", "raft"])
@pytest.mark.parametrize("is_overwritten", [False, True])
@pytest.mark.parametrize("first", ["eventual", "of another engine"])
def test_a_restart_brings_back_no_removed_value_that_the_engine_did_not_decide(engine, first, is_overwritten):
    shop, full = Shop(engine), full_key("federation", "", "removed")
    if first == "eventual":
        shop.put("removed", 1)
    else:
        version = encode(Version(0, Decision(1, "earlier-1", b"1")))
        shop.world.command("global-1", lambda core: core.replication.merge(LEAF, [(full, version)]))
    shop.until(lambda: shop.everywhere("removed") == {1})
    assert not is_overwritten or shop.decide("removed", 2).applied
    assert shop.decide("removed").applied
    shop.churn(40)
    shop.world.crash("global-1")
    shop.world.start("global-1")
    shop.until(lambda: "global" in shop.core("global-1").state.stacks)
    assert shop.fleet.values("removed")["global-1"] is None
    assert shop.read("removed", "global-1") is None


@pytest.mark.parametrize("engine", ENGINES)
def test_a_member_that_was_cut_off_cannot_swap_a_value_that_was_removed_and_forgotten(engine):
    shop = Shop(engine)
    shop.decide("lock", "mine")
    shop.until(lambda: shop.everywhere("lock") == {"mine"})
    shop.world.run(2)
    shop.world.network.partition(("global-2",))
    shop.world.run(15)
    shop.decide("lock")
    shop.churn(40)
    shop.world.network.heal()
    assert shop.decide("lock", "still mine", at="global-2").overtaken
    shop.until(lambda: shop.everywhere("lock") == {None})


@pytest.mark.parametrize("engine", ["quorum", "raft"])
def test_a_key_that_only_the_stores_have_outlives_compactions(engine):
    """With etcd, such a key is rolled back: `test_etcd_restore.py`."""
    shop = Shop(engine)
    shop.churn(1)
    full = full_key("federation", "", "orphan")
    decision = shop.lost_decision(b'"kept"')
    shop.world.command(LEAF, lambda core: core.replication.store.decide(full, decision, wall_ms=core.state.wall_ms))
    shop.world.command(LEAF, lambda core: core.replication.tell(full, None, None))
    shop.world.run(15)
    shop.churn(60)
    assert shop.everywhere("orphan") == {"kept"}
    assert shop.decide("orphan", "swapped").applied


@pytest.mark.parametrize(("first", "second"), [("quorum", "raft"), ("raft", "quorum"), ("etcd", "quorum")])
def test_the_next_engine_takes_over_the_horizon_and_the_tombstones(first, second):
    shop = Shop(first)
    shop.decide("kept", 1)
    shop.churn(30)
    horizon = shop.core("global-1").state.stacks["global"].consensus.machine.horizon()
    shop.swap(second)
    engine = shop.core("global-1").state.stacks["global"].consensus
    assert (engine.part.strategy, engine.machine.horizon()) == (second, horizon)
    shop.fleet.add("eu-west", "regional", "eu-west", "global-1")
    shop.until(shop.fleet.is_whole)
    shop.world.run(10)
    assert shop.decide("new", 1, at="eu-west").applied
    shop.churn(30)
    assert engine.machine.snapshot().keys <= 20
    assert shop.read("kept", "eu-west") == 1


def test_no_key_is_taken_for_removed_while_etcd_gets_the_keys_of_the_engine_before(monkeypatch):
    monkeypatch.setattr(takeover, "BATCH", 4)
    shop, keys = Shop(), [f"kept/{n}" for n in range(12)]
    for key in keys:
        shop.decide(key, 1)
    shop.churn(25)
    shop.swap("etcd")
    assert [shop.read(key, "global-2") for key in keys] == [1] * len(keys)
    assert shop.core("global-1").state.stacks["global"].consensus.machine.horizon().floor


def test_many_keys_that_only_the_stores_have_are_decided_again_at_once():
    shop = Shop()
    keys, decision = [full_key("federation", "", f"k{n}") for n in range(400)], shop.lost_decision(b"1")
    for full in keys:
        shop.world.command(LEAF, lambda c, it=full: c.replication.store.decide(it, decision, wall_ms=c.state.wall_ms))
        shop.world.command(LEAF, lambda c, it=full: c.replication.tell(it, None, None))
    engine = shop.core("global-1").state.stacks["global"].consensus.machine
    shop.until(lambda: any(engine.holds(full.path) for full in keys))
    shop.until(lambda: all(engine.holds(full.path) for full in keys), 6)


def test_tombstones_that_the_engine_holds_for_good_do_not_keep_newer_ones(monkeypatch):
    """In stored data, a swapped engine may not know which of its decisions were removals."""
    monkeypatch.setattr(tombstones, "SKIPPED_MAX", 5)
    shop = Shop()
    for hub in HUBS:
        engine = shop.core(hub).state.stacks["global"].consensus.machine
        monkeypatch.setattr(engine, "holds", lambda key, holds=engine.holds: "old/" in key or holds(key))
    for number in range(8):
        shop.decide(f"old/{number}", 1)
        shop.decide(f"old/{number}")
    shop.churn(60)
    shop.until(lambda: max(shop.sizes()) <= ACTIVE + 8)


@pytest.mark.parametrize("policy", [None, "counter"])
def test_eventual_keys_can_be_created_and_removed_for_ever(policy):
    shop = Shop()
    shop.put("again", 5, policy)
    shop.delete("again")
    shop.churn_eventual(KEYS_MAX + 200, policy)
    shop.until(lambda: max(shop.sizes()) <= KEYS_MAX // (4 if policy else 20) + 1 and shop.agree())
    assert (
        shop.core(LEAF).state.stacks["local:us-east-1"].items.get(item_key(full_key("federation", "", "again"))) is None
    )
    shop.put("again", 1, policy, at=LEAF)
    shop.until(lambda: shop.everywhere("again") == {1})


@pytest.mark.parametrize(("away_s", "removed_after_s"), [(0, 0), (2 * 86_400, 0), (0, 40)])
def test_a_node_that_returns_brings_no_eventual_key_back_and_loses_no_write(away_s, removed_after_s):
    shop = Shop()
    shop.put("removed", 1)
    shop.until(lambda: shop.everywhere("removed") == {1})
    shop.world.network.partition((LEAF,))
    shop.put("written apart", 1, at=LEAF)
    shop.world.run(1)
    shop.world.crash(LEAF)
    shop.world.run(removed_after_s)
    shop.delete("removed")
    shop.world.run(30)
    shop.churn_eventual(0 if away_s else 300)
    for node in shop.fleet.alive() if away_s else ():
        store = shop.core(node).replication
        shop.world.command(node, lambda core, it=store: it.forget(it.store.collect(core.state.wall_ms + away_s * 1000)))
    shop.until(lambda: not shop.holders("removed"))
    shop.world.command("us-east-1", lambda core: core.replication.journaled.rewrite())
    shop.world.run(1)
    shop.world.crash("us-east-1")  # its dormant tombstones are on its disk
    shop.world.start("us-east-1")
    shop.world.network.heal()
    shop.world.start(LEAF)

    def is_gone():
        values = shop.fleet.values("removed")
        assert {value for node, value in values.items() if node != LEAF} == {None}
        return values[LEAF] is None

    shop.until(is_gone, 300)
    shop.until(lambda: shop.everywhere("written apart") == {1})


@pytest.mark.parametrize("seed", seeds(1, 40))
@pytest.mark.parametrize("engine", ENGINES)
def test_swaps_stay_exclusive_through_compactions_while_members_fail_and_lose_their_disks(engine, seed):
    shop, rng = Shop(engine, seed), Random(seed)
    world, keys, history = shop.world, [f"k{n}" for n in range(60)], defaultdict(dict)

    def toggle(core):
        """Create a key that seems absent, or remove one that seems alive."""
        key = rng.choice(keys)
        held = core.replication.store.decided.get(full_key("federation", "", key))

        def note(made):
            if isinstance(made, DecisionMade) and made.decided.status == "committed":
                assert made.decided.index not in history[key]
                history[key][made.decided.index] = held
            elif not isinstance(made, DecisionMade) or made.decided.status == "timeout":
                unsure.add(key)

        with suppress(UnavailableError):
            core.decisions.propose(note, "federation", key, 1, 9 * NS_PER_S, gone=held is not None, exactly_next=True)

    def work(seconds, at):
        for _ in range(seconds * 10):
            world.command(rng.choice(at), toggle)
            world.run(0.1)

    unsure = set()
    for _ in range(3):
        victim, fault = rng.choice(HUBS), rng.choice(("crash", "replace", "partition"))
        others = [hub for hub in HUBS if hub != victim]
        work(2, others)
        if fault == "partition":
            world.network.partition((victim,))
        else:
            world.crash(victim)
        work(rng.choice((1, 12)), others)
        world.network.heal()
        {"crash": world.start, "replace": world.replace, "partition": str}[fault](victim)
        work(6, HUBS)
        shop.until(shop.fleet.is_whole)
        world.run(12)
    for key in sorted(history.keys() - unsure):
        holder = None
        for index, removed in sorted(history[key].items()):
            assert removed == holder, f"{key} at {index}"
            holder = index if removed is None else None
        assert [shop.read(key, hub) for hub in HUBS] == [holder and 1] * 3, key
    assert len(unsure) < len(keys) // 2
    assert shop.core("global-1").state.stacks["global"].consensus.machine.horizon().floor
    shop.until(shop.agree, 300)


@pytest.mark.parametrize("engine", ["quorum", "raft"])
def test_a_pool_that_was_recovered_goes_on_compacting(engine):
    shop = Shop(engine)
    shop.decide("kept", 1)
    shop.churn(25)
    for hub in HUBS[1:]:
        shop.world.crash(hub)
    shop.world.run(20)
    shop.world.command("global-1", lambda core: core.state.stacks["global"].consensus.call("on_recover"))
    shop.churn(25)
    for start, hub in ((shop.world.start, "global-2"), (shop.world.replace, "us-east")):
        start(hub)
        shop.world.run(70)
    shop.until(shop.fleet.is_whole)
    shop.churn(25)
    for hub in HUBS:
        assert shop.decide(f"new at {hub}", 1, at=hub).applied
        assert shop.read("kept", hub) == 1
        assert shop.core(hub).state.stacks["global"].consensus.machine.snapshot().keys <= 24


@pytest.mark.parametrize("before", [1, 25], ids=["never compacted", "compacted"])
@pytest.mark.parametrize("engine", ["quorum", "raft"])
def test_a_key_that_the_recovered_hub_had_missed_outlives_compactions(engine, before):
    shop = Shop(engine)
    shop.churn(before)
    shop.world.network.partition(("global-1",))
    shop.world.run(15)
    assert shop.decide("missed", 1, at="us-east").applied
    shop.until(lambda: shop.fleet.values("missed")[LEAF] == 1)
    for hub in HUBS[1:]:
        shop.world.crash(hub)
    shop.world.network.heal()
    shop.world.command("global-1", lambda core: core.state.stacks["global"].consensus.call("on_recover"))
    shop.world.run(3)
    shop.churn(25)
    shop.world.replace("us-east")
    shop.until(lambda: shop.everywhere("missed") == {1})
    shop.churn(25)
    assert shop.read("missed", "us-east") == 1


def test_a_key_from_a_backup_is_neither_dropped_nor_decided_again():
    shop = Shop()
    shop.churn(1)
    full, decision = full_key("federation", "", "restored"), Decision(shop.world.wall_ms, "earlier-1", b"1")
    shop.churn(25)
    epoch = shop.world.wall_ms << COUNTER_BITS
    shop.world.command(LEAF, lambda c: c.replication.store.decide(full, decision, epoch, wall_ms=c.state.wall_ms))
    shop.world.command(LEAF, lambda c: c.replication.tell(full, None, None))
    shop.churn(40)
    assert shop.everywhere("restored") == {1}
    assert shop.core("global-1").replication.store.state(full) == decision


@pytest.mark.parametrize("engine", ENGINES)
def test_a_forgotten_key_gets_a_higher_index_whatever_the_clock_of_its_proposer_shows(engine):
    shop = Shop(engine)
    shop.decide("lock", 1)
    removed = shop.decide("lock").decided.index
    shop.churn(25)
    hosted, full = shop.core("global-1").state.stacks["global"].consensus, full_key("federation", "", "lock")
    assert not hosted.machine.holds(full.path)
    value = msgpack.encode(Decree("federation", b"2"))
    proposal = Proposal("from-1970", full.path, value, "global-1", 0, 9 * NS_PER_S, above=0)
    shop.world.command("global-1", lambda core: hosted.call("on_proposal", proposal))
    shop.until(lambda: shop.everywhere("lock") == {2}, 20)
    assert shop.core("global-1").replication.store.decided[full] > removed


@pytest.mark.parametrize("engine", ["quorum", "raft"])
def test_a_part_that_was_founded_apart_keeps_its_keys_when_it_meets_a_pool_that_has_compacted(engine, monkeypatch):
    shop = Shop(engine)
    monkeypatch.setattr(Founder, "prepare", lambda self: None)  # as with `bootstrap_expect: 1`
    shop.fleet.add("eu-west", "global", "eu-west", None, seed_hub="global-1")
    shop.world.network.partition(("eu-west",))
    shop.world.run(30)
    assert shop.decide("apart", 1, at="eu-west").applied
    shop.churn(25)
    shop.world.network.heal()
    shop.until(lambda: shop.fleet.is_whole() and shop.everywhere("apart") == {1})
    shop.churn(25)
    assert shop.everywhere("apart") == {1}
    assert shop.decide("apart", 2).applied
