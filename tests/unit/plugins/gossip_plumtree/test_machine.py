"""One machine alone: what it answers, when it acts by itself, and what it refuses."""

from itertools import pairwise
from random import Random
from unittest.mock import patch

import pytest
from gossip_items import BORN_MS, MemoryReplica, items_at_the_bounds, make_item, make_member, run_alone
from msgspec.structs import asdict

from mpreg_core import BULK, URGENT, Delivered, Emit, GossipContext, ns
from mpreg_gossip_plumtree import machine as module
from mpreg_gossip_plumtree.machine import Plumtree
from mpreg_gossip_plumtree.messages import (
    CARRIED_HOPS_MAX,
    Carried,
    Digest,
    DigestMismatch,
    Disconnect,
    Gossip,
    Graft,
    IHave,
    Neighbor,
    NeighborResponse,
    Prune,
)
from mpreg_gossip_plumtree.options import PlumtreeOptions
from mpreg_gossip_plumtree.recent import version_id

MS = 1_000_000


def linked(*peers, held=None, others=0, **options):
    """A machine at time 0 that is linked with `peers` and knows `others` further members."""
    replica = MemoryReplica() if held is None else held
    context = GossipContext(make_member("me"), "local:hub", "local", Random(1), 0, replica)
    machine = Plumtree(context, PlumtreeOptions(**options))
    machine.on_members(0, [make_member(name) for name in (*peers, *(f"other{i}" for i in range(others)))])
    for peer in peers:
        machine.on_message(0, peer, Neighbor(False))
    return machine


def shown(effects):
    """Each effect as (to, message), or as the key that it delivers."""
    return [effect.event.key if isinstance(effect, Emit) else (effect.to, effect.message) for effect in effects]


def id_of(item):
    return version_id(item.key, item.stamp)


def news(*items, hops=1, repair=False):
    return Gossip(tuple(Carried(item, hops) for item in items), repair)


def test_a_picture_of_a_new_machine_is_empty():
    assert not any(asdict(linked().snapshot()).values())


def test_an_item_goes_down_the_tree_and_is_announced_beside_it():
    machine, item = linked("a", "b", "c", "d"), make_item("k", kept=False, priority=BULK)
    machine.on_message(0, "d", Prune())
    delivered = Delivered("k", item.stamp, item.payload, "n0", BORN_MS, 3, False, BULK)
    effects = machine.on_message(0, "a", news(item, hops=3))
    assert effects[0] == Emit(delivered)
    assert shown(effects[1:]) == [(("b", "c"), news(item, hops=4)), (("d",), IHave((id_of(item),)))]
    assert machine.on_publish(1, item) == (), "it was on its way already"


def test_what_comes_soon_after_goes_together_the_urgent_first():
    machine = linked("a", "b")
    assert len(machine.on_publish(0, make_item("first"))) == 1
    late, urgent, other = make_item("late", priority=BULK), make_item("urgent", priority=URGENT), make_item("other")
    assert machine.on_publish(MS, late) == machine.on_publish(MS, urgent) == []
    assert shown(machine.on_message(2 * MS, "b", news(other))) == ["other"]
    assert (machine.snapshot().waiting, machine.next_deadline()) == (3, 5 * MS)
    assert machine.on_deadline(4 * MS) == []
    sends = shown(machine.on_deadline(5 * MS))
    assert sends == [(("a", "b"), news(urgent, late)), (("a",), news(other, hops=2))]
    assert machine.snapshot().waiting == 0
    assert len(machine.on_publish(10 * MS, make_item("next"))) == 1


def test_a_full_queue_drops_and_counts_and_has_room_again_when_it_was_sent():
    machine = linked("a")
    with patch.object(module, "WAITING_MAX", 3):
        for turn in (1, 2):
            machine.on_publish(turn * ns(1), make_item(f"first/{turn}"))
            for number in range(5):
                machine.on_publish(turn * ns(1) + MS, make_item(f"{turn}/{number}"))
            assert (machine.snapshot().waiting, machine.snapshot().dropped) == (3, 2 * turn)
            machine.on_deadline(turn * ns(1) + 5 * MS)
            assert machine.snapshot().waiting == 0


@pytest.mark.parametrize(("hops", "onward"), [(63, [64]), (64, []), (CARRIED_HOPS_MAX, [])])
def test_an_item_that_came_too_far_is_delivered_but_not_sent_on(hops, onward):
    effects = linked("a", "b").on_message(0, "a", news(make_item("k"), hops=hops))
    assert [effect.event.hops for effect in effects if isinstance(effect, Emit)] == [hops]
    assert [effect.message.items[0].hops for effect in effects if not isinstance(effect, Emit)] == onward


def test_only_a_message_without_any_news_prunes_its_link():
    machine, old = linked("a", "b"), make_item("old", kept=False)
    machine.on_message(0, "a", news(old))
    assert shown(machine.on_message(0, "b", news(old, make_item("new")))) == ["new"]
    assert machine.on_message(0, "b", news(old, repair=True)) == []
    assert machine.on_message(0, "b", news()) == []
    assert shown(machine.on_message(0, "b", news(old))) == [(("b",), Prune())]
    assert machine.on_message(0, "b", news(old)) == []
    picture = machine.snapshot()
    assert (picture.eager, picture.lazy, picture.prunes) == (1, 1, 1)
    assert (picture.delivered, picture.duplicates, picture.live) == (2, 4, 2)


def test_a_link_that_brings_news_is_part_of_the_tree_again():
    machine = linked("a", "b")
    machine.on_message(0, "a", Prune())
    machine.on_message(0, "a", news(make_item("k1"), repair=True))
    assert machine.snapshot().lazy == 1, "a repair says nothing of the tree"
    machine.on_message(0, "a", news(make_item("k2")))
    assert (machine.snapshot().eager, machine.snapshot().lazy) == (2, 0)


def test_a_version_older_than_the_one_held_is_neither_delivered_nor_sent_on():
    held = MemoryReplica()
    held.put(make_item("k", 2))
    machine = linked("a", "b", held=held)
    assert shown(machine.on_message(0, "a", news(make_item("k", 1)))) == [(("a",), Prune())]


def test_a_kept_item_that_was_lost_after_it_was_seen_is_taken_again_from_repair_alone():
    machine, kept, message = linked("a", "b"), make_item("k"), make_item("e", kept=False)
    machine.on_message(0, "a", news(kept, message))
    assert shown(machine.on_message(9 * MS, "a", news(kept, message, repair=True))) == ["k"], "and it does not go on"
    assert len(machine.on_publish(9 * MS, make_item("next"))) == 1, "nor does it hold up the next one"


def test_a_stranger_that_takes_this_node_for_a_neighbour_is_told():
    machine, item = linked("a"), make_item("k")
    assert shown(machine.on_message(0, "x", news(item))) == ["k", (("a",), news(item, hops=2)), (("x",), Disconnect())]
    assert shown(machine.on_message(0, "x", IHave((1,)))) == [(("x",), Disconnect())]
    assert machine.snapshot().missing == 0
    assert machine.on_message(0, "x", news(repair=True)) == [], "anyone may repair"


def test_what_is_asked_for_is_given_once_and_the_link_becomes_part_of_the_tree():
    machine, one, two = linked("a"), make_item("one"), make_item("two", kept=False)
    machine.on_publish(0, one)
    machine.on_publish(0, two)
    machine.on_message(0, "a", Prune())
    wanted = Graft((id_of(one), id_of(two), id_of(one), 99))
    assert shown(machine.on_message(0, "x", wanted)) == [(("x",), news(one, two, repair=True))]
    assert (machine.snapshot().eager, machine.snapshot().lazy) == (0, 1)
    assert shown(machine.on_message(0, "a", wanted)) == [(("a",), news(one, two, repair=True))]
    assert (machine.snapshot().eager, machine.snapshot().lazy) == (1, 0)


def test_what_is_announced_and_does_not_come_in_time_is_fetched():
    machine, came, missed = linked("a", "b", graft_timeout=0.01), make_item("came"), make_item("missed")
    machine.on_message(0, "b", news(came))
    machine.on_message(0, "a", Prune())
    machine.on_message(0, "a", IHave((id_of(came), id_of(missed))))
    assert (machine.snapshot().missing, machine.next_deadline()) == (1, 10 * MS)
    assert shown(machine.on_deadline(10 * MS)) == [(("a",), Graft((id_of(missed),)))]
    assert (machine.snapshot().eager, machine.snapshot().grafts) == (2, 1)


def test_unsound_items_are_dropped_and_counted_and_those_at_the_bounds_taken():
    sound, unsound = items_at_the_bounds()
    machine = linked()
    effects = machine.on_message(0, "a", news(*unsound, *sound, repair=True))
    assert [effect.event.key for effect in effects] == [item.key for item in sound]
    assert machine.snapshot().malformed == len(unsound)


# the overlay


def test_a_departing_node_sends_what_waits_and_lets_its_neighbours_go():
    machine = linked("a", "b")
    machine.on_publish(0, make_item("first"))
    machine.on_publish(0, make_item("waits"))
    sends = shown(machine.on_leave(1))
    assert sends == [(("a", "b"), news(make_item("waits"))), (("a",), Disconnect()), (("b",), Disconnect())]


def test_a_neighbour_that_dies_or_goes_is_made_up_for_at_once():
    machine = linked("a", "b", others=9, links=2)
    (ask,) = machine.on_members(ns(2), [make_member("a", status="failed")])
    assert (len(ask.to), ask.message) == (1, Neighbor(False))
    assert machine.on_message(ns(4), "b", Disconnect()) == []
    assert machine.snapshot().eager == 0
    assert machine.next_deadline() <= ns(5)
    assert Neighbor(True) in [effect.message for effect in machine.on_deadline(ns(5))]


def test_an_accepted_link_is_part_of_the_tree_and_a_refused_one_is_none():
    machine = linked(others=4, links=2)
    (ask,) = machine.on_members(0, []) or machine.on_deadline(ns(2))[:1]
    one, two = ask.to
    assert machine.on_message(ns(2), one, NeighborResponse(True)) == []
    assert machine.on_message(ns(2), two, NeighborResponse(False)) == []
    assert machine.snapshot().eager == 1
    assert shown(machine.on_message(ns(2), two, NeighborResponse(True))) == [((two,), Disconnect())], (
        "it was not asked any more"
    )


# comparing


def test_a_machine_compares_at_once_when_it_is_new_then_each_interval_and_at_rest_an_eighth_as_often():
    machine = linked("a", "b")
    times = [at_s for at_s, effect in run_alone(machine, 0, 100) if isinstance(effect.message, Digest)]
    gaps = [after - before for before, after in pairwise(times)]
    assert times[0] < 0.02
    for gap, expected in zip(gaps, [1, 1, 1, 1, 2, 4, *[8] * 99], strict=False):
        assert 0.75 * expected <= gap <= 1.25 * expected + 0.001
    assert len(set(gaps)) == len(gaps), "or all nodes would compare at one time"


def test_another_member_does_not_make_an_old_one_compare():
    machine = linked("a", "b")
    run_alone(machine, 0, 60)
    assert machine.on_members(ns(60), [make_member("c")]) == ()
    assert run_alone(machine, 60, 60.03) == []


@pytest.mark.parametrize("message", [news(make_item("k")), DigestMismatch((), ())], ids=["news", "a difference"])
def test_what_is_new_or_differs_wakes_a_machine_that_is_at_rest(message):
    machine = linked("a", "b")
    run_alone(machine, 0, 60)
    machine.on_message(ns(60), "a", message)
    times = [at_s for at_s, effect in run_alone(machine, 60, 64) if isinstance(effect.message, Digest)]
    assert 60 < times[0] < 61
    assert len(times) >= 3
