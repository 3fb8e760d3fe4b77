"""The limit of a hub's children, and the placement of orphans."""

from collections import Counter
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from mpreg_core.contracts.members import Address, Member
from mpreg_node.kernel.hierarchy.overcommit import ChildLimit, placement
from mpreg_node.wire.hub_summary import HubSummary

ADDRESS = Address("host", 1, 2)


def hub(name, children, capacity, region="us"):
    place = {"hub": name, "tier": "local", "region": region, "address": ADDRESS}
    return HubSummary(**place, incarnation=1, sequence=1, children=children, capacity=capacity)


def child(name, home):
    place = {"id": name, "tier": "cluster", "region": "us", "address": ADDRESS}
    return Member(**place, incarnation=1, status="alive", started_ms=0, home=home)


def limit(capacity, stands_by_for=None, hubs=()):
    settings = SimpleNamespace(capacity=capacity, stands_by_for=stands_by_for)
    return ChildLimit(SimpleNamespace(id="me", settings=settings), lambda: {each.hub: each for each in hubs})


@pytest.mark.parametrize(
    ("hubs", "orphans", "wanted"),
    [
        ([hub("a", 10, 100), hub("b", 0, 100)], 50, {"a": 50}),
        ([hub("a", 18, 20), hub("b", 18, 20)], 18, {"a": 9, "b": 9}),
        ([hub("a", 10, 10), hub("b", 30, 30)], 8, {"a": 2, "b": 6}),
        ([hub("a", 14, 10), hub("b", 10, 10)], 6, {"a": 1, "b": 5}),
        ([hub("a", 4, 4), hub("far", 4, 4, "eu")], 9, {"a": 4, "far": 4, None: 1}),
        ([hub("a", 4, 4), hub("far", 4, 4, "eu")], 3, {"a": 3}),
        ([hub("a", 0, 4), hub("b", 4, 4)], 9, {"a": 4, "b": 4, None: 1}),
        ([hub("a", 4, 4), hub("unknown", 0, 0)], 9, {"unknown": 9}),
        ([], 1, {None: 1}),
    ],
)
def test_orphans_fill_free_places_and_then_exceed_the_limits_in_proportion(hubs, orphans, wanted):
    placed = (placement(hubs, rank, "us") for rank in range(orphans))
    assert Counter(each and each.hub for each in placed) == wanted


def test_children_that_change_their_home_after_joining_cannot_grow_a_pool_beyond_the_overcommit():
    children = [child(f"c{number}", "lie") for number in range(4)]
    assert limit(2).refusal(child("new", "me"), children[:3]) == ""
    assert limit(2).refusal(child("new", "me"), children).endswith("takes at most 4 during a failover")


@pytest.mark.parametrize(("parent", "has_room"), [("other", True), (None, False)])
def test_a_guest_that_lost_its_hub_before_this_one_heard_of_it_takes_no_room(parent, has_room):
    guest, checks = replace(child("c1", "other"), parent=parent), limit(1, hubs=[hub("other", 1, 1)])
    checks.admit(guest, [])
    assert (checks.refusal(child("new", "me"), [guest]) == "") == has_room


def test_the_children_of_the_hub_that_one_stands_in_for_are_its_own():
    children = [child("c1", "primary"), child("c2", "me")]
    assert limit(2, "primary").refusal(child("new", "primary"), children) == "me is full: it has 2 child nodes"
    assert limit(2).refusal(child("new", "primary"), children) == ""
