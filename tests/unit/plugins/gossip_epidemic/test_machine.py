"""One machine alone: when it compares, with whom, and what it does with news."""

from itertools import pairwise
from unittest.mock import patch

import pytest
from gossip_items import BORN_MS, make_item, make_member, run_alone
from msgspec.structs import asdict

from mpreg_core import BULK, NORMAL, URGENT, Delivered, Emit, ns
from mpreg_core.toolbox import Offer
from mpreg_gossip_epidemic import machine as module
from mpreg_gossip_epidemic.messages import CARRIED_HOPS_MAX, Branches, Carried, Digest, Leaves, News

MS = 1_000_000


@pytest.fixture
def knowing(machine):
    """A machine that knows these members: `knowing("a", "b", failed="c")`."""

    def make(*live, failed="", strategy="random", **options):
        m = machine(strategy, make_member("me"), **options)
        m.on_members(0, [make_member(name) for name in live])
        m.on_members(0, [make_member(name, status="failed") for name in failed])
        return m

    return make


def news(*items, hops=1, repair=False, more=False):
    return News(tuple(Carried(item, hops) for item in items), repair, more)


def pushed(effects):
    """The keys that each message carries, and to how many."""
    return [
        ([carried.item.key for carried in effect.message.items], len(effect.to))
        for effect in effects
        if not isinstance(effect, Emit) and isinstance(effect.message, News)
    ]


def test_a_picture_of_a_new_machine_is_empty(machine):
    picture = asdict(machine("random", make_member("me")).snapshot())
    assert not any(picture.pop("counters").values())
    assert not any(picture.values())


def test_messages_are_held_for_a_while_and_then_forgotten_though_nothing_new_comes(knowing):
    m = knowing("a")
    m.on_message(0, "a", news(make_item("e", kept=False)))
    assert m.snapshot().recent == 1
    run_alone(m, 0, 30)
    assert m.snapshot().recent == 0


# comparing


def test_a_machine_compares_at_once_when_it_is_new_then_each_interval_and_at_rest_an_eighth_as_often(knowing):
    done = run_alone(knowing(*(f"n{number}" for number in range(40))), 0, 150)
    assert all(isinstance(effect.message, Digest) for _, effect in done)
    fill, *rounds = done
    assert fill[0] < 0.02
    assert [len(effect.to) for _, effect in rounds[4:]] == [1] * len(rounds[4:])
    assert [len(effect.to) for _, effect in rounds[:4]] == [2] * 4
    gaps = [after - before for (before, _), (after, _) in pairwise(rounds)]
    for gap, expected in zip(gaps, [1, 1, 1, 1, 2, 4, *[8] * 99], strict=False):
        assert 0.75 * expected <= gap <= 1.25 * expected
    assert len(set(gaps)) == len(gaps), "or all nodes would compare at one time"


@pytest.mark.parametrize("message", [news(make_item("k")), Digest(7)], ids=["news", "another digest"])
def test_what_is_new_or_differs_wakes_a_machine_that_is_at_rest(knowing, message):
    m = knowing("a", "b")
    run_alone(m, 0, 60)
    m.on_message(ns(60), "a", message)
    times = [at_s for at_s, effect in run_alone(m, 60, 64) if isinstance(effect.message, Digest)]
    assert 60 < times[0] < 61
    assert len(times) >= 3


@pytest.mark.slow
def test_the_failed_are_asked_as_often_as_their_share_says_for_they_may_only_be_cut_off(knowing):
    done = run_alone(knowing(*"abcdef", failed="xy"), 0, 8000)
    asked = sum(bool({"x", "y"} & {*effect.to}) for _, effect in done)
    assert 0.2 < asked / len(done) < 0.3
    m = knowing("x")
    m.on_members(0, [make_member("x", status="failed")])
    assert {effect.to for _, effect in run_alone(m, 1, 100)} == {("x",)}


def test_alone_a_machine_does_nothing_until_somebody_comes(knowing):
    m = knowing("a")
    m.on_members(1, [make_member("a", status="left")])
    assert run_alone(m, 1, 100) == []
    assert m.next_deadline() is None
    m.on_members(ns(100), [make_member("a")])
    assert m.next_deadline() <= ns(100.02)


def test_a_member_that_has_more_is_asked_at_once_and_by_itself(knowing):
    m = knowing(*"abcdefgh")
    run_alone(m, 0, 60)
    lacking = Branches((5,) * 64)
    assert isinstance(m.on_message(ns(60), "a", lacking)[0].message, Leaves)
    assert m.on_message(ns(60), "a", lacking) == [], "the answer is on its way"
    m.on_message(ns(60), "a", news(make_item("k"), repair=True, more=True))
    ((_, again),) = run_alone(m, 60, 60.0001)
    assert (again.to, again.message) == (("a",), Digest(0))
    assert m.on_message(ns(60), "a", lacking), "the answer has come"


# news


def test_what_is_delivered_says_all_of_the_item(knowing):
    item = make_item("k", origin="far", kept=False, priority=BULK, at_ns=ns(3))
    (effect,) = knowing().on_message(0, "a", news(item, hops=5))
    assert effect.event == Delivered("k", item.stamp, item.payload, "far", BORN_MS + 3000, 5, False, BULK)


@pytest.mark.parametrize(("hops", "onward"), [(63, [64]), (64, []), (CARRIED_HOPS_MAX, [])])
def test_an_item_that_came_too_far_is_delivered_but_not_sent_on(knowing, hops, onward):
    effects = knowing("a", "b").on_message(0, "a", news(make_item("k", kept=False), hops=hops))
    assert [effect.event.hops for effect in effects if isinstance(effect, Emit)] == [hops]
    assert [effect.message.items[0].hops for effect in effects if not isinstance(effect, Emit)] == onward


def test_repaired_items_are_pushed_on_unless_there_are_so_many_that_this_node_is_being_filled(knowing):
    with patch.object(module, "PUSH_REPAIRED_MAX", 3):
        few, many = ["k0", "k1", "k2"], ["k0", "k1", "k2", "k3"]
        for keys, repair, onward in ((few, True, [(few, 2)]), (many, True, []), (many, False, [(many, 2)])):
            m = knowing("a", "b", "c")
            run_alone(m, 0, 60)
            effects = m.on_message(ns(60), "a", news(*map(make_item, keys), repair=repair))
            assert pushed(effects) == onward
            first_s = run_alone(m, 60, 62)[0][0]
            assert (first_s < 60.02) == (not onward), "and then more may be missing"


def test_a_long_repair_in_small_messages_is_not_pushed_on_either(knowing):
    m = knowing("a", "b", "c")

    def is_pushed(at_s):
        return bool(pushed(m.on_message(ns(at_s), "a", news(make_item(f"k{at_s}"), repair=True))))

    with patch.object(module, "PUSH_REPAIRED_MAX", 2):
        assert [is_pushed(at_s) for at_s in (0.1, 0.2, 0.3)] == [True, True, False]
        run_alone(m, 1, 5)
        assert is_pushed(5)


def test_an_item_does_not_go_back_to_the_one_that_sent_it(knowing):
    m = knowing("a", "b", fanout=5)
    assert m.on_message(0, "a", news(make_item("k")))[1].to == ("b",)
    m.on_message(1, "a", news(make_item("k1")))
    m.on_message(1, "b", news(make_item("k2")))
    (together,) = m.on_deadline(5 * MS)[:1]
    assert sorted(together.to) == ["a", "b"], "one message for all: each knows one of the two"


def test_nobody_gets_an_item_twice_because_it_is_alone_in_another_region(machine):
    m = machine("hybrid", make_member("me", "eu"))
    m.on_members(0, [make_member("a", "us")])
    assert [effect.to for effect in m.on_publish(0, make_item("k"))] == [("a",)]


def test_what_does_not_fit_into_one_message_follows_a_moment_later_the_urgent_first(knowing):
    m = knowing("a", max_message_size=2048, batch_size=1000, interval=60)
    m.on_publish(0, make_item("first"))
    for number in range(4):
        m.on_publish(1, make_item(f"k{number}", size=700, priority=(NORMAL, URGENT)[number == 3]))
    assert pushed(m.on_deadline(5 * MS)) == [(["k3"], 1), (["k0"], 1)]
    assert m.snapshot().waiting == 2
    assert pushed(m.on_deadline(10 * MS)) == [(["k1"], 1), (["k2"], 1)]
    assert (m.snapshot().waiting, m.snapshot().pushed) == (0, 5)


def test_large_items_are_offered(knowing):
    m = knowing("a", "b", compression_enabled=False)
    kept, message = make_item("kept", size=9000), make_item("message", size=9000, kept=False)
    for now_s, large in enumerate((kept, message), 1):
        (send,) = m.on_publish(ns(now_s), large)
        assert (sorted(send.to), [send.message]) == (["a", "b"], Offer.of([large]))
    small = make_item("small", size=8 * 1024)
    assert pushed(m.on_publish(ns(9), small)) == [(["small"], 2)]


def test_repair_with_a_ring_neighbour_uses_the_stream_while_the_replicas_keep_differing(knowing):
    m = knowing(*"abcdefgh")

    def lanes(peer, count):
        return "".join(m.on_message(0, peer, Digest(7))[0].lane[0] for _ in range(count))

    found = {peer: lanes(peer, 10) for peer in "abcdefgh"}
    assert sorted(found.values()) == ["d" * 10] * 6 + ["dddsdssssd"] * 2
    first, second = (peer for peer, each in found.items() if "s" in each)
    assert m.on_message(0, first, Digest(0)) == []
    assert (lanes(first, 1), lanes(second, 1)) == ("d", "s"), "equal replicas end it"
    run_alone(m, 0, 10)
    assert m.on_message(ns(10), second, Digest(7))[0].lane == "datagram", "and so does a quiet time"
