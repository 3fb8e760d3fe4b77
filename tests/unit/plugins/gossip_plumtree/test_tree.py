"""The tree: about one copy for each member, mended where members die or frames are lost."""

import pytest
from gossip_items import make_item

from mpreg_gossip_plumtree.messages import PARTS_MAX, Graft, IHave, Prune
from mpreg_gossip_plumtree.tree import MISSING_MAX, Tree

MS = 1_000_000


def settled(grove, nodes, **more):
    """A pool whose tree has been pruned by a few items."""
    pool = grove(nodes, **more)
    pool.run(5)
    for number in range(12):
        pool.publish(f"n{number % nodes}", make_item(f"warm-{number}"))
        pool.run(1)
    return pool


@pytest.mark.slow
def test_a_settled_tree_brings_each_member_about_one_copy(grove):
    pool = settled(grove, 100)
    before = pool.total("duplicates")
    for number in range(10):
        version = pool.publish("n3", make_item(f"k{number}"))
        pool.run(0.3, lambda version=version: pool.all_have(version))
    pool.run(0.3)
    assert (pool.total("duplicates") - before) / (10 * 100) < 0.15


@pytest.mark.slow
@pytest.mark.parametrize("loss", [0.01, 0.05, 0.2])
def test_losses_are_made_up_for_within_seconds(grove, loss):
    pool = settled(grove, 50, loss=loss)
    versions = [pool.publish(f"n{number}", make_item(f"k{number}")) for number in range(10)]
    pool.run(5, lambda: all(map(pool.all_have, versions)))


@pytest.mark.slow
def test_a_third_that_dies_unnoticed_holds_an_item_up_for_a_second(grove):
    pool = settled(grove, 60)
    for number in range(20, 40):
        pool.crash(f"n{number}")
    version = pool.publish("n1", make_item("k"))
    assert pool.run(10, lambda: pool.all_have(version)) < 3
    assert pool.total("grafts") > 0


@pytest.mark.slow
def test_a_burst_from_several_members_reaches_all(grove):
    pool = settled(grove, 50)
    for number in range(200):
        pool.publish(f"n{number % 5}", make_item(f"e{number}", size=200, kept=False, at_ns=pool.now_ns))
    pool.run(3)
    assert {count for node in pool.nodes.values() for count in node.got.values()} == {1}
    assert pool.total("delivered") == (200 + 12) * 49
    assert pool.total("missing") == pool.total("waiting") == pool.total("dropped") == 0


@pytest.mark.slow
def test_frames_for_each_member_do_not_grow_with_the_pool(grove):
    rates = []
    for nodes in (20, 200):
        pool = grove(nodes)
        pool.run(30)
        pool.frames.clear()
        pool.run(100)
        rates.append(pool.frames.total() / nodes / 100)
    assert rates[1] < 1.3 * rates[0]
    assert rates[1] < 0.5


def linked(*peers, timeout_ns=100 * MS):
    tree = Tree(timeout_ns)
    for peer in peers:
        tree.link(peer)
    return tree


def test_what_was_announced_and_does_not_come_is_fetched_from_one_after_the_other():
    tree = linked("a", "b")
    tree.on_prune("a")
    tree.on_announced(0, "a", [1, 2])
    tree.on_announced(10 * MS, "b", [1])
    assert tree.due_ns() == 100 * MS
    assert tree.fetch(50 * MS) == []
    assert [(each.to, each.message) for each in tree.fetch(100 * MS)] == [(("a",), Graft((1, 2)))]
    assert "a" in tree.eager
    assert tree.arrived(2, by_tree=True) == []
    assert [(each.to, each.message) for each in tree.fetch(200 * MS)] == [(("b",), Graft((1,)))]
    assert tree.due_ns() is None


def test_what_came_by_repair_though_it_was_announced_mends_the_tree():
    tree = linked("a", "b")
    tree.on_prune("a")
    tree.on_announced(0, "a", [1])
    assert [(each.to, each.message) for each in tree.arrived(1, by_tree=False)] == [(("a",), Graft(()))]
    assert (set(tree.eager), set(tree.lazy), tree.grafts) == ({"a", "b"}, set(), 1)
    assert tree.arrived(1, by_tree=False) == []
    tree.on_announced(0, "b", [2])
    assert tree.arrived(2, by_tree=False) == [], "it is a part of the tree already"


def test_a_link_that_brings_nothing_new_is_pruned_once():
    tree = linked("a", "b")
    assert [each.message for each in tree.on_duplicate("a")] == [Prune()]
    assert tree.on_duplicate("a") == []
    assert (list(tree.eager), list(tree.lazy)) == (["b"], ["a"])
    tree.on_new_item("a")
    assert "a" in tree.eager


@pytest.mark.slow
def test_announcements_are_collected_and_do_not_go_back():
    tree = linked("a", "b", "c")
    tree.on_prune("a")
    tree.on_prune("b")
    tree.announce(1, None)
    tree.announce(2, "b")
    assert [(each.to, each.message) for each in tree.flush()] == [(("a",), IHave((1, 2))), (("b",), IHave((1,)))]
    assert tree.flush() == []


def test_a_lost_link_takes_its_announcements_with_it_and_those_of_others_stay():
    tree = linked("a", "b", "c")
    tree.on_prune("a")
    tree.announce(9, None)
    tree.on_announced(0, "a", [1, 2])
    tree.on_announced(0, "b", [2])
    tree.unlink("a")
    assert tree.flush() == []
    assert (len(tree), set(tree.eager), set(tree.lazy)) == (1, {"b", "c"}, set())
    assert [(each.to, each.message) for each in tree.fetch(100 * MS)] == [(("b",), Graft((2,)))]


def test_each_that_announced_is_asked_once_and_so_many_at_most():
    tree = linked(*"abcdefghij")
    for peer in "aabbcdefghij":
        tree.on_announced(0, peer, [1])
    asked = []
    while (due_ns := tree.due_ns()) is not None:
        asked += [peer for send in tree.fetch(due_ns) for peer in send.to]
    assert asked == [*"abcdefgh"]


def test_announcements_are_bounded():
    tree = linked("a", "b")
    tree.on_prune("b")
    for id_ in range(2 * PARTS_MAX):
        tree.announce(id_, None)
    assert [len(each.message.ids) for each in tree.flush()] == [PARTS_MAX]
    tree.on_announced(0, "a", range(2 * MISSING_MAX))
    assert len(tree) == MISSING_MAX
    assert [len(each.message.ids) for each in tree.fetch(100 * MS)] == [PARTS_MAX] * (MISSING_MAX // PARTS_MAX)
    assert len(tree) == 0
