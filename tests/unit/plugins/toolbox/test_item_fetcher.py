"""Offered items are fetched once, within a window, and again only if a request is known to be lost."""

from random import Random

import pytest
from gossip_items import MemoryReplica, make_item, make_member

from mpreg_core import GossipContext, ns
from mpreg_core.toolbox import Fetch, Fetched, ItemFetcher, ItemOffers, Offer, item_fetcher

ITEMS = [make_item(f"k{number}", size=40_000) for number in range(9)]


class Receiver:
    def __init__(self):
        self.replica, self.expected, self.repaired = MemoryReplica(), set(), []
        place = make_member("me"), "local:hub", "local", Random(1), 0
        context = GossipContext(*place, self.replica, is_expected=self.expected.__contains__)
        self.fetcher = ItemFetcher(context, lambda key, stamp: False, lambda now_ns, peer: self.repaired.append(peer))

    def offer(self, at_s, sender, items=ITEMS, repair=True):
        return keys(self.fetcher.on_offer(ns(at_s), sender, *Offer.of(items, repair=repair)))

    def respond(self, at_s, number, *items):
        for item in items:
            self.fetcher.on_item("a", item, is_news=(is_news := self.replica.is_news(item)))
            if is_news:
                self.replica.put(item)
        return keys(self.fetcher.on_fetched(ns(at_s), "a", Fetched(number, len(items))))

    def wait(self, at_s):
        return keys(self.fetcher.on_deadline(ns(at_s)))


def keys(sends):
    return [" ".join(key for key, _ in send.message.wanted) or "probe" for send in sends]


@pytest.fixture
def it():
    return Receiver()


def test_a_version_is_fetched_from_one_member_and_silence_repeats_nothing(it):
    assert it.offer(0, "a") == ["k0", "k1"]
    assert it.offer(0, "b") == []
    assert [it.wait(at_s) for at_s in (0.5, 1, 2)] == [[], ["probe"], ["probe"]]


def test_the_progress_counts_the_versions_of_a_repair(it):
    assert it.fetcher.catch_up() is None
    it.offer(0, "a")
    it.respond(0.1, 1, ITEMS[0])
    assert (it.fetcher.catch_up().done, it.fetcher.catch_up().total) == (1, len(ITEMS))


def test_the_response_to_a_probe_shows_which_requests_were_lost(it):
    it.offer(0, "a")
    it.wait(1)
    assert it.respond(1.1, 3) == ["k0", "k1"]


@pytest.mark.parametrize("has_failed", [True, False])
def test_another_member_takes_over_from_one_that_fails_or_stays_silent(it, has_failed):
    it.offer(0, "a")
    if has_failed:
        it.fetcher.on_members([make_member("a", status="failed")])
    else:
        it.wait(6)
    assert (len(it.fetcher), it.fetcher.due_ns) == (0, None)
    assert it.offer(6, "b") == ["k0", "k1"]


def test_a_repair_waits_for_the_engine_and_then_fetches_only_the_rest(it):
    it.expected.update(item.key for item in ITEMS)
    assert it.offer(0, "a") + it.wait(20) == []
    for item in ITEMS[1:]:
        it.replica.put(item)
    it.expected.clear()
    assert it.wait(21) == ["k0"]
    it.respond(22, 1, ITEMS[0])
    assert (it.repaired, it.fetcher.repair_bytes()) == (["a"], 0)


def test_new_items_go_before_a_repair_and_messages_do_not_wait(it):
    it.offer(0, "a")
    new = [make_item("new", size=40_000), make_item("message", size=9_000, kept=False)]
    assert it.offer(0, "a", new, repair=False) == ["message"]
    assert it.respond(1, 1, ITEMS[0])[0] == "new"


def test_repairs_are_delayed_after_one_that_had_come_another_way(it):
    it.offer(0, "a", ITEMS[:1])
    it.replica.put(ITEMS[0])
    it.respond(1, 1, ITEMS[0])
    assert [it.offer(1, "a", ITEMS[1:2]), it.wait(2.5), it.wait(3)] == [[], [], ["k1"]]


def test_a_member_with_only_stale_versions_is_ignored_for_a_while(it):
    for item in ITEMS:
        it.replica.put(make_item(item.key, 2))
    asked = it.offer(0, "a") + it.respond(0.1, 1, ITEMS[0])
    assert [key for at in range(1, len(asked)) for key in it.respond(0.1, at + 1, ITEMS[at])] == []
    assert it.offer(0.5, "a") == []
    assert it.offer(5, "a")[0] == "k0"


def test_a_refused_request_is_repeated_after_a_pause(it):
    it.offer(0, "a", ITEMS[:1])
    assert [it.respond(0, 1), it.wait(0.1)] == [[], ["k0"]]


def test_offers_take_bounded_memory_and_a_backlog_slows_comparisons(it, monkeypatch):
    monkeypatch.setattr(item_fetcher, "WANTED_MAX", 4)
    it.offer(0, "a")
    assert len(it.fetcher) == 4
    assert [it.fetcher.may_compare(ns(at_s)) for at_s in (1, 1.1, 1.2)] == [True, False, True]


def test_a_response_is_bounded_and_omits_the_version_that_its_receiver_has(it):
    for item in ITEMS:
        it.replica.put(item)
    fetch = Fetch(7, (("k0", ITEMS[0].stamp), ("gone", 0), ("k1", 0), ("k2", 0)))
    items, end = ItemOffers(it.replica, "epidemic", 2).on_fetch("a", fetch, lambda key, stamp: None)
    assert (items, end.message) == ([ITEMS[1]], Fetched(7, 3))
