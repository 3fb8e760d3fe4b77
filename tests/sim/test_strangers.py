"""If members of one pool run different strategies of a family, each names the others once and judges none of them."""

from collections import Counter

import pytest

from mpreg_core.contracts.events import ChannelRefused, MemberChanged

POOL = "local:l-us-1"


def events(fed, kind):
    return [(name, o.event) for name, node in fed.world.nodes.items() for o in node.events if isinstance(o.event, kind)]


def judged(fed):
    doubts = ("suspect", "failed", "refuted", "recovered")
    return [(at, e.member.id, e.change) for at, e in events(fed, MemberChanged) if e.change in doubts]


def test_a_member_that_nobody_can_judge_may_come_back_elsewhere(fleet):
    """Its id is free once nobody answers at the old address."""
    fed = fleet()
    fed.grow(regions=("us",), hubs=1, clusters=2)
    fed.parts_of = fleet(combination="phi").parts_of
    first = fed.add("c-odd", "cluster", "us", "l-us-1")
    fed.world.run(5)
    second = fed.world.add(first.settings, fed.parts_of, host="elsewhere")
    fed.world.run(10)
    assert (first.core.state.phase, second.core.state.phase) == ("ready", "joining")
    fed.world.crash("c-odd")
    assert fed.world.run_until(lambda: second.core.state.phase == "ready", 30) < 15


@pytest.mark.slow
@pytest.mark.parametrize("other", ["plumtree", "raft", "graph"])
def test_a_member_with_another_strategy_of_any_family_is_not_suspected_for_it(fleet, other):
    """Also by members that came later, of which it hears little."""
    fed = fleet()
    fed.grow(regions=("us",), hubs=1, clusters=2)
    usual, fed.parts_of = fed.parts_of, fleet(combination=other).parts_of
    fed.add("c-odd", "cluster", "us", "l-us-1")
    fed.world.run(5)
    fed.parts_of = usual
    fed.add("c-late", "cluster", "us", "l-us-1")
    fed.world.run(60)
    assert judged(fed) == []
    named = Counter((at, event.peer) for at, event in events(fed, ChannelRefused))
    assert set(named.values()) == {1}
    assert {at for at, peer in named if peer == "c-odd"} == {"c-us-1-1", "c-us-1-2", "c-late", "l-us-1"}


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 10])
@pytest.mark.parametrize(("usual", "other"), [("default", "phi"), ("phi", "default")])
def test_a_member_with_another_failure_detector_is_named_once_and_not_judged(fleet, usual, other, seed):
    fed = fleet(seed, usual)
    fed.grow(regions=("us",), hubs=1, clusters=3)
    fed.parts_of = fleet(combination=other).parts_of
    fed.add("c-odd", "cluster", "us", "l-us-1")
    assert fed.world.run_until(fed.complete, 15) < 5
    fed.world.run(60)
    assert judged(fed) == []
    named = Counter((at, event.peer, event.family) for at, event in events(fed, ChannelRefused))
    members = ["c-us-1-1", "c-us-1-2", "c-us-1-3", "l-us-1"]
    pairs = [pair for each in members for pair in ((each, "c-odd"), ("c-odd", each))]
    assert named == {(*pair, "failure_detector"): 1 for pair in pairs}
    fed.world.crash("c-us-1-1")
    assert fed.world.run_until(lambda: fed.status("c-odd", POOL, "c-us-1-1") == "failed", 30) < 10, "the others tell it"
