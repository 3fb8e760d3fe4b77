"""The overlay: one component, links that both ends know, and a lost one is made up for at once."""

from itertools import pairwise
from random import Random

import pytest
from gossip_items import make_member as member
from msgspec import structs

from mpreg_gossip_plumtree.messages import Disconnect, Neighbor, NeighborResponse
from mpreg_gossip_plumtree.overlay import ActiveView


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_two_hundred_that_join_at_once_are_one_component(grove, seed):
    pool = grove(200, seed)
    pool.run(3)
    assert pool.component() == set(pool.nodes)


@pytest.mark.slow
def test_links_are_known_at_both_ends_and_bounded(grove):
    pool = grove(200)
    pool.run(100)
    links = pool.links()
    assert {(b, a) for a, b in links} == links
    for name, node in pool.nodes.items():
        picture = node.machine.snapshot()
        assert 4 <= sum(a == name for a, _ in links) == picture.eager + picture.lazy <= 8


@pytest.mark.slow
def test_a_third_that_dies_is_made_up_for(grove):
    pool = grove(60)
    pool.run(5)
    dead = [pool.nodes[f"n{number}"].me for number in range(20, 40)]
    for record in dead:
        pool.crash(record.id)
    for node in pool.nodes.values():
        pool.tell(node, [structs.replace(record, status="failed") for record in dead])
    pool.run(3)
    assert pool.component() == set(pool.nodes)
    assert all(b in pool.nodes for _, b in pool.links())


def full(wanted=2):
    """Links of `me` that are all taken, with further members known."""
    links = ActiveView("me", wanted, 0, Random(1))
    links.update([member(name) for name in "abcdefgh"])
    for name in "abcd":
        links.on_link(name, False)
    return links


def test_a_full_node_refuses_unless_it_is_urgent():
    links = full()
    effects, gone = links.on_link("e", False)
    assert ([effect.message for effect in effects], gone) == ([NeighborResponse(False)], None)
    effects, gone = links.on_link("e", True)
    assert [effect.message for effect in effects] == [NeighborResponse(True), Disconnect()]
    assert gone in "abcd"
    assert set(links.linked) == set("abcde") - {gone}
    effects, gone = links.on_link("e", True)
    assert ([effect.message for effect in effects], gone) == ([NeighborResponse(True)], None), "it is linked already"


@pytest.mark.parametrize("stranger", ["nobody", "me"])
def test_strangers_get_no_link(stranger):
    links = full()
    effects, _ = links.on_link(stranger, True)
    assert [effect.message for effect in effects] == [NeighborResponse(False)]
    assert links.on_linked(stranger, True) == (False, None)
    assert set(links.linked) == set("abcd")


def test_an_answer_to_no_question_makes_no_link():
    links = full()
    assert links.on_linked("e", True) == (False, None)


def test_the_dead_and_those_who_left_are_reported_as_lost():
    links = full()
    assert links.update([member("a", status="failed"), member("b", status="left"), member("e", status="left")]) == [
        "a",
        "b",
    ]
    assert links.live == ["c", "d", "f", "g", "h"]


def test_who_has_no_link_asks_urgently():
    links = ActiveView("me", 2, 0, Random(1))
    links.update([member("a"), member("b"), member("c")])
    (send,) = links.seek(1)
    assert (len(send.to), send.message) == (2, Neighbor(True))
    assert links.seek(2) == []
    assert links.next_deadline(2) > 2


S = 10**9


def sought(links, now_ns):
    """Who is asked for a link, and how."""
    return [(effect.to, effect.message) for effect in links.seek(now_ns)]


def knowing(names, wanted=2):
    links = ActiveView("me", wanted, 0, Random(1))
    links.update([member(name) for name in names])
    return links


def test_who_does_not_answer_or_dies_is_made_up_for():
    links = knowing("abcdefgh", 3)
    (((one, two, three), _),) = sought(links, 0)
    assert links.next_deadline(0) == S
    assert links.on_linked(one, True) == (True, None)
    links.update([member(two, status="failed")])
    ((others, message),) = sought(links, 1)
    assert (len(others), message) == (1, Neighbor(False))
    assert others[0] not in (one, two, three)
    assert sought(links, S - 1) == []
    assert links.next_deadline(S - 1) == S
    assert sought(links, 2 * S), "nobody answered for a second"


def test_a_pool_that_is_smaller_than_the_links_that_are_wanted_is_at_rest():
    links = knowing("ab", 4)
    for name in "ab":
        links.on_link(name, True)
    assert links.next_deadline(0) >= 30 * S
    links.update([member("c")])
    assert links.next_deadline(0) <= S
    links = full()
    assert links.next_deadline(0) >= 30 * S, "it has enough, and others are there"


def test_a_refusal_makes_room_for_another_question():
    links = knowing("abcdefgh")
    (((one, two), _),) = sought(links, 0)
    assert links.on_linked(one, False) == (False, None)
    assert links.on_linked(one, True) == (False, None), "it is not asked any more"
    asked = [peer for peers, _ in sought(links, 1) for peer in peers]
    assert len(asked) <= 1
    assert two not in asked
    for peer in (two, *asked):
        links.on_linked(peer, False)
    assert links.next_deadline(5) == S + 5, "not again and again at once"


def test_a_node_with_all_its_links_asks_for_another_each_minute_or_so():
    links = knowing([f"n{number}" for number in range(1000)])
    for name in ("n1", "n2"):
        links.on_link(name, False)
    times, now_ns = [0], 0
    while now_ns < 3600 * S:
        now_ns = links.next_deadline(now_ns)
        for asked, message in sought(links, now_ns):
            assert (len(asked), message) == (1, Neighbor(False))
            times.append(now_ns / S)
    assert 50 < len(times) < 75
    assert all(30 <= after - before <= 90 for before, after in pairwise(times))


def test_nodes_that_start_together_do_not_ask_for_another_link_together():
    times = [ActiveView("me", 2, 0, Random(seed)).next_deadline(0) / S for seed in range(100)]
    assert 30 <= min(times) < 35
    assert 85 < max(times) <= 90


def test_a_new_link_beyond_the_most_takes_the_place_of_the_oldest():
    links, now_ns = full(), 0
    while not (asked := sought(links, now_ns)):
        now_ns = links.next_deadline(now_ns)
    (((new,), _),) = asked
    assert links.on_linked(new, True) == (True, "a")
    assert [effect.message for effect in links.drop("a")] == [Disconnect()]
    assert links.drop("a") == []
    assert set(links.linked) == {*"bcd", new}


def test_a_link_that_both_asked_for_and_one_dropped_does_not_come_back():
    links = knowing("a")
    assert sought(links, 0) == [(("a",), Neighbor(True))]
    links.on_link("a", True)
    links.drop("a")
    assert links.on_linked("a", True) == (False, None)


def test_a_member_that_is_told_twice_is_known_once():
    links = knowing("ba")
    links.update([member("a", status="suspect"), member("me"), member("c", status="left")])
    assert links.live == ["a", "b"]
    assert {links.anyone() for _ in range(20)} == {"a", "b"}
    assert links.update([member("a", status="left"), member("b", status="failed")]) == []
    assert links.anyone() is None
    assert links.next_deadline(0) >= 30 * S, "there is nobody to ask"
