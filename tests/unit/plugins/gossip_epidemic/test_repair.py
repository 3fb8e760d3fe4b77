"""What a push missed is found by comparing, soon, and only what differs goes over the wire."""

import pytest
from gossip_items import make_item, version_of
from gossip_pool import Pool
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import structs

from mpreg_core import Emit, ns
from mpreg_gossip_epidemic.messages import Branch, Carried, Digest, Ids, Leaves, News, Packed, Stamps, Want
from mpreg_gossip_epidemic.recent import version_id
from mpreg_gossip_epidemic.repair_limits import CHUNK_BYTES_MAX, REPAIR_BYTES_PER_S

THREE = {"ap": (1.3, 103.8), "eu": (50.0, 8.0), "us": (40.0, -75.0)}


@pytest.mark.slow
def test_ten_thousand_keys_of_which_five_differ_cost_five_items_and_few_bytes(pool, item):
    p = pool("random", 2)
    for name in p.nodes:
        p.hold(name, [item(f"key/{i}") for i in range(10_000)])
    p.hold("n0", [item("key/7", 2), item("key/8", 2), item("new/a")])
    p.hold("n1", [item("key/9", 2), item("new/b")])
    p.run(2, p.in_sync)
    assert p.all_hold("key/8", 2)
    assert p.all_hold("key/9", 2)
    assert 5 <= p.items <= 8, "a stale version goes out where the stamps gave the wrong guess of which is newer"
    assert sum(p.bytes.values()) < 10_000
    p.run(10)
    assert p.items <= 8, "and then nothing"


VERSIONS = st.dictionaries(st.sampled_from([f"k{number}" for number in range(12)]), st.integers(1, 3))
HEARD = st.sets(st.integers(0, 20))


@pytest.mark.slow
@settings(max_examples=40)
@given(VERSIONS, VERSIONS, HEARD, HEARD)
def test_two_that_compare_hold_the_newest_of_everything_soon_and_then_say_no_more(ours, theirs, our_heard, their_heard):
    p = Pool("random", 2)
    p.cut = lambda a, b: True
    for name, versions, heard in (("n0", ours, our_heard), ("n1", theirs, their_heard)):
        p.hold(name, [make_item(key, version) for key, version in versions.items()])
        for number in heard:
            p.publish(name, make_item(f"e{number}", kept=False))
    p.run(0.1)
    p.cut, p.items = lambda a, b: False, 0
    p.run(4)
    newest = {key: max(ours.get(key, 0), theirs.get(key, 0)) for key in {*ours, *theirs}}
    for node in p.nodes.values():
        assert {key: version_of(item) for key, item in node.replica.items.items()} == newest
        assert {key for key, _ in node.replica.heard} == {f"e{number}" for number in our_heard | their_heard}
        assert set(node.got.values()) <= {1}
    differing = sum(ours.get(key) != theirs.get(key) for key in newest)
    assert p.items <= 2 * differing + len(our_heard ^ their_heard), "of two versions, the older one may go first"
    p.items = 0
    p.run(30)
    assert p.items == 0


@pytest.mark.slow
def test_a_missed_message_is_delivered_within_two_intervals_exactly_once(pool, item, strategy):
    p = pool(strategy, 60, loss=0.01, regions=THREE)
    p.run(2)
    begun = {}
    for i in range(100):
        at = f"n{i * 7 % 60}"
        begun[p.publish(at, item(f"e{i}", origin=at, kept=False, at_ns=p.now_ns))] = p.now_ns
        p.run(0.02)
    p.run(2)
    late_ns = max(node.got_ns[version] - at_ns for node in p.nodes.values() for version, at_ns in begun.items())
    assert late_ns < 2e9
    assert {count for node in p.nodes.values() for count in node.got.values()} == {1}


@pytest.mark.slow
def test_a_message_that_one_node_missed_altogether_is_pulled(pool, item):
    p = pool("random", 20)
    p.run(20)
    p.cut = lambda a, b: "n3" in (a, b)
    version = p.publish("n0", item("e", kept=False, at_ns=p.now_ns))
    p.run(0.1)
    p.cut = lambda a, b: False
    assert version not in p.nodes["n3"].got
    p.run(2, lambda: p.all_have(version))
    assert p.nodes["n3"].got[version] == 1


def test_a_message_that_another_lacks_is_given_at_once_when_it_shows(machine, member, item):
    m = machine("random", member("me"))
    message = item("e", kept=False)
    m.on_publish(0, message)
    second = message.born_ms // 1000
    (send,) = m.on_message(1, "a", Ids((second,), ()))
    assert (send.to, send.message) == (("a",), News((Carried(message, 1),), repair=True))
    assert m.on_message(2, "a", Ids((second,), (version_id("e", message.stamp),))) == []


@pytest.mark.parametrize(("count", "given"), [(8, News), (9, Ids)])
def test_a_few_messages_that_another_lacks_are_given_and_more_are_offered(machine, member, item, count, given):
    m = machine("random", member("me"))
    for i in range(count):
        m.on_publish(i, item(f"e{i}", kept=False))
    second = item("e").born_ms // 1000
    assert [type(send.message) for send in m.on_message(99, "a", Ids((second,), ()))] == [given]


def test_more_messages_than_are_given_at_once_are_offered_and_pulled(pool, item):
    p = pool("random", 2)
    p.run(2)
    p.cut = lambda a, b: True
    versions = [p.publish("n0", item(f"e{i}", kept=False, at_ns=p.now_ns)) for i in range(100)]
    p.run(0.1)
    p.cut = lambda a, b: False
    p.frames.clear()
    p.run(2, lambda: all(map(p.all_have, versions)))
    assert p.frames["Pull"] >= 1


@pytest.mark.slow
def test_a_joiner_fills_at_once_and_items_come_once(pool, item, member):
    p = pool("random", 20)
    for name in p.nodes:
        p.hold(name, [item(f"key/{i}", size=200) for i in range(2000)])
    p.run(20)
    p.items = 0
    joiner = p.add("j", "eu")
    p.tell(joiner, [node.me for node in p.nodes.values()])
    for name in list(p.nodes)[:-1]:
        p.tell(p.nodes[name], [joiner.me])
    assert p.run(5, p.in_sync) < 0.2
    assert p.items < 2000 * 1.1
    assert len(joiner.got) == 2000


@pytest.mark.slow
def test_a_hundred_joiners_at_once_are_in_sync_soon_and_overload_nobody(pool, item):
    p = pool("random", 100, know_all=False)
    for name, node in p.nodes.items():
        p.hold(name, [item(f"m/{name}", size=150, origin=name, priority=0)])
        p.tell(node, [other.me for other in p.nodes.values()])
    assert p.run(3, p.in_sync) < 2
    mean = sum(p.frames_to.values()) / 100
    assert max(p.frames_to.values()) < 3 * mean
    assert sum(p.bytes.values()) / 100 < 120_000, "serf: 66 to 120 kB an agent"


@pytest.mark.slow
def test_a_pool_at_rest_costs_next_to_nothing(pool, item, strategy):
    p = pool(strategy, 30, regions=THREE)
    p.publish("n0", item("k"))
    p.publish("n0", item("e", kept=False))
    p.run(60)
    p.frames.clear()
    p.bytes.clear()
    p.run(100)
    assert set(p.frames) == {"Digest"}
    assert p.frames["Digest"] / 30 / 100 < 0.2
    assert p.bytes["Digest"] / p.frames["Digest"] <= 12


def test_a_digest_that_is_equal_needs_no_answer(machine, member):
    m = machine("random", member("me"))
    m.on_members(0, [member("a")])
    assert m.on_message(5, "a", Digest(0)) == []
    assert m.snapshot().counters["in_sync"] == 1


@pytest.mark.slow
def test_a_healed_partition_is_in_sync_within_a_few_intervals(pool, item):
    p = pool("random", 30, interval=0.2)
    half = {f"n{i}" for i in range(15)}
    p.cut = lambda a, b: (a in half) != (b in half)
    for name, node in p.nodes.items():
        others = [other.me for at, other in p.nodes.items() if (at in half) != (name in half)]
        p.tell(node, [structs.replace(other, status="failed") for other in others])
    for i in range(30):
        p.publish(f"n{i}", item(f"k{i}", origin=f"n{i}"))
    p.run(75)
    assert not p.in_sync()
    p.cut = lambda a, b: False
    assert p.run(5, p.in_sync) < 2


def test_a_version_that_repair_brings_though_a_newer_is_held_is_answered_with_it(machine, member, replica, item):
    held = replica()
    held.put(item("k", 2))
    m = machine("random", member("me"), held)
    old = (Carried(item("k", 1), 1),)
    (send,) = m.on_message(0, "a", News(old, repair=True))
    assert (send.to, send.message.items[0].item, send.message.repair) == (("a",), item("k", 2), True)
    assert m.on_message(0, "a", News(old)) == []
    assert m.on_message(0, "a", News((Carried(item("k", 2), 1),), repair=True)) == [], "both have the same now"
    held.put(item("k", 3, kept=False))
    heard = News((Carried(item("k", 3, kept=False), 1),), repair=True)
    assert m.on_message(0, "a", heard) == [], "a message is no older version of what is held under its key"


def test_two_members_that_both_take_the_others_version_for_no_news_do_not_answer_each_other_for_ever(
    machine, member, replica, item
):
    """A member's table may believe a record only later."""

    class Doubting(replica):
        believes = False

        def is_news(self, item):
            return self.believes and super().is_news(item)

    held = Doubting(), Doubting()
    sides = [machine("random", member(name), each) for name, each in zip("ab", held, strict=True)]
    for version, each in enumerate(held, 1):
        each.put(item("k", version))

    def repair(now_ns):
        """How many messages follow if `b` gives its version."""
        message, to = News((Carried(item("k", 2), 1),), repair=True), 0
        for count in range(10):
            effects = sides[to].on_message(now_ns, "ba"[to], message)
            if not effects or isinstance(effects[0], Emit):
                return count, bool(effects)
            message, to = effects[0].message, 1 - to
        return 10, False

    assert repair(0) == (2, False)
    assert repair(ns(5)) == (2, False), "but each time they compare"
    held[0].believes = True
    assert repair(ns(10)) == (0, True)


def test_only_what_is_lacking_or_older_here_is_asked_for(machine, member, replica, item):
    held = replica()
    for stamp, key in enumerate(("older", "same", "newer"), 1):
        held.put(structs.replace(item(key), stamp=stamp))
    m = machine("random", member("me"), held)
    m.on_members(0, [member("a")])
    stamps = tuple((key, 2) for key in ("older", "same", "newer", "lacking"))
    (want,) = [effect.message for effect in m.on_message(0, "a", Stamps((), stamps))]
    assert want == Want(("older", "lacking"))


def test_an_item_that_the_replica_refuses_is_not_answered(machine, member, replica, item):
    class Full(replica):
        def is_news(self, item):
            return False

    assert machine("random", member("me"), Full()).on_message(0, "a", News((Carried(item("k"), 1),), repair=True)) == []


def test_a_kept_item_that_was_lost_after_it_was_seen_is_taken_again_from_repair_alone(machine, member, item):
    m = machine("random", member("me"))
    m.on_members(0, [member("a"), member("b")])
    news = (Carried(item("k"), 1),)
    assert len(m.on_message(0, "a", News(news))) == 2, "delivered and pushed; this replica is never told"
    assert m.on_message(1, "a", News(news)) == []
    (emit,) = m.on_message(10**9, "a", News(news, repair=True))
    assert emit.event.key == "k"


@pytest.mark.slow
def test_an_unknown_member_that_misses_much_gets_a_bounded_part_and_asks_again(pool, item):
    p = pool("random", 2)
    p.nodes["n0"].machine._offers.peers.clear()
    p.hold("n0", [item(f"key/{i}", size=4000) for i in range(500)])
    p.run(0.5, p.in_sync)
    parts = 500 / (CHUNK_BYTES_MAX // 4000 + 1)  # a chunk ends with the item that reaches the size
    assert p.frames["News"] + p.frames["Packed"] >= parts
    assert p.frames["Digest"] > parts / 2


@pytest.mark.slow
@pytest.mark.parametrize("keys", [4000, 16_000])
def test_the_messages_that_fill_an_empty_member_grow_with_the_keys_and_no_faster(pool, item, keys):
    p = pool("random", 6)
    everything = [item(f"key/{i}", size=500) for i in range(keys)]
    for name in p.nodes:
        p.hold(name, everything)
    p.run(20)
    p.frames.clear()
    p.items = 0
    p.add("j", "eu")
    for node in p.nodes.values():
        p.tell(node, [each.me for each in p.nodes.values()])
    p.run(10, p.in_sync)
    parts = keys * 540 // CHUNK_BYTES_MAX
    assert p.items < keys * 1.1
    assert sum(p.frames.values()) < 6 * parts + 100, "a chunk takes three messages, and a refused fetch two"


@pytest.mark.slow
@pytest.mark.parametrize("quiet_s", [0, 3600])
def test_a_node_gives_no_more_than_its_budget_also_after_a_quiet_hour(machine, member, replica, item, quiet_s):
    held = replica()
    for i in range(1000):
        held.put(item(f"key/{i}", size=20_000))
    m = machine("random", member("me"), held, compression_enabled=False)
    want = Want(tuple(f"key/{i}" for i in range(1000)))
    given = 0
    for _ in range(200):
        for send in m.on_message(quiet_s * 10**9, "a", want):
            given += sum(len(carried.item.payload) for carried in send.message.items)
    assert REPAIR_BYTES_PER_S * 0.9 < given < REPAIR_BYTES_PER_S + CHUNK_BYTES_MAX
    assert m.snapshot().refused > 0
    assert m.on_message((quiet_s + 1) * 10**9, "a", want), "a second later there is a new budget"


def test_urgent_items_are_given_first(machine, member, replica, item):
    held = replica()
    for priority in (2, 0, 1):
        held.put(item(f"k{priority}", priority=priority))
    (send,) = machine("random", member("me"), held).on_message(0, "a", Want(("k2", "k0", "k1", "k0", "none")))
    assert [carried.item.key for carried in send.message.items] == ["k0", "k1", "k2"]


@pytest.mark.slow
def test_the_same_branch_is_not_asked_of_two_members_at_a_time(pool, item):
    p = pool("random", 3)
    for name in ("n1", "n2"):
        p.hold(name, [item(f"key/{i}") for i in range(1000)])
    joiner, branches = p.nodes["n0"].machine, None
    for name in ("n1", "n2"):
        (send,) = p.nodes[name].machine.on_message(0, "n0", Digest(0))
        branches = send.message
        asked = joiner.on_message(0, name, branches)
        assert len(asked) == (1 if name == "n1" else 0)
    (again,) = joiner.on_message(10**9, "n2", branches)
    assert isinstance(again.message, Leaves)


def test_nor_is_an_empty_leaf_asked_of_two_members_at_a_time(machine, member):
    m = machine("random", member("me"))
    theirs = Leaves((Branch(3, (0,) * 9 + (7,) + (0,) * 54),))
    (send,) = m.on_message(0, "a", theirs)
    assert send.message == Stamps((3 * 64 + 9,), ())
    assert m.on_message(1, "b", theirs) == []
    assert m.on_message(10**9, "b", theirs)


def test_an_item_twice_in_one_message_is_delivered_once(machine, member, item):
    m = machine("random", member("me"))
    for repair, key in ((False, "k1"), (True, "k2")):
        effects = m.on_message(0, "a", News((Carried(item(key), 1),) * 2, repair))
        assert [effect.event.key for effect in effects if isinstance(effect, Emit)] == [key]


@pytest.mark.parametrize("enabled", [True, False])
def test_messages_are_compressed_where_that_saves_and_is_wanted(machine, member, replica, item, enabled):
    held = replica()
    held.put(item("text", size=5000))
    m = machine("random", member("me"), held, compression_enabled=enabled)
    (send,) = m.on_message(0, "a", Want(("text",)))
    assert isinstance(send.message, Packed) is enabled
